//! Limits the rate of repeated log lines, whichever part of the server logs them.
//!
//! Two lines are repeats if they come from the same statement and differ only in numbers, sessions
//! and client ports. Each such line has a token bucket. Repeats that find it empty are counted, and
//! the last of them is written with that count as soon as there is a token. No line is lost without
//! being counted.
//!
//! A statement has at most [`BUCKETS_MAX`] buckets and one more that all its other lines share.
//! That bounds memory and the log's growth when a client varies its text, and one flood never
//! silences another statement.

use crate::telemetry::line::{FieldValue, Line};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{Duration, Instant};
use tracing::callsite::Identifier;

/// The number of repeats that are written in full.
const BURST: u32 = 10;
/// The time between lines once the burst is used up.
const INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of different lines that are tracked for one statement.
const BUCKETS_MAX: usize = 256;

/// The buckets of all lines that were logged recently. The key `None` is the shared bucket.
#[derive(Debug, Default)]
pub(super) struct RateLimiter(HashMap<Identifier, HashMap<Option<u64>, Bucket>>);

#[derive(Debug)]
struct Bucket {
    /// When the bucket will hold all its tokens again.
    full_at: Instant,
    /// The last suppressed line, and how many were suppressed.
    suppressed: Option<(Line, u64)>,
}

impl RateLimiter {
    /// Returns the line if it may be written now. Otherwise counts it for [`Self::take_due`].
    pub(super) fn admit(&mut self, line: Line, now: Instant) -> Option<Line> {
        let buckets = self.0.entry(line.metadata.callsite()).or_default();
        let key = Some(fingerprint(&line));
        let key = key.filter(|_| buckets.len() < BUCKETS_MAX || buckets.contains_key(&key));
        let bucket = buckets.entry(key).or_insert(Bucket {
            full_at: now,
            suppressed: None,
        });
        if bucket.suppressed.is_none() && bucket.take_token(now) {
            return Some(line);
        }
        let earlier = bucket.suppressed.as_ref().map_or(0, |(_, count)| *count);
        bucket.suppressed = Some((line, earlier + 1));
        None
    }

    /// Returns the summaries that may be written now, and forgets the lines that have stopped.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Line> {
        let mut due = Vec::new();
        for buckets in self.0.values_mut() {
            buckets.retain(|_, bucket| {
                if bucket.suppressed.is_some() && bucket.take_token(now) {
                    due.extend(bucket.take_summary());
                }
                bucket.full_at > now
            });
        }
        due
    }

    /// Returns all pending summaries, before the process ends.
    pub(super) fn take_all(&mut self) -> Vec<Line> {
        let buckets = self.0.values_mut().flat_map(HashMap::values_mut);
        buckets.filter_map(Bucket::take_summary).collect()
    }
}

impl Bucket {
    fn take_token(&mut self, now: Instant) -> bool {
        let full_at = self.full_at.max(now) + INTERVAL;
        let has_token = full_at <= now + INTERVAL * BURST;
        if has_token {
            self.full_at = full_at;
        }
        has_token
    }

    fn take_summary(&mut self) -> Option<Line> {
        let (line, count) = self.suppressed.take()?;
        Some(line.with_repeat_count(count))
    }
}

/// Hashes the fields that make a line different from a repeat.
fn fingerprint(line: &Line) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (name, value) in &line.fields {
        match (*name, value) {
            // Shards have numbers instead of names.
            ("shard", FieldValue::Scalar(shard)) => shard.as_u64().hash(&mut hasher),
            ("session", _) | (_, FieldValue::Scalar(_)) => {}
            ("peer", FieldValue::Quoted(peer) | FieldValue::Formatted(peer)) => {
                let host = peer
                    .rsplit_once(':')
                    .map_or(peer.as_str(), |(host, _)| host);
                host.hash(&mut hasher);
            }
            (_, FieldValue::Quoted(text) | FieldValue::Formatted(text)) => text.hash(&mut hasher),
        }
    }
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::line::tests::capture;

    fn refusals(user: &str, host: &str, count: u16) -> Vec<Line> {
        capture(|| {
            for n in 0..count {
                let (peer, session) = (format!("{host}:{n}"), format!("s{n}"));
                tracing::warn!(%peer, user, session, n, "refused");
            }
        })
    }

    fn admitted(limiter: &mut RateLimiter, lines: Vec<Line>, now: Instant) -> usize {
        lines
            .into_iter()
            .filter_map(|line| limiter.admit(line, now))
            .count()
    }

    #[test]
    fn repeats_beyond_burst_are_summarized_with_count() {
        let (mut limiter, start) = (RateLimiter::default(), Instant::now());
        assert_eq!(admitted(&mut limiter, refusals("a", "h", 100), start), 10);
        assert_eq!(admitted(&mut limiter, refusals("b", "h", 1), start), 1);
        assert_eq!(admitted(&mut limiter, refusals("a", "other", 1), start), 1);
        assert!(limiter.take_due(start + INTERVAL / 2).is_empty());
        let due = limiter.take_due(start + INTERVAL);
        assert_eq!(due.len(), 1);
        assert!(due[0].to_text().ends_with("n=99 repeated=90\n"));
        assert_eq!(
            admitted(&mut limiter, refusals("a", "h", 3), start + INTERVAL),
            0
        );
        assert!(limiter.take_all()[0].to_text().ends_with("repeated=3\n"));
        let later = start + INTERVAL * (BURST + 1);
        assert!(limiter.take_due(later).is_empty());
        assert!(limiter.0.values().all(HashMap::is_empty));
        assert_eq!(admitted(&mut limiter, refusals("a", "h", 100), later), 10);
    }

    #[test]
    fn varied_flood_is_bounded_and_spares_other_statements() {
        let (mut limiter, now) = (RateLimiter::default(), Instant::now());
        let flood = capture(|| (0..1000).for_each(|n| tracing::warn!(user = n.to_string(), "x")));
        assert_eq!(admitted(&mut limiter, flood, now), BUCKETS_MAX + 10);
        let shards = capture(|| (0..20).for_each(|shard: u16| tracing::info!(shard, "y")));
        assert_eq!(admitted(&mut limiter, shards, now), 20);
        let summaries = limiter.take_all();
        assert_eq!(summaries.len(), 1);
        assert!(summaries[0].to_text().ends_with("repeated=734\n"));
    }
}
