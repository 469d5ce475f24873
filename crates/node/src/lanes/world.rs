//! The routing table and the newest entries, as a leader sees them.

use super::{Hosted, Realm};
use crate::node::Node;
use bytes::Bytes;
use std::sync::{Arc, LazyLock};
use warren_model::{NodeId, QueueId, Rules};
use warren_queue::leader::{Definition, World};

/// Most queues share these.
static NO_RULES: LazyLock<Arc<Rules>> = LazyLock::new(Arc::default);

pub(super) struct LaneWorld<'a> {
    pub(super) node: &'a Node,
    pub(super) realm: Realm,
    pub(super) hosted: &'a Hosted,
}

impl World for LaneWorld<'_> {
    fn definition(&self, queue: QueueId) -> Option<Definition> {
        let table = self.node.metadata().table().read();
        let view = table
            .queue_by_id(queue)
            .filter(|view| view.place == self.realm.place(self.node))?;
        let rules = table.rules(&view);
        Some(Definition {
            vhost: view.vhost.into(),
            name: view.name.into(),
            auto_delete: view.auto_delete,
            rules: if rules == **NO_RULES {
                NO_RULES.clone()
            } else {
                rules.into()
            },
        })
    }

    fn recent(&self, index: u64) -> Option<&Bytes> {
        self.hosted.recent.get(index)
    }

    fn heard(&self, node: NodeId) -> Option<u64> {
        if node == self.node.id() {
            return Some(0);
        }
        self.node.transport()?.heard(node)
    }
}
