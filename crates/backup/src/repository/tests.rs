//! Writers and expiry on a store that fails or crashes after every possible operation.

#![allow(clippy::unwrap_used)]

use super::*;
use std::collections::BTreeMap;
use std::sync::Mutex;
use warren_test_support::Rng;

const SEEDS: u64 = 12;
const DAY_MS: u64 = 24 * 3600 * 1000;

type Files = BTreeMap<FilePath, Vec<u8>>;

/// The outcome of the write or deletion that reports a failure.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Lost,
    Applied,
    /// Takes effect after everything else, like a request that has timed out.
    Late,
}

#[derive(Default)]
pub(crate) struct MemoryStore(Mutex<State>);

#[derive(Default)]
struct State {
    files: Files,
    changes: usize,
    /// The numbers of the changes that fail.
    failing: Option<(std::ops::Range<usize>, Fate)>,
    late: Vec<(FilePath, Option<Vec<u8>>)>,
}

impl MemoryStore {
    fn with(files: Files, failing: Option<(std::ops::Range<usize>, Fate)>) -> Self {
        let state = State {
            files,
            failing,
            ..State::default()
        };
        Self(Mutex::new(state))
    }

    fn change(&self, path: &FilePath, bytes: Option<&[u8]>) -> Result<(), RepositoryError> {
        let state = &mut *self.0.lock().unwrap();
        let (number, change) = (state.changes, (path.clone(), bytes.map(<[u8]>::to_vec)));
        state.changes += 1;
        match &state.failing {
            Some((range, Fate::Applied)) if number == range.start => state.apply(change),
            Some((range, Fate::Late)) if number == range.start => state.late.push(change),
            Some((range, _)) if range.contains(&number) => {}
            _ => {
                state.apply(change);
                return Ok(());
            }
        }
        Err(RepositoryError::Unavailable("injected".to_owned()))
    }

    /// Applies the late changes, and returns the files and the number of changes.
    fn settle(&self) -> (Files, usize) {
        let state = &mut *self.0.lock().unwrap();
        for change in std::mem::take(&mut state.late) {
            state.apply(change);
        }
        (state.files.clone(), state.changes)
    }

    pub(crate) fn catalog(&self) -> Catalog {
        Catalog::new(self.list().unwrap())
    }
}

impl State {
    fn apply(&mut self, (path, bytes): (FilePath, Option<Vec<u8>>)) {
        assert_eq!(FilePath::parse(&path.to_string()).as_ref(), Some(&path));
        match bytes {
            Some(bytes) => {
                let old = self.files.insert(path.clone(), bytes.clone());
                assert!(old.is_none_or(|old| old == bytes), "{path} has changed");
            }
            None => drop(self.files.remove(&path)),
        }
    }
}

impl Store for MemoryStore {
    fn put(&self, path: &FilePath, bytes: &[u8]) -> Result<(), RepositoryError> {
        self.change(path, Some(bytes))
    }

    fn get(&self, path: &FilePath) -> Result<Vec<u8>, RepositoryError> {
        let found = self.0.lock().unwrap().files.get(path).cloned();
        found.ok_or_else(|| RepositoryError::Missing(path.to_string()))
    }

    fn list(&self) -> Result<Vec<(FilePath, u64)>, RepositoryError> {
        let files = &self.0.lock().unwrap().files;
        let sized = |(path, bytes): (&FilePath, &Vec<u8>)| (path.clone(), bytes.len() as u64);
        Ok(files.iter().map(sized).collect())
    }

    fn delete(&self, path: &FilePath) -> Result<(), RepositoryError> {
        self.change(path, None)
    }
}

pub(crate) fn chain_id(cluster: &str, number: u64) -> ChainId {
    ChainId::new(cluster, number, number).unwrap()
}

/// The bytes of the instant at a time: from one byte of a head to several parts.
fn contents(time_ms: u64) -> Vec<u8> {
    let mut rng = Rng::new(time_ms);
    (0..=rng.below(50)).map(|_| rng.byte()).collect()
}

/// Writes an instant as a follower does. Returns whether it is known to be stored.
fn append(writer: &mut ChainWriter, store: &MemoryStore, time_ms: u64, is_complete: bool) -> bool {
    let bytes = contents(time_ms);
    let written = bytes
        .chunks(7)
        .try_for_each(|piece| writer.write(store, piece));
    match written.and_then(|()| writer.finish(store, time_ms, is_complete)) {
        Ok(instant) => (0..2).any(|_| writer.commit(store, &instant).is_ok()),
        Err(_) => {
            writer.abandon(store);
            false
        }
    }
}

fn write_chain(store: &MemoryStore, id: ChainId, instants: &[(u64, bool)]) {
    let mut writer = ChainWriter::new(id);
    for &(time_ms, is_complete) in instants {
        assert!(append(&mut writer, store, time_ms, is_complete));
    }
}

fn read(store: &MemoryStore, instant: InstantRef<'_>) -> Result<Vec<u8>, (RepositoryError, usize)> {
    let (mut reader, mut last) = (ChainReader::new(store, instant), Vec::new());
    let sequences = Vec::from_iter(0..=instant.name.sequence);
    let starts = reader.read_starts::<RepositoryError>(|_, _| Ok(true));
    let whole = starts.and_then(|()| {
        reader.read_whole(&sequences, |sequence, bytes| {
            if sequence == instant.name.sequence {
                last.extend_from_slice(bytes);
            }
            Ok(())
        })
    });
    whole
        .map(|()| last)
        .map_err(|error| (error, reader.position()))
}

/// Checks that every listed instant has its own contents, and returns their times.
fn verified_times(store: &MemoryStore) -> Vec<u64> {
    let catalog = store.catalog();
    let verify = |at: InstantRef<'_>| {
        assert!(at.is_usable(), "{:?}", at.chain.damage());
        assert_eq!(read(store, at), Ok(contents(at.name.time_ms)));
        at.name.time_ms
    };
    catalog.instants().map(verify).collect()
}

fn expire(store: &MemoryStore, own: &ChainId, cutoff_ms: u64) {
    let expired = store.catalog().expired(own, cutoff_ms);
    let _ = expired.iter().try_for_each(|path| store.delete(path));
}

#[test]
fn no_failure_or_crash_of_a_writer_damages_an_instant() {
    let run = |seed: u64, failing| {
        let (store, mut writer) = (
            MemoryStore::with(Files::new(), failing),
            ChainWriter::new(chain_id("a", 1)),
        );
        let times = (0..4).map(|number| seed * 10 + number);
        let stored = Vec::from_iter(times.filter(|&time| append(&mut writer, &store, time, true)));
        let (_, changes) = store.settle();
        let listed = verified_times(&store);
        assert!(listed.starts_with(&stored), "seed {seed}");
        assert!(listed.len() <= stored.len() + 1, "seed {seed}");
        (stored.len(), changes)
    };
    for seed in 0..SEEDS {
        let (_, changes) = run(seed, None);
        for at in 0..changes {
            for fate in [Fate::Lost, Fate::Applied, Fate::Late] {
                run(seed, Some((at..usize::MAX, fate)));
                assert!(run(seed, Some((at..at + 1, fate))).0 >= 3);
            }
        }
    }
}

#[test]
fn interrupted_expiry_keeps_every_time_from_the_cutoff_on() {
    let mut deletions = 0;
    for seed in 0..SEEDS {
        let (mut rng, store) = (Rng::new(seed), MemoryStore::default());
        for number in 0..4 {
            // Chains overlap, as those of two followers do. All times differ.
            let start = number * 3 + rng.below(4);
            let instant = |step| ((start + step) * 10 + number, !rng.one_in(3));
            let instants = Vec::from_iter((0..3).map(instant));
            write_chain(&store, chain_id("a", number), &instants);
        }
        let (own, cutoff_ms) = (chain_id("a", 3), 40 + rng.below(100));
        let selections = |store: &MemoryStore| {
            let catalog = store.catalog();
            let select = |time_ms: u64, must_be_complete: bool| {
                let accepts = |at: &InstantRef<'_>| {
                    at.name.time_ms <= time_ms && (at.name.is_complete || !must_be_complete)
                };
                catalog.newest(accepts).map(|at| at.name.time_ms)
            };
            Vec::from_iter((cutoff_ms..200).map(|time| (select(time, true), select(time, false))))
        };
        let (files, _) = store.settle();
        let expired = store.catalog().expired(&own, cutoff_ms);
        deletions += expired.len();
        for at in 0..=expired.len() {
            let failing = Some((at..usize::MAX, Fate::Applied));
            let crashed = MemoryStore::with(files.clone(), failing);
            expire(&crashed, &own, cutoff_ms);
            verified_times(&crashed);
            assert_eq!(selections(&crashed), selections(&store), "seed {seed}");
        }
    }
    assert!(deletions > 50, "{deletions}");
}

#[test]
fn last_complete_instant_stays_until_a_usable_one_replaces_it() {
    let remaining = |later: &[(u64, bool)], cluster, is_damaged| {
        let store = MemoryStore::default();
        write_chain(&store, chain_id("a", 1), &[(10, true), (20, false)]);
        write_chain(&store, chain_id(cluster, 2), later);
        if is_damaged {
            let is_first = |path: &FilePath| path.to_string().contains("2/00000000-");
            let files = &mut store.0.lock().unwrap().files;
            files.retain(|path, _| !is_first(path));
        }
        expire(&store, &chain_id(cluster, 2), 100);
        store.catalog().chains().len()
    };
    assert_eq!(remaining(&[(30, false), (100, true)], "a", false), 1);
    assert_eq!(remaining(&[(30, false), (100, true)], "a", true), 2);
    assert_eq!(remaining(&[(30, false), (100, true)], "b", false), 2);
    assert_eq!(remaining(&[(30, false), (101, true)], "a", false), 2);
    assert_eq!(remaining(&[(30, false), (40, false)], "a", false), 2);
}

#[test]
fn incomplete_chains_expire_after_the_last_complete_instant() {
    let store = MemoryStore::default();
    for number in 1..=5 {
        write_chain(&store, chain_id("a", number), &[(number * 10, number < 3)]);
    }
    expire(&store, &chain_id("a", 5), 45);
    assert_eq!(verified_times(&store), [20, 40, 50]);
}

#[test]
fn listing_shows_every_missing_or_resized_file() {
    let store = MemoryStore::default();
    write_chain(&store, chain_id("a", 1), &[(1, true), (2, true), (3, true)]);
    let listing = store.list().unwrap();
    for (index, (path, bytes)) in listing.iter().enumerate() {
        for resized in [None, Some(0), Some(bytes - 1), Some(bytes + 1)] {
            let mut damaged = listing.clone();
            damaged.remove(index);
            damaged.extend(resized.map(|bytes| (path.clone(), bytes)));
            let catalog = Catalog::new(damaged);
            let newest = catalog.newest(InstantRef::is_restorable);
            assert!(newest.is_none_or(|at| at.name.time_ms < 3), "{path}");
            assert!(resized.is_none() || catalog.chains()[0].damage().is_some());
        }
    }
}

#[test]
fn unfinished_full_backup_expires_only_after_a_day() {
    for (time_ms, chains) in [(DAY_MS, 2), (DAY_MS + 2, 1)] {
        let store = MemoryStore::default();
        let mut unfinished = ChainWriter::new(chain_id("a", 1));
        unfinished.write(&store, &[0; 100]).unwrap();
        write_chain(&store, chain_id("a", 2), &[(time_ms, true)]);
        expire(&store, &chain_id("a", 2), time_ms);
        assert_eq!(store.catalog().chains().len(), chains);
    }
}

#[test]
fn every_missing_altered_or_exchanged_file_is_named() {
    let store = MemoryStore::default();
    write_chain(&store, chain_id("a", 1), &[(1, true), (2, true), (3, true)]);
    let (files, catalog) = (store.settle().0, store.catalog());
    assert!(files.len() > 3);
    let last = catalog.newest(|_| true).unwrap();
    for (path, bytes) in &files {
        let flipped = (0..bytes.len()).step_by(5).map(|index| {
            let mut altered = bytes.clone();
            altered[index] ^= 1;
            altered
        });
        let others = files.values().filter(|other| *other != bytes).cloned();
        let replacements = flipped.chain(others).chain([Vec::new()]).map(Some);
        for replacement in replacements.chain([None]) {
            let mut damaged = files.clone();
            damaged.remove(path);
            damaged.extend(replacement.map(|bytes| (path.clone(), bytes)));
            let damaged = MemoryStore::with(damaged, None);
            let (error, position) = read(&damaged, last).unwrap_err();
            assert!(error.to_string().starts_with(&path.to_string()), "{error}");
            let earlier = catalog.newest(|at| at.name.sequence < position);
            assert!(earlier.is_none_or(|at| read(&damaged, at).is_ok()));
        }
    }
}

#[test]
fn first_pass_reads_parts_only_until_it_has_the_state() {
    let (store, mut writer) = (MemoryStore::default(), ChainWriter::new(chain_id("a", 1)));
    writer.write(&store, &[0; 100]).unwrap();
    let instant = writer.finish(&store, 1, true).unwrap();
    writer.commit(&store, &instant).unwrap();
    let catalog = store.catalog();
    for (wanted, expected) in [(1, Some(8)), (9, Some(24)), (100, Some(100)), (101, None)] {
        let (mut reader, mut seen) = (
            ChainReader::new(&store, catalog.newest(|_| true).unwrap()),
            0,
        );
        let result = reader.read_starts::<RepositoryError>(|_, bytes| {
            seen += bytes.len();
            Ok(seen >= wanted)
        });
        assert_eq!(result.ok().map(|()| seen), expected);
    }
}

#[test]
fn sequence_decides_after_the_clock_was_corrected() {
    let store = MemoryStore::default();
    write_chain(&store, chain_id("a", 1), &[(9_000, true), (10, true)]);
    assert_eq!(store.catalog().newest(|_| true).unwrap().name.time_ms, 10);
}

#[test]
fn gaps_are_unusually_long_times_without_a_complete_instant() {
    for step in [5_000, 3_600_000] {
        let store = MemoryStore::default();
        let instants = [0, 1, 2, 4, 5, 7, 9, 10].map(|number| (number * step, number != 7));
        write_chain(&store, chain_id("a", 1), &instants);
        assert_eq!(store.catalog().gaps(), [(5 * step, 9 * step)]);
    }
}

#[test]
fn idle_chain_is_outgrown_after_4096_increments() {
    let (store, mut writer) = (MemoryStore::default(), ChainWriter::new(chain_id("a", 1)));
    for time_ms in 0..=4097 {
        assert!(!writer.has_outgrown(0));
        let instant = writer.finish(&store, time_ms, true).unwrap();
        writer.commit(&store, &instant).unwrap();
    }
    assert!(writer.has_outgrown(0) && !writer.has_outgrown(1 << 20));
}

#[test]
fn unknown_paths_do_not_parse() {
    let chain = chain_id("a", 1);
    for name in [
        "notes.txt",
        "part-1",
        "part-00000001.bak",
        "x/part-00000001",
        "",
        "../a",
    ] {
        assert_eq!(FilePath::parse(&format!("{chain}/{name}")), None, "{name}");
    }
    assert_eq!(FilePath::parse(&format!("{chain}.old/part-00000001")), None);
    assert_eq!(ChainId::new("../a", 1, 1), None);
}

/// Every later release must read this file.
#[test]
fn released_format_is_unchanged() {
    let path = "a-0000000000001-0000000000000001/00000000-0000000000007-120-0-1.instant";
    let body = [&[0; 32][..], blake3::hash(b"rest").as_bytes(), b"the head"].concat();
    let checksum = blake3::hash(&[path.as_bytes(), b"\n", &body].concat());
    let expected = [b"WARRENIN\x01\0\0\0", &checksum.as_bytes()[..], &body].concat();

    let (store, mut writer) = (MemoryStore::default(), ChainWriter::new(chain_id("a", 1)));
    writer.write(&store, b"the headrest").unwrap();
    let instant = writer.finish(&store, 7, true).unwrap();
    writer.commit(&store, &instant).unwrap();
    assert_eq!(store.get(&FilePath::parse(path).unwrap()), Ok(expected));
}
