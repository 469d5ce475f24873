//! The change of an existing queue's or exchange's arguments. It is archived within a
//! [`crate::Command`], so its rkyv layout is a stored format.

use crate::command::Destination;
use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;

/// Replaces the arguments of a queue or an exchange, which keeps its messages and bindings.
///
/// Afterwards the object has `arguments`, and also accepts declarations with `expected`. It must have
/// one of the two beforehand, so an update can be repeated but never overwrites another one.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ArgumentUpdate {
    /// Virtual host.
    pub vhost: String,
    /// The queue or exchange.
    pub target: Destination,
    /// The raw field table entries that are replaced.
    pub expected: Vec<u8>,
    /// All raw field table entries after the update.
    pub arguments: Vec<u8>,
}

impl ArgumentUpdate {
    /// The code of the refusal of an update that another one has overtaken.
    pub const CONFLICT: u16 = 409;

    /// Returns the name of the queue or exchange.
    pub fn name(&self) -> &str {
        let (Destination::Queue(name) | Destination::Exchange(name)) = &self.target;
        name
    }

    /// Returns the action that the audit log and the routing history show.
    pub fn action(&self) -> &'static str {
        match self.target {
            Destination::Queue(_) => "queue.update",
            Destination::Exchange(_) => "exchange.update",
        }
    }
}

/// Describes the updated object for use in error messages.
impl fmt::Display for ArgumentUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.target {
            Destination::Queue(_) => "queue",
            Destination::Exchange(_) => "exchange",
        };
        write!(f, "{kind} '{}' in vhost '{}'", self.name(), self.vhost)
    }
}
