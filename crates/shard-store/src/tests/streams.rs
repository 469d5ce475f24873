//! The segment files of streams, in the model test's harness.

use super::*;
use warren_queue::stream::{StreamChange, StreamLayout};

impl Harness {
    /// Returns a replica whose first `streams` queues are streams.
    pub(super) fn with_streams(seed: u64, queues: u64, streams: u64) -> Self {
        let mut harness = Self::new(seed, Format::UnorderedChunks, queues);
        // Each message opens a block, so that the index grows quickly.
        let layout = StreamChange::Layout(StreamLayout::default());
        let mut entry = EntryBuilder::default();
        (1..=streams).for_each(|id| entry.stream(QueueId(id), &layout));
        harness.commit(entry);
        harness
    }

    /// Removes a stream's oldest messages.
    pub(super) fn trim(&mut self, stream: QueueId, messages: u64) {
        let offset = self.replica.state.stream(stream).unwrap().first_offset() + messages;
        let mut entry = EntryBuilder::default();
        entry.stream(stream, &StreamChange::Trim(offset));
        self.commit(entry);
        self.expected
            .retain(|(queue, position), _| *queue != stream || *position > offset);
    }

    /// Publishes one message to each queue, `rounds` times.
    fn publish_to_each(&mut self, rounds: u64, size: u64) {
        for queue in self.queues.repeat(rounds as usize) {
            self.publish(&[queue], &[size]);
            self.finish_work();
        }
    }

    /// Returns each set of queues that share a chunk.
    fn chunk_owners(&self) -> BTreeSet<Vec<u64>> {
        let catalog = self.replica.store.catalog.read();
        let sections = catalog.summaries().map(|chunk| chunk.sections.iter());
        sections
            .map(|all| all.map(|section| section.queue.0).collect())
            .collect()
    }

    fn files(&self) -> BTreeSet<warren_storage::ChunkId> {
        BTreeSet::from_iter(self.storage.state().list_chunks(SHARD.0).unwrap())
    }
}

#[test]
fn streams_survive_random_crashes_and_incremental_snapshots() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut leader = Harness::with_streams(seed, 5, 4);
        let mut follower = Harness::new(seed + 100, Format::UnorderedChunks, 5);
        for round in 0..4 {
            leader.has_room_for_streams = round % 2 == 0;
            (0..120).for_each(|_| leader.random_step());
            follower.follow(&leader);
            follower.crash();
            for id in &leader.queues {
                assert_eq!(
                    leader.replica.state.stream(*id),
                    follower.replica.state.stream(*id)
                );
            }
            (0..60).for_each(|_| leader.random_step());
            while follower.catch_up(&mut leader).is_none() {}
            follower.check();
        }
        leader.settle();
        leader.check();
        (0..5).for_each(|at| leader.delete_queue(at));
        follower.follow(&leader);
        for mut replica in [leader, follower] {
            replica.settle();
            replica.check_store_is_empty();
        }
    }
}

#[test]
fn stream_has_its_own_files_and_deleting_it_rewrites_no_other() {
    let mut harness = Harness::with_streams(1, 3, 2);
    harness.publish_to_each(40, 1200);
    let separate = BTreeSet::from([vec![1], vec![2], vec![3]]);
    assert_eq!(harness.chunk_owners(), separate);
    while harness.replica.generation == 0 {
        harness.begin_snapshot();
        harness.finish_snapshot();
    }
    harness.settle();
    assert_eq!(harness.chunk_owners(), separate);
    let before = harness.files();
    harness.delete_queue(0);
    harness.settle();
    harness.check();
    assert!(harness.files().is_subset(&before));
    assert!(harness.files().len() <= before.len() * 3 / 4);
}

#[test]
fn quiet_streams_get_files_only_once_their_tails_have_grown() {
    let mut harness = Harness::with_streams(1, 40, 40);
    harness.publish_to_each(4, 100);
    harness.settle();
    harness.crash();
    harness.check();
    assert_eq!(
        (harness.chunk_owners().len(), harness.files().len()),
        (40, 0)
    );
    harness.publish_to_each(16, 100);
    harness.settle();
    harness.check();
    assert!(harness.files().len() >= 40);
    assert!(harness.replica.store.catalog.read().chunks().count() <= 40 * 5);
}

#[test]
fn fanout_to_streams_is_stored_once_if_the_disk_has_no_room_for_copies() {
    for (has_room, owners) in [(true, 10), (false, 1)] {
        let mut harness = Harness::with_streams(1, 10, 10);
        harness.has_room_for_streams = has_room;
        for _ in 0..30 {
            harness.publish(&harness.queues.clone(), &[4000]);
            harness.finish_work();
        }
        harness.check();
        assert_eq!(harness.chunk_owners().len(), owners);
    }
}

#[test]
fn checkpoint_does_not_rewrite_the_index_of_a_long_stream() {
    let (mut harness, stream) = (Harness::with_streams(1, 1, 1), QueueId(1));
    let checkpoint = |harness: &mut Harness| -> BTreeSet<(Bytes, Bytes)> {
        harness.settle();
        harness.released = Some(0);
        harness.finish_work();
        let index = harness.replica.state.stream(stream).cloned();
        harness.crash();
        assert_eq!(harness.replica.state.stream(stream), index.as_ref());
        let records = harness.storage.state().scan(Space::Queue).unwrap();
        records.map(Result::unwrap).collect()
    };
    (0..20).for_each(|_| harness.publish(&[stream], &[8; 100]));
    let before = checkpoint(&mut harness);
    harness.trim(stream, 45);
    harness.publish(&[stream], &[8; 40]);
    let after = checkpoint(&mut harness);
    let written: usize = after
        .difference(&before)
        .map(|(_, value)| value.len())
        .sum();
    assert!(
        written < 6000,
        "{written} bytes for 2,000 marks of 40 bytes"
    );
    harness.trim(stream, 2000);
    assert!(checkpoint(&mut harness).len() < 8);
}

#[test]
fn runs_of_values_match_single_lookups_and_respect_their_limits() {
    let (mut harness, stream) = (Harness::with_streams(1, 1, 1), QueueId(1));
    for _ in 0..60 {
        harness.publish(&[stream], &[8, 900, 20, 8, 300]);
        harness.finish_work();
    }
    let mut reader = harness.replica.store.reader(harness.generation());
    let (mut position, mut reads) = (1, 0);
    while position < 103 {
        let mut run = reader
            .get_run(stream, position..103, 1500)
            .unwrap()
            .unwrap();
        assert!(run.bytes.len() < 2500);
        for size in run.sizes {
            assert_eq!(
                run.bytes.split_to(size as usize),
                harness.expected[&(stream, position)]
            );
            position += 1;
        }
        reads += 1;
    }
    assert!(
        position == 103 && reads < 40,
        "{position} after {reads} reads"
    );
}
