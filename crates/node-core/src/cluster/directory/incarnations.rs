//! Tracks which node incarnations have ended, so that workers can release their sessions.
//!
//! The routing table records this only for nodes that it still contains. A node may be marked down
//! and forgotten between two reads of the table, and its consumers' unacked messages must still be
//! requeued.

use std::collections::BTreeMap;
use warren_model::{Incarnation, NodeId};
use warren_routing::NodeRecord;

/// The nodes that were alive at the last update, with their incarnations.
#[derive(Debug, Default)]
pub struct IncarnationTracker(BTreeMap<NodeId, Incarnation>);

impl IncarnationTracker {
    /// Records the current nodes. Returns the last ended incarnation of each of them, and of each
    /// node that was alive at the previous update and has since been removed.
    pub fn update<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a NodeRecord>,
    ) -> BTreeMap<NodeId, Incarnation> {
        let mut ended = std::mem::take(&mut self.0);
        for record in nodes {
            ended.insert(record.id, record.last_ended());
            if record.is_alive() {
                self.0.insert(record.id, record.incarnation);
            }
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgotten_node_ends_even_if_never_seen_down() {
        let mut tracker = IncarnationTracker::default();
        let mut update = |nodes: &[(u64, bool)]| {
            let record = |&(id, up)| NodeRecord {
                id: NodeId(id),
                name: String::new(),
                address: String::new(),
                amqp: String::new(),
                http: String::new(),
                incarnation: Incarnation(5),
                up,
                is_silent: false,
            };
            let nodes: Vec<NodeRecord> = nodes.iter().map(record).collect();
            let ended = tracker.update(nodes.iter()).into_iter();
            ended
                .map(|(node, last)| (node.0, last.0))
                .collect::<Vec<_>>()
        };
        assert_eq!(update(&[(1, true), (2, true)]), [(1, 4), (2, 4)]);
        assert_eq!(update(&[(1, false)]), [(1, 5), (2, 5)]);
        assert_eq!(update(&[]), []);
    }
}
