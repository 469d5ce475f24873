//! The changes of the routing table's records of MQTT connections. They are entries of the metadata
//! log, so their rkyv layout is a stored format.

use crate::SessionId;
use rkyv::{Archive, Deserialize, Serialize};

/// The size of the largest record of a will.
pub const WILL_BYTES_MAX: usize = 16 << 10;

/// A change of one connection's record.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ClientChange {
    /// The connection.
    pub session: SessionId,
    /// The change. Repeating one is harmless.
    pub action: ClientAction,
}

/// A step in the life of an MQTT connection.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum ClientAction {
    /// Takes a client id from the connection that has it, and deletes that one's exclusive queues.
    Claim(ClientClaim),
    /// Ends the connection like [`crate::Command::SessionClosed`]. Its record stays while it has a will.
    Release(WillFate),
    /// Deletes the record, after its will has been published.
    Forget,
}

/// A connection's claim of a client id.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ClientClaim {
    /// The virtual host.
    pub vhost: String,
    /// The client id.
    pub client_id: String,
    /// Whether the connection continues the session, which cancels a delayed will.
    pub resumes: bool,
    /// The connection's will.
    pub will: Option<Will>,
}

/// The message that is published after a connection has ended.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Will {
    /// The time between the end of the connection and the publish.
    pub delay_s: u32,
    /// The user whose permissions apply then. Those of an external user were checked at the claim.
    pub internal_user: Option<String>,
    /// The message's record.
    pub record: Vec<u8>,
}

/// Whether the will of a connection that has ended is published.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum WillFate {
    /// It is published after its delay, but at the latest after this number of seconds.
    PublishWithin(u32),
    /// It is not published.
    Discard,
}

impl ClientAction {
    /// Returns the command that applies the action to a connection.
    pub fn of(self, session: SessionId) -> crate::Command {
        crate::Command::ChangeMqttClient(Box::new(ClientChange {
            session,
            action: self,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_has_a_fixed_format() {
        let claim = ClientAction::Claim(ClientClaim {
            vhost: "v".into(),
            client_id: "c".into(),
            resumes: true,
            will: Some(Will {
                delay_s: 5,
                internal_user: Some("u".into()),
                record: vec![7],
            }),
        });
        let actions = [
            claim,
            ClientAction::Release(WillFate::PublishWithin(6)),
            ClientAction::Release(WillFate::Discard),
            ClientAction::Forget,
        ];
        let session = SessionId {
            number: 3,
            ..SessionId::default()
        };
        let encoded = actions.map(|action| {
            let bytes = rkyv::to_bytes::<rkyv::rancor::Error>(&action.of(session)).unwrap();
            // Most bytes are padding.
            let used = bytes
                .iter()
                .enumerate()
                .filter(|(_, byte)| ![0, 0xff].contains(*byte));
            Vec::from_iter(used.map(|(at, byte)| format!("{at}:{byte:x}"))).join(" ")
        });
        assert_eq!(
            encoded,
            [
                "0:7 17:3 26:76 34:63 42:1 43:1 44:5 48:1 49:75 57:c7 61:1 65:2d 66:bf",
                "16:3 24:1 26:6 64:2d 65:bf",
                "16:3 24:1 25:1 64:2d 65:bf",
                "16:3 24:2 64:2d 65:bf"
            ]
        );
    }
}
