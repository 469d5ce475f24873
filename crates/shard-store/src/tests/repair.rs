//! Tests of the repair of one replica from another, without a worker or a network.

use super::*;
use crate::repair::lookup::{Answer, Answers};
use crate::repair::{DamagedSource, MessageKey};
use std::time::Duration;
use warren_storage::memory::ChunkFault;
use warren_storage::{CHUNK_BLOCK_BYTES, ChunkId, StorageError};

const QUEUE: QueueId = QueueId(1);
const BLOCK: u64 = CHUNK_BLOCK_BYTES as u64;
const HOUR: u64 = 3600;

/// The messages that a round has not found, and whether their loss is permanent.
type Outcome = (Vec<MessageKey>, bool);

impl Harness {
    /// Returns a replica with several chunks, each of which holds `sizes` for all queues.
    fn filled(queues: u64, sizes: &[u64]) -> Self {
        let mut harness = Self::new(1, Format::Chunks, queues);
        while harness.file_ids().len() < 4 {
            harness.publish(&harness.queues.clone(), sizes);
            harness.settle();
        }
        harness
    }

    /// Returns a replica that has all messages in its log.
    fn peer_with_log(&self) -> Self {
        let mut peer = Self::new(2, Format::Chunks, 0);
        peer.has_room = false;
        peer.follow(self);
        peer
    }

    fn file_ids(&self) -> Vec<ChunkId> {
        self.storage.state().list_chunks(SHARD.0).unwrap()
    }

    fn damage(&mut self, id: ChunkId, fault: ChunkFault) {
        self.disk.damage_chunk(id, fault);
        self.report(DamagedSource::Chunk(id));
    }

    fn report(&mut self, source: DamagedSource) {
        let generation = self.generation();
        assert!(self.replica.suspect(source, &generation, Duration::ZERO));
    }

    fn restart(&mut self) {
        self.storage = self.disk.open();
        self.replace_replica(checkpoint::load_verified(&self.storage, SHARD).unwrap().0);
        self.replay_log();
    }

    fn answer(&self, keys: &[MessageKey]) -> Answers {
        let lookup = self.replica.plan_lookup(keys.to_vec(), &self.generation());
        let last = self.storage.log().bounds(log_group(SHARD)).unwrap().last;
        lookup.run(&self.generation(), &self.log_reader(), last).0
    }

    /// Runs the round that is due at `second`, as the worker would.
    fn repair(&mut self, peer: Option<&Self>, second: u64) -> Outcome {
        let (now, generation) = (Duration::from_secs(second), self.generation());
        let inspection = self.replica.next_inspection(now).unwrap();
        let source = inspection.source;
        let mut salvage = inspection.run(&generation, &self.log_reader()).unwrap();
        if let Some(response) = peer.map(|peer| peer.answer(&salvage.lacking)) {
            for (key, answer) in salvage.lacking.iter().zip(response.answers) {
                if let Answer::Value(index) = answer {
                    salvage
                        .patch
                        .insert(*key, response.values[index as usize].clone());
                }
            }
        }
        salvage
            .lacking
            .retain(|key| !salvage.patch.contains_key(key));
        if salvage.failure.is_none() {
            self.replica.record_intact(source);
            return Outcome::default();
        }
        let (lacking, stand_in) = (salvage.lacking.clone(), inspection.stand_in(&salvage.patch));
        let effect = self
            .replica
            .record_damage(source, (salvage, stand_in), LIMITS, now);
        if lacking.is_empty()
            && self.has_room
            && let Some(new) = self.replica.plan_replacement(source)
        {
            self.replica
                .finish_replacement(new.write(&generation, LIMITS).unwrap());
            self.replica.forget_removed_sources(|| None);
            self.execute_plan();
        }
        (lacking, effect.unwrap().is_permanent)
    }

    /// Returns the stored messages that an ordinary reader fails on.
    fn unreadable(&self) -> Vec<MessageKey> {
        let mut reader = self.replica.store.reader(self.generation());
        let fails = |&(queue, position): &MessageKey| match reader.get(queue, position) {
            Ok(_) => false,
            Err(StorageError::UnreadableChunk { .. }) => true,
            Err(error) => panic!("{error}"),
        };
        self.expected.keys().copied().filter(fails).collect()
    }

    fn check_repaired(&mut self) {
        self.check();
        self.settle();
        self.restart();
        assert_eq!(self.replica.store.damage.next_due(), None);
        assert_eq!(self.disk.damaged_chunks(), []);
        self.check();
    }
}

#[test]
fn any_damage_to_any_block_is_repaired_from_chunks_or_log() {
    let places = [0, BLOCK, 3 * BLOCK];
    let kinds = [
        ChunkFault::Flipped,
        ChunkFault::BadSector,
        ChunkFault::Truncated,
    ];
    let in_blocks = kinds.into_iter().flat_map(|kind| places.map(kind));
    let faults = in_blocks.chain([ChunkFault::Deleted, ChunkFault::Inaccessible]);
    for (n, fault) in faults.enumerate() {
        // The directory takes more than one block.
        let mut harness = Harness::filled(2, &[1; 1050]);
        let mut peer = harness.peer_with_log();
        if n % 2 == 0 {
            peer.settle();
        }
        let before = harness.replica.store.catalog.read().bytes();
        harness.damage(harness.file_ids()[1], fault);
        assert!(!harness.unreadable().is_empty(), "{fault:?}");
        assert_eq!(harness.repair(Some(&peer), 0).0, [], "{fault:?}");
        assert!(
            harness.replica.store.catalog.read().bytes() <= before,
            "bodies are no longer shared"
        );
        harness.check_repaired();
    }
}

#[test]
fn bad_block_costs_only_the_messages_in_it() {
    for block in 0..4 {
        let mut harness = Harness::filled(1, &[1000; 20]);
        harness.damage(harness.file_ids()[0], ChunkFault::Flipped(block * BLOCK));
        let failing = harness.unreadable();
        let (lacking, _) = harness.repair(None, 0);
        assert!((4..=5).contains(&lacking.len()), "{block}: {lacking:?}");
        assert!(block == 0 || failing == lacking, "{failing:?}");
        assert_eq!(harness.unreadable(), lacking);
        harness.remove_where(|queue, position| lacking.contains(&(queue, position)));
        assert_eq!(harness.repair(None, 2), (vec![], true));
        harness.check_repaired();
    }
}

#[test]
fn replicas_with_different_bad_blocks_in_one_chunk_repair_each_other() {
    let [mut first, mut second] = [(); 2].map(|()| Harness::filled(1, &[1000; 20]));
    first.damage(first.file_ids()[0], ChunkFault::Flipped(0));
    second.damage(second.file_ids()[0], ChunkFault::Truncated(3 * BLOCK));
    assert_eq!(first.repair(Some(&second), 0).0, []);
    assert_eq!(second.repair(Some(&first), 0).0, []);
    first.check_repaired();
    second.check_repaired();
}

#[test]
fn loss_is_permanent_only_after_confirmation_and_never_for_inaccessible_file() {
    let faults = [
        (ChunkFault::Flipped(BLOCK), Some(2)),
        (ChunkFault::Deleted, Some(10)),
        (ChunkFault::BadSector(BLOCK), Some(300)),
        (ChunkFault::Inaccessible, None),
    ];
    for (fault, seconds) in faults {
        let mut harness = Harness::filled(1, &[1000; 20]);
        let id = harness.file_ids()[0];
        harness.damage(id, fault);
        let lacking = harness.repair(None, 0).0;
        let last = seconds.unwrap_or(HOUR);
        assert!(!harness.repair(None, last - 1).1, "{fault:?}");
        assert_eq!(harness.answer(&lacking[..1]).answers, [Answer::Unknown]);
        assert_eq!(harness.repair(None, last + 8).1, seconds.is_some());
        let expected = seconds.map_or(Answer::Unknown, |_| Answer::Lost);
        assert_eq!(harness.answer(&lacking[..1]).answers, [expected]);
        if fault != ChunkFault::Deleted {
            harness.settle();
            harness.disk.heal_chunks();
            assert_eq!(harness.repair(None, 2 * HOUR), Outcome::default());
            assert_eq!(harness.file_ids()[0], id);
            harness.check_repaired();
        }
    }
}

#[test]
fn loss_of_most_files_is_never_permanent() {
    let mut harness = Harness::filled(1, &[1000; 20]);
    let files = harness.file_ids();
    for id in &files[1..] {
        harness.disk.damage_chunk(*id, ChunkFault::Deleted);
    }
    harness.restart();
    for second in [0, HOUR, 2 * HOUR] {
        files[1..]
            .iter()
            .for_each(|_| assert!(!harness.repair(None, second).1));
        for _ in 0..8 {
            harness.publish(&[QUEUE], &[1000; 20]);
            harness.settle();
        }
    }
}

#[test]
fn loss_of_the_only_file_is_never_permanent() {
    let mut harness = Harness::new(1, Format::Chunks, 1);
    harness.publish(&[QUEUE], &[1000; 40]);
    harness.settle();
    let [only] = harness.file_ids()[..] else {
        panic!("expected one file")
    };
    harness.damage(only, ChunkFault::Deleted);
    assert_eq!(
        [0, HOUR].map(|second| harness.repair(None, second).1),
        [false; 2]
    );
}

#[test]
fn missing_and_short_files_are_found_at_load_and_served_without_disk_space() {
    let mut harness = Harness::filled(1, &[1000; 6]);
    let (peer, files) = (harness.peer_with_log(), harness.file_ids());
    harness.disk.damage_chunk(files[0], ChunkFault::Deleted);
    harness
        .disk
        .damage_chunk(files[2], ChunkFault::Truncated(100));
    harness.restart();
    assert_eq!(harness.storage.corruption(), None);
    for (has_room, second) in [(false, 0), (true, 1)] {
        harness.has_room = has_room;
        (0..2).for_each(|_| assert_eq!(harness.repair(Some(&peer), second).0, []));
        harness.check();
    }
    harness.check_repaired();
}

#[test]
fn file_that_the_checkpoint_lacks_restores_a_missing_chunk() {
    let mut harness = Harness::filled(1, &[1000; 20]);
    let peer = harness.peer_with_log();
    harness.damage(harness.file_ids()[0], ChunkFault::Deleted);
    harness.repair(Some(&peer), 0);
    // The process ends after it has written the replacement, but before the checkpoint.
    (0..2).for_each(|_| harness.restart());
    assert_eq!(harness.repair(None, 0).0, []);
    harness.check_repaired();
    harness.remove_where(|_, _| true);
    harness.settle();
    harness.check_store_is_empty();
}

#[test]
fn damaged_chunk_does_not_stop_other_rewrites() {
    let mut harness = Harness::filled(1, &[1000; 20]);
    let files = harness.file_ids();
    harness.damage(files[0], ChunkFault::Inaccessible);
    harness.repair(None, 0);
    harness.remove_where(|_, position| position % 3 > 0);
    harness.settle();
    assert!(harness.file_ids().contains(&files[0]) && !harness.file_ids().contains(&files[1]));
}

#[test]
fn damaged_entry_moves_out_of_the_log_with_a_stand_in() {
    for seed in 0..4 {
        let [mut harness, mut peer] = [seed, 9].map(|seed| Harness::new(seed, Format::Chunks, 3));
        harness.publish(&harness.queues.clone(), &[400, 1, 500]);
        harness.remove_where(|queue, position| queue.0 == position);
        peer.follow(&harness);
        peer.replica.plan_release(1, LIMITS);
        peer.settle();
        assert_eq!(peer.replica.state.oldest_entry(), None);

        assert!(harness.disk.flip_entry(log_group(SHARD), 1, 50, 1));
        let keys = Vec::from_iter(harness.expected.keys().copied());
        assert_eq!(
            harness.answer(&keys).values.len(),
            3,
            "the cached entry is not used"
        );
        harness.replica.recent = Default::default();
        harness.report(DamagedSource::Entry(1));
        assert_eq!(harness.repair(None, 0).0.len(), 6);
        assert!(harness.replica.store.damage.stand_ins().is_empty());
        assert_eq!(harness.repair(Some(&peer), 2), (vec![], true));
        harness.replica.plan_release(1, LIMITS);
        harness.execute_plan();
        let Some(Task::Job(job)) = harness.tasks.pop_front() else {
            panic!("no move is planned")
        };
        let stand_ins = harness.replica.store.damage.stand_ins();
        let log: LogReader = Box::new(move |index| Ok(stand_ins.get(&index).cloned()));
        let moved = job.run(&harness.generation(), &log).unwrap();
        harness.replica.finish_job(Some(moved));
        // A follower that lacks the entry does not keep it in the log.
        harness.released = harness.replica.take_release(LIMITS, |_| Some(0));
        assert_eq!(harness.released, Some(1));
        harness.check_repaired();
    }
}

#[test]
fn message_that_may_be_in_unapplied_entries_is_not_declared_missing() {
    let mut leader = Harness::new(1, Format::Chunks, 1);
    (0..3).for_each(|_| leader.publish(&[QUEUE], &[10, 10]));
    let mut peer = Harness::new(2, Format::Chunks, 1);
    peer.append(leader.history[0].clone());
    let unapplied = vec![LogEntry {
        index: 2,
        bytes: leader.history[1].clone(),
    }];
    peer.storage
        .log()
        .append(log_group(SHARD), unapplied, Box::new(Result::unwrap));
    let response = peer.answer(&[2, 3, 4, 5].map(|position| (QUEUE, position)));
    let expected = [
        Answer::Value(0),
        Answer::Unknown,
        Answer::Unknown,
        Answer::NotReceived,
    ];
    assert_eq!(
        (response.last_entry, &response.answers[..]),
        (2, &expected[..])
    );
}

#[test]
fn message_behind_an_unapplied_skip_is_not_declared_missing() {
    // The peer that asks may remove a message for good if no replica has received it.
    let position = 1 + warren_queue::EARLY_MAX;
    let mut leader = Harness::new(1, Format::Chunks, 1);
    leader.publish(&[QUEUE], &[10]);
    let mut skip = EntryBuilder::default();
    skip.early(QUEUE);
    skip.skipped(QUEUE, position);
    let mut peer = Harness::new(2, Format::Chunks, 1);
    peer.append(EntryBuilder::default().take());
    let unapplied = (2..).zip([skip.take(), leader.history[0].clone()]);
    let unapplied = unapplied.map(|(index, bytes)| LogEntry { index, bytes });
    peer.storage.log().append(
        log_group(SHARD),
        unapplied.collect(),
        Box::new(Result::unwrap),
    );
    let response = peer.answer(&[(QUEUE, position), (QUEUE, position + 1)]);
    assert_eq!(response.answers, [Answer::Unknown, Answer::NotReceived]);
}

#[test]
fn snapshot_that_is_not_installed_yet_supplies_messages() {
    let (mut leader, mut peer) = (
        Harness::filled(2, &[1000; 20]),
        Harness::new(2, Format::Chunks, 2),
    );
    peer.stage_from(&mut leader);
    leader.damage(leader.file_ids()[1], ChunkFault::Deleted);
    assert_eq!(leader.repair(Some(&peer), 0).0, []);
    leader.check_repaired();
}

#[test]
fn entry_on_bad_sector_is_lost_after_confirmation_but_inaccessible_one_never() {
    let (input_output_error, permission_denied) = (5, 13);
    for (number, is_lost) in [(input_output_error, true), (permission_denied, false)] {
        let mut harness = Harness::new(1, Format::Chunks, 1);
        harness.publish(&[QUEUE], &[10]);
        harness.replica.recent = Default::default();
        harness.report(DamagedSource::Entry(1));
        let log: LogReader = Box::new(move |_| {
            Err(StorageError::Io {
                path: "raft-log".into(),
                operation: "read the log",
                detail: std::io::Error::from_raw_os_error(number).to_string(),
                remedy: "",
            })
        });
        let is_permanent = [0, 299, 308].map(|second| {
            let now = Duration::from_secs(second);
            let inspection = harness.replica.next_inspection(now).unwrap();
            let found = (inspection.run(&harness.generation(), &log).unwrap(), None);
            let effect = harness
                .replica
                .record_damage(inspection.source, found, LIMITS, now);
            effect.unwrap().is_permanent
        });
        assert_eq!(is_permanent, [false, false, is_lost]);
    }
}

#[test]
fn replacement_keeps_delivery_order() {
    let mut harness = Harness::new(1, Format::Chunks, 1);
    harness.has_ordered_messages = true;
    while harness.file_ids().is_empty() {
        harness.publish(&[QUEUE], &[10; 50]);
        harness.settle();
    }
    let lists = |harness: &Harness| {
        let catalog = harness.replica.store.catalog.read();
        Vec::from_iter(catalog.summaries().map(|chunk| chunk.has_lists()))
    };
    let (before, peer) = (lists(&harness), harness.peer_with_log());
    assert!(before[0]);
    harness.damage(harness.file_ids()[0], ChunkFault::Deleted);
    assert_eq!(harness.repair(Some(&peer), 0).0, []);
    assert_eq!(lists(&harness), before);
    harness.check_repaired();
}
