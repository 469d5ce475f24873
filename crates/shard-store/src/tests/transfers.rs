//! Snapshot transfers between two replicas of the model test's harness.

use super::*;
use crate::chunk::ChunkSummary;
use crate::snapshot::base::SnapshotBase;
use crate::snapshot::incoming::SnapshotRefusal;
use crate::snapshot::staging::StagingTask;
use warren_queue::removed::RemovedSet;
use warren_storage::{BudgetLimits, DiskSpace};

const QUEUE: QueueId = QueueId(1);
const MESSAGE_BYTES: u64 = 2000;

/// A snapshot for one receiver.
struct Transfer {
    reader: SnapshotReader,
    expected: Messages,
    parts: u64,
    messages: u64,
}

impl Harness {
    /// Installs an incremental snapshot of the leader, while background work continues. Returns the
    /// number of its messages, or `None` if the transfer failed.
    pub(super) fn catch_up(&mut self, leader: &mut Self) -> Option<u64> {
        let mut transfer = self.begin_transfer(leader, false);
        let parts = [u64::MAX, u64::MAX, self.below(12)][self.below(3) as usize];
        let is_complete = self.receive(&mut transfer, parts).unwrap();
        if self.below(5) == 0 {
            self.crash();
            return None;
        }
        is_complete.then(|| self.install(transfer))
    }

    /// Receives all of a snapshot without installing it.
    pub(super) fn stage_from(&mut self, leader: &mut Self) {
        let mut transfer = self.begin_transfer(leader, false);
        assert!(self.receive(&mut transfer, u64::MAX).unwrap());
    }

    /// Exchanges the offer and the base.
    fn begin_transfer(&mut self, leader: &mut Self, is_urgent: bool) -> Transfer {
        leader.begin_snapshot();
        let (reader, expected) = leader.sending.take().unwrap();
        let offer = reader
            .offer()
            .map(|offer| RemovedSet::decode(&offer).unwrap());
        let task = self.replica.prepare_for_snapshot(
            offer.as_ref(),
            self.storage.log().entry_bytes(log_group(SHARD)),
            LIMITS,
            self.storage.budget(),
        );
        self.run_staging_task(task);
        self.execute_plan();
        let base = loop {
            match self.replica.report_base() {
                Some(base) => break SnapshotBase::decode(&base).unwrap(),
                None => self.random_work(),
            }
        };
        Transfer {
            reader: reader.for_receiver(base, is_urgent),
            expected,
            parts: 0,
            messages: 0,
        }
    }

    /// Receives up to `parts` parts, and returns whether the snapshot is complete.
    fn receive(&mut self, transfer: &mut Transfer, parts: u64) -> Result<bool, SnapshotRefusal> {
        for _ in 0..parts {
            let records: Vec<_> = (&mut transfer.reader).take(2).map(Result::unwrap).collect();
            if records.is_empty() {
                return Ok(true);
            }
            for (_, chunk) in records
                .iter()
                .filter(|(key, _)| key[0] == state_keys::CHUNK)
            {
                transfer.messages += ChunkSummary::decode(0, chunk).unwrap().messages();
            }
            let budget = self.storage.budget();
            match self
                .replica
                .receive_part(records, transfer.parts == 0, false, LIMITS, budget)
            {
                Ok(task) => self.run_staging_task(task),
                Err(refusal) => {
                    self.discard_snapshot();
                    return Err(refusal);
                }
            }
            transfer.parts += 1;
            self.random_work();
        }
        Ok(false)
    }

    /// Installs a complete snapshot and returns the number of its messages.
    fn install(&mut self, transfer: Transfer) -> u64 {
        let staged = self.generation().next();
        let chunks = self.replica.begin_installation().unwrap();
        while !self.tasks.is_empty() {
            assert!(self.run_task());
        }
        chunks.stage(&staged).unwrap();
        self.replace_replica(staging::install(&staged, &[]).unwrap());
        self.purge(self.replica.state.applied());
        self.expected = transfer.expected;
        transfer.messages
    }

    fn transfer_from(
        &mut self,
        leader: &mut Self,
        is_urgent: bool,
    ) -> Result<u64, SnapshotRefusal> {
        let mut transfer = self.begin_transfer(leader, is_urgent);
        self.receive(&mut transfer, u64::MAX)?;
        let messages = self.install(transfer);
        self.check();
        Ok(messages)
    }

    fn discard_snapshot(&mut self) {
        let task = self.replica.incoming.discard();
        self.run_staging_task(task);
    }

    fn run_staging_task(&mut self, task: StagingTask) {
        task.run(&self.generation().next(), LIMITS).unwrap();
    }

    fn add_backlog(&mut self, queue: QueueId, messages: u64) {
        for _ in 0..messages {
            self.publish(&[queue], &[MESSAGE_BYTES]);
            self.finish_work();
        }
    }

    /// Checks a replica that may have freed messages that `leader` has removed.
    fn check_pruned(&self, leader: &Self) {
        let found = self.read_all();
        assert!(
            found
                .iter()
                .all(|(at, value)| self.expected.get(at) == Some(value))
        );
        let mut live = self
            .expected
            .keys()
            .filter(|at| leader.expected.contains_key(at));
        assert!(
            live.all(|at| found.contains_key(at)),
            "a live message is lost"
        );
        assert!(self.replica.state.is_pruned() || found == self.expected);
    }

    /// Gives the disk room for `messages` messages above its watermark, and as many below it.
    fn limit_disk(&self, messages: u64) {
        let bytes = messages * MESSAGE_BYTES;
        self.disk.set_capacity(Some(2 * bytes));
        self.storage.budget().set_limits(BudgetLimits {
            watermark: bytes,
            ..BudgetLimits::default()
        });
    }

    fn chunk_count(&self) -> usize {
        list_chunks(&*self.storage.state(), SHARD).unwrap().len()
    }
}

/// Returns a leader and a follower that both have a backlog of `messages` messages.
fn replicas_with_backlog(messages: u64) -> [Harness; 2] {
    let [mut leader, mut follower] = [1, 2].map(|seed| Harness::new(seed, Format::Chunks, 2));
    leader.add_backlog(QUEUE, messages);
    follower.follow(&leader);
    follower.settle();
    [leader, follower]
}

#[test]
fn interrupted_transfers_and_crashes_lose_no_message_and_leave_no_file() {
    let upgrades = [
        (Format::Chunks, Format::Chunks),
        (Format::Chunks, Format::Chunks),
        (Format::Keys, Format::Chunks),
        (Format::Keys, Format::UnorderedChunks),
    ];
    for seed in 0..20 {
        println!("seed {seed}");
        let (first_format, format) = upgrades[seed as usize % 4];
        let [mut leader, mut follower] =
            [seed, seed + 100].map(|n| Harness::new(n, first_format, 4));
        if seed % 4 == 0 {
            leader = Harness::with_streams(seed, 4, 2);
        }
        for _ in 0..5 {
            (0..100).for_each(|_| leader.random_step());
            follower.follow(&leader);
            follower.check();
            assert_eq!(
                follower.replica.state.checksum(),
                leader.replica.state.checksum()
            );
            (leader.format, follower.format) = (format, format);
            loop {
                (0..40).for_each(|_| leader.random_step());
                if follower.catch_up(&mut leader).is_some() {
                    break follower.check();
                }
                follower.check_pruned(&leader);
                // Another leader may still have the entries.
                if follower.below(4) == 0 {
                    break follower.discard_snapshot();
                }
            }
        }
        follower.follow(&leader);
        follower.crash();
        follower.check();
        (0..4).for_each(|at| leader.delete_queue(at));
        follower.follow(&leader);
        for mut replica in [leader, follower] {
            replica.settle();
            replica.check_store_is_empty();
        }
    }
}

#[test]
fn snapshot_omits_what_the_receiver_has_in_chunks_or_in_its_log() {
    for backlog in [300, 10] {
        let [mut leader, mut follower] = replicas_with_backlog(backlog);
        // The second snapshot keeps chunks of two earlier generations.
        for _ in 0..2 {
            leader.add_backlog(QUEUE, 20);
            let sent = follower.transfer_from(&mut leader, false).unwrap();
            assert_eq!(sent, 20);
        }
    }
}

#[test]
fn receiver_frees_consumed_backlog_before_it_stores_the_new_one() {
    // The survivors of the second case keep every chunk alive.
    for survives in [|_| false, |position| position % 20 < 1] as [fn(u64) -> bool; 2] {
        let [mut leader, mut follower] = replicas_with_backlog(300);
        follower.limit_disk(420);
        leader.remove_where(|_, position| !survives(position));
        leader.add_backlog(QUEUE, 300);
        let has_caught_up = (0..3).any(|_| {
            follower.finish_work();
            follower.transfer_from(&mut leader, false).is_ok()
        });
        assert!(has_caught_up);
    }
}

#[test]
fn receiver_with_ample_room_frees_nothing_before_the_installation() {
    let [mut leader, mut follower] = replicas_with_backlog(50);
    follower.limit_disk(5000);
    leader.remove_where(|_, _| true);
    drop(follower.begin_transfer(&mut leader, false));
    follower.settle();
    follower.check();
}

#[test]
fn announced_size_covers_large_messages_among_dead_small_ones() {
    let [mut leader, mut follower] = replicas_with_backlog(0);
    for _ in 0..40 {
        leader.publish(&[QueueId(2)], &[8; 40]);
        leader.publish(&[QUEUE], &[5 * MESSAGE_BYTES]);
        leader.finish_work();
    }
    leader.remove_where(|queue, _| queue != QUEUE);
    follower.limit_disk(150);
    let mut transfer = follower.begin_transfer(&mut leader, false);
    let refused = follower.receive(&mut transfer, u64::MAX);
    assert!(matches!(refused, Err(SnapshotRefusal::NoSpace { .. })));
    assert_eq!(transfer.messages, 0);
}

#[test]
fn pruned_state_stays_marked_across_restart_and_snapshot() {
    let [mut leader, mut follower] = replicas_with_backlog(100);
    leader.remove_where(|_, position| position <= 50);
    drop(follower.begin_transfer(&mut leader, false));
    follower.settle();
    follower.crash();
    follower.expected = leader.expected.clone();
    follower.check();
    let mut third = Harness::new(3, Format::Chunks, 2);
    third.transfer_from(&mut follower, false).unwrap();
    for replica in [&mut follower, &mut third] {
        assert!(replica.replica.state.is_pruned());
        replica.follow(&leader);
        assert!(!replica.replica.state.is_pruned());
    }
}

#[test]
fn earlier_snapshot_does_not_build_on_chunks_that_a_later_one_has_pruned() {
    let [mut leader, mut follower] = replicas_with_backlog(100);
    let mut successor = Harness::new(3, Format::Chunks, 2);
    leader.add_backlog(QUEUE, 100);
    successor.follow(&leader);
    leader.remove_where(|_, position| position % 100 < 50);
    let mut transfer = follower.begin_transfer(&mut leader, false);
    assert_eq!(follower.receive(&mut transfer, 6), Ok(false));
    follower.finish_work();
    follower.transfer_from(&mut successor, false).unwrap();
    assert_eq!(follower.expected.len(), 200);
}

#[test]
fn snapshot_that_would_raise_the_alarm_is_refused_unless_the_quorum_needs_it() {
    let [mut leader, mut follower] = replicas_with_backlog(100);
    leader.add_backlog(QUEUE, 200);
    follower.limit_disk(200);
    let refused = follower.transfer_from(&mut leader, false);
    assert!(matches!(refused, Err(SnapshotRefusal::NoSpace { .. })));
    follower.settle();
    follower.check();
    assert!(follower.disk.used_bytes() < 120 * MESSAGE_BYTES);
    follower.transfer_from(&mut leader, true).unwrap();

    leader.add_backlog(QUEUE, 200);
    let refused = follower.transfer_from(&mut leader, true);
    assert!(matches!(refused, Err(SnapshotRefusal::NoSpace { .. })));
}

#[test]
fn snapshot_reserves_its_whole_size_until_it_is_abandoned() {
    let [mut leader, mut follower] = replicas_with_backlog(0);
    leader.add_backlog(QUEUE, 200);
    follower.limit_disk(300);
    let mut transfer = follower.begin_transfer(&mut leader, false);
    assert_eq!(follower.receive(&mut transfer, 5), Ok(false));
    let budget = follower.storage.budget().clone();
    let other_shard = DiskSpace::bytes(200 * MESSAGE_BYTES);
    assert!(budget.try_reserve(other_shard, Purpose::Growth).is_none());
    follower.discard_snapshot();
    assert!(budget.try_reserve(other_shard, Purpose::Growth).is_some());
    follower.check_store_is_empty();
}

#[test]
fn interrupted_transfer_keeps_live_chunks_and_frees_dead_ones() {
    let [mut leader, mut follower] = replicas_with_backlog(50);
    leader.add_backlog(QUEUE, 300);
    let mut transfer = follower.begin_transfer(&mut leader, false);
    while transfer.messages < 200 {
        assert_eq!(follower.receive(&mut transfer, 1), Ok(false));
    }
    leader.remove_where(|_, position| position <= 200);
    drop(follower.begin_transfer(&mut leader, false));
    follower.finish_work();
    assert!(follower.disk.used_bytes() < 70 * MESSAGE_BYTES);
    let sent = follower.transfer_from(&mut leader, false).unwrap();
    assert_eq!(sent, 300 - transfer.messages);
}

#[test]
fn staged_snapshot_becomes_obsolete_only_with_its_last_entry() {
    let [mut leader, mut follower] = replicas_with_backlog(0);
    leader.add_backlog(QUEUE, 3);
    let mut transfer = follower.begin_transfer(&mut leader, false);
    assert_eq!(follower.receive(&mut transfer, u64::MAX), Ok(true));
    let is_obsolete = [0, 1, 2].map(|n| {
        follower.append(leader.history[n].clone());
        follower.replica.has_obsolete_snapshot()
    });
    assert_eq!(is_obsolete, [false, false, true]);
}

#[test]
fn slow_reader_pins_only_the_chunks_that_it_has_yet_to_read() {
    let [mut leader, mut follower] = replicas_with_backlog(0);
    leader.add_backlog(QUEUE, 300);
    let chunks = leader.chunk_count();
    let mut transfer = follower.begin_transfer(&mut leader, false);
    leader.add_backlog(QueueId(2), 100);
    leader.remove_where(|_, _| true);
    for messages in [0, 100, 200] {
        while transfer.messages < messages {
            assert_eq!(follower.receive(&mut transfer, 1), Ok(false));
        }
        leader.tick();
        leader.finish_work();
        let pinned = leader.chunk_count() as u64 * 300 / chunks as u64;
        assert!(
            pinned.abs_diff(300 - messages) < 25,
            "{pinned} after {messages}"
        );
    }
    assert_eq!(follower.receive(&mut transfer, u64::MAX), Ok(true));
    follower.install(transfer);
    follower.check();
    leader.settle();
    leader.check_store_is_empty();
}

#[test]
fn transfer_that_loses_the_log_is_continued_by_the_next_snapshot() {
    let [mut leader, mut follower] = replicas_with_backlog(0);
    leader.add_backlog(QUEUE, 300);
    let mut transfer = follower.begin_transfer(&mut leader, false);
    let index = leader.replica.state.applied();
    let pins = &mut leader.replica.pins;
    assert_eq!(pins.entry_needed_by_receivers(|_, _| true), Some(index));
    assert_eq!(pins.entry_needed_by_receivers(|_, _| false), None);
    leader.add_backlog(QUEUE, 40);
    assert!(leader.log_reader()(index).unwrap().is_none());

    while transfer.messages < 270 {
        assert_eq!(follower.receive(&mut transfer, 1), Ok(false));
    }
    let error = transfer.reader.find_map(Result::err);
    assert_eq!(error, Some(warren_storage::StorageError::Closed));
    let sent = follower.transfer_from(&mut leader, false).unwrap();
    assert_eq!(sent, 340 - transfer.messages);
}
