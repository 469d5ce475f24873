//! Finds the nodes whose failure would delete a queue or an auto-delete exchange.
//!
//! A session asks before it answers a redeclare, because the object may be about to disappear with a
//! node that has died but is not marked down yet.
//!
//! Cost: at most `BINDINGS_MAX` bindings are visited.

use crate::table::Table;
use crate::table::bindings::BindingList;
use crate::table::queue::Queue;
use std::collections::BTreeSet;
use warren_model::NodeId;
use warren_model::command::{Destination, QueueLocation};

/// Beyond this many bindings, an exchange is assumed to depend on all nodes.
const BINDINGS_MAX: usize = 256;

/// The other nodes on which an object's existence depends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dependencies {
    /// The nodes. Empty if the object survives the failure of all other nodes.
    pub nodes: BTreeSet<NodeId>,
    /// Whether the object may depend on consumers, which the table does not record. A queue's
    /// leader then deletes it shortly after their node is marked down.
    pub on_consumers: bool,
}

impl Table {
    /// Returns the nodes other than `local` whose failure could delete the queue or exchange.
    pub fn dependencies(&self, vhost: &str, object: &Destination, local: NodeId) -> Dependencies {
        let found = self.find_vhost(vhost).and_then(|vhost| match object {
            Destination::Queue(name) => {
                let slot = self.find_queue(vhost, name.as_bytes())?;
                Dependencies::default().with_queue(&self.queues[slot], local)
            }
            Destination::Exchange(name) => {
                self.exchange_dependencies(self.find_exchange(vhost, name.as_bytes())?, local)
            }
        });
        let mut found = found.unwrap_or_default();
        if found.on_consumers {
            let others = self
                .nodes()
                .filter(|node| node.is_alive() && node.id != local);
            found.nodes.extend(others.map(|node| node.id));
        }
        found
    }

    /// Returns the node from which a declare would take a queue over: that of an exclusive queue's
    /// owner, or the one that has an auto-delete queue in its memory.
    pub fn temporary_queue_node(&self, vhost: &str, name: &str) -> Option<NodeId> {
        let queue = self.queue(vhost, name)?;
        match (queue.exclusive, queue.place) {
            (Some(owner), _) => Some(owner.node),
            (None, QueueLocation::Node(node, _)) => queue.auto_delete.then_some(node),
            (None, QueueLocation::Shard(_)) => None,
        }
    }

    /// Returns `None` if a chain of bindings leads to an object that depends on no other node,
    /// because an auto-delete exchange lasts as long as one of its bindings.
    fn exchange_dependencies(&self, root: u32, local: NodeId) -> Option<Dependencies> {
        let mut found = Dependencies::default();
        let (mut pending, mut seen, mut visited) = (vec![root], BTreeSet::from([root]), 0);
        while let Some(slot) = pending.pop() {
            let exchange = &self.exchanges[slot];
            if !exchange.auto_delete || exchange.outgoing.len == 0 {
                return None;
            }
            for number in self
                .bindings
                .iter(BindingList::Source, exchange.outgoing.head)
            {
                visited += 1;
                if visited > BINDINGS_MAX {
                    found.on_consumers = true;
                    return Some(found);
                }
                let destination = self.bindings.get(number).destination;
                if let Some(queue) = destination.as_queue() {
                    found = found.with_queue(&self.queues[queue], local)?;
                }
                pending.extend(destination.as_exchange().filter(|next| seen.insert(*next)));
            }
        }
        Some(found)
    }
}

impl Dependencies {
    /// Adds a queue's dependencies. Returns `None` if it has none.
    fn with_queue(mut self, queue: &Queue, local: NodeId) -> Option<Self> {
        let host = match queue.place {
            QueueLocation::Node(node, _) => Some(node),
            QueueLocation::Shard(_) => None,
        };
        let owner = queue.exclusive.map(|session| session.node);
        let remote = [host, owner].map(|node| node.filter(|node| *node != local));
        // Only its owner consumes from an exclusive queue.
        let on_consumers = queue.auto_delete && owner.is_none();
        self.on_consumers |= on_consumers;
        self.nodes.extend(remote.into_iter().flatten());
        (on_consumers || remote != [None, None]).then_some(self)
    }
}
