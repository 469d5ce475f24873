//! A randomized test that compares an engine with a simple model after every write and across
//! restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use warren_test_support::Rng;

use super::{Completions, Harness, contents, read_all, reopen};
use crate::{LogEntry, Storage};

const GROUPS: u64 = 4;
const CALLS: u64 = 2000;
const SEEDS: u64 = 3;

#[derive(Default)]
struct Model {
    groups: BTreeMap<u64, Group>,
}

#[derive(Default)]
struct Group {
    purged_through: u64,
    entries: BTreeMap<u64, Bytes>,
    record: Option<Bytes>,
}

impl Group {
    fn last(&self) -> u64 {
        self.entries
            .last_key_value()
            .map_or(self.purged_through, |(last, _)| *last)
    }
}

/// After any mix of appends, truncations, purges, record writes, restarts and kills, the log
/// matches a model built on a sorted map.
pub fn random_calls_agree_with_a_model(harness: &dyn Harness) {
    let mut storage = harness.open();
    for seed in 0..SEEDS {
        let (mut rng, mut model, mut completions) =
            (Rng::new(seed), Model::default(), Completions::new());
        let groups = seed * GROUPS..(seed + 1) * GROUPS;
        for version in 0..CALLS {
            let group = groups.start + rng.below(GROUPS);
            step(
                &*storage,
                group,
                version,
                &mut rng,
                model.groups.entry(group).or_default(),
                &mut completions,
            );
            compare_range(&*storage, group, &mut rng, &model.groups[&group], seed);
            if rng.below(100) == 0 {
                completions.all_ok(harness);
                storage = if rng.below(2) == 0 {
                    reopen(harness, storage)
                } else {
                    harness.interrupt(storage)
                };
                compare_all(&storage, &model, seed);
            }
        }
        completions.all_ok(harness);
        compare_all(&storage, &model, seed);
    }
}

fn step(
    storage: &dyn Storage,
    group: u64,
    version: u64,
    rng: &mut Rng,
    expected_group: &mut Group,
    completions: &mut Completions,
) {
    let log = storage.log();
    let last = expected_group.last();
    match rng.below(10) {
        0 => {
            let last_kept = last.saturating_sub(rng.below(60));
            expected_group.entries.split_off(&(last_kept + 1));
            log.truncate_after(group, last_kept, completions.done());
        }
        1 => {
            let through = expected_group.purged_through + rng.below(50);
            expected_group.purged_through = through;
            expected_group.entries = expected_group.entries.split_off(&(through + 1));
            log.purge(group, through, completions.done());
        }
        2 => {
            expected_group.record = Some(contents(group, version, version));
            log.put_record(
                group,
                "record",
                contents(group, version, version),
                completions.done(),
            );
        }
        _ => {
            let entries: Vec<LogEntry> = (last + 1..=last + rng.below(12))
                .map(|index| LogEntry {
                    index,
                    bytes: contents(group, index, version),
                })
                .collect();
            expected_group.entries.extend(
                entries
                    .iter()
                    .map(|entry| (entry.index, entry.bytes.clone())),
            );
            log.append(group, entries, completions.done());
        }
    }
}

fn compare_range(
    storage: &dyn Storage,
    group: u64,
    rng: &mut Rng,
    expected_group: &Group,
    seed: u64,
) {
    let from = expected_group.purged_through.saturating_sub(5) + rng.below(40);
    let until = from + rng.below(40);
    let read = storage.log().read(group, from, until, usize::MAX).unwrap();
    assert_eq!(
        read,
        expected(expected_group, from, until),
        "seed {seed}, group {group}, {from}..{until}"
    );
}

fn compare_all(storage: &Arc<dyn Storage>, model: &Model, seed: u64) {
    let log = storage.log();
    for (group, expected_group) in &model.groups {
        let bounds = log.bounds(*group).unwrap();
        assert_eq!(
            (bounds.purged_through, bounds.last),
            (expected_group.purged_through, expected_group.last()),
            "seed {seed}, group {group}"
        );
        assert_eq!(
            read_all(&*log, *group),
            expected(expected_group, 0, u64::MAX),
            "seed {seed}, group {group}"
        );
        assert_eq!(
            log.get_record(*group, "record").unwrap(),
            expected_group.record,
            "seed {seed}, group {group}"
        );
    }
}

fn expected(expected_group: &Group, from: u64, until: u64) -> Vec<LogEntry> {
    let entries = expected_group.entries.range(from..until);
    entries
        .map(|(index, bytes)| LogEntry {
            index: *index,
            bytes: bytes.clone(),
        })
        .collect()
}
