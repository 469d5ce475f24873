//! Bounds the bytes that a node's publishers add to a virtual host between two counts for `max-bytes`.
//!
//! A fanout multiplies its messages, so a second of them can exceed any limit. Each publish therefore
//! adds its size, once for each queue, to a [`Meter`]. The node's *allowance* is the room under the limit,
//! plus half of the limit. Half of the allowance starts a count, and all of it makes publishes and commits
//! wait in their sessions' throttles until a count has renewed it. That is no block, because consumers may
//! have taken the messages already.
//!
//! Invariant: bytes leave the meter only with a count that began after their outcomes.
//!
//! Cost: one atomic load for each publish, and an addition if the virtual host has a limit.

use super::Alarms;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed, Ordering::SeqCst};
use tokio::sync::Notify;

/// The least by which an allowance exceeds the room. A publisher's window fits into it.
const SLACK_BYTES_MIN: u64 = 2 << 20;

/// Returns the bytes by which an allowance exceeds the room under `limit`.
pub(super) fn slack(limit: u64) -> u64 {
    SLACK_BYTES_MIN.max(limit / 2)
}

/// The bytes that this node has published into one virtual host. All values are running totals.
#[derive(Debug)]
pub(super) struct Meter {
    vhost: String,
    recount: Arc<Notify>,
    admitted: AtomicU64,
    /// The part of `admitted` that has outcomes.
    settled: AtomicU64,
    /// The value of `admitted` at which a publisher must call [`Self::review`].
    review_at: AtomicU64,
    is_exhausted: AtomicBool,
    marks: Mutex<Marks>,
}

#[derive(Debug, Default)]
struct Marks {
    /// The values of `settled` when the last two counts began, the older one first.
    began: [u64; 2],
    /// The value of `settled` that the last count includes.
    counted: u64,
    allowance: u64,
}

impl Meter {
    pub(super) fn new(vhost: &str, recount: Arc<Notify>) -> Self {
        Self {
            vhost: vhost.to_owned(),
            recount,
            admitted: AtomicU64::new(0),
            settled: AtomicU64::new(0),
            review_at: AtomicU64::new(u64::MAX),
            is_exhausted: AtomicBool::new(false),
            marks: Mutex::default(),
        }
    }

    /// Returns whether the allowance is used up.
    fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(SeqCst)
    }

    pub(super) fn begin_count(&self) {
        let began = &mut self.marks.lock().began;
        *began = [began[1], self.settled.load(SeqCst)];
    }

    /// Renews the allowance. Unless the count `is_current`, the peers have sent their previous ones.
    pub(super) fn finish_count(&self, bytes: u64, limit: u64, is_current: bool) {
        let counted = {
            let mut marks = self.marks.lock();
            marks.counted = marks.counted.max(marks.began[usize::from(is_current)]);
            marks.allowance = limit.saturating_sub(bytes).saturating_add(slack(limit));
            marks.counted
        };
        if self.review() && self.settled.load(SeqCst) > counted {
            self.recount.notify_one();
        }
    }

    /// Compares the bytes with the allowance. Returns whether half of it is used.
    fn review(&self) -> bool {
        let marks = self.marks.lock();
        let steps = [marks.allowance / 2, marks.allowance];
        let [half, all] = steps.map(|bytes| marks.counted.saturating_add(bytes));
        let admitted = self.admitted.load(SeqCst);
        let next = [half, all].into_iter().find(|step| admitted < *step);
        self.review_at.store(next.unwrap_or(u64::MAX), SeqCst);
        self.is_exhausted.store(next.is_none(), SeqCst);
        admitted >= half
    }

    fn settle(&self, bytes: u64) {
        self.settled.fetch_add(bytes, SeqCst);
        if self.is_exhausted() {
            self.recount.notify_one();
        }
    }
}

/// The part of a virtual host's uncounted bytes that one publisher or commit has added.
#[derive(Debug, Default)]
pub struct MeteredPublishes {
    /// The version of the node's meters in which `meter` was looked up.
    version: u64,
    meter: Option<Arc<Meter>>,
    /// The bytes that have no outcomes yet.
    unsettled: u64,
}

impl MeteredPublishes {
    /// Records a publish that adds `bytes` to the queues of `vhost`.
    #[inline]
    pub fn add(&mut self, alarms: &Alarms, vhost: &str, bytes: impl FnOnce() -> u64) {
        self.follow_meters(alarms, vhost);
        if let Some(meter) = self.meter.as_ref().filter(|meter| meter.vhost == vhost) {
            let bytes = bytes();
            self.unsettled += bytes;
            let admitted = meter.admitted.fetch_add(bytes, SeqCst) + bytes;
            if admitted >= meter.review_at.load(SeqCst) && meter.review() {
                meter.recount.notify_one();
            }
        }
    }

    /// Returns whether the publishes into `vhost` must wait for a count.
    #[inline]
    pub(crate) fn is_exhausted(&mut self, alarms: &Alarms, vhost: &str) -> bool {
        self.follow_meters(alarms, vhost);
        self.meter.as_deref().is_some_and(Meter::is_exhausted)
    }

    #[inline]
    fn follow_meters(&mut self, alarms: &Alarms, vhost: &str) {
        let version = alarms.meters_version.load(Relaxed);
        if version != self.version {
            self.settle(0, 0);
            (self.version, self.meter) = (version, alarms.meter(vhost));
        }
    }

    /// Records that `finished` of the publisher's `items` in flight have outcomes.
    #[inline]
    pub fn settle(&mut self, finished: usize, items: usize) {
        if let Some(meter) = self.meter.as_ref().filter(|_| self.unsettled > 0) {
            let bytes = match finished < items {
                true => self.unsettled / items as u64 * finished as u64,
                false => self.unsettled,
            };
            self.unsettled -= bytes;
            meter.settle(bytes);
        }
    }
}

impl Drop for MeteredPublishes {
    fn drop(&mut self) {
        self.settle(0, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn allowance_returns_only_with_a_count_that_followed_the_outcomes() {
        let meter = Meter::new("shop", Arc::default());
        let count = |is_current| {
            meter.begin_count();
            meter.finish_count(4 * MIB, 8 * MIB, is_current);
            meter.is_exhausted()
        };
        assert!(!count(true));
        for (mebibytes, state) in [(3, (false, false)), (4, (true, false)), (8, (true, true))] {
            meter.admitted.store(mebibytes * MIB, SeqCst);
            assert_eq!((meter.review(), meter.is_exhausted()), state);
        }
        assert!(count(true), "the messages are still in flight");
        meter.settle(8 * MIB);
        assert!(count(false), "the peers may have counted earlier");
        assert!(!count(false));
    }
}
