//! The routing table, the log and the store as a leader sees them.
//!
//! Cost: a read blocks on the disk only where neither our caches nor the system's have the bytes.

use super::{Hosted, Realm, state_keys};
use crate::node::Node;
use bytes::Bytes;
use std::sync::{Arc, LazyLock};
use warren_model::{NodeId, QueueId, Rules};
use warren_queue::leader::{Definition, World};
use warren_storage::{Space, StorageError};

/// Most queues share these.
static NO_RULES: LazyLock<Arc<Rules>> = LazyLock::new(Arc::default);

pub(super) struct LaneWorld<'a> {
    pub(super) node: &'a Node,
    pub(super) realm: Realm,
    pub(super) hosted: &'a Hosted,
}

impl LaneWorld<'_> {
    fn reported(
        &self,
        what: std::fmt::Arguments<'_>,
        read: Result<Option<Bytes>, StorageError>,
    ) -> Option<Bytes> {
        let shard = self.realm.shard()?.0;
        match &read {
            Ok(Some(_)) => {}
            Ok(None) => tracing::error!(shard, "{what} is missing"),
            Err(error) => tracing::error!(shard, %error, "{what} cannot be read"),
        }
        read.ok().flatten()
    }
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

    fn entry(&self, index: u64) -> Option<Bytes> {
        if let Some(payload) = self.hosted.recent.get(index) {
            return Some(payload.clone());
        }
        let read = self.node.shards().read(self.realm.shard()?, index);
        self.reported(
            format_args!("entry {index} of the log, which holds messages,"),
            read,
        )
    }

    fn stored(&self, queue: QueueId, position: u64) -> Option<Bytes> {
        let key =
            state_keys::message_key(self.realm.shard()?, self.hosted.generation, queue, position);
        let read = self.node.storage().state().get(Space::Message, &key);
        self.reported(
            format_args!("stored message {position} of queue {}", queue.0),
            read,
        )
    }

    fn heard(&self, node: NodeId) -> Option<u64> {
        if node == self.node.id() {
            return Some(0);
        }
        self.node.transport()?.heard(node)
    }
}
