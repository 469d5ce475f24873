//! The dead letters that this node's leaders hold for deleted queues, which no queue listing shows.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// A deleted queue whose dead letters make no progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StuckDeadLetters {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub queue: String,
    /// Its dead-letter exchange.
    pub exchange: String,
    /// Its dead-letter routing key, if it had one.
    pub routing_key: Option<String>,
    /// The number of pending dead letters.
    pub messages: u64,
}

/// Counts the pending and the lost dead letters of deleted queues.
#[derive(Debug, Default)]
pub struct DeletedQueueStats {
    /// Each worker's number of pending dead letters, and its largest stuck queues.
    workers: Mutex<BTreeMap<u8, (u64, Vec<StuckDeadLetters>)>>,
    lost: AtomicU64,
}

impl DeletedQueueStats {
    /// Returns the number of dead letters that wait for their targets.
    pub fn pending(&self) -> u64 {
        self.workers.lock().values().map(|(count, _)| count).sum()
    }

    /// Returns the number of dead letters that were given up.
    pub fn lost(&self) -> u64 {
        self.lost.load(Relaxed)
    }

    pub fn stuck(&self) -> Vec<StuckDeadLetters> {
        let workers = self.workers.lock();
        workers
            .values()
            .flat_map(|(_, stuck)| stuck.clone())
            .collect()
    }

    pub fn set(&self, worker: u8, pending: u64, stuck: Vec<StuckDeadLetters>) {
        self.workers.lock().insert(worker, (pending, stuck));
    }

    pub fn count_lost(&self, messages: u64) {
        self.lost.fetch_add(messages, Relaxed);
    }
}
