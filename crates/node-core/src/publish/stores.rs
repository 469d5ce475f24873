//! Creates the keyed [stores](Store) of virtual hosts, and writes to them without routing.

use super::{OutgoingMessage, PublishHandles, PublishTag, Publisher};
use crate::cluster::Cluster;
use crate::proposals::{COMMAND_TIMEOUT, into_refusal_result};
use crate::tasks;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::metadata::RecordFlags;
use warren_model::mqtt::{CreateStore, Store};
use warren_model::{Command, QueueRef, Refusal};

/// The stores that this node is creating for its sessions.
#[derive(Default)]
pub struct StoreCreations(Mutex<BTreeSet<(String, Store)>>);

/// Returns the queue of a store, if it has been created.
pub fn find(cluster: &Cluster, vhost: &str, store: Store) -> Option<QueueRef> {
    let table = cluster.metadata().table().read();
    table.store_queue(vhost, store).map(|queue| QueueRef {
        id: queue.id,
        location: queue.place,
    })
}

/// Creates a store, unless it exists.
pub async fn create(cluster: &Cluster, vhost: &str, store: Store) -> Result<(), Refusal> {
    if find(cluster, vhost, store).is_some() {
        return Ok(());
    }
    let vhost = vhost.to_owned();
    let command = Command::CreateStore(Box::new(CreateStore { vhost, store }));
    into_refusal_result(cluster.metadata().propose(command, COMMAND_TIMEOUT).await)
}

/// Starts to create a store, unless another session of this node has. The caller polls for the store.
pub fn create_in_background(handles: &Arc<PublishHandles>, vhost: &str, store: Store) {
    let key = (vhost.to_owned(), store);
    if handles.store_creations.0.lock().insert(key.clone()) {
        let handles = handles.clone();
        tasks::spawn(async move {
            if let Err(Refusal { text: reason, .. }) = create(&handles.cluster, &key.0, store).await
            {
                let (vhost, store) = (&key.0, store.name());
                tracing::debug!(vhost, store, reason, "failed to create a store");
            }
            handles.store_creations.0.lock().remove(&key);
        });
    }
}

impl Publisher {
    /// Writes the value of `key` to a store's queue, which reports one outcome. An empty body deletes the
    /// value. The key must have 1 to 255 bytes.
    pub fn store(
        &mut self,
        queue: QueueRef,
        key: &[u8],
        message: &OutgoingMessage<'_>,
        tag: PublishTag,
    ) {
        let assignment = self.handles.cluster.current_assignment();
        let hop = self.hop(&assignment, queue.id, queue.location);
        let value = OutgoingMessage {
            routing_key: key,
            ..*message
        };
        self.enqueue(&value, RecordFlags::default(), &[hop], Some(tag));
    }
}
