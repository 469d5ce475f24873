//! Selects the order in which a job writes each queue's messages to a chunk.
//!
//! The order follows the queue's current settings. It is local to the replica and affects only the
//! cost of reads, so an outdated routing table does no harm.

use std::fmt;
use std::sync::Arc;
use warren_model::{QueueId, QueueSettings};

type SettingsLookup = dyn Fn(QueueId) -> Option<QueueSettings> + Send + Sync;

/// The order of the messages in new chunks. By default all are in position order.
#[derive(Clone, Default)]
pub struct ChunkLayout(Option<Arc<SettingsLookup>>);

impl ChunkLayout {
    /// Orders the messages of the queues for which `settings` returns any.
    pub fn by_delivery(
        settings: impl Fn(QueueId) -> Option<QueueSettings> + Send + Sync + 'static,
    ) -> Self {
        Self(Some(Arc::new(settings)))
    }

    pub(crate) fn is_by_position(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the settings that decide a queue's order, or `None` for position order.
    pub(crate) fn settings(&self, queue: QueueId) -> Option<QueueSettings> {
        self.0.as_ref()?(queue).filter(|settings| settings.stream.is_none())
    }
}

impl fmt::Debug for ChunkLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChunkLayout").finish_non_exhaustive()
    }
}
