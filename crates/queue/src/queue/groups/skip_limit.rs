//! Limits the messages that the scan skips, and thereby the memory of a queue's groups.
//!
//! The limit follows the cache limit, and a queue that is far beyond it discards its groups. If they
//! caused the shortage, the cache limit then rises at once, and the queue would read its backlog over
//! and over. It therefore skips only half as much for a while, and for longer after each failed retry.

use super::Obstacle;
use crate::queue::{CacheLimit, Queue};

/// The most messages that the scan skips while memory is plentiful.
const SKIPPED_MAX: u64 = 1_000_000;
/// How often a queue at a lowered skip limit checks whether the limit has risen.
const POLL_MS: u64 = 1000;
const BACKOFF_GROWTH: u64 = 4;
const BACKOFF_MAX_MS: u64 = 256_000;

/// A queue's own skip limit after a shortage of memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SkipBackoff {
    limit: Option<u64>,
    duration_ms: u64,
    end_ms: u64,
}

impl SkipBackoff {
    fn begin(&mut self, limit: u64, now_ms: u64) {
        if now_ms > self.end_ms + BACKOFF_MAX_MS {
            self.duration_ms = POLL_MS;
        } else if now_ms >= self.end_ms {
            self.duration_ms = (BACKOFF_GROWTH * self.duration_ms).clamp(POLL_MS, BACKOFF_MAX_MS);
        }
        (self.limit, self.end_ms) = (Some(limit), now_ms + self.duration_ms);
    }
}

impl Queue {
    /// Applies changes of the limit. Returns the time of the next review.
    pub(super) fn review_skip_limit(&mut self, now_ms: u64) -> Option<u64> {
        let (skipped, is_exceeded) = (self.skipped(), self.exceeds_skip_limit());
        let groups = self.groups.as_mut()?;
        let backoff = &mut groups.backoff;
        if is_exceeded {
            backoff.begin(skipped / 2, now_ms);
            self.rebuild_groups();
            return Some(now_ms);
        }
        backoff.limit.take_if(|_| now_ms >= backoff.end_ms);
        let end_ms = backoff.limit.map(|_| backoff.end_ms);
        if groups.obstacle != Some(Obstacle::SkipLimit) {
            return None;
        }
        if !self.is_at_skip_limit() {
            self.groups.as_mut()?.obstacle = None;
            return Some(now_ms);
        }
        let poll_ms = (self.cache_limit != CacheLimit::MAX).then_some(now_ms + POLL_MS);
        poll_ms.into_iter().chain(end_ms).min()
    }

    /// Whether the scan must stop. The limit also applies to blocked groups: a consumer without a
    /// prefetch could otherwise keep the keys of a whole backlog in memory.
    pub(super) fn is_at_skip_limit(&self) -> bool {
        let blocked = self
            .groups
            .as_ref()
            .map_or(0, |groups| groups.index.totals().blocked);
        self.skipped().max(blocked) >= self.skip_limit()
    }

    /// Whether the scan has skipped far more messages than the limit now allows. The next tick frees
    /// their memory.
    pub(crate) fn exceeds_skip_limit(&self) -> bool {
        self.skipped() > 2 * self.skip_limit()
    }

    fn skipped(&self) -> u64 {
        self.groups
            .as_ref()
            .map_or(0, |groups| groups.index.totals().queued)
    }

    fn skip_limit(&self) -> u64 {
        let shared = SKIPPED_MAX * self.cache_limit.bytes() / CacheLimit::MAX.bytes();
        let own = self.groups.as_ref().and_then(|groups| groups.backoff.limit);
        own.map_or(shared, |own| own.min(shared))
    }
}
