//! The keyed stores of a virtual host. Each is a hidden, replicated queue of last values.

use crate::QueueId;
use rkyv::{Archive, Deserialize, Serialize};
use std::fmt::Display;

/// One of a virtual host's stores. Its rkyv layout and its name are stored formats.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Store {
    /// The retained messages, by topic.
    Retained,
    /// The packet identifiers of persistent sessions' unfinished QoS 2 exchanges.
    PacketIds,
}

/// The size at which a store refuses to grow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreLimits {
    /// Maximum number of values.
    pub values_max: u32,
    /// Maximum total size of the values' records.
    pub bytes_max: u64,
    /// Whether a value ends with the queue that [owns its key](Store::owned_key).
    pub has_owners: bool,
}

/// The payload of [`crate::Command::CreateStore`]. Its rkyv layout is a stored format.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct CreateStore {
    /// The virtual host.
    pub vhost: String,
    /// The store.
    pub store: Store,
}

impl Store {
    /// All stores.
    pub const ALL: [Self; 2] = [Self::Retained, Self::PacketIds];

    /// Returns the name under which the routing table, backups and logs know the store.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Retained => "mqtt-retained",
            Self::PacketIds => "mqtt-packet-ids",
        }
    }

    /// Returns the store's limits.
    pub const fn limits(self) -> StoreLimits {
        let (values_max, bytes_max) = match self {
            // The memory for keys and the virtual host's `max-bytes` bound this store.
            Self::Retained => (u32::MAX, u64::MAX),
            Self::PacketIds => (250_000, 64 << 20),
        };
        StoreLimits {
            values_max,
            bytes_max,
            has_owners: matches!(self, Self::PacketIds),
        }
    }

    /// Returns a key that belongs to a queue. Its form is a stored format.
    pub fn owned_key(owner: QueueId, name: impl Display) -> String {
        format!("{:x}/{name}", owner.0)
    }

    /// Returns the queue of such a key.
    pub fn owner_of(key: &[u8]) -> Option<QueueId> {
        let (owner, _) = str::from_utf8(key).ok()?.split_once('/')?;
        u64::from_str_radix(owner, 16).ok().map(QueueId)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_has_a_fixed_format() {
        let (vhost, store) = ("v".to_owned(), Store::PacketIds);
        let command = crate::Command::CreateStore(Box::new(CreateStore { vhost, store }));
        let bytes = rkyv::to_bytes::<rkyv::rancor::Error>(&command).unwrap();
        // The rest is the padding to the largest command.
        let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
        assert_eq!(
            &bytes[..=end],
            b"v\xff\xff\xff\xff\xff\xff\xff\x01\x2c\xf6\xff\xff\xff"
        );
    }
}
