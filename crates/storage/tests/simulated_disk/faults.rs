//! Tests for the simulated disk's faults: crashes, failing syncs, a full disk, a slow disk and
//! corruption.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use warren_storage::memory::{Completion, Disk, Job, MemoryStorage};
use warren_storage::{LogEntry, Space, Storage, StorageError, Write, WriteCallback};

type WriteResult = Result<(), StorageError>;

/// Collects the results of writes, each with a name.
#[derive(Clone, Default)]
struct Completions(Arc<Mutex<Vec<(&'static str, WriteResult)>>>);

impl Completions {
    fn done(&self, name: &'static str) -> WriteCallback {
        let completions = self.0.clone();
        Box::new(move |result| completions.lock().push((name, result)))
    }

    fn take(&self) -> Vec<(&'static str, WriteResult)> {
        std::mem::take(&mut self.0.lock())
    }
}

fn entries(indexes: std::ops::RangeInclusive<u64>) -> Vec<LogEntry> {
    indexes
        .map(|index| LogEntry {
            index,
            bytes: Bytes::from(vec![7; 20]),
        })
        .collect()
}

fn last(storage: &MemoryStorage) -> u64 {
    let bounds = storage.log().bounds(1).unwrap();
    let all = storage.log().read(1, 1, u64::MAX, usize::MAX).unwrap();
    assert_eq!(all, entries(1..=bounds.last));
    bounds.last
}

fn queued() -> Disk {
    let disk = Disk::new();
    disk.set_completion(Completion::Queued);
    disk
}

#[test]
fn power_loss_discards_unsynced_writes_and_drops_callbacks() {
    let disk = queued();
    let storage = disk.open();
    let completions = Completions::default();
    storage
        .log()
        .append(1, entries(1..=2), completions.done("synced"));
    storage
        .state()
        .write(
            Space::Node,
            vec![Write::Put(Bytes::from("a"), Bytes::from("1"))],
        )
        .unwrap();
    storage.state().sync().unwrap();
    assert_eq!(disk.pump(), 1);
    storage
        .log()
        .append(1, entries(3..=4), completions.done("unsynced"));
    storage
        .state()
        .write(Space::Node, vec![Write::DeleteAll])
        .unwrap();
    assert_eq!(completions.take(), [("synced", Ok(()))]);
    assert_eq!(last(&storage), 4);

    disk.power_off();
    let reopened = disk.open();
    assert_eq!(last(&reopened), 2);
    assert_eq!(
        reopened.state().get(Space::Node, b"a").unwrap(),
        Some(Bytes::from("1"))
    );
    disk.pump();
    assert_eq!(
        completions.take(),
        [],
        "callbacks of a dead process never run"
    );
    assert_eq!(storage.log().bounds(1), Err(StorageError::Closed));
    storage
        .log()
        .append(1, entries(3..=3), completions.done("dead"));
    assert_eq!(completions.take(), [("dead", Err(StorageError::Closed))]);
}

/// Crashes a disk that has six unsynced entries in three appends and three unsynced state writes.
/// Returns the last surviving log index and the number of surviving keys.
fn crashed(seed: u64) -> (u64, u64) {
    let disk = queued();
    let storage = disk.open();
    storage.log().append(1, entries(1..=4), Box::new(|_| ()));
    disk.pump();
    for (first, last) in [(5, 5), (6, 8), (9, 10)] {
        storage
            .log()
            .append(1, entries(first..=last), Box::new(|_| ()));
        let number = Bytes::from(vec![u8::try_from(first).unwrap()]);
        storage
            .state()
            .write(Space::Node, vec![Write::Put(number, Bytes::new())])
            .unwrap();
    }
    let mut rng = warren_test_support::Rng::new(seed);
    disk.crash(&mut |limit| rng.below(limit));
    let storage = disk.open();
    let keys: Vec<u8> = storage
        .state()
        .scan(Space::Node)
        .unwrap()
        .map(|item| item.unwrap().0[0])
        .collect();
    assert_eq!(
        keys,
        [5, 6, 9][..keys.len()],
        "seed {seed}: state survives in order"
    );
    (last(&storage), keys.len() as u64)
}

#[test]
fn crash_keeps_prefixes_and_is_deterministic() {
    let mut lasts = [0; 11];
    let (mut state_ahead, mut log_ahead) = (0, 0);
    for seed in 0..500 {
        let (last, keys) = crashed(seed);
        assert_eq!(crashed(seed), (last, keys), "seed {seed}");
        assert!((4..=10).contains(&last), "seed {seed} leaves {last}");
        lasts[usize::try_from(last).unwrap()] += 1;
        state_ahead += u64::from(last == 4 && keys == 3);
        log_ahead += u64::from(last == 10 && keys == 0);
    }
    assert!(
        lasts[4..].iter().all(|count| *count > 0),
        "every prefix, including torn appends, must occur: {lasts:?}"
    );
    assert!(
        state_ahead > 0 && log_ahead > 0,
        "either the state or the log can be ahead"
    );
}

#[test]
fn reopened_disk_serves_only_durable_data() {
    let disk = queued();
    disk.open()
        .log()
        .append(1, entries(1..=3), Box::new(|_| ()));
    assert_eq!(
        last(&disk.open()),
        3,
        "the operating system keeps a killed process's writes"
    );
    disk.power_off();
    assert_eq!(last(&disk.open()), 3);
}

#[test]
fn failed_sync_stops_engine() {
    for disk in [queued(), Disk::new()] {
        let storage = disk.open();
        let completions = Completions::default();
        storage
            .log()
            .append(1, entries(1..=1), completions.done("good"));
        disk.pump();
        disk.fail_syncs(1);
        assert_eq!(storage.failure(), None);
        storage
            .log()
            .append(1, entries(2..=2), completions.done("fails"));
        disk.pump();
        assert!(matches!(storage.failure(), Some(StorageError::Io { .. })));
        storage
            .log()
            .append(1, entries(3..=3), completions.done("too late"));
        disk.pump();
        let results = completions.take();
        assert_eq!(results[0], ("good", Ok(())));
        assert!(
            matches!(&results[1], ("fails", Err(StorageError::Io { .. }))),
            "{results:?}"
        );
        assert!(
            matches!(&results[2], ("too late", Err(StorageError::Stopped { .. }))),
            "{results:?}"
        );
        assert!(matches!(
            storage.state().write(Space::Node, Vec::new()),
            Err(StorageError::Stopped { .. })
        ));
        assert!(matches!(
            storage.state().sync(),
            Err(StorageError::Stopped { .. })
        ));
        assert_eq!(
            storage.log().read(1, 1, 2, 0).unwrap(),
            entries(1..=1),
            "reads keep working"
        );
        disk.power_off();
        let storage = disk.open();
        assert_eq!(last(&storage), 1);
        storage
            .log()
            .append(1, entries(2..=2), completions.done("again"));
        disk.pump();
        assert_eq!(completions.take(), [("again", Ok(()))]);
    }
}

#[test]
fn full_disk_stops_engine_until_reopened() {
    let disk = Disk::new();
    let storage = disk.open();
    let completions = Completions::default();
    storage
        .log()
        .append(1, entries(1..=2), completions.done("fits"));
    disk.set_capacity(Some(disk.used_bytes() + 10));
    storage
        .log()
        .append(1, entries(3..=3), completions.done("too much"));
    storage
        .log()
        .put_record(1, "vote", Bytes::new(), completions.done("after it"));
    let results = completions.take();
    assert_eq!(results[0], ("fits", Ok(())));
    assert!(
        matches!(&results[1], ("too much", Err(StorageError::Full { .. }))),
        "{results:?}"
    );
    assert!(
        matches!(&results[2], ("after it", Err(StorageError::Stopped { .. }))),
        "{results:?}"
    );

    disk.set_capacity(None);
    let storage = disk.open();
    assert_eq!(last(&storage), 2, "a refused append leaves no entries");
    storage
        .log()
        .append(1, entries(3..=3), completions.done("fits now"));
    assert_eq!(completions.take(), [("fits now", Ok(()))]);
    let used = disk.used_bytes();
    storage.log().purge(1, 3, completions.done("purge"));
    assert!(disk.used_bytes() < used);
    let big = Write::Put(Bytes::from("key"), Bytes::from(vec![0; 1000]));
    disk.set_capacity(Some(1000));
    assert!(matches!(
        storage.state().write(Space::Table, vec![big]),
        Err(StorageError::Full { .. })
    ));
}

#[test]
fn budget_follows_the_capacity_and_a_chunk_beyond_it_stops_nothing() {
    use warren_storage::{ChunkId, DiskSpace, Purpose};
    let disk = Disk::new();
    disk.set_capacity(Some(1000));
    let storage = disk.open();
    let fits = |bytes| {
        storage
            .budget()
            .try_reserve(DiskSpace::bytes(bytes), Purpose::Reclaim)
            .is_some()
    };
    let put = |number, bytes| {
        let (shard, generation) = (0, 0);
        let id = ChunkId {
            shard,
            generation,
            number,
        };
        storage.state().put_chunk(id, vec![0; bytes].into())
    };
    put(0, 600).unwrap();
    assert!(fits(400) && !fits(401));
    assert!(matches!(put(1, 401), Err(StorageError::Full { .. })));
    put(1, 400).unwrap();
}

#[test]
fn slow_disk_syncs_on_simulated_clock() {
    let disk = Disk::new();
    let jobs: Arc<Mutex<Vec<(Duration, Job)>>> = Arc::default();
    let spawned = jobs.clone();
    disk.set_completion(Completion::Spawned(Arc::new(move |delay, job| {
        spawned.lock().push((delay, job))
    })));
    disk.set_sync_delay(Duration::from_millis(5));
    let next_job = || {
        let (delay, job) = jobs.lock().remove(0);
        job();
        delay
    };
    let storage = disk.open();
    let completions = Completions::default();
    storage
        .log()
        .append(1, entries(1..=1), completions.done("first"));
    storage
        .log()
        .append(1, entries(2..=2), completions.done("during"));
    storage
        .log()
        .append(2, entries(1..=1), completions.done("other group"));
    assert_eq!((completions.take(), jobs.lock().len()), (vec![], 1));
    disk.set_sync_delay(Duration::from_secs(1));
    assert_eq!(next_job(), Duration::from_millis(5));
    assert_eq!(
        completions.take(),
        [("first", Ok(()))],
        "the others came after this sync began"
    );
    assert_eq!(next_job(), Duration::from_secs(1));
    assert_eq!(
        completions.take(),
        [("during", Ok(())), ("other group", Ok(()))]
    );
    assert_eq!((jobs.lock().len(), storage.stats().log_syncs), (0, 2));

    storage
        .log()
        .append(1, entries(3..=3), completions.done("lost"));
    disk.power_off();
    let storage = disk.open();
    storage
        .log()
        .append(1, entries(3..=3), completions.done("new process"));
    next_job();
    assert_eq!(completions.take(), [], "a dead process's sync does nothing");
    next_job();
    assert_eq!(completions.take(), [("new process", Ok(()))]);
}

#[test]
fn callback_can_write_to_log() {
    for disk in [queued(), Disk::new()] {
        let storage = disk.open();
        let (log, completions) = (storage.log(), Completions::default());
        let (again, second) = (storage.log(), completions.done("second"));
        log.append(
            1,
            entries(1..=1),
            Box::new(move |_| again.append(1, entries(2..=2), second)),
        );
        disk.pump();
        disk.pump();
        assert_eq!(completions.take(), [("second", Ok(()))]);
    }
}

#[test]
fn injected_corruption_is_detected_and_can_be_undone() {
    let disk = Disk::new();
    let storage = disk.open();
    let completions = Completions::default();
    storage
        .log()
        .append(1, entries(1..=4), completions.done("one"));
    let corruptions = disk.corrupt_entries(4, &mut |below| below - 1);
    assert_eq!(corruptions.len(), 4);
    assert_eq!(storage.corruption(), None);
    assert!(storage.log().read(1, 1, 2, usize::MAX).is_err());
    assert_eq!(storage.log().damage().len(), 1);
    assert_eq!(disk.damaged_entries().len(), 4);
    // A new process has not detected the corruption yet.
    let storage = disk.open();
    assert_eq!(storage.log().damage(), []);
    storage.log().truncate_after(1, 3, completions.done("cut"));
    storage
        .log()
        .append(1, entries(4..=4), completions.done("again"));
    disk.undo_corruption(&corruptions);
    assert_eq!(last(&storage), 4);
    assert_eq!(disk.damaged_entries(), []);
}
