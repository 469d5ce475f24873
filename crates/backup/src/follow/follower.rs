//! [`Follower`], which knows what the last stored instant of a chain holds, and asks for the rest.

use super::followed_queue::FollowedQueue;
use super::request::{FollowRequest, Witness};
use crate::{Checkpoint, MissingQueue, QueueNumber};
use std::collections::BTreeMap;

const WITNESSES_PER_QUEUE: usize = 8;

/// The state of one chain. Its contents change only in [`Self::commit`], so a failed attempt can be
/// repeated.
#[derive(Debug, Default)]
pub struct Follower {
    pub(super) cluster_id: Option<String>,
    /// The last stored instant, and its time.
    pub(super) last: Option<(Checkpoint, u64)>,
    pub(super) definitions: Vec<u8>,
    pub(super) queues: BTreeMap<QueueNumber, FollowedQueue>,
    pub(super) missing: BTreeMap<QueueNumber, MissingQueue>,
    needs_witnesses: bool,
}

/// An instant that has arrived completely.
#[derive(Debug, Default)]
pub struct Received {
    pub(super) summary: InstantSummary,
    pub(super) checkpoint: Checkpoint,
    /// `None` if they were not sent.
    pub(super) definitions: Option<Vec<u8>>,
    /// The queues that have changed, or `None` for a deleted one.
    pub(super) queues: BTreeMap<QueueNumber, Option<FollowedQueue>>,
    pub(super) missing: BTreeMap<QueueNumber, MissingQueue>,
}

/// The contents of an instant, including what earlier ones have stored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InstantSummary {
    /// The cluster's id.
    pub cluster_id: String,
    /// The cluster's time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The number of queues, streams, histories and stores.
    pub queues: u64,
    /// The number of messages.
    pub messages: u64,
    /// Their approximate size, counting a shared record once for each queue.
    pub live_bytes: u64,
    /// The queues that could not be read. The instant is complete if there are none.
    pub missing: Vec<MissingQueue>,
    /// The longest time that a node has spent on copying.
    pub copy_ms: u64,
}

impl Received {
    /// Describes the instant.
    pub fn summary(&self) -> &InstantSummary {
        &self.summary
    }
}

impl Follower {
    /// Starts a chain. With an id, it accepts no other cluster.
    pub fn new(cluster_id: Option<String>) -> Self {
        Self {
            cluster_id,
            ..Self::default()
        }
    }

    /// Returns the body of the next request. `stored_ms` is the time of the newest stored complete
    /// instant, or 0.
    pub fn request(&self, stored_ms: u64) -> Vec<u8> {
        let request = FollowRequest {
            cluster_id: self.cluster_id.clone(),
            stored_ms,
            since: self.last.as_ref().map(|(checkpoint, _)| checkpoint.clone()),
            witnesses: self.witnesses(),
            has_all_witnesses: self.needs_witnesses,
        };
        serde_json::to_vec(&request).expect("a request has only numbers, text and lists")
    }

    fn witnesses(&self) -> Vec<Witness> {
        let queues = self.queues.iter().filter(|(number, queue)| {
            queue.messages() > 0 && (self.needs_witnesses || self.missing.contains_key(number))
        });
        let share = Witness::COUNT_MAX / queues.clone().count().max(1);
        let witnesses = queues.flat_map(|(number, queue)| {
            let newest = queue.witnesses().take(share.clamp(1, WITNESSES_PER_QUEUE));
            newest.map(|(position, hash)| Witness(number.0, position, hash))
        });
        witnesses.take(Witness::COUNT_MAX).collect()
    }

    /// Reacts to the status 409, which means that a source has no copy of the previous instant.
    pub fn on_conflict(&mut self) {
        self.needs_witnesses = true;
    }

    /// Makes the next request resend a queue, whatever copies the sources have.
    pub(super) fn on_divergence(&mut self, number: QueueNumber) {
        self.needs_witnesses = true;
        if let Some((checkpoint, _)) = &mut self.last {
            checkpoint.shards.clear();
        }
        if let Some(queue) = self.queues.get_mut(&number) {
            queue.forget_witnesses();
        }
    }

    /// Continues from an instant whose bytes have been stored. It must be the last one received.
    pub fn commit(&mut self, received: Received) {
        for (number, queue) in received.queues {
            match queue {
                Some(queue) => self.queues.insert(number, queue),
                None => self.queues.remove(&number),
            };
        }
        if let Some(definitions) = received.definitions {
            self.definitions = definitions;
        }
        self.cluster_id = Some(received.summary.cluster_id);
        self.last = Some((received.checkpoint, received.summary.time_ms));
        (self.missing, self.needs_witnesses) = (received.missing, false);
    }
}
