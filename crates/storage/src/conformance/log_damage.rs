//! Conformance tests for finding and repairing damaged log entries.

use std::ops::Range;
use std::sync::Arc;

use super::{Completions, Harness, append, entries, read_all};
use crate::record::HEADER_BYTES;
use crate::{LogStore, ScrubPosition, Storage};

/// Returns a storage whose groups 5 and 6 have twelve entries each, of which `damaged` are damaged.
fn open_damaged(harness: &dyn Harness, damaged: &[(u64, u64)]) -> Arc<dyn Storage> {
    let storage = harness.open();
    for group in [5, 6] {
        append(harness, &*storage.log(), group, entries(group, 1..=12, 0));
    }
    storage.close().unwrap();
    drop(storage);
    for (group, index) in damaged {
        harness.corrupt_entry(*group, *index, HEADER_BYTES);
    }
    harness.open()
}

fn runs(log: &dyn LogStore) -> Vec<(u64, Range<u64>)> {
    let mut runs = Vec::new();
    for damage in log.damage() {
        runs.extend(damage.runs.into_iter().map(|run| (damage.group, run)));
    }
    runs
}

fn scrub(log: &dyn LogStore) {
    let mut next = Some(ScrubPosition::default());
    while let Some(from) = next {
        next = log.scrub(from, 100).unwrap().next;
    }
}

/// Reads and the scrub list damaged entries, which are not corruption of the whole storage. A repair
/// is durable and touches no intact entry.
pub fn damaged_entries_are_listed_and_repaired(harness: &dyn Harness) {
    let storage = open_damaged(harness, &[(5, 3), (5, 4), (5, 12), (6, 1)]);
    let log = storage.log();
    assert_eq!(log.read(5, 2, 13, 1).unwrap(), entries(5, 2..=2, 0));
    assert_eq!(runs(&*log), []);
    log.read(5, 1, 4, usize::MAX).unwrap_err();
    assert_eq!(runs(&*log), [(5, 3..4)]);
    scrub(&*log);
    assert_eq!(runs(&*log), [(5, 3..5), (5, 12..13), (6, 1..2)]);
    assert_eq!(storage.corruption(), None);

    let (damage, mut completions) = (log.damage(), Completions::new());
    let with_intact = [entries(5, 2..=2, 1), entries(5, 3..=12, 0)].concat();
    log.repair(&damage[0], with_intact, completions.done());
    log.repair(&damage[1], entries(6, 1..=1, 0), completions.done());
    completions.all_ok(harness);
    let assert_intact = |log: &dyn LogStore| {
        scrub(log);
        assert_eq!(runs(log), []);
        for group in [5, 6] {
            assert_eq!(read_all(log, group), entries(group, 1..=12, 0));
        }
    };
    assert_intact(&*log);
    drop(log);
    assert_intact(&*harness.interrupt(storage).log());
}

/// Purges and truncations end the damage of the entries that they remove. A repair that was prepared
/// before a truncation has no effect.
pub fn removed_entries_are_not_repaired(harness: &dyn Harness) {
    let storage = open_damaged(harness, &[(5, 2), (5, 6), (5, 11)]);
    let log = storage.log();
    scrub(&*log);
    let (before, mut completions) = (log.damage().remove(0), Completions::new());
    log.purge(5, 2, completions.done());
    log.truncate_after(5, 10, completions.done());
    log.append(5, entries(5, 11..=12, 1), completions.done());
    log.repair(&before, entries(5, 1..=12, 0), completions.done());
    completions.all_ok(harness);
    assert_eq!(runs(&*log), [(5, 6..7)]);

    log.repair(&log.damage()[0], entries(5, 1..=12, 0), completions.done());
    completions.all_ok(harness);
    let expected = [entries(5, 3..=10, 0), entries(5, 11..=12, 1)].concat();
    assert_eq!(read_all(&*log, 5), expected);
}
