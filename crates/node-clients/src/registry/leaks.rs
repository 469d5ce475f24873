//! Remembers the last sign of a consumer leak in each virtual host, for the doctor.

use super::Registry;
use super::index::Key;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::QueueId;

/// A connection with this many consumers of one queue probably leaks them.
const SUSPECT_CONSUMERS: u32 = 1000;
/// How long a refusal is reported. It closes the channel, which may end the leak for a while.
const REFUSAL_MEMORY: Duration = Duration::from_secs(600);

/// A queue to which a client keeps adding consumers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerLeak {
    pub vhost: String,
    /// The queue's id.
    pub queue: u64,
    /// The name of the connection, unless it has ended.
    pub connection: Option<String>,
    /// The consumers of the queue that the connection has, or had at the refusal.
    pub consumers: u32,
    /// Whether the node has recently refused a consumer of the virtual host.
    pub was_refused: bool,
}

#[derive(Clone, Copy)]
struct Suspect {
    queue: QueueId,
    connection: u64,
    consumers: u32,
    refused_at: Option<Instant>,
}

#[derive(Default)]
pub(super) struct Suspects(Mutex<BTreeMap<Arc<str>, Suspect>>);

impl Registry {
    /// Returns whether any of this node's clients consumes from the queue.
    pub(crate) fn has_consumers(&self, queue: QueueId) -> bool {
        let state = self.state.read();
        state.index.numbers(&Key::Queue(queue.0)).next().is_some()
    }

    /// Records that a connection has asked for another consumer.
    pub(crate) fn note_consumer(
        &self,
        vhost: &Arc<str>,
        queue: QueueId,
        connection: u64,
        is_refused: bool,
    ) {
        let consumers = self.consumers_of(queue, connection);
        if !is_refused && consumers < SUSPECT_CONSUMERS {
            return;
        }
        let suspects = &mut *self.suspects.0.lock();
        let earlier = suspects.get(vhost).map(|suspect| suspect.refused_at);
        if earlier.is_none() {
            self.retain_current(suspects);
        }
        let suspect = Suspect {
            queue,
            connection,
            consumers,
            refused_at: is_refused.then(Instant::now).or(earlier.flatten()),
        };
        suspects.insert(vhost.clone(), suspect);
    }

    /// Returns the leaks that last, or have recently led to a refusal.
    pub fn consumer_leaks(&self) -> Vec<ConsumerLeak> {
        let suspects = &mut *self.suspects.0.lock();
        self.retain_current(suspects);
        Vec::from_iter(suspects.iter().map(|(vhost, suspect)| ConsumerLeak {
            vhost: vhost.to_string(),
            queue: suspect.queue.0,
            connection: (self.get(suspect.connection)).map(|entry| entry.info.name.clone()),
            consumers: suspect.consumers,
            was_refused: suspect.refused_at.is_some(),
        }))
    }

    fn retain_current(&self, suspects: &mut BTreeMap<Arc<str>, Suspect>) {
        suspects.retain(|_, suspect| {
            (suspect.refused_at).take_if(|at| at.elapsed() >= REFUSAL_MEMORY);
            if suspect.refused_at.is_none() {
                suspect.consumers = self.consumers_of(suspect.queue, suspect.connection);
            }
            suspect.refused_at.is_some() || suspect.consumers >= SUSPECT_CONSUMERS
        });
    }

    fn consumers_of(&self, queue: QueueId, connection: u64) -> u32 {
        let state = self.state.read();
        state.index.count(&Key::Queue(queue.0), connection)
    }
}
