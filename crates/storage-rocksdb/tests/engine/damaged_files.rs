//! Tests that a truncated or deleted file of the state store is never accepted in silence, and that
//! the files of a killed process or of an earlier release are.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::TempDir;
use warren_storage::{ChunkId, Space, Storage, StorageError, Write};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

const RUNS: u8 = 3;
const SPACES: [Space; 2] = [Space::Table, Space::Queue];
const ALL_KEYS: usize = RUNS as usize * SPACES.len();
const WATERMARK: &str = "state-synced-mark";

fn open(dir: &Path) -> Result<RocksStorage, StorageError> {
    RocksStorage::open(dir, &RocksSettings::default())
}

/// Returns the files of a process that was killed in its last run. Each start moves the previous
/// run's keys to table files.
fn killed_after_several_runs() -> TempDir {
    let live = tempfile::tempdir().unwrap();
    let run = |number: u8| {
        let storage = open(live.path()).unwrap();
        for space in SPACES {
            let write = Write::Put(Bytes::from(vec![number]), Bytes::from(vec![number; 100]));
            storage.state().write(space, vec![write]).unwrap();
        }
        storage.state().sync().unwrap();
        copy_files(live.path())
    };
    (1..RUNS).map(&run).for_each(drop);
    run(RUNS)
}

fn copy_files(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in files(dir, "") {
        fs::copy(dir.join(&name), copy.path().join(&name)).unwrap();
    }
    copy
}

/// Returns the names of the files that contain `part`.
fn files(dir: &Path, part: &str) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    let names = entries.filter(|entry| entry.path().is_file());
    let names = names.map(|entry| PathBuf::from(entry.file_name()));
    names
        .filter(|name| name.to_str().unwrap().contains(part))
        .collect()
}

fn count_keys(dir: &Path) -> Result<usize, StorageError> {
    let storage = open(dir)?;
    let count = |space| storage.state().scan(space).unwrap().count();
    Ok(SPACES.map(count).iter().sum())
}

fn truncate(file: &Path, percent: usize) {
    let bytes = fs::read(file).unwrap();
    fs::write(file, &bytes[..bytes.len() * percent / 100]).unwrap();
}

#[track_caller]
fn assert_corrupt(dir: &Path, case: &str) {
    // The first attempt must not hide the loss from the second.
    for _ in 0..2 {
        let result = count_keys(dir);
        let is_corrupt = matches!(result, Err(StorageError::Corrupt { .. }));
        assert!(is_corrupt, "{case}: {result:?}");
    }
}

#[test]
fn truncated_or_deleted_file_is_corruption() {
    let intact = killed_after_several_runs();
    for kind in ["MANIFEST-", "CURRENT", ".log", ".sst"] {
        let names = files(intact.path(), kind);
        assert!(!names.is_empty(), "{kind}");
        for name in names {
            for percent in [None, Some(0), Some(50), Some(85), Some(99)] {
                let damaged = copy_files(intact.path());
                let file = damaged.path().join(&name);
                match percent {
                    Some(percent) => truncate(&file, percent),
                    None => fs::remove_file(file).unwrap(),
                }
                assert_corrupt(damaged.path(), &format!("{name:?} at {percent:?}"));
            }
        }
    }
}

#[test]
fn manifest_is_replaced_when_it_has_grown_and_its_successor_is_verified() {
    let settings = RocksSettings {
        manifest_bytes: 1,
        write_buffers_bytes: 256 << 10,
        reclaim_interval: std::time::Duration::from_secs(3600),
        ..RocksSettings::default()
    };
    let dir = tempfile::tempdir().unwrap();
    let storage = RocksStorage::open(dir.path(), &settings).unwrap();
    let current = || fs::read_to_string(dir.path().join("CURRENT")).unwrap();
    let first = current();
    for number in 0.. {
        assert!(number < 2000, "the manifest is never replaced");
        let write = Write::Put(Bytes::from("key"), Bytes::from(vec![0; 128 << 10]));
        storage.state().write(Space::Queue, vec![write]).unwrap();
        storage.state().sync().unwrap();
        if current() != first {
            break;
        }
    }
    drop(storage);
    let damaged = copy_files(dir.path());
    truncate(&damaged.path().join(current().trim_end()), 99);
    assert_corrupt(damaged.path(), "the new manifest");
    assert_eq!(count_keys(dir.path()), Ok(1));
}

#[test]
fn damaged_manifest_deletes_no_table_file() {
    let intact = killed_after_several_runs();
    let manifest = files(intact.path(), "MANIFEST-").pop_last().unwrap();
    let damages: [&dyn Fn(&Path); 3] = [
        &|dir| truncate(&dir.join(&manifest), 85),
        &|dir| {
            let mut bytes = fs::read(dir.join(&manifest)).unwrap();
            let kept = bytes.len() * 85 / 100;
            bytes[kept..].fill(0);
            fs::write(dir.join(&manifest), bytes).unwrap();
        },
        &|dir| {
            for name in files(dir, ".log").into_iter().chain(["CURRENT".into()]) {
                fs::remove_file(dir.join(name)).unwrap();
            }
        },
    ];
    for (case, damage) in damages.into_iter().enumerate() {
        let damaged = copy_files(intact.path());
        damage(damaged.path());
        assert_corrupt(damaged.path(), &case.to_string());
        assert_eq!(files(damaged.path(), ".sst"), files(intact.path(), ".sst"));
    }
}

#[test]
fn torn_manifest_tail_and_lagging_watermark_are_not_corruption() {
    let intact = killed_after_several_runs();
    let manifest = files(intact.path(), "MANIFEST-").pop_last().unwrap();
    let torn = copy_files(intact.path());
    let mut bytes = fs::read(torn.path().join(&manifest)).unwrap();
    bytes.extend([0xa5; 5]);
    fs::write(torn.path().join(&manifest), bytes).unwrap();
    assert_eq!(count_keys(torn.path()), Ok(ALL_KEYS));

    // An earlier release writes only the first 12 bytes, and a power loss can tear the rest.
    let watermark = fs::read(intact.path().join(WATERMARK)).unwrap();
    for length in [0, 12, 20, watermark.len()] {
        let copy = copy_files(intact.path());
        for _ in 0..2 {
            fs::write(copy.path().join(WATERMARK), &watermark[..length]).unwrap();
            assert_eq!(count_keys(copy.path()), Ok(ALL_KEYS), "{length} bytes");
        }
    }
}

#[test]
fn empty_read_at_end_of_truncated_chunk_is_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    let id = ChunkId {
        shard: 3,
        generation: 0,
        number: 7,
    };
    // The last block is short, full, or holds one byte.
    for bytes in [100, 4092 * 2, 4092 * 2 + 1] {
        let contents = Bytes::from(vec![1; bytes as usize]);
        storage.state().put_chunk(id, contents).unwrap();
        let read_end = || storage.state().read_chunk(id, bytes..bytes);
        assert_eq!(read_end(), Ok(Some(Bytes::new())));
        let file = dir.path().join("chunks/3/0-7.chunk");
        let stored = fs::read(&file).unwrap();
        fs::write(&file, &stored[..stored.len() - 1]).unwrap();
        assert!(matches!(read_end(), Err(StorageError::Corrupt { .. })));
    }
}

#[test]
fn scrub_finds_damage_to_the_cached_layout_version() {
    let dir = tempfile::tempdir().unwrap();
    // The second start moves the layout version to the only table file, and reads it from there.
    drop(open(dir.path()).unwrap());
    let storage = open(dir.path()).unwrap();
    let table = dir.path().join(files(dir.path(), ".sst").first().unwrap());
    let mut bytes = fs::read(&table).unwrap();
    bytes[5] ^= 1;
    fs::write(&table, bytes).unwrap();
    assert_eq!(storage.corruption(), None);
    storage.state().prepare_scrub();
    assert!(storage.corruption().is_some());
}

#[test]
fn damage_found_by_compaction_stops_writes_only_until_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let put = |storage: &RocksStorage, run: u8| {
        // The key ranges of all runs overlap, so a compaction must read every file.
        let keys = (0..=u8::MAX).map(|key| Bytes::from(vec![key, run]));
        let value = |key: &Bytes| (0..200).map(|n: u8| n.wrapping_mul(key[0]) ^ run).collect();
        let writes = keys.map(|key| Write::Put(key.clone(), value(&key)));
        storage.state().write(Space::Queue, writes.collect())
    };
    // Each start moves the previous run's keys to a table file.
    put(&open(dir.path()).unwrap(), 0).unwrap();
    drop(open(dir.path()).unwrap());
    let tables = files(dir.path(), ".sst").into_iter();
    let tables = tables.map(|name| dir.path().join(name));
    let table = tables.max_by_key(|path| path.metadata().unwrap().len());
    let table = table.unwrap();
    let mut bytes = fs::read(&table).unwrap();
    bytes[1000] ^= 1;
    fs::write(&table, bytes).unwrap();

    // The fourth file starts a compaction.
    (1..4).for_each(|run| put(&open(dir.path()).unwrap(), run).unwrap());
    let storage = open(dir.path()).unwrap();
    let until = Instant::now() + Duration::from_secs(30);
    while put(&storage, 4).is_ok() {
        assert!(Instant::now() < until, "no compaction has failed");
        std::thread::sleep(Duration::from_millis(20));
    }
    assert!(storage.failure().is_some() && storage.corruption().is_some());
    drop(storage);

    for run in 5..12 {
        let storage = open(dir.path()).unwrap();
        let corruption = storage.corruption().unwrap().to_string();
        assert!(corruption.contains("checksum mismatch"), "{corruption}");
        put(&storage, run).unwrap();
        storage.close().unwrap();
    }
}
