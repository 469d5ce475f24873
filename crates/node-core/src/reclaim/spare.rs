//! Decides when a connection or a stream session releases its spare buffers and caches.
//!
//! They grow with a burst. Their owner keeps them only while it transfers at least their size
//! between two reviews, so rebuilding them costs no more than its traffic does.
//!
//! The time between reviews is the age of the burst, within limits. The allocator rarely returns
//! freed pages to the system, so a short burst must free its buffers before many other connections
//! have grown theirs. An idle owner has no timer and keeps almost nothing.

use std::time::Duration;
use tokio::time::Instant;

const INTERVAL_MIN: Duration = Duration::from_millis(5);
/// A burst also ends after this time without a review.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Spare memory up to this size is never released.
pub const BYTES_TOLERATED: u64 = 48 << 10;

/// The state of an owner of spare memory.
#[derive(Clone, Copy, Debug)]
pub struct SpareUse {
    /// The size of its buffers and caches.
    pub bytes: u64,
    /// Its total traffic in bytes.
    pub transferred: u64,
}

/// Schedules the reviews of one owner's spare memory.
#[derive(Debug, Default)]
pub struct SpareReview {
    /// The time of the next review, and the bytes that had been transferred when it was scheduled.
    next: Option<(Instant, u64)>,
    /// The start of the latest burst, and the time for which its latest review was scheduled.
    burst: Option<(Instant, Instant)>,
}

impl SpareReview {
    /// Returns when [`Self::should_release`] must next be called.
    pub fn deadline(&self) -> Option<Instant> {
        self.next.map(|(at, _)| at)
    }

    /// Returns whether the owner must release its spare memory now. `is_scarce` is whether the node
    /// is short of memory.
    pub fn should_release(&mut self, now: Instant, spare: SpareUse, is_scarce: bool) -> bool {
        if let Some((_, before)) = self.next.take_if(|(at, _)| *at <= now)
            && (spare.transferred - before < spare.bytes || is_scarce)
        {
            return true;
        }
        self.schedule(now, spare);
        false
    }

    /// Schedules a review, unless there is one already or too little to release.
    pub fn schedule(&mut self, now: Instant, spare: SpareUse) {
        if spare.bytes <= BYTES_TOLERATED || self.next.is_some() {
            return;
        }
        let ongoing = self.burst.filter(|(_, last)| now <= *last + INTERVAL_MAX);
        let start = ongoing.map_or(now, |(start, _)| start);
        let at = now + (now - start).clamp(INTERVAL_MIN, INTERVAL_MAX);
        self.next = Some((at, spare.transferred));
        self.burst = Some((start, at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: u64 = 1 << 20;

    /// An owner whose buffers grow to [`LARGE`] with every transfer.
    #[derive(Default)]
    struct Owner {
        review: SpareReview,
        bytes: u64,
        transferred: u64,
        releases: u32,
        is_scarce: bool,
    }

    impl Owner {
        fn transfer(&mut self, now: Instant) {
            self.idle_until(now);
            (self.bytes, self.transferred) = (LARGE, self.transferred + LARGE);
            self.iterate(now);
        }

        fn idle_until(&mut self, end: Instant) {
            while let Some(at) = self.review.deadline().filter(|at| *at <= end) {
                self.iterate(at);
            }
        }

        fn iterate(&mut self, now: Instant) {
            let (bytes, transferred) = (self.bytes, self.transferred);
            let spare = SpareUse { bytes, transferred };
            if self.review.should_release(now, spare, self.is_scarce) {
                (self.bytes, self.releases) = (0, self.releases + 1);
            }
        }

        /// Transfers ten times per second for a minute, and returns the end of that time.
        fn transfer_steadily(&mut self, start: Instant) -> Instant {
            (0..600).for_each(|n| self.transfer(start + n * Duration::from_millis(100)));
            start + Duration::from_secs(60)
        }
    }

    #[test]
    fn single_transfer_is_released_at_the_first_review() {
        let (mut owner, start) = (Owner::default(), Instant::now());
        owner.transfer(start);
        owner.idle_until(start + Duration::from_millis(10));
        assert_eq!((owner.bytes, owner.review.deadline()), (0, None));
    }

    #[test]
    fn steady_owner_keeps_its_buffers_until_it_is_idle() {
        let mut owner = Owner::default();
        let end = owner.transfer_steadily(Instant::now());
        assert!(owner.releases <= 2, "{}", owner.releases);
        assert_eq!(owner.bytes, LARGE);
        owner.idle_until(end + 2 * INTERVAL_MAX);
        assert_eq!((owner.bytes, owner.review.deadline()), (0, None));
        // The next burst starts with short intervals again.
        let later = end + 4 * INTERVAL_MAX;
        owner.transfer(later);
        assert_eq!(owner.review.deadline(), Some(later + INTERVAL_MIN));
    }

    #[test]
    fn scarce_memory_is_released_despite_traffic() {
        let mut owner = Owner {
            is_scarce: true,
            ..Owner::default()
        };
        owner.transfer_steadily(Instant::now());
        assert!(owner.releases >= 50, "{}", owner.releases);
    }

    #[test]
    fn small_buffers_need_no_timer() {
        let mut owner = Owner {
            bytes: BYTES_TOLERATED,
            ..Owner::default()
        };
        owner.iterate(Instant::now());
        assert_eq!(owner.review.deadline(), None);
    }
}
