//! Tests of both checksums of a shard: that of its stored records, and that of its replicated
//! state.

use super::*;
use crate::chunk::ChunkSummary;
use std::sync::Arc;
use warren_queue::shard::ShardState;
use warren_storage::{StorageError, Write};

impl Harness {
    /// Returns the checksum of a replica that has applied the first entries and done nothing else.
    fn replayed_checksum(&self, entries: u64) -> u64 {
        let mut state = ShardState::default();
        for (index, entry) in (1..=entries).zip(&self.history) {
            state.apply(index, entry, &mut |_| ()).unwrap();
        }
        state.checksum()
    }

    fn has_stored_checksum(&self) -> bool {
        let stored = state_keys::read_checkpoint(&*self.storage.state(), SHARD).unwrap();
        stored.is_some_and(|stored| stored.has_checksum)
    }
}

#[test]
fn checkpoints_snapshots_crashes_and_upgrade_change_no_checksum() {
    for seed in 0..8 {
        println!("seed {seed}");
        let (mut leader, first_format) = match seed % 2 {
            0 => (Harness::with_streams(seed, 4, 2), Format::UnorderedChunks),
            _ => (Harness::new(seed, Format::Keys, 4), Format::Keys),
        };
        let mut follower = Harness::new(seed + 100, first_format, 4);
        for format in [
            first_format,
            Format::UnorderedChunks,
            Format::Chunks,
            Format::Chunks,
        ] {
            (leader.format, follower.format) = (format, format);
            (0..150).for_each(|_| leader.random_step());
            follower.follow(&leader);
            follower.crash();
            (0..60).for_each(|_| leader.random_step());
            // Only the nodes of old releases moved messages to keys before a transfer.
            if format == Format::Keys {
                follower.format = Format::UnorderedChunks;
            }
            while follower.catch_up(&mut leader).is_none() {}
            follower.generation().add_checksum().unwrap();
            assert!(follower.has_stored_checksum());
            for replica in [&leader, &follower] {
                let state = &replica.replica.state;
                assert_eq!(state.checksum(), leader.replayed_checksum(state.applied()));
            }
        }
    }
}

#[test]
fn loss_of_any_record_fails_load_and_deletes_no_chunk() {
    let mut harness = Harness::new(1, Format::Chunks, 2);
    for size in [4000, 20] {
        for _ in 0..40 {
            harness.publish(&[QueueId(1), QueueId(2)], &[size]);
            harness.finish_work();
        }
    }
    harness.settle();
    let store = harness.storage.state();
    // Store one chunk inline, as a quiet queue's would be.
    let first = harness
        .replica
        .store
        .catalog
        .read()
        .summaries()
        .next()
        .cloned()
        .unwrap();
    let id = harness.generation().chunk_id(first.number);
    let contents =
        harness
            .generation()
            .read_chunk(first.number, &Default::default(), 0..first.bytes);
    let [name, value] = state_keys::inline_chunk_keys(id);
    let inline = vec![
        Write::Put(name, Bytes::new()),
        Write::Put(value, contents.unwrap().unwrap()),
    ];
    store.write(Space::Queue, inline).unwrap();
    store.remove_chunk(id).unwrap();
    let chunks = store.list_chunks(SHARD.0).unwrap();
    assert!(!chunks.is_empty());

    let records = store.scan(Space::Queue).unwrap().map(Result::unwrap);
    for (key, value) in records.collect::<Vec<_>>() {
        store
            .write(Space::Queue, vec![Write::Delete(key.clone())])
            .unwrap();
        let loaded = checkpoint::load_verified(&harness.storage, SHARD).map(drop);
        let is_value_of = |chunk: &&Arc<ChunkSummary>| {
            key == state_keys::inline_chunk_keys(harness.generation().chunk_id(chunk.number))[1]
        };
        if let Some(chunk) = harness
            .replica
            .store
            .catalog
            .read()
            .summaries()
            .find(is_value_of)
        {
            // Loading reads no contents. The first read has the chunk repaired.
            let read = loaded.and_then(|()| harness.generation().read_used_chunk(chunk, 0..1));
            assert!(
                matches!(read, Err(StorageError::UnreadableChunk { .. })),
                "{read:?}"
            );
        } else {
            let is_corrupt = matches!(loaded, Err(StorageError::Corrupt { .. }));
            assert!(is_corrupt, "{key:?}: {loaded:?}");
        }
        assert_eq!(store.list_chunks(SHARD.0).unwrap(), chunks);
        store
            .write(Space::Queue, vec![Write::Put(key, value)])
            .unwrap();
    }
    checkpoint::load_verified(&harness.storage, SHARD).unwrap();
}

#[test]
fn lost_checkpoint_of_purged_log_deletes_no_chunk() {
    let mut harness = Harness::new(1, Format::Chunks, 1);
    (0..20).for_each(|_| harness.publish(&[QueueId(1)], &[4000]));
    harness.settle();
    let store = harness.storage.state();
    store.write(Space::Queue, vec![Write::DeleteAll]).unwrap();
    let error = checkpoint::load_verified(&harness.storage, SHARD).unwrap_err();
    assert!(error.to_string().contains("older than the log"), "{error}");
    assert!(!store.list_chunks(SHARD.0).unwrap().is_empty());
}

#[test]
fn only_the_first_read_of_a_chunk_file_queries_the_state_store() {
    let mut harness = Harness::new(1, Format::Chunks, 1);
    harness.publish(&[QueueId(1)], &[3000]);
    harness.replica.plan_release(1, LIMITS);
    harness.settle();
    harness.check();
    let store = harness.storage.state();
    let [id] = store.list_chunks(SHARD.0).unwrap()[..] else {
        panic!("expected one file")
    };
    // A read that still looked for an inline chunk would find this one.
    let [_, inline] = state_keys::inline_chunk_keys(id);
    store
        .write(Space::Queue, vec![Write::Put(inline, "garbage".into())])
        .unwrap();
    harness.check();
}
