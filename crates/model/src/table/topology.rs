//! A planned change of one virtual host's topology. It is archived within a [`crate::Command`], so
//! its rkyv layout is a stored format.

use crate::{Definition, QueueId};
use rkyv::{Archive, Deserialize, Serialize};

/// Additions, updates and removals that take effect together, provided that their objects are still
/// as they were when the change was planned.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct TopologyChange {
    /// The virtual host of all objects.
    pub vhost: String,
    /// The objects to create or update, in dependency order.
    pub put: Vec<Definition>,
    /// The objects to remove, followed by all their bindings. A queue is only unbound, because
    /// publishes may still be on their way to it.
    pub remove: Vec<Definition>,
    /// Further objects that must be unchanged: replaced policies, and the ends of new bindings.
    pub expected: Vec<Definition>,
    /// The ids of the queues in `remove`.
    pub pruned_queues: Vec<QueueId>,
}

impl TopologyChange {
    /// The name of the action in the routing history and the audit log.
    pub const ACTION: &str = "definitions.apply";

    /// Returns whether there is nothing to do.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.put.is_empty() && self.remove.is_empty()
    }
}
