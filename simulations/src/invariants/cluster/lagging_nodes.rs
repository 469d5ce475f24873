//! The `lagging-nodes` invariant: a node that only lags behind the metadata log keeps its incarnation,
//! and with it its clients and in-memory queues. It holds while no other fault is active.

use crate::options::node_name;
use crate::oracle::Oracle;
use std::sync::{Arc, Weak};
use warren_model::Incarnation;
use warren_node::Node;

/// A node that was routing when its network became slow.
pub(crate) struct LaggingNode {
    process: Weak<Node>,
    incarnation: Incarnation,
}

impl LaggingNode {
    /// The invariant's name.
    pub(crate) const NAME: &str = "lagging-nodes";

    /// Starts watching a node, if the invariant applies to it.
    pub(crate) fn watch(number: usize, oracle: &Oracle) -> Option<Self> {
        let (_, node) = oracle.running().into_iter().find(|(n, _)| *n == number)?;
        let table = node.metadata().table().read();
        let incarnation = table.node(node.id())?.incarnation;
        oracle.routes(number).then(|| Self {
            process: Arc::downgrade(&node),
            incarnation,
        })
    }

    /// Checks the tables of all nodes, unless the watched process has been stopped.
    pub(crate) fn check(&self, running: &[(usize, Arc<Node>)]) -> Result<(), String> {
        let is_watched = |node: &Arc<Node>| Arc::as_ptr(node) == self.process.as_ptr();
        let watched = running
            .iter()
            .find(|(_, node)| is_watched(node) && !node.is_stopping());
        let Some((number, watched)) = watched else {
            return Ok(());
        };
        let has_ended = running.iter().any(|(_, node)| {
            let table = node.metadata().table().read();
            table
                .node(watched.id())
                .is_some_and(|record| record.has_ended(self.incarnation))
        });
        match has_ended {
            true => Err(format!(
                "{} was marked down while it lagged",
                node_name(*number)
            )),
            false => Ok(()),
        }
    }
}
