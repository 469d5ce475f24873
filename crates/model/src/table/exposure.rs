//! The payload of [`crate::Command::RecordExposures`]. Its rkyv layout is a stored format.

use crate::QueueId;
use crate::command::Destination;
use rkyv::{Archive, Deserialize, Serialize};

/// States that a queue may hold the messages of a binding that its user was forbidden to create.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Exposure {
    /// The binding, which need not exist any more.
    pub binding: UserBinding,
    /// The queue.
    pub holder: Holder,
}

/// A binding without its arguments, and a user who has declared it.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UserBinding {
    /// The user's name.
    pub user: String,
    /// Virtual host.
    pub vhost: String,
    /// Source exchange.
    pub source: String,
    /// Binding key.
    pub key: Vec<u8>,
    /// Destination.
    pub destination: Destination,
}

/// A queue, or the history of an exchange, that the messages of a binding have been able to reach.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Holder {
    /// The id of the queue or history.
    pub queue: QueueId,
    /// Whether a dead-letter route has given the messages another key than the binding's.
    pub is_rekeyed: bool,
}

impl Holder {
    /// Stands for every queue of the virtual host. No queue has this id.
    pub const EVERY: Self = Self {
        queue: QueueId(0),
        is_rekeyed: false,
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_has_a_fixed_format() {
        let binding = UserBinding {
            user: "u".into(),
            vhost: "v".into(),
            source: "s".into(),
            key: b"k".into(),
            destination: Destination::Queue("q".into()),
        };
        let holder = Holder {
            queue: QueueId(7),
            is_rekeyed: true,
        };
        let command = crate::Command::RecordExposures(vec![Exposure { binding, holder }]);
        let bytes = rkyv::to_bytes::<rkyv::rancor::Error>(&command).unwrap();
        // The rest is the padding to the largest command.
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        assert_eq!(
            &bytes[..=end],
            b"ku\xff\xff\xff\xff\xff\xff\xffv\xff\xff\xff\xff\xff\xff\xffs\xff\xff\xff\xff\xff\xff\xff\
              \xe7\xff\xff\xff\x01\0\0\0\0q\xff\xff\xff\xff\xff\xff\xff\x07\0\0\0\0\0\0\0\x01\
              \x2e\xcd\xff\xff\xff\x01"
        );
    }
}
