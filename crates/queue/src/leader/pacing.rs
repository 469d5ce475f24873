//! Slows the publishers of a queue to the speed of its dead-letter targets.
//!
//! While a queue has a [`DeadLetterExcess`], the leader stores each batch for it as usual, but holds the
//! outcome until the queue has forwarded that excess. This fills the windows of the queue's publishers,
//! and slows no other client.
//!
//! Invariants:
//! - An outcome waits at most [`STALL_MAX`] after the queue's last progress. In a shard, that progress
//!   also restarts the deadline of its batch.
//! - The outcomes of dead letters are never held. All queues of a leader share one window for them, so
//!   a queue could otherwise block its own progress.
//!
//! Cost: each iteration visits the queues that hold outcomes.

use super::batches::NOTICE_INTERVAL;
use super::deletion::refusals::PendingOutcome;
use super::{QueueLeader, StepContext};
use crate::protocol::{PublishItem, ToSession};
use crate::queue::DeadLetterExcess;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use warren_model::metadata::RecordFlags;
use warren_model::{QueueId, ShardId};

/// How long outcomes wait for a queue that forwards nothing. It is far below the publishers' deadlines.
const STALL_MAX: Duration = Duration::from_secs(5);

/// The outcomes that wait for the dead letters of each queue.
#[derive(Debug, Default)]
pub(super) struct PacedOutcomes(BTreeMap<QueueId, PacedQueue>);

#[derive(Debug)]
struct PacedQueue {
    /// The latest [`DeadLetterExcess::forwarded_bytes`], and when it was first seen.
    forwarded_bytes: u64,
    progress_at: Duration,
    noticed_at: Duration,
    /// Each outcome with the forwarded bytes at which it is sent, oldest first.
    outcomes: VecDeque<(u64, PendingOutcome)>,
}

impl PacedOutcomes {
    /// Returns when the next queue counts as stalled.
    pub(super) fn deadline(&self) -> Option<Duration> {
        let deadlines = self.0.values().map(|paced| paced.progress_at + STALL_MAX);
        deadlines.min()
    }
}

impl QueueLeader {
    /// Returns the queue of a batch that has the largest excess, if any has one.
    pub(super) fn pacing_queue(
        &self,
        (items, block): (&[PublishItem], &[u8]),
        step: &StepContext<'_>,
    ) -> Option<QueueId> {
        let excesses = items.chunk_by(|a, b| a.queue == b.queue).filter_map(|run| {
            let PublishItem { queue, offset, len } = run[0];
            let excess = self.excess_of(queue, step)?;
            let flags = RecordFlags::of(&block[offset as usize..][..len as usize]);
            (!flags.has(RecordFlags::DEAD_LETTER)).then_some((excess.bytes, queue))
        });
        excesses.max().map(|(_, queue)| queue)
    }

    /// Holds an outcome if `queue` still has an excess, and otherwise returns it.
    pub(super) fn pace(
        &mut self,
        queue: Option<QueueId>,
        outcome: PendingOutcome,
        step: &mut StepContext<'_>,
    ) -> Option<PendingOutcome> {
        let Some((id, excess)) = queue.zip(queue.and_then(|id| self.excess_of(id, step))) else {
            return Some(outcome);
        };
        notify(self.shard(), &outcome, step);
        let paced = self.paced.0.entry(id).or_insert_with(|| PacedQueue {
            forwarded_bytes: excess.forwarded_bytes,
            progress_at: step.now.monotonic,
            noticed_at: step.now.monotonic,
            outcomes: VecDeque::new(),
        });
        let due_bytes = excess.forwarded_bytes + excess.bytes;
        paced.outcomes.push_back((due_bytes, outcome));
        None
    }

    /// Sends the outcomes that need not wait any longer.
    pub(super) fn send_paced_outcomes(&mut self, step: &mut StepContext<'_>) {
        let now = step.now.monotonic;
        for (id, mut paced) in std::mem::take(&mut self.paced.0) {
            let forwarded = self.excess_of(id, step).map(|e| e.forwarded_bytes);
            if let Some(bytes) = forwarded.filter(|bytes| *bytes != paced.forwarded_bytes) {
                (paced.forwarded_bytes, paced.progress_at) = (bytes, now);
            }
            let releases_all = forwarded.is_none() || now >= paced.progress_at + STALL_MAX;
            while let Some((_, outcome)) = paced
                .outcomes
                .pop_front_if(|(due_bytes, _)| releases_all || *due_bytes <= paced.forwarded_bytes)
            {
                self.send_or_hold(outcome, step);
            }
            if paced.progress_at >= paced.noticed_at + NOTICE_INTERVAL {
                paced.noticed_at = now;
                for (_, outcome) in &paced.outcomes {
                    notify(self.shard(), outcome, step);
                }
            }
            if !paced.outcomes.is_empty() {
                self.paced.0.insert(id, paced);
            }
        }
    }

    fn excess_of(&self, id: QueueId, step: &StepContext<'_>) -> Option<DeadLetterExcess> {
        let served = self.queues.get(&id)?;
        served.queue.dead_letter_excess(step.now.wall_ms)
    }

    fn shard(&self) -> Option<ShardId> {
        self.term.as_ref().map(|term| term.shard)
    }
}

/// Restarts the deadline of a batch for a shard. A batch for unreplicated queues has none.
fn notify(shard: Option<ShardId>, outcome: &PendingOutcome, step: &mut StepContext<'_>) {
    if let Some(shard) = shard {
        let (session, number) = outcome.batch();
        let notice = ToSession::Held { shard, number };
        step.out.outbox.push(session, notice);
    }
}
