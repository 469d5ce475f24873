//! Retains the batches for a peer's non-replicated queues until they have outcomes, and resends them over
//! each new link. They belong to the node, because a confirmed message must outlive its session.
//!
//! Invariants:
//! - Batches are numbered, sent and resent under their peer's lock, so they keep their order.
//! - Beyond the allowance, batches occupy their publishers' windows. While a peer has no link, no batch
//!   is added beyond twice the allowance.

use super::wire::{PublishBatch, RetainedBatch, ToQueueLeader, encode_to_worker};
use crate::local::LocalNode;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use warren_memory::Pool;
use warren_model::{Incarnation, NodeId, mutant};
use warren_transport::Frame;

/// The bookkeeping for a batch and for each of its items, here and in its session.
const BATCH_OVERHEAD_BYTES: usize = 512;
const ITEM_OVERHEAD_BYTES: usize = 48;

/// The number of a local session, and that session's number for one of its batches.
pub(crate) type BatchKey = (u64, u64);

/// The retained batches for all peers.
pub struct RetainedBatches {
    process: u64,
    allowance: u64,
    peers: RwLock<BTreeMap<NodeId, Arc<Mutex<PeerBatches>>>>,
    /// Signalled when a peer gets a batch, or may have become unreachable.
    pub changed: Notify,
}

impl RetainedBatches {
    pub(crate) fn new(local: &LocalNode) -> Self {
        Self {
            process: local.random_number(),
            allowance: allowance(local, 0),
            peers: RwLock::default(),
            changed: Notify::new(),
        }
    }

    pub fn of(&self, peer: NodeId) -> Arc<Mutex<PeerBatches>> {
        if let Some(batches) = self.peers.read().get(&peer) {
            return batches.clone();
        }
        let empty = Arc::new(Mutex::new(PeerBatches {
            process: self.process,
            allowance: self.allowance,
            ..PeerBatches::default()
        }));
        self.peers.write().entry(peer).or_insert(empty).clone()
    }

    pub(crate) fn peers(&self) -> Vec<NodeId> {
        self.peers.read().keys().copied().collect()
    }

    /// Returns the number of messages that were dropped with their peers' incarnations since the last call.
    pub fn take_lost_messages(&self) -> u64 {
        let peers = self.peers.read();
        let take =
            |batches: &Arc<Mutex<PeerBatches>>| std::mem::take(&mut batches.lock().lost_messages);
        peers.values().map(take).sum()
    }
}

/// Returns one peer's allowance. It leaves room for a second peer, and for twice as much for each.
pub(crate) fn allowance(local: &LocalNode, unreachable_peers: usize) -> u64 {
    let share = local.memory.limit(Pool::SilentNodes) / unreachable_peers.max(2) as u64;
    (share / 2).min(local.config.settings.retained_bytes_max)
}

/// The state of a new batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dispatch {
    /// It was sent, or it waits beyond the allowance. Either way it occupies its publisher's window.
    InFlight,
    /// It waits for the peer, within the allowance.
    Waiting,
    /// No outcome can be expected: it waits for an overdue peer, or was dropped because the peer is down.
    Stranded,
    /// It was dropped, although its queues may still exist.
    Refused,
}

/// An encoded batch.
struct RetainedFrame {
    frame: Frame,
    bytes: u64,
    messages: u64,
}

/// The retained batches for one peer.
#[derive(Default)]
pub struct PeerBatches {
    process: u64,
    pub(crate) allowance: u64,
    /// The peer's incarnation in the routing table, unless it is down.
    incarnation: Option<Incarnation>,
    /// The incarnation with which the linked process started.
    link: Option<Incarnation>,
    /// Whether the peer has stayed unreachable without being marked silent.
    is_overdue: bool,
    /// For how long batches have been in flight without any outcome.
    unanswered_for: Duration,
    /// Whether the peer has stopped responding, although its link has not timed out yet. Batches are
    /// still sent, so that they keep their order with requests, but publishers do not wait for them.
    is_unresponsive: bool,
    last_number: u64,
    /// See [`RetainedBatches::take_lost_messages`].
    lost_messages: u64,
    /// Each batch, by worker slot and number.
    frames: BTreeMap<(u8, u64), RetainedFrame>,
    numbers: BTreeMap<BatchKey, (u8, u64)>,
    bytes: u64,
}

impl PeerBatches {
    /// Retains a batch, and passes it to `send` if the peer is reachable.
    pub(crate) fn push(
        &mut self,
        slot: u8,
        batch: PublishBatch,
        send: impl FnOnce(Frame),
    ) -> Dispatch {
        let is_reachable = self.is_reachable();
        if self.incarnation.is_none() {
            return Dispatch::Stranded;
        }
        // The excess bridges the time until the peer is marked silent, and its grace period can end.
        let bytes_max = self.allowance * if self.is_overdue { 1 } else { 2 };
        if !is_reachable && self.bytes > bytes_max {
            return Dispatch::Refused;
        }
        self.last_number += 1;
        let (number, key) = (self.last_number, (batch.session.number, batch.number));
        let overhead = BATCH_OVERHEAD_BYTES + batch.items.len() * ITEM_OVERHEAD_BYTES;
        let messages = batch.items.len() as u64;
        let oldest = self.frames.range((slot, 0)..(slot, number)).next();
        let message = ToQueueLeader::Retained(Box::new(RetainedBatch {
            process: self.process,
            slot,
            number,
            completed_below: oldest.map_or(number, |((_, oldest), _)| *oldest),
            batch,
        }));
        let frame = match encode_to_worker(slot, &message) {
            Ok(frame) => frame,
            Err(error) => {
                tracing::error!(%error, "failed to encode a batch for a queue leader");
                return Dispatch::Refused;
            }
        };
        if is_reachable {
            send(frame.clone());
        }
        let bytes = (frame.head.len() + frame.bulk.len() + overhead) as u64;
        self.bytes += bytes;
        let retained = RetainedFrame {
            frame,
            bytes,
            messages,
        };
        self.frames.insert((slot, number), retained);
        self.numbers.insert(key, (slot, number));
        match (is_reachable && !self.is_unresponsive) || self.exceeds_allowance() {
            _ if self.is_overdue => Dispatch::Stranded,
            true => Dispatch::InFlight,
            false => Dispatch::Waiting,
        }
    }

    /// Releases a batch that must not be sent again.
    pub(crate) fn remove(&mut self, key: BatchKey) {
        let removed = self
            .numbers
            .remove(&key)
            .and_then(|at| self.frames.remove(&at));
        self.bytes -= removed.map_or(0, |retained| retained.bytes);
        (self.unanswered_for, self.is_unresponsive) = (Duration::ZERO, false);
    }

    /// Counts `elapsed` against a peer that owes outcomes. It is unresponsive if both that time and its
    /// `silence` reach `limit`. When that begins, returns the batches that now wait.
    pub(crate) fn check_response(
        &mut self,
        elapsed: Duration,
        silence: Duration,
        limit: Duration,
    ) -> Vec<BatchKey> {
        let was_unresponsive = self.is_unresponsive;
        self.is_unresponsive = self.unanswered_for.min(silence) >= limit;
        self.unanswered_for = match self.frames.is_empty() {
            true => Duration::ZERO,
            false => self.unanswered_for + elapsed,
        };
        match self.is_unresponsive && !was_unresponsive && !self.exceeds_allowance() {
            true => self.numbers.keys().copied().collect(),
            false => Vec::new(),
        }
    }

    /// Handles a new link to the process that started with `incarnation`.
    pub(crate) fn link_up(&mut self, incarnation: Incarnation, send: impl FnMut(Frame)) {
        (self.link, self.is_overdue) = (Some(incarnation), false);
        self.is_unresponsive = false;
        if self.is_reachable() {
            self.frames
                .values()
                .map(|retained| retained.frame.clone())
                .for_each(send);
        }
    }

    pub fn link_down(&mut self) {
        self.link = None;
    }

    /// Follows the routing table. Drops and returns the batches for an incarnation that has ended.
    pub fn set_incarnation(&mut self, incarnation: Option<Incarnation>) -> Vec<BatchKey> {
        if std::mem::replace(&mut self.incarnation, incarnation) == incarnation {
            return Vec::new();
        }
        let dropped = std::mem::take(&mut self.frames).into_values();
        self.lost_messages += dropped.map(|retained| retained.messages).sum::<u64>();
        (self.bytes, self.is_overdue) = (0, false);
        std::mem::take(&mut self.numbers).into_keys().collect()
    }

    /// Sets whether publishers stop waiting for outcomes. When that begins, returns the batches that are waiting.
    pub(crate) fn set_overdue(&mut self, is_overdue: bool) -> Vec<BatchKey> {
        match !std::mem::replace(&mut self.is_overdue, is_overdue) && is_overdue {
            true => self.numbers.keys().copied().collect(),
            false => Vec::new(),
        }
    }

    /// Returns the peer's incarnation, if batches for it have to wait.
    pub(crate) fn awaited(&self) -> Option<Incarnation> {
        self.incarnation
            .filter(|_| !self.is_reachable() || self.is_unresponsive)
    }

    /// Returns whether a message on a new link could overtake batches that have yet to be resent.
    pub(crate) fn awaits_resend(&self) -> bool {
        self.link.is_none() && !self.frames.is_empty()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn exceeds_allowance(&self) -> bool {
        if mutant!(AllowanceIgnored) {
            return self.bytes > 0;
        }
        self.bytes > self.allowance
    }

    /// A restarted process does not count, because it lacks the queues that the table still lists.
    fn is_reachable(&self) -> bool {
        self.link.is_some() && self.link <= self.incarnation
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::wire::{PeerMessage, decode_from_peer};

    fn unlinked_peer() -> PeerBatches {
        PeerBatches {
            allowance: 25_000,
            incarnation: Some(Incarnation(1)),
            ..PeerBatches::default()
        }
    }

    fn push(peer: &mut PeerBatches, number: u64) -> Dispatch {
        let batch = PublishBatch {
            session: Default::default(),
            number,
            items: Vec::new(),
            block: vec![0; 10_000].into(),
        };
        peer.push(0, batch, drop)
    }

    /// Returns the `number` and `completed_below` of each batch that a new link carries.
    fn relink(peer: &mut PeerBatches, incarnation: u64) -> Vec<(u64, u64)> {
        let mut sent = Vec::new();
        peer.link_down();
        peer.link_up(Incarnation(incarnation), |frame| {
            if let Ok(PeerMessage::Worker(_, ToQueueLeader::Retained(batch))) =
                decode_from_peer(frame)
            {
                sent.push((batch.number, batch.completed_below));
            }
        });
        sent
    }

    #[test]
    fn batches_without_outcome_are_resent_only_to_the_same_process() {
        let mut peer = unlinked_peer();
        push(&mut peer, 1);
        push(&mut peer, 2);
        assert_eq!(relink(&mut peer, 1), [(1, 1), (2, 1)]);
        peer.remove((0, 1));
        assert_eq!(push(&mut peer, 3), Dispatch::InFlight);
        assert_eq!(relink(&mut peer, 1), [(2, 1), (3, 2)]);
        assert_eq!(relink(&mut peer, 2), []);
        assert_eq!(peer.set_incarnation(None), [(0, 2), (0, 3)]);
        assert_eq!((push(&mut peer, 4), peer.bytes()), (Dispatch::Stranded, 0));
    }

    #[test]
    fn batches_beyond_the_allowance_slow_publishers_and_are_then_refused() {
        use Dispatch::{InFlight, Refused, Waiting};
        let mut peer = unlinked_peer();
        let results = [1, 2, 3, 4, 5, 6].map(|number| push(&mut peer, number));
        assert_eq!(
            results,
            [Waiting, Waiting, InFlight, InFlight, InFlight, Refused]
        );
    }

    #[test]
    fn batches_wait_only_while_a_linked_peer_is_silent_and_owes_an_outcome() {
        let (mut peer, limit) = (unlinked_peer(), Duration::from_millis(300));
        relink(&mut peer, 1);
        let check = |peer: &mut PeerBatches, silence| peer.check_response(limit, silence, limit);
        assert_eq!(check(&mut peer, limit), []);
        assert_eq!(push(&mut peer, 1), Dispatch::InFlight);
        assert_eq!(check(&mut peer, limit), [], "the batch is new");
        assert_eq!(check(&mut peer, limit / 2), [], "the peer is only slow");
        assert_eq!(check(&mut peer, limit), [(0, 1)]);
        assert_eq!(push(&mut peer, 2), Dispatch::Waiting);
        peer.remove((0, 1));
        assert_eq!(push(&mut peer, 3), Dispatch::InFlight);
    }

    #[test]
    fn batches_for_an_overdue_peer_are_kept_within_the_allowance() {
        let mut peer = unlinked_peer();
        push(&mut peer, 1);
        assert_eq!(peer.set_overdue(true), [(0, 1)]);
        let results = [2, 3, 4].map(|number| push(&mut peer, number));
        assert_eq!(
            results,
            [Dispatch::Stranded, Dispatch::Stranded, Dispatch::Refused]
        );
        assert_eq!(relink(&mut peer, 1), [(1, 1), (2, 1), (3, 1)]);
    }
}
