//! [`CommitWindow`], which limits a shard's uncommitted bytes according to its commit rate.
//!
//! The log is one queue for all sessions, so each uncommitted byte delays every client. The window is the
//! amount that the shard has recently committed within [`COMMIT_TIME_TARGET`]. Further batches wait
//! for their [turns](super::waiting), except that small ones share an allowance beside the window.
//!
//! Such a batch still waits in the log behind the whole window. The window is therefore capped for a while
//! after a *quiet* batch: a small one that finds the window in use, but only by other sessions and queues.
//! A busy queue keeps its speed while it is alone in its shard.
//!
//! Invariants:
//! - A batch of any size is admitted while the window is not full, so none waits forever.
//! - Under the cap, at most [`CAPPED_BYTES`], one turn and the allowance precede a quiet batch, apart
//!   from older or hurried batches.

use crate::protocol::ShardBatch;
use std::collections::VecDeque;
use std::time::Duration;
use warren_model::SessionId;

/// The time from the admission of a batch to its commit that the window aims for.
const COMMIT_TIME_TARGET: Duration = Duration::from_millis(500);
/// Also the window of a new leader, which gets the batches of all sessions at once. More would delay the
/// elections of other shards on a saturated disk, and each fast commit doubles the window.
const BYTES_MIN: u64 = 128 << 10;
/// More would only wait for a slot in the entry pipeline.
const BYTES_MAX: u64 = 32 << 20;
/// The largest batch that may pass a full window.
const SMALL_BATCH_BYTES_MAX: u64 = 16 << 10;
/// The uncommitted bytes of all such batches.
const ALLOWANCE_BYTES: u64 = 64 << 10;
/// The largest window beside a quiet queue.
const CAPPED_BYTES: u64 = 1 << 20;
/// How long the cap lasts after a quiet batch.
const CAP_DURATION: Duration = Duration::from_secs(5);
/// The cost of an item, apart from its record.
const ITEM_BYTES: usize = 8;

/// The batches that a leader has admitted and not yet applied.
#[derive(Debug)]
pub(super) struct CommitWindow {
    limit: u64,
    used: u64,
    allowance_used: u64,
    capped_until: Option<Duration>,
    /// Oldest first.
    admitted: VecDeque<AdmittedBatch>,
}

#[derive(Debug)]
struct AdmittedBatch {
    session: SessionId,
    number: u64,
    /// The number of the term's entry that has the batch.
    entry: u64,
    at: Duration,
    bytes: u64,
    /// The used part of the window with this batch, or `None` if it is charged to the allowance.
    window_used: Option<u64>,
}

/// Returns a batch's size in the window. Settlements are free, so that a session which only
/// consumes never waits.
pub(super) fn cost(batch: &ShardBatch) -> u64 {
    match batch.items.len() {
        0 => 0,
        items => (batch.block.len() + items * ITEM_BYTES) as u64,
    }
}

impl Default for CommitWindow {
    fn default() -> Self {
        Self {
            limit: BYTES_MIN,
            used: 0,
            allowance_used: 0,
            capped_until: None,
            admitted: VecDeque::new(),
        }
    }
}

impl CommitWindow {
    pub(super) fn has_room(&self) -> bool {
        self.used < self.limit && (self.capped_until.is_none() || self.used < CAPPED_BYTES)
    }

    /// Whether a batch is quiet, provided that its session and queues have nothing in the window.
    pub(super) fn may_be_quiet(&self, batch: &ShardBatch) -> bool {
        self.used > 0 && (1..=SMALL_BATCH_BYTES_MAX).contains(&cost(batch))
    }

    /// Starts or prolongs the cap, because of a quiet batch.
    pub(super) fn cap(&mut self, now: Duration) {
        self.capped_until = Some(now + CAP_DURATION);
    }

    /// Whether a batch of this cost may pass the sessions that wait for their turns.
    pub(super) fn lets_pass(&self, bytes: u64) -> bool {
        bytes == 0
            || (bytes <= SMALL_BATCH_BYTES_MAX && self.allowance_used + bytes <= ALLOWANCE_BYTES)
    }

    /// Records that a batch has joined the entry with this number.
    pub(super) fn admit(&mut self, batch: &ShardBatch, entry: u64, now: Duration) {
        let bytes = cost(batch);
        let window_used = if bytes == 0 || (!self.has_room() && self.lets_pass(bytes)) {
            self.allowance_used += bytes;
            None
        } else {
            self.used += bytes;
            Some(self.used)
        };
        self.admitted.push_back(AdmittedBatch {
            session: batch.session,
            number: batch.number,
            entry,
            at: now,
            bytes,
            window_used,
        });
    }

    /// Releases the batches up to the entry with this number, and adapts the window to their speed.
    pub(super) fn release_through(&mut self, entry: u64, now: Duration) {
        self.capped_until.take_if(|until| *until <= now);
        let mut sample = None;
        while let Some(batch) = self.admitted.pop_front_if(|batch| batch.entry <= entry) {
            match batch.window_used {
                Some(used) => {
                    self.used -= batch.bytes;
                    sample = Some((used, now.saturating_sub(batch.at)));
                }
                None => self.allowance_used -= batch.bytes,
            }
        }
        let Some((bytes, took)) = sample else { return };
        let in_target =
            u128::from(bytes) * COMMIT_TIME_TARGET.as_micros() / took.as_micros().max(1);
        let in_target = in_target.clamp(BYTES_MIN.into(), BYTES_MAX.into()) as u64;
        // A fast commit of few bytes shows neither that more would be slow, nor that far more would not.
        self.limit = match took <= COMMIT_TIME_TARGET {
            true => self.limit.max(in_target.min(2 * bytes)),
            false => in_target,
        };
    }

    /// Returns the session, the number and the time of admission of each batch, oldest first.
    pub(super) fn batches(&self) -> impl Iterator<Item = (SessionId, u64, Duration)> {
        let batches = self.admitted.iter();
        batches.map(|batch| (batch.session, batch.number, batch.at))
    }
}
