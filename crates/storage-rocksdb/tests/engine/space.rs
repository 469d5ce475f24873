//! Tests that deleted data returns its disk space, and that chunk files are verified.

use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use warren_storage::{ChunkId, Space, Storage, StorageError, Write};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

const VALUE_BYTES: u64 = 16 << 10;
const VALUES: u32 = 1500;

fn open(dir: &Path, reclaim_interval: Duration) -> RocksStorage {
    let settings = RocksSettings {
        reclaim_interval,
        ..RocksSettings::default()
    };
    RocksStorage::open(dir, &settings).unwrap()
}

fn key(number: u32) -> Bytes {
    number.to_be_bytes().to_vec().into()
}

/// Returns a value that does not compress.
fn value(number: u32) -> Bytes {
    let mut random = u64::from(number) + 1;
    let words = (0..VALUE_BYTES / 8).flat_map(|_| {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random.to_le_bytes()
    });
    words.collect()
}

fn fill(storage: &RocksStorage, space: Space) {
    for number in 0..VALUES {
        let put = Write::Put(key(number), value(number));
        storage.state().write(space, vec![put]).unwrap();
    }
}

fn wait_until_at_most(dir: &Path, bytes_max: u64) {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        let files = std::fs::read_dir(dir).unwrap().flatten();
        let sizes = files.filter_map(|file| file.metadata().ok());
        let used: u64 = sizes.map(|file| file.blocks() * 512).sum();
        if used <= bytes_max {
            return;
        }
        assert!(Instant::now() < deadline, "{used} bytes are still in use");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn deleted_messages_return_their_space_without_further_writes() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path(), Duration::from_millis(50));
    fill(&storage, Space::Message);
    // Every blob file keeps some live values.
    let most = (0..VALUES)
        .step_by(10)
        .map(|n| Write::DeleteRange(key(n + 1), key(n + 10)));
    storage
        .state()
        .write(Space::Message, most.collect())
        .unwrap();
    wait_until_at_most(dir.path(), u64::from(VALUES) / 5 * VALUE_BYTES + (1 << 20));
    for number in (0..VALUES).step_by(10) {
        let found = storage.state().get(Space::Message, &key(number));
        assert_eq!(found.unwrap(), Some(value(number)));
    }
    let rest = Write::DeleteRange(key(0), key(VALUES));
    storage.state().write(Space::Message, vec![rest]).unwrap();
    wait_until_at_most(dir.path(), 1 << 20);
}

#[test]
fn deleted_inline_chunks_return_their_space_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let delete = |storage: &RocksStorage, is_deleted: fn(&u32) -> bool| {
        let deletes = (0..VALUES)
            .filter(is_deleted)
            .map(|n| Write::Delete(key(n)));
        storage
            .state()
            .write(Space::Queue, deletes.collect())
            .unwrap();
    };
    let storage = open(dir.path(), Duration::from_secs(3600));
    fill(&storage, Space::Queue);
    delete(&storage, |n| n % 3 == 0);
    storage.close().unwrap();
    let storage = open(dir.path(), Duration::from_millis(50));
    wait_until_at_most(
        dir.path(),
        u64::from(VALUES) * 2 / 3 * VALUE_BYTES + (1 << 20),
    );
    delete(&storage, |n| *n != 1);
    wait_until_at_most(dir.path(), 1 << 20);
    let kept = storage.state().get(Space::Queue, &key(1));
    assert_eq!(kept.unwrap(), Some(value(1)));
}

#[test]
fn messages_deleted_before_restart_return_their_space() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path(), Duration::from_secs(3600));
    fill(&storage, Space::Message);
    let all = Write::DeleteRange(key(0), key(VALUES));
    storage.state().write(Space::Message, vec![all]).unwrap();
    storage.close().unwrap();
    let _storage = open(dir.path(), Duration::from_millis(50));
    wait_until_at_most(dir.path(), 1 << 20);
}

#[test]
fn page_file_does_not_outlive_its_engine() {
    let dir = tempfile::tempdir().unwrap();
    let (storage, id) = (
        open(dir.path(), Duration::from_secs(3600)),
        ChunkId::page_file(1, 2),
    );
    storage.state().put_chunk(id, value(0)).unwrap();
    let read = storage.state().read_chunk(id, 0..100).unwrap();
    assert_eq!(read, Some(value(0).slice(..100)));
    storage.close().unwrap();
    assert!(!dir.path().join("pages").exists());
}

#[test]
fn corrupt_chunk_block_is_never_served() {
    let dir = tempfile::tempdir().unwrap();
    let storage = open(dir.path(), Duration::from_secs(3600));
    let id = ChunkId {
        shard: 1,
        generation: 2,
        number: 3,
    };
    storage.state().put_chunk(id, value(0)).unwrap();
    let path = dir.path().join("chunks/1/2-3.chunk");
    let flipped = std::fs::read(&path).unwrap()[5000] ^ 1;
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[flipped], 5000).unwrap();
    let read = |range| storage.state().read_chunk(id, range);
    assert_eq!(read(0..4000).unwrap(), Some(value(0).slice(..4000)));
    assert_eq!(storage.corruption(), None);
    assert!(matches!(
        read(4000..4200),
        Err(StorageError::Corrupt { .. })
    ));
    assert_eq!(storage.corruption(), None, "one chunk condemns the node");
}

#[test]
fn evidence_outlives_its_chunk_and_a_directory_is_no_truncated_chunk() {
    let dir = tempfile::tempdir().unwrap();
    let state = open(dir.path(), Duration::from_secs(3600));
    let (store, path) = (state.state(), dir.path().join("chunks/1/2-3.chunk"));
    let id = ChunkId {
        shard: 1,
        generation: 2,
        number: 3,
    };
    store.put_chunk(id, value(0)).unwrap();
    let raw = std::fs::read(&path).unwrap();
    for note in ["first", "again"] {
        store.keep_evidence("b", note.into(), Some(id)).unwrap();
    }
    store.remove_chunk(id).unwrap();
    store.keep_evidence("a", "gone".into(), Some(id)).unwrap();
    assert_eq!(store.evidence_notes().unwrap(), ["gone", "again"]);
    let kept = std::fs::read(dir.path().join("chunks/set-aside/b.bin"));
    assert!(kept.unwrap() == raw);

    std::fs::create_dir(&path).unwrap();
    let read = store.read_chunk(id, 9000..9001);
    assert!(matches!(read, Err(StorageError::Io { .. })), "{read:?}");
    store.remove_chunk(id).unwrap();
    assert!(!path.exists());
}
