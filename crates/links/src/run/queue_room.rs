//! Keeps the links of a federated queue from pushing it over a length limit, which would drop messages
//! that were safe upstream.
//!
//! A link measures the queue before each batch, and holds the messages that do not fit. All links of a
//! queue run on its leader, and only one of them has a batch in flight.

use crate::host::QueueState;
use crate::plan::LinkId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::QueueSettings;

/// The length limits of a queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) messages: u64,
    bytes: u64,
}

impl Limits {
    /// Returns `None` if the queue has no limit, or refuses the excess so that the link tries again.
    pub(super) fn of(settings: &QueueSettings) -> Option<Self> {
        let has_limit = settings.length_max.is_some() || settings.bytes_max.is_some();
        (has_limit && !settings.rejects_publishes()).then(|| Self {
            messages: settings.length_max.unwrap_or(u64::MAX),
            bytes: settings.bytes_max.unwrap_or(u64::MAX),
        })
    }

    /// Returns how many of the messages with these body sizes may be published.
    pub(super) fn admit(self, queue: QueueState, sizes: impl Iterator<Item = usize>) -> usize {
        let (mut messages, mut bytes) = (queue.messages, queue.bytes);
        let fitting = sizes.take_while(|size| {
            (messages, bytes) = (messages + 1, bytes + *size as u64);
            messages <= self.messages && bytes <= self.bytes
        });
        // A consumer may want more unacknowledged messages than the limit.
        fitting
            .count()
            .max(usize::from(queue.has_demand && !queue.has_ready))
    }
}

/// The node's queues that have a batch in flight, by virtual host and name.
#[derive(Clone, Default)]
pub(crate) struct Batches(Arc<Mutex<BTreeSet<(String, String)>>>);

impl Batches {
    /// Returns `None` while another link of the queue has a batch.
    pub(super) fn try_begin(&self, link: &LinkId) -> Option<Batch> {
        let queue = (link.vhost.clone(), link.name.clone());
        let is_free = self.0.lock().insert(queue.clone());
        is_free.then(|| Batch {
            all: self.clone(),
            queue,
        })
    }
}

/// Dropping this lets the queue's other links publish.
pub(super) struct Batch {
    all: Batches,
    queue: (String, String),
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.queue);
    }
}
