//! The node's interface to streams, for all protocols. Any node serves any stream.
//!
//! [`Streams`] finds streams and opens a [`StreamSession`], which appends, queries and subscribes.
//! Each session has a task that exchanges messages with the streams' leaders and resends them after
//! a failover, so callers do not notice one.
//!
//! Nothing here checks permissions, alarms or the routing lease. That is up to the caller.

mod browser;
pub mod chunks;
pub mod convert;
mod filters;
mod large_reads;
mod session;
mod subscription;
pub mod super_streams;
mod task;
mod timestamps;

pub use browser::{StreamBrowser, StreamMessage};
pub use chunks::into_chunks;
pub use session::{StreamAppend, StreamSession};
pub use subscription::{StreamProgress, StreamSubscription};
pub use warren_queue::stream::{
    ReaderLabel, ReaderStats, StreamBatch, StreamStats, StreamTracking,
};
pub use warren_stream_protocol::{ChunkLimits, Chunks};

use crate::publish::PublishHandles;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use warren_admission::Writer;
use warren_model::{QueueId, QueueRef, SessionId};
use warren_routing::STREAM;

/// The reason why an operation on a stream failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StreamError {
    /// The stream does not exist, or the queue is of another type.
    #[error("the stream does not exist")]
    NotFound,
    /// No leader responded in time. A change may still take effect.
    #[error("the stream has no reachable leader; try again when a majority of its nodes is up")]
    Unavailable,
    /// The operation exceeds a limit.
    #[error("{0}")]
    Refused(String),
    /// The session has ended, and the outcome of its pending operations is unknown.
    #[error("the node is shutting down or has lost contact with the stream's leader")]
    Closed,
}

/// A node's access to the streams of its cluster.
pub struct Streams {
    handles: Arc<PublishHandles>,
    /// Dropping a sender notifies those who wait for that stream's deletion.
    watched: Mutex<BTreeMap<QueueId, watch::Sender<()>>>,
    pub chunks: Arc<chunks::SharedChunks>,
    large_reads: Arc<large_reads::LargeReads>,
}

impl Streams {
    pub fn new(handles: Arc<PublishHandles>) -> Self {
        Self {
            chunks: Arc::new(chunks::SharedChunks::new(handles.alarms.clone())),
            large_reads: large_reads::LargeReads::new(handles.alarms.memory.clone()),
            handles,
            watched: Mutex::default(),
        }
    }

    /// Looks up a stream in this node's routing table.
    pub fn find(&self, vhost: &str, name: &str) -> Result<QueueRef, StreamError> {
        let table = self.handles.cluster.metadata().table().read();
        let view = table.queue(vhost, name).filter(|view| view.kind == STREAM);
        let (id, location) = view
            .map(|view| (view.id, view.place))
            .ok_or(StreamError::NotFound)?;
        Ok(QueueRef { id, location })
    }

    /// Returns a future that completes when the stream has left this node's routing table.
    pub fn deleted(&self, stream: QueueRef) -> impl Future<Output = ()> + Send + use<> {
        let mut receiver = self.watch(stream.id);
        // Nothing is ever sent, so this returns only when the sender is dropped.
        async move { drop(receiver.changed().await) }
    }

    /// Returns whether a stream's shard has enough free disk space. If not, appends are refused unless
    /// they are deduplicated. The caller must hold those back.
    pub fn has_disk_space(&self, stream: QueueRef) -> bool {
        self.handles
            .alarms
            .decide(Writer::StreamGrowth, || [stream.location])
            .is_ok()
    }

    /// Opens a session. It ends when all its handles and subscriptions are dropped.
    pub fn session(self: &Arc<Self>) -> StreamSession {
        task::spawn(self.clone(), None)
    }

    /// Opens a session for a connection, which is closed if a shard's recovery ends the session.
    pub fn session_of(self: &Arc<Self>, connection: SessionId) -> StreamSession {
        task::spawn(self.clone(), Some(connection))
    }

    /// Called after queues have left the routing table.
    pub fn queues_deleted(&self, ids: &[QueueId]) {
        let mut watched = self.watched.lock();
        ids.iter().for_each(|id| drop(watched.remove(id)));
    }

    /// Called after the routing table was replaced by a snapshot.
    pub fn table_replaced(&self) {
        let mut ids: Vec<QueueId> = self.watched.lock().keys().copied().collect();
        ids.retain(|id| !self.exists(*id));
        self.queues_deleted(&ids);
    }

    fn watch(&self, id: QueueId) -> watch::Receiver<()> {
        let receiver = self.watched.lock().entry(id).or_default().subscribe();
        // Check after subscribing, so that a concurrent deletion is not missed.
        if !self.exists(id) {
            self.queues_deleted(&[id]);
        }
        receiver
    }

    fn exists(&self, id: QueueId) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        table.queue_by_id(id).is_some()
    }
}
