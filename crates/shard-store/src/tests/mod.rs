//! A seeded model test of the store. It interleaves entries, jobs, checkpoints, purges, snapshots
//! and crashes at random, and compares every message with a plain map.

mod backups;
mod integrity;
mod journals;
mod memory;
mod ordering;
mod repair;
mod streams;
mod transfers;

use crate::checkpoint::{self, Checkpoint, state_keys};
use crate::chunk::chunk_io::list_chunks;
use crate::reclaim::jobs::{JobKind, StoreJob, extents_by_entry, records_of, value_of};
use crate::snapshot::{SnapshotReader, staging};
use crate::{Generation, JobResult, LogReader, ShardLogLimits, ShardReplica, log_group};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use warren_model::{Incarnation, NodeId, QueueId, SessionId, ShardId};
use warren_queue::entry::{EntryBuilder, MessageSpan};
use warren_queue::index::ExtentLocation;
use warren_queue::stored;
use warren_storage::memory::{Disk, MemoryStorage};
use warren_storage::{LogEntry, Purpose, Space, Storage, Write};

const SHARD: ShardId = ShardId(3);
const LIMITS: ShardLogLimits = ShardLogLimits {
    checkpoint_bytes: 16 << 10,
    log_bytes_max: 24 << 10,
};
const SESSION: SessionId = SessionId {
    node: NodeId(1),
    incarnation: Incarnation(1),
    number: 1,
};

/// How the harness stores the messages that leave the log. The first two are those of old releases,
/// whose data must stay usable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Format {
    Keys,
    UnorderedChunks,
    Chunks,
}

/// The stored value of each live message.
type Messages = BTreeMap<(QueueId, u64), Bytes>;

/// A task on the shard's serial queue.
enum Task {
    Job(StoreJob),
    /// A checkpoint, and the entry up to which the log is purged after it.
    Checkpoint(Checkpoint, u64),
}

/// One replica with the roles of its worker and Raft group, and the expected messages.
struct Harness {
    random: StdRng,
    disk: Disk,
    storage: MemoryStorage,
    replica: ShardReplica,
    format: Format,
    /// Whether messages have priorities, delays and TTLs.
    has_ordered_messages: bool,
    has_room: bool,
    has_room_for_streams: bool,
    tasks: VecDeque<Task>,
    completed: Option<JobResult>,
    released: Option<u64>,
    sending: Option<(SnapshotReader, Messages)>,
    queues: Vec<QueueId>,
    expected: Messages,
    /// All committed entries, for a follower.
    history: Vec<Bytes>,
}

impl Harness {
    fn new(seed: u64, format: Format, queues: u64) -> Self {
        let disk = Disk::new();
        Self {
            random: StdRng::seed_from_u64(seed),
            storage: disk.open(),
            disk,
            replica: ShardReplica::default(),
            format,
            has_ordered_messages: false,
            has_room: true,
            has_room_for_streams: true,
            tasks: VecDeque::new(),
            completed: None,
            released: None,
            sending: None,
            queues: (1..=queues).map(QueueId).collect(),
            expected: Messages::new(),
            history: Vec::new(),
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }

    fn generation(&self) -> Generation {
        Generation {
            store: self.storage.state(),
            shard: SHARD,
            number: self.replica.generation,
        }
    }

    fn log_reader(&self) -> LogReader {
        let log = self.storage.log();
        Box::new(move |index| {
            let entries = log.read(log_group(SHARD), index, index + 1, 1)?;
            Ok(entries.into_iter().next().map(|entry| entry.bytes))
        })
    }

    fn commit(&mut self, mut entry: EntryBuilder) {
        let bytes = entry.take();
        self.history.push(bytes.clone());
        self.append(bytes);
    }

    fn append(&mut self, bytes: Bytes) {
        let index = self.replica.state.applied() + 1;
        let entries = vec![LogEntry {
            index,
            bytes: bytes.clone(),
        }];
        self.storage
            .log()
            .append(log_group(SHARD), entries, Box::new(Result::unwrap));
        self.apply(index, &bytes);
    }

    fn apply(&mut self, index: u64, payload: &Bytes) {
        self.replica
            .state
            .apply(index, payload, &mut |_| ())
            .unwrap();
        self.replica
            .record_applied(index, payload, LIMITS.log_bytes_max);
        if self.replica.plan_after_apply(LIMITS) {
            self.execute_plan();
        }
        self.review_indexes();
    }

    /// Publishes messages of the given sizes to all of `queues`.
    fn publish(&mut self, queues: &[QueueId], sizes: &[u64]) {
        let (mut entry, arrived_ms) = (EntryBuilder::default(), self.below(3));
        entry.time(arrived_ms);
        let (mut block, mut items) = (Vec::new(), Vec::new());
        for (n, size) in (0..).zip(sizes) {
            // The leading zeros make the record a valid message without properties.
            let mut record = vec![0; 32 + *size as usize];
            self.random.fill_bytes(&mut record[32..]);
            if self.has_ordered_messages {
                record = ordering::random_record(self.below(1000), &record);
            }
            for queue in queues {
                let next = self
                    .replica
                    .state
                    .queue(*queue)
                    .map_or(1, |index| index.next());
                let value = stored::value(record.clone().into(), arrived_ms);
                self.expected.insert((*queue, next + n), value);
                items.push((*queue, block.len() as u32, record.len() as u32));
            }
            block.extend(record);
        }
        items.sort_unstable();
        let number = self.replica.state.last_batch(SESSION) + 1;
        entry.batch(SESSION, number, items.into_iter(), &[], &block);
        self.commit(entry);
    }

    fn remove_where(&mut self, mut is_removed: impl FnMut(QueueId, u64) -> bool) {
        let mut entry = EntryBuilder::default();
        self.expected.retain(|&(queue, position), _| {
            let is_removed = is_removed(queue, position);
            if is_removed {
                entry.removed(&MessageSpan {
                    queue,
                    position,
                    count: 1,
                });
            }
            !is_removed
        });
        self.commit(entry);
    }

    fn delete_queue(&mut self, at: usize) {
        let next = QueueId(self.queues.iter().max().unwrap().0 + 1);
        let queue = std::mem::replace(&mut self.queues[at], next);
        self.expected.retain(|(of, _), _| *of != queue);
        let mut entry = EntryBuilder::default();
        entry.dropped(queue);
        self.commit(entry);
    }

    fn execute_plan(&mut self) {
        if self.format == Format::Chunks {
            self.replica.store.layout = ordering::layout();
        }
        let job = self.replica.next_job(LIMITS, |space| {
            let may_grow = self.has_room_for_streams || space.purpose != Purpose::Streams;
            (self.has_room && may_grow).then_some(())
        });
        // A queue's keyed messages precede its chunks, which a snapshot may have brought.
        let uses_keys =
            self.format == Format::Keys && self.replica.store.catalog.read().bytes() == 0;
        match job {
            Some((job, ())) if uses_keys && matches!(job.kind, JobKind::Move(..)) => {
                self.move_to_keys()
            }
            job => self.tasks.extend(job.map(|(job, ())| Task::Job(job))),
        }
        self.released = self
            .released
            .max(self.replica.take_release(LIMITS, |_| None));
    }

    /// Replaces the running move by that of a release without chunks.
    fn move_to_keys(&mut self) {
        let (log, through) = (self.log_reader(), self.replica.state.applied());
        let mut writes = Vec::new();
        for (entry, extents) in extents_by_entry(&self.replica.state, through) {
            let payload = log(entry).unwrap().unwrap();
            for (queue, extent) in extents {
                let ranges = self.replica.store.keyed.entry(queue).or_default();
                ranges.add(extent.span());
                for (position, record) in records_of(&extent, &payload) {
                    let key =
                        state_keys::message_key(SHARD, self.replica.generation, queue, position);
                    writes.push(Write::Put(key.into(), value_of(&extent, &payload, record)));
                }
            }
        }
        self.storage.state().write(Space::Message, writes).unwrap();
        self.replica.state.moved_to_store(through);
        self.replica.index_memory.invalidate();
        self.replica.finish_job(None);
    }

    fn tick(&mut self) -> bool {
        let log_bytes = self.storage.log().entry_bytes(log_group(SHARD));
        let again = self.replica.tick(log_bytes, LIMITS);
        self.execute_plan();
        again
    }

    fn start_checkpoint(&mut self) {
        if let Some(through) = self.released.take() {
            let generation = self.generation();
            let checkpoint = Checkpoint::new(&mut self.replica, generation, &[]);
            self.tasks.push_back(Task::Checkpoint(checkpoint, through));
        }
    }

    /// Runs the next task and returns whether it succeeded.
    fn run_task(&mut self) -> bool {
        let result = match self.tasks.pop_front() {
            None => Ok(()),
            Some(Task::Job(job)) => job
                .run(&self.generation(), &self.log_reader())
                .map(|result| self.completed = Some(result)),
            Some(Task::Checkpoint(checkpoint, through)) => {
                checkpoint.write().map(|()| self.purge(through))
            }
        };
        result.is_ok()
    }

    fn purge(&self, through: u64) {
        self.storage
            .log()
            .purge(log_group(SHARD), through, Box::new(Result::unwrap));
    }

    fn complete_job(&mut self) {
        if let Some(result) = self.completed.take() {
            self.replica.finish_job(Some(result));
            self.execute_plan();
            self.review_indexes();
        }
    }

    fn review_indexes(&mut self) {
        if self.replica.review_indexes(LIMITS, false) {
            self.execute_plan();
        }
    }

    fn finish_work(&mut self) {
        while self.released.is_some() || self.completed.is_some() || !self.tasks.is_empty() {
            self.complete_job();
            self.start_checkpoint();
            assert!(self.run_task());
        }
    }

    /// Runs ticks and their work until the replica asks for no more.
    fn settle(&mut self) {
        (self.sending, self.has_room, self.has_room_for_streams) = (None, true, true);
        for _ in 0..10 {
            self.finish_work();
            if !self.tick() {
                return;
            }
        }
        panic!("an idle shard keeps working: {:?}", self.replica.store.plan);
    }

    /// Kills the process or cuts the power, possibly in the middle of a task, and restarts.
    fn crash(&mut self) {
        self.disk.fail_syncs(self.random.next_u64() % 2);
        self.run_task();
        self.disk.fail_syncs(0);
        if self.below(2) == 0 {
            self.disk.crash(&mut |limit| self.random.next_u64() % limit);
        }
        self.storage = self.disk.open();
        self.replace_replica(checkpoint::load(&self.storage.state(), SHARD).unwrap().0);
        self.replay_log();
    }

    fn replace_replica(&mut self, replica: ShardReplica) {
        self.replica = replica;
        self.tasks.clear();
        (self.completed, self.released, self.sending) = (None, None, None);
    }

    fn replay_log(&mut self) {
        let last = self.storage.log().bounds(log_group(SHARD)).unwrap().last;
        for index in self.replica.state.applied() + 1..=last {
            self.apply(index, &self.log_reader()(index).unwrap().unwrap());
        }
    }

    fn begin_snapshot(&mut self) {
        let (generation, log) = (self.generation(), self.log_reader());
        let reader = SnapshotReader::new(&mut self.replica, generation, log, LIMITS);
        self.sending = Some((reader, self.expected.clone()));
    }

    /// Installs the snapshot as this replica's next generation, checks it, and applies the entries
    /// that have arrived since it was created.
    fn finish_snapshot(&mut self) {
        let Some((reader, at_creation)) = self.sending.take() else {
            return;
        };
        let records: Vec<_> = reader.map(Result::unwrap).collect();
        while !self.tasks.is_empty() {
            assert!(self.run_task());
        }
        let staged = self.generation().next();
        for part in records.chunks(7).chain(records.chunks(50).take(1)) {
            staging::stage(&staged, part.to_vec(), LIMITS).unwrap();
        }
        if self.below(4) == 0 {
            return self.crash();
        }
        self.replace_replica(staging::install(&staged, &[]).unwrap());
        self.purge(self.replica.state.applied());
        assert!(self.read_all() == at_creation, "the snapshot differs");
        self.replay_log();
    }

    /// Replicates the leader's new entries, with background work in between.
    fn follow(&mut self, leader: &Self) {
        for entry in &leader.history[self.replica.state.applied() as usize..] {
            self.append(entry.clone());
            self.random_work();
        }
        self.expected = leader.expected.clone();
    }

    fn random_work(&mut self) {
        match self.below(6) {
            0..2 => assert!(self.run_task()),
            2..4 => self.complete_job(),
            4 => self.start_checkpoint(),
            _ => drop(self.tick()),
        }
    }

    fn read_all(&self) -> Messages {
        let (mut stored, log) = (
            self.replica.store.reader(self.generation()),
            self.log_reader(),
        );
        let mut found = Messages::new();
        for (queue, index) in self.replica.state.queues() {
            for extent in index.extents_from(0) {
                if let ExtentLocation::Entry { index, .. } = extent.location {
                    let payload = log(index).unwrap().expect("a needed entry was purged");
                    for (position, record) in records_of(extent, &payload) {
                        found.insert((queue, position), value_of(extent, &payload, record));
                    }
                    continue;
                }
                for position in extent.span().filter(|at| index.find(*at).is_some()) {
                    let value = stored.get(queue, position).unwrap();
                    found.insert((queue, position), value.expect("a stored message is lost"));
                }
            }
        }
        found
    }

    fn check(&self) {
        assert!(self.read_all() == self.expected, "the messages differ");
    }

    /// Checks that disk use is within twice the live data, counting each body once.
    fn check_space(&self) {
        let bodies: BTreeSet<&Bytes> = self.expected.values().collect();
        let bodies: usize = bodies.iter().map(|body| body.len()).sum();
        let live = (bodies + 20 * self.expected.len()) as u64;
        let used = self.disk.used_bytes();
        assert!(
            used <= 2 * live + LIMITS.checkpoint_bytes,
            "{used} bytes hold {live}"
        );
    }

    fn check_store_is_empty(&self) {
        let store = self.storage.state();
        assert_eq!(list_chunks(&*store, SHARD).unwrap(), BTreeSet::new());
        assert_eq!(store.scan(Space::Message).unwrap().count(), 0);
        assert!(self.disk.used_bytes() < LIMITS.checkpoint_bytes / 4);
    }

    fn random_step(&mut self) {
        let at = self.below(self.queues.len() as u64) as usize;
        let queue = self.queues[at];
        match self.below(100) {
            0..25 => {
                let fanout = [1, 1, 4][self.below(3) as usize];
                let queues: Vec<_> = self.queues[at..].iter().copied().take(fanout).collect();
                let size_max = [40, 400, 3000][self.below(3) as usize];
                let sizes: Vec<_> = (0..=self.below(5))
                    .map(|_| 8 + self.below(size_max))
                    .collect();
                self.publish(&queues, &sizes);
            }
            25..35 if self.replica.state.stream(queue).is_some() => {
                let messages = self.below(8);
                self.trim(queue, messages);
            }
            25..31 => {
                let first = self
                    .replica
                    .state
                    .queue(queue)
                    .map_or(0, |index| index.first());
                let end = first + self.below(20);
                self.remove_where(|of, position| of == queue && position < end);
            }
            31..35 => {
                let (step, rest) = (2 + self.below(3), self.below(2));
                self.remove_where(|of, position| of == queue && position % step == rest);
            }
            35 => self.delete_queue(at),
            36..57 => assert!(self.run_task()),
            57..73 => self.complete_job(),
            73..83 => self.start_checkpoint(),
            83..90 => drop(self.tick()),
            90 => self.has_room = self.below(3) > 0,
            91 => self.replica.record_wasted_reads(u64::MAX >> 8, LIMITS),
            92 => self.begin_snapshot(),
            93..96 => self.finish_snapshot(),
            96..98 => self.crash(),
            _ => self.check(),
        }
    }
}

#[test]
fn no_message_is_lost_and_space_returns_under_random_crashes() {
    for seed in 0..60 {
        println!("seed {seed}");
        // A third of the runs use chunks throughout, a third upgrade halfway, and a third never do.
        let formats = [
            Format::UnorderedChunks,
            Format::UnorderedChunks,
            Format::Keys,
            Format::Keys,
        ];
        let mut harness = Harness::new(seed, Format::Keys, 5);
        for format in formats[seed as usize % 3..][..2].iter().rev() {
            harness.format = *format;
            (0..400).for_each(|_| harness.random_step());
        }
        harness.settle();
        harness.check();
        if seed % 3 == 0 {
            harness.check_space();
        }
        harness.crash();
        harness.check();
        harness.remove_where(|_, _| true);
        harness.settle();
        harness.check_store_is_empty();
    }
}

#[test]
fn fanout_stores_each_body_once_also_after_snapshot() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 40);
    for _ in 0..40 {
        harness.publish(&harness.queues.clone(), &[4000; 2]);
        harness.finish_work();
    }
    assert!(harness.replica.store.catalog.read().bytes() > 200_000);
    harness.check_space();
    while harness.replica.generation == 0 {
        harness.begin_snapshot();
        harness.finish_snapshot();
    }
    harness.check_space();
    (1..40).for_each(|at| harness.delete_queue(at));
    harness.settle();
    harness.check();
    harness.delete_queue(0);
    harness.settle();
    harness.check_store_is_empty();
}

#[test]
fn scattered_survivors_do_not_pin_chunks_or_log() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 1);
    for _ in 0..300 {
        harness.publish(&[QueueId(1)], &[50, 50, 50, 3000]);
        harness.finish_work();
    }
    // Most messages stay, but most bytes go.
    harness.remove_where(|_, position| position % 4 == 0);
    harness.settle();
    harness.check();
    harness.check_space();
    harness.remove_where(|_, position| position % 40 != 1);
    harness.settle();
    harness.check();
    assert!(list_chunks(&*harness.storage.state(), SHARD).unwrap().len() <= 4);
}

#[test]
fn no_merge_is_planned_while_a_rewrite_runs() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 1);
    for entry in 1..=4 {
        harness.publish(&[QueueId(1)], &[8]);
        harness.replica.plan_release(entry, LIMITS);
        harness.execute_plan();
        harness.finish_work();
    }
    let rewritten_chunks = |harness: &Harness| match harness.tasks.front() {
        Some(Task::Job(StoreJob {
            kind: JobKind::Rewrite(chunks),
            ..
        })) => chunks.len(),
        Some(_) | None => 0,
    };
    harness.tick();
    assert_eq!(rewritten_chunks(&harness), 4);
    // This tick still sees the chunks that the running job replaces.
    harness.tick();
    assert!(harness.run_task());
    harness.complete_job();
    assert_eq!(rewritten_chunks(&harness), 0);
    harness.check();
}

#[test]
fn moves_wait_for_disk_space_and_count_as_unwritten() {
    let mut harness = Harness::new(1, Format::Chunks, 20);
    harness.has_room = false;
    for _ in 0..50 {
        harness.publish(&harness.queues.clone(), &[4000]);
        harness.finish_work();
    }
    let unwritten = harness.replica.unwritten_bytes();
    assert!((150_000..250_000).contains(&unwritten), "{unwritten}");
    assert!(harness.disk.used_bytes() < 300_000);
    harness.remove_where(|_, _| true);
    harness.tick();
    harness.finish_work();
    assert_eq!(harness.replica.unwritten_bytes(), 0);
    harness.check_store_is_empty();
}
