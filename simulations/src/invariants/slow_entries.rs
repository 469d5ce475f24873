//! Tracks the large entries of the metadata log that the simulated blocking pool makes slow.
//!
//! All later entries wait for such an entry, so it postpones the deletion of an expired queue. It is
//! not a disturbance, because it excuses no loss, duplicate or late message.

use super::Deadline;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The pool takes up to 32 ms for an ordinary large entry, and 1.5 s for a slow one. An entry that
/// takes longer is stuck, and excuses nothing further.
const SLOW: Range<Duration> = Duration::from_millis(100)..Duration::from_secs(2);

/// Remembers when a node was last in a slow entry.
#[derive(Debug, Default)]
pub(crate) struct SlowEntries {
    /// For each node in a large entry: its table's index, and when both were first observed.
    applying: BTreeMap<usize, (u64, Duration)>,
    last_seen: Option<Duration>,
}

impl SlowEntries {
    /// Observes a node. `index` is that of its table if it is applying a large entry.
    pub(crate) fn observe(&mut self, node: usize, index: Option<u64>, now: Duration) {
        let earlier = self.applying.remove(&node);
        let Some(index) = index else { return };
        let same = earlier.filter(|(earlier, _)| *earlier == index);
        let since = same.map_or(now, |(_, since)| since);
        self.applying.insert(node, (index, since));
        if SLOW.contains(&now.saturating_sub(since)) {
            self.last_seen = Some(now);
        }
    }

    /// Returns whether a slow entry explains that a routing table lacked a change at `at`.
    pub(crate) fn explains_delay(&self, at: Duration) -> bool {
        self.last_seen
            .is_some_and(|seen| at <= seen + Deadline::LATE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes large entries of `entry_ms` each, from 0 until `end_ms`.
    fn observed(entry_ms: u64, end_ms: u64) -> SlowEntries {
        let mut entries = SlowEntries::default();
        for ms in 0..end_ms {
            entries.observe(0, Some(ms / entry_ms), Duration::from_millis(ms));
        }
        entries
    }

    #[test]
    fn slow_entry_explains_delay_until_one_second_after_it() {
        let entries = observed(1500, 1500);
        assert!(entries.explains_delay(Duration::from_millis(2400)));
        assert!(!entries.explains_delay(Duration::from_millis(2600)));
    }

    #[test]
    fn series_of_short_entries_explains_no_delay() {
        assert!(!observed(32, 1500).explains_delay(Duration::from_millis(1500)));
    }

    #[test]
    fn stuck_entry_explains_no_delay() {
        assert!(!observed(4000, 4000).explains_delay(Duration::from_secs(4)));
    }
}
