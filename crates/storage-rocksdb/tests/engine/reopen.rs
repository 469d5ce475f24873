//! Tests for lost files, the directory lock, and persistence across reopening.

use std::path::Path;
use std::sync::mpsc::channel;
use std::time::Duration;

use bytes::Bytes;
use warren_storage::{LogEntry, Space, Storage, StorageError, StorageLocation, Write};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

fn open(dir: &Path) -> Result<RocksStorage, StorageError> {
    RocksStorage::open(dir, &RocksSettings::default())
}

fn append(storage: &RocksStorage, index: u64) {
    let (sender, receiver) = channel();
    let bytes = Bytes::from(vec![index.to_le_bytes()[0]; 1000]);
    let done = Box::new(move |result| sender.send(result).unwrap());
    let entry = LogEntry { index, bytes };
    storage.log().append(1, vec![entry], done);
    receiver
        .recv_timeout(Duration::from_secs(30))
        .unwrap()
        .unwrap();
}

#[test]
fn deleted_segments_are_reported_as_corruption() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path()).unwrap();
    (1..=100).for_each(|index| append(&storage, index));
    storage.close().unwrap();
    for entry in std::fs::read_dir(dir.path().join("raft-log")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|name| name == "segment") {
            std::fs::remove_file(path).unwrap();
        }
    }
    for _ in 0..2 {
        let error = open(dir.path()).err().expect("all entries are lost");
        let location = StorageLocation::Files {
            path: dir.path().join("raft-log"),
        };
        assert!(
            matches!(&error, StorageError::Corrupt { location: at, .. } if *at == location),
            "{error}"
        );
        assert!(
            error.to_string().contains("batch 100 was synced"),
            "{error}"
        );
    }
}

#[test]
fn directory_is_locked_until_closed() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();
    let error = open(dir.path()).err().unwrap();
    assert!(matches!(error, StorageError::Locked { .. }), "{error}");
    first.close().unwrap();
    assert!(open(dir.path()).is_ok(), "closed, though not dropped");
}

#[test]
fn large_values_and_range_deletes_survive_reopen() {
    let dir = tempfile::tempdir().unwrap();
    let key = |number: u32| Bytes::from(number.to_be_bytes().to_vec());
    let value = |number: u32, bytes: usize| Bytes::from(number.to_le_bytes().repeat(bytes / 4));
    let storage = open(dir.path()).unwrap();
    for number in 0..2000 {
        let bytes = if number % 2 == 0 { 64 << 10 } else { 16 };
        let writes = vec![
            (Space::Queue, vec![Write::Put(key(number), key(number))]),
            (
                Space::Message,
                vec![Write::Put(key(number), value(number, bytes))],
            ),
        ];
        storage.state().write_spaces(writes).unwrap();
    }
    for space in [Space::Queue, Space::Message] {
        let range = Write::DeleteRange(key(0), key(1990));
        storage.state().write(space, vec![range]).unwrap();
    }
    storage.close().unwrap();
    let storage = open(dir.path()).unwrap();
    let kept = |space| -> Vec<(Bytes, Bytes)> {
        let scan = storage.state().scan(space).unwrap();
        scan.collect::<Result<_, _>>().unwrap()
    };
    let messages: Vec<(Bytes, Bytes)> = (1990..2000)
        .map(|number| {
            let bytes = if number % 2 == 0 { 64 << 10 } else { 16 };
            (key(number), value(number, bytes))
        })
        .collect();
    assert_eq!(kept(Space::Message), messages);
    assert_eq!(kept(Space::Queue).len(), 10);
}
