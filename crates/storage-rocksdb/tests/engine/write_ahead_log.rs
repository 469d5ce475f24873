//! Tests that tell a corrupt write-ahead log from one whose unsynced tail was torn by a crash.

use std::fs;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tempfile::TempDir;
use warren_storage::{Space, Storage, StorageError, Write};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

const SYNCED_KEYS: u8 = 100;
const UNSYNCED_KEYS: u8 = 5;
/// The offset of the type in a record's header, after the checksum and the length.
const TYPE_OFFSET: usize = 6;

/// The files of a killed process, and offsets in its write-ahead log.
struct Crashed {
    dir: TempDir,
    wal_name: String,
    /// The start of a synced record in the log's first block.
    synced_record: usize,
    /// The end of the synced records.
    synced_end: usize,
}

impl Crashed {
    fn new() -> Crashed {
        let live = tempfile::tempdir().unwrap();
        let storage = open(live.path()).unwrap();
        let wal_name = wal_name(live.path());
        let wal_bytes = || fs::read(live.path().join(&wal_name)).unwrap().len();
        let put = |key: u8| {
            let write = Write::Put(Bytes::from(vec![key]), Bytes::from(vec![key; 1000]));
            storage.state().write(Space::Queue, vec![write]).unwrap();
        };
        (0..10).for_each(put);
        let synced_record = wal_bytes();
        (10..SYNCED_KEYS).for_each(put);
        storage.state().sync().unwrap();
        let synced_end = wal_bytes();
        (SYNCED_KEYS..SYNCED_KEYS + UNSYNCED_KEYS).for_each(put);
        Crashed {
            dir: copy_files(live.path()),
            wal_name,
            synced_record,
            synced_end,
        }
    }

    fn with_damage(&self, damage: impl FnOnce(&mut Vec<u8>)) -> TempDir {
        let copy = copy_files(self.dir.path());
        let wal = copy.path().join(&self.wal_name);
        let mut bytes = fs::read(&wal).unwrap();
        damage(&mut bytes);
        fs::write(wal, bytes).unwrap();
        copy
    }
}

fn open(dir: &Path) -> Result<RocksStorage, StorageError> {
    let settings = RocksSettings {
        // A flush would move the writes out of the write-ahead log.
        reclaim_interval: Duration::from_secs(3600),
        ..RocksSettings::default()
    };
    RocksStorage::open(dir, &settings)
}

fn wal_name(dir: &Path) -> String {
    let names = fs::read_dir(dir).unwrap();
    let mut names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.find(|name| name.ends_with(".log")).unwrap()
}

fn copy_files(dir: &Path) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.path().is_file() {
            fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
        }
    }
    copy
}

/// Opens the directory and counts its keys. Panics if opening hangs.
fn count_keys(dir: &TempDir) -> Result<usize, StorageError> {
    let (path, (sender, receiver)) = (dir.path().to_owned(), channel());
    std::thread::spawn(move || {
        let count = |storage: RocksStorage| storage.state().scan(Space::Queue).unwrap().count();
        sender.send(open(&path).map(count))
    });
    receiver.recv_timeout(Duration::from_secs(60)).unwrap()
}

#[track_caller]
fn assert_corrupt(dir: &TempDir) {
    // The first attempt must not hide the loss from the second.
    for _ in 0..2 {
        let result = count_keys(dir);
        assert!(
            matches!(result, Err(StorageError::Corrupt { .. })),
            "{result:?}"
        );
    }
}

#[test]
fn flipped_bit_in_synced_record_is_corruption() {
    let crashed = Crashed::new();
    // The checksum, the length, the type, the contents, and the last synced byte.
    let offsets = [0, 5, TYPE_OFFSET, 500].map(|offset| crashed.synced_record + offset);
    for at in offsets.into_iter().chain([crashed.synced_end - 1]) {
        assert_corrupt(&crashed.with_damage(|wal| wal[at] ^= 0x10));
    }
}

#[test]
fn requested_flush_replaces_a_damaged_log() {
    let dir = tempfile::tempdir().unwrap();
    let settings = RocksSettings {
        reclaim_interval: Duration::from_millis(50),
        ..RocksSettings::default()
    };
    let storage = RocksStorage::open(dir.path(), &settings).unwrap();
    let write = Write::Put(Bytes::from("key"), Bytes::from("value"));
    storage.state().write(Space::Queue, vec![write]).unwrap();
    storage.state().sync().unwrap();
    let wal = dir.path().join(wal_name(dir.path()));
    fs::write(&wal, "damaged").unwrap();

    storage.state().request_flush();
    let deadline = Instant::now() + Duration::from_secs(60);
    while wal.exists() {
        assert!(Instant::now() < deadline, "the damaged log remains");
        std::thread::sleep(Duration::from_millis(20));
    }
    drop(storage);
    assert_eq!(count_keys(&dir), Ok(1));
}

#[test]
fn missing_synced_records_are_corruption() {
    let crashed = Crashed::new();
    let at = crashed.synced_record;
    assert_corrupt(&crashed.with_damage(|wal| wal.truncate(at)));
    assert_corrupt(&crashed.with_damage(|wal| wal[at..at + 512].fill(0)));
}

#[test]
fn record_type_flipped_to_recyclable_does_not_hang() {
    let crashed = Crashed::new();
    let dir = crashed.with_damage(|wal| wal[crashed.synced_record + TYPE_OFFSET] ^= 0x04);
    assert_eq!(count_keys(&dir), Ok((SYNCED_KEYS + UNSYNCED_KEYS).into()));
}

#[test]
fn torn_tail_loses_only_unsynced_writes() {
    let crashed = Crashed::new();
    let end = crashed.synced_end;
    for dir in [
        crashed.with_damage(|wal| wal.truncate(end)),
        crashed.with_damage(|wal| wal.truncate(end + 500)),
        crashed.with_damage(|wal| wal[end..].fill(0)),
        crashed.with_damage(|wal| wal[end..].fill(0xa5)),
        // A later page reached the disk, but an earlier one did not.
        crashed.with_damage(|wal| wal[end + 100..end + 612].fill(0)),
    ] {
        for _ in 0..2 {
            assert_eq!(count_keys(&dir), Ok(SYNCED_KEYS.into()));
        }
    }
}
