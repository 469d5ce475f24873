//! Conformance tests for [`LogStore`](crate::LogStore).

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Completions, Harness, append, contents, entries, read_all, reopen};
use crate::record::HEADER_BYTES;
use crate::{LogBounds, LogEntry, StorageError, StorageLocation};

fn bounds(purged_through: u64, last: u64) -> LogBounds {
    LogBounds {
        purged_through,
        last,
    }
}

/// The writes of one group complete in call order, regardless of their kind and their result.
pub fn callbacks_run_in_call_order(harness: &dyn Harness) {
    let storage = harness.open();
    let log = storage.log();
    let mut completions = Completions::new();
    let order = Arc::new(Mutex::new(Vec::new()));
    for round in 0..50u64 {
        for group in 0..3 {
            for step in 0..6u64 {
                let (order, done) = (order.clone(), completions.done());
                let done = Box::new(move |result| {
                    order.lock().push((group, round * 6 + step));
                    done(result);
                });
                let first = round * 2 + 1;
                match step {
                    0 => log.append(group, entries(group, first..=first + 2, round), done),
                    1 => log.append(group, entries(group, first..=first, round), done),
                    2 => log.put_record(group, "vote", Bytes::from(vec![1]), done),
                    3 => log.truncate_after(group, first + 1, done),
                    4 => log.purge(group, round, done),
                    _ => log.append(group, Vec::new(), done),
                }
            }
        }
    }
    completions.wait(harness);
    for group in 0..3 {
        let of_group: Vec<u64> = order
            .lock()
            .iter()
            .filter(|(at, _)| *at == group)
            .map(|(_, number)| *number)
            .collect();
        assert!(of_group.into_iter().eq(0..300), "group {group}");
        assert_eq!(log.bounds(group).unwrap(), bounds(49, 100));
    }
    let refused = completions
        .received
        .iter()
        .filter(|(_, result)| result.is_err())
        .count();
    assert_eq!(refused, 150, "the second append of each round overlaps");
}

/// Reads see the data of `append` and `put_record` as soon as those calls have returned.
pub fn reads_see_appends_before_they_are_durable(harness: &dyn Harness) {
    let storage = harness.open();
    let log = storage.log();
    let mut completions = Completions::new();
    for index in 1..=100 {
        log.append(1, entries(1, index..=index, 0), completions.done());
        assert_eq!(
            log.read(1, index, index + 1, 0).unwrap(),
            entries(1, index..=index, 0)
        );
        assert_eq!(log.bounds(1).unwrap(), bounds(0, index));
        log.put_record(1, "vote", contents(1, index, 0), completions.done());
        assert_eq!(
            log.get_record(1, "vote").unwrap(),
            Some(contents(1, index, 0))
        );
    }
    log.truncate_after(1, 50, completions.done());
    assert_eq!(log.bounds(1).unwrap(), bounds(0, 50));
    log.purge(1, 10, completions.done());
    assert_eq!(read_all(&*log, 1), entries(1, 11..=50, 0));
    completions.all_ok(harness);
    assert_eq!(read_all(&*log, 1), entries(1, 11..=50, 0));
}

/// An append with a gap, an overlap or index 0 writes nothing.
pub fn non_contiguous_append_is_refused(harness: &dyn Harness) {
    let storage = harness.open();
    let log = storage.log();
    append(harness, &*log, 1, entries(1, 1..=3, 0));
    let gap_inside = [entries(1, 4..=4, 1), entries(1, 6..=6, 1)].concat();
    let wrong = [
        (1, entries(1, 5..=6, 1), 4, 5),
        (1, entries(1, 3..=4, 1), 4, 3),
        (1, gap_inside, 5, 6),
        (2, entries(2, 0..=1, 1), 1, 0),
    ];
    for (group, wrong, expected, got) in wrong {
        let mut completions = Completions::new();
        log.append(group, wrong, completions.done());
        completions.wait(harness);
        assert_eq!(
            completions.received[0].1,
            Err(StorageError::OutOfOrder {
                group,
                expected,
                got
            })
        );
    }
    append(harness, &*log, 1, entries(1, 4..=5, 2));
    let storage = reopen(harness, storage);
    let expected = [entries(1, 1..=3, 0), entries(1, 4..=5, 2)].concat();
    assert_eq!(read_all(&*storage.log(), 1), expected);
    assert_eq!(storage.log().bounds(2).unwrap(), bounds(0, 0));
}

/// Entries appended after a truncation replace the truncated ones, also after a restart, regardless
/// of how many were truncated.
pub fn truncated_entries_are_replaced(harness: &dyn Harness) {
    let mut storage = harness.open();
    let log = storage.log();
    append(harness, &*log, 1, entries(1, 1..=200, 0));
    let mut completions = Completions::new();
    log.truncate_after(1, 60, completions.done());
    log.append(1, entries(1, 61..=70, 1), completions.done());
    log.truncate_after(1, 68, completions.done());
    log.truncate_after(1, 1000, completions.done());
    log.append(1, entries(1, 69..=69, 2), completions.done());
    completions.all_ok(harness);
    drop(log);
    let expected = [
        entries(1, 1..=60, 0),
        entries(1, 61..=68, 1),
        entries(1, 69..=69, 2),
    ]
    .concat();
    assert_eq!(read_all(&*storage.log(), 1), expected);
    storage = reopen(harness, storage);
    assert_eq!(read_all(&*storage.log(), 1), expected);

    let log = storage.log();
    let mut completions = Completions::new();
    log.purge(1, 65, completions.done());
    log.truncate_after(1, 3, completions.done());
    completions.all_ok(harness);
    assert_eq!(
        log.bounds(1).unwrap(),
        bounds(65, 65),
        "truncation does not reach into the purged range"
    );
    append(harness, &*log, 1, entries(1, 66..=66, 3));
    drop(log);
    storage = reopen(harness, storage);
    assert_eq!(read_all(&*storage.log(), 1), entries(1, 66..=66, 3));
}

/// A purge is persisted, even beyond the end of the log, and a later purge of a lower index does
/// not undo it.
pub fn purged_entries_stay_purged(harness: &dyn Harness) {
    let storage = harness.open();
    let log = storage.log();
    assert!(log.bounds(1).unwrap().is_empty());
    append(harness, &*log, 1, entries(1, 1..=100, 0));
    let mut completions = Completions::new();
    log.purge(1, 80, completions.done());
    log.purge(1, 20, completions.done());
    log.purge(2, 500, completions.done());
    log.append(2, entries(2, 501..=502, 0), completions.done());
    log.append(3, entries(3, 1..=5, 0), completions.done());
    log.purge(3, 5, completions.done());
    completions.all_ok(harness);
    drop(log);
    let check = |storage: &dyn crate::Storage| {
        let log = storage.log();
        assert_eq!(log.bounds(1).unwrap(), bounds(80, 100));
        assert_eq!(read_all(&*log, 1), entries(1, 81..=100, 0));
        assert_eq!(log.bounds(2).unwrap(), bounds(500, 502));
        assert_eq!(read_all(&*log, 2), entries(2, 501..=502, 0));
        assert_eq!(log.bounds(3).unwrap(), bounds(5, 5));
        assert_eq!(log.read(3, 1, 100, 1000).unwrap(), []);
    };
    check(&*storage);
    let storage = reopen(harness, storage);
    check(&*storage);
    let storage = harness.interrupt(storage);
    check(&*storage);
    append(harness, &*storage.log(), 3, entries(3, 6..=6, 1));
    assert_eq!(storage.log().bounds(3).unwrap(), bounds(5, 6));
}

/// Reads return the stored part of their range, up to the byte limit, but at least one entry.
pub fn reads_stop_at_their_limits(harness: &dyn Harness) {
    let mut storage = harness.open();
    let sized = |indexes: std::ops::RangeInclusive<u64>| -> Vec<LogEntry> {
        indexes
            .map(|index| LogEntry {
                index,
                bytes: Bytes::from(vec![7; 100]),
            })
            .collect()
    };
    append(harness, &*storage.log(), 1, sized(1..=10));
    append(
        harness,
        &*storage.log(),
        2,
        vec![LogEntry {
            index: 1,
            bytes: Bytes::new(),
        }],
    );
    let mut completions = Completions::new();
    storage.log().purge(1, 2, completions.done());
    completions.all_ok(harness);
    // Read from memory first, then from the disk.
    for _ in 0..2 {
        let log = storage.log();
        let read = |from, until, bytes_max| -> Vec<u64> {
            log.read(1, from, until, bytes_max)
                .unwrap()
                .iter()
                .map(|entry| entry.index)
                .collect()
        };
        assert_eq!(read(0, u64::MAX, usize::MAX), [3, 4, 5, 6, 7, 8, 9, 10]);
        assert_eq!(read(4, 6, usize::MAX), [4, 5]);
        assert_eq!(read(4, 9, 300), [4, 5, 6]);
        assert_eq!(read(4, 9, 299), [4, 5]);
        assert_eq!(read(4, 9, 0), [4]);
        assert_eq!(read(9, 20, usize::MAX), [9, 10]);
        for (from, until) in [(0, 3), (5, 5), (6, 5), (11, 20), (u64::MAX, u64::MAX)] {
            assert_eq!(
                read(from, until, usize::MAX),
                [] as [u64; 0],
                "{from}..{until}"
            );
        }
        assert_eq!(
            log.read(2, 1, 2, 0).unwrap(),
            [LogEntry {
                index: 1,
                bytes: Bytes::new()
            }]
        );
        assert_eq!(log.read(77, 1, 2, 100).unwrap(), []);
        drop(log);
        storage = reopen(harness, storage);
    }
}

/// No write affects another group's log, for any group number.
pub fn groups_are_isolated(harness: &dyn Harness) {
    let mut storage = harness.open();
    let groups = [0, 1, 2, 255, 256, u64::MAX - 1, u64::MAX];
    for group in groups {
        append(harness, &*storage.log(), group, entries(group, 1..=50, 0));
    }
    let mut completions = Completions::new();
    storage.log().truncate_after(1, 0, completions.done());
    storage.log().purge(255, 50, completions.done());
    storage.log().purge(u64::MAX - 1, 40, completions.done());
    completions.all_ok(harness);
    for _ in 0..2 {
        for group in groups {
            let expected = match group {
                1 | 255 => Vec::new(),
                _ if group == u64::MAX - 1 => entries(group, 41..=50, 0),
                _ => entries(group, 1..=50, 0),
            };
            assert_eq!(read_all(&*storage.log(), group), expected, "group {group}");
        }
        storage = reopen(harness, storage);
    }
}

/// A named record returns the latest value for its group and name.
pub fn records_are_replaced(harness: &dyn Harness) {
    let mut storage = harness.open();
    assert_eq!(storage.log().get_record(1, "vote").unwrap(), None);
    let mut completions = Completions::new();
    for version in 0..20 {
        storage
            .log()
            .put_record(1, "vote", contents(1, 1, version), completions.done());
        storage
            .log()
            .put_record(2, "vote", contents(2, 1, version), completions.done());
        storage
            .log()
            .put_record(1, "membership", contents(1, 2, version), completions.done());
    }
    storage
        .log()
        .put_record(3, "vote", Bytes::new(), completions.done());
    completions.all_ok(harness);
    for end in 0..3 {
        let log = storage.log();
        assert_eq!(log.get_record(1, "vote").unwrap(), Some(contents(1, 1, 19)));
        assert_eq!(log.get_record(2, "vote").unwrap(), Some(contents(2, 1, 19)));
        assert_eq!(
            log.get_record(1, "membership").unwrap(),
            Some(contents(1, 2, 19))
        );
        assert_eq!(log.get_record(2, "membership").unwrap(), None);
        assert_eq!(
            log.get_record(3, "vote").unwrap(),
            Some(Bytes::new()),
            "empty is not absent"
        );
        drop(log);
        storage = if end == 0 {
            reopen(harness, storage)
        } else {
            harness.interrupt(storage)
        };
    }
}

/// Acknowledged writes survive a kill or a power loss. Later writes survive partially or not at
/// all.
pub fn acknowledged_writes_survive_crash(harness: &dyn Harness) {
    let mut storage = harness.open();
    let mut last = 0;
    for round in 1..=5u64 {
        let log = storage.log();
        let mut completions = Completions::new();
        for index in last + 1..=last + 40 {
            log.append(1, entries(1, index..=index, round), completions.done());
        }
        log.put_record(1, "vote", contents(1, round, 0), completions.done());
        completions.all_ok(harness);
        last += 40;
        // The test does not wait for these entries.
        let mut unawaited = Completions::new();
        log.append(1, entries(1, last + 1..=last + 3, 99), unawaited.done());
        drop(log);
        storage = harness.interrupt(storage);
        let log = storage.log();
        let kept = read_all(&*log, 1);
        let expected: Vec<LogEntry> = (1..=round)
            .flat_map(|round| entries(1, round * 40 - 39..=round * 40, round))
            .collect();
        assert_eq!(kept[..expected.len()], expected[..]);
        let beyond = &kept[expected.len()..];
        assert_eq!(beyond, &entries(1, last + 1..=last + 3, 99)[..beyond.len()]);
        assert_eq!(
            log.get_record(1, "vote").unwrap(),
            Some(contents(1, round, 0))
        );
        let mut completions = Completions::new();
        log.truncate_after(1, last, completions.done());
        completions.all_ok(harness);
    }
}

/// A crash during many large writes preserves the acknowledged writes and a prefix of the later
/// ones, with no partial entry.
pub fn interrupted_writes_leave_prefix(harness: &dyn Harness) {
    let mut storage = harness.open();
    let sized = |indexes: std::ops::RangeInclusive<u64>| -> Vec<LogEntry> {
        let entry = |index: u64| LogEntry {
            index,
            bytes: Bytes::from(index.to_le_bytes().repeat(700)),
        };
        indexes.map(entry).collect()
    };
    let mut last = 0;
    for round in 0..8 {
        let log = storage.log();
        append(harness, &*log, 1, sized(last + 1..=last + 5));
        last += 5;
        let mut unawaited = Completions::new();
        for call in 0..6 {
            let first = last + call * 7 + 1;
            log.append(1, sized(first..=first + 6), unawaited.done());
            let record = Bytes::from(call.to_le_bytes().to_vec());
            log.put_record(1, "call", record, unawaited.done());
        }
        drop(log);
        storage = harness.interrupt(storage);
        let log = storage.log();
        let end = log.bounds(1).unwrap().last;
        assert!((last..=last + 42).contains(&end), "round {round}: {end}");
        assert_eq!(read_all(&*log, 1), sized(1..=end), "round {round}");
        last = end;
    }
}

/// A log is unchanged after reopening, even after many rounds of truncation, purging and appending.
pub fn long_history_survives_reopen(harness: &dyn Harness) {
    let mut storage = harness.open();
    let mut expected: Vec<LogEntry> = Vec::new();
    let mut purged = 0;
    for round in 0..60u64 {
        let log = storage.log();
        let mut completions = Completions::new();
        let kept = expected
            .len()
            .saturating_sub(usize::try_from(round % 13).unwrap());
        expected.truncate(kept);
        let last = purged + kept as u64;
        log.truncate_after(1, last, completions.done());
        let more = entries(1, last + 1..=last + 40, round);
        log.append(1, more.clone(), completions.done());
        expected.extend(more);
        if round % 3 == 2 {
            let through = purged + 70;
            log.purge(1, through, completions.done());
            expected.drain(..70);
            purged = through;
        }
        log.put_record(2, "vote", contents(2, round, round), completions.done());
        completions.all_ok(harness);
        drop(log);
        if round % 7 == 0 {
            storage = reopen(harness, storage);
        } else if round % 11 == 0 {
            storage = harness.interrupt(storage);
        }
        let log = storage.log();
        assert_eq!(
            log.bounds(1).unwrap(),
            bounds(purged, purged + expected.len() as u64)
        );
        assert_eq!(read_all(&*log, 1), expected, "round {round}");
        let vote = log.get_record(2, "vote").unwrap();
        assert_eq!(vote, Some(contents(2, round, round)));
    }
}

/// A mostly idle group loses nothing while another group writes and purges heavily, and its
/// truncated entries do not reappear.
pub fn idle_group_survives_busy_group(harness: &dyn Harness) {
    let mut storage = harness.open();
    let log = storage.log();
    append(harness, &*log, 1, entries(1, 1..=9, 0));
    let mut completions = Completions::new();
    log.truncate_after(1, 4, completions.done());
    log.append(1, entries(1, 5..=6, 1), completions.done());
    log.truncate_after(1, 5, completions.done());
    log.purge(1, 2, completions.done());
    log.put_record(1, "vote", contents(1, 1, 0), completions.done());
    log.purge(3, 70, completions.done());
    completions.all_ok(harness);
    drop(log);
    let slow = [entries(1, 3..=4, 0), entries(1, 5..=5, 1)].concat();
    for round in 0..30u64 {
        let log = storage.log();
        let mut completions = Completions::new();
        let first = round * 100 + 1;
        log.append(2, entries(2, first..=first + 99, round), completions.done());
        log.purge(2, first + 89, completions.done());
        completions.all_ok(harness);
        drop(log);
        if round % 10 == 9 {
            storage = harness.interrupt(storage);
        } else if round % 10 == 4 {
            storage = reopen(harness, storage);
        }
        let log = storage.log();
        assert_eq!(read_all(&*log, 1), slow, "round {round}");
        assert_eq!(log.bounds(1).unwrap(), bounds(2, 5));
        assert_eq!(log.bounds(3).unwrap(), bounds(70, 70));
        assert_eq!(log.get_record(1, "vote").unwrap(), Some(contents(1, 1, 0)));
        assert_eq!(
            read_all(&*log, 2),
            entries(2, first + 90..=first + 99, round)
        );
    }
    append(harness, &*storage.log(), 1, entries(1, 6..=7, 2));
    let storage = reopen(harness, storage);
    assert_eq!(
        read_all(&*storage.log(), 1),
        [slow, entries(1, 6..=7, 2)].concat()
    );
}

/// A flipped bit anywhere in a stored record is reported with its location, and neighbouring
/// records remain readable.
pub fn corrupt_bytes_are_never_served(harness: &dyn Harness) {
    let mut storage = harness.open();
    append(harness, &*storage.log(), 5, entries(5, 1..=12, 0));
    let mut completions = Completions::new();
    storage
        .log()
        .put_record(5, "vote", contents(5, 1, 0), completions.done());
    storage
        .log()
        .put_record(5, "membership", contents(5, 2, 0), completions.done());
    completions.all_ok(harness);
    storage.close().unwrap();
    drop(storage);
    for (index, at) in [
        (2, 0),
        (4, 1),
        (6, 5),
        (8, HEADER_BYTES),
        (10, HEADER_BYTES + 3),
    ] {
        harness.corrupt_entry(5, index, at);
    }
    harness.corrupt_record(5, "vote", HEADER_BYTES + 1);
    storage = harness.open();
    let log = storage.log();
    for index in 1..=12 {
        let read = log.read(5, index, index + 1, 1000);
        if index % 2 == 0 && index <= 10 {
            let location = StorageLocation::LogEntry { group: 5, index };
            assert!(
                matches!(&read, Err(StorageError::Corrupt { location: at, .. }) if *at == location),
                "{read:?}"
            );
        } else {
            assert_eq!(read.unwrap(), entries(5, index..=index, 0));
        }
    }
    assert!(
        matches!(log.read(5, 1, 13, 1000), Err(StorageError::Corrupt { .. })),
        "in the middle of a range"
    );
    assert_eq!(log.bounds(5).unwrap(), bounds(0, 12));
    let vote = log.get_record(5, "vote");
    let location = StorageLocation::Record {
        group: 5,
        name: "vote".to_owned(),
    };
    assert!(
        matches!(&vote, Err(StorageError::Corrupt { location: at, .. }) if *at == location),
        "{vote:?}"
    );
    assert_eq!(
        log.get_record(5, "membership").unwrap(),
        Some(contents(5, 2, 0))
    );
}

/// Concurrent writes of many groups need far fewer syncs than there are writes.
pub fn waiting_groups_share_syncs(harness: &dyn Harness) {
    let storage = harness.open();
    let log = storage.log();
    let mut completions = Completions::new();
    let before = storage.stats();
    for index in 1..=20 {
        for group in 0..64 {
            log.append(group, entries(group, index..=index, 0), completions.done());
        }
    }
    completions.all_ok(harness);
    let after = storage.stats();
    assert_eq!(after.log_calls - before.log_calls, 20 * 64);
    assert_eq!(after.log_entries - before.log_entries, 20 * 64);
    let syncs = after.log_syncs - before.log_syncs;
    assert!(syncs > 0, "something must have been synced");
    if harness.shares_syncs() {
        assert!(syncs <= 20 * 64 / 4, "{syncs} syncs");
    } else {
        assert_eq!(syncs, 20 * 64);
    }
}

/// Closing completes the pending writes. All later calls fail with `Closed`.
pub fn closed_storage_refuses_calls(harness: &dyn Harness) {
    let storage = harness.open();
    let (log, state) = (storage.log(), storage.state());
    let mut completions = Completions::new();
    for index in 1..=20 {
        log.append(1, entries(1, index..=index, 0), completions.done());
    }
    storage.close().unwrap();
    completions.all_ok(harness);
    storage.close().unwrap();

    let mut refused = Completions::new();
    log.append(1, entries(1, 21..=21, 0), refused.done());
    log.put_record(1, "vote", Bytes::new(), refused.done());
    log.purge(1, 3, refused.done());
    log.truncate_after(1, 3, refused.done());
    refused.wait(harness);
    assert!(
        refused
            .received
            .iter()
            .all(|(_, result)| *result == Err(StorageError::Closed))
    );
    assert_eq!(log.read(1, 1, 2, 100), Err(StorageError::Closed));
    assert_eq!(log.bounds(1), Err(StorageError::Closed));
    assert_eq!(state.sync(), Err(StorageError::Closed));
    assert_eq!(
        state.get(crate::Space::Node, b"id"),
        Err(StorageError::Closed)
    );
    drop(storage);
    assert_eq!(read_all(&*harness.open().log(), 1), entries(1, 1..=20, 0));
}
