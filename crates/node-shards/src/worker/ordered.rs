//! Connects the stores of one leader to the tasks that route their ordered publishes.

use super::dead_letters::DeadLetterHold;
use super::{QueueGroup, WorkerHandles, WorkerMessage};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use warren_model::QueueId;
use warren_node_core::publish::ordered::router::{OrderedRouter, RouterOwner};
use warren_queue::RoutedPublish;
use warren_queue::leader::DeadLetterBatch;

/// The router of each store that has had an ordered publish in this term.
#[derive(Default)]
pub(super) struct OrderedRouters(BTreeMap<QueueId, OrderedRouter>);

/// The leader of a store, as its router sees it.
pub(super) struct StoreLeader {
    pub(super) handles: Arc<WorkerHandles>,
    pub(super) worker: u8,
    pub(super) group: QueueGroup,
    pub(super) term: u64,
    pub(super) store: QueueId,
    pub(super) hold: DeadLetterHold,
}

impl OrderedRouters {
    /// Has a store's committed publishes routed. `leader` is called if it has no router yet.
    pub(super) fn send(&mut self, batch: DeadLetterBatch, leader: impl FnOnce() -> StoreLeader) {
        if !self.0.contains_key(&batch.queue) {
            let leader = leader();
            let handles = leader.handles.publish.clone();
            let table = handles.cluster.metadata().table().read();
            self.0.retain(|store, _| table.store_of(*store).is_some());
            let store = (batch.queue, batch.definition.vhost);
            let router = OrderedRouter::start(handles.clone(), store, leader);
            self.0.insert(batch.queue, router);
        }
        self.0[&batch.queue].send(batch.letters);
    }

    /// Returns a receiver for each router; see [`OrderedRouter::drain`].
    pub(super) fn drain(&self) -> Vec<oneshot::Receiver<()>> {
        self.0.values().map(OrderedRouter::drain).collect()
    }
}

impl RouterOwner for StoreLeader {
    fn is_held(&self) -> bool {
        self.hold.applies(&self.handles, self.group)
    }

    fn report(&self, results: Vec<RoutedPublish>, sent_end: u64) {
        let message = WorkerMessage::Routed {
            group: self.group,
            term: self.term,
            store: self.store,
            results,
            sent_end,
        };
        // Workers live as long as the node.
        let _ = self.handles.workers.send(self.worker, message);
    }
}
