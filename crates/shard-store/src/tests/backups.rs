//! The backup reader, in the model test's harness.

use super::*;
use crate::backup::{
    BackupReader, Baseline, KeptCopy, Pass, SelectedKind, SelectedQueue, ShardCopy,
};
use warren_backup::{
    Change, Fold, Frame, MessageFrame, Phase, QueueKind, Reason, StreamOffsets, Witness,
};
use warren_queue::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use warren_queue::stream::StreamChange;

const FIRST: QueueId = QueueId(1);

impl Harness {
    fn for_backups(seed: u64, queues: u64, streams: u64) -> Self {
        let mut harness = Self::with_streams(seed, queues, streams);
        (harness.format, harness.has_ordered_messages) = (Format::Chunks, true);
        harness
    }

    fn copy(&mut self) -> ShardCopy {
        let (generation, log) = (self.generation(), self.log_reader());
        ShardCopy::new(&mut self.replica, generation, log)
    }

    fn seal(&self, mut copy: ShardCopy, queues: Vec<SelectedQueue>) -> BackupReader {
        copy.catch_up(self.replica.state.applied(), &queues)
            .unwrap();
        BackupReader::new(copy, queues).unwrap()
    }

    /// Publishes to all queues until most messages have left the log.
    fn fill_for_backup(&mut self) {
        for _ in 0..100 {
            self.publish(&self.queues.clone(), &[500, 500]);
            self.finish_work();
        }
    }

    fn lose_first_chunk(&self) {
        let store = self.storage.state();
        let first = list_chunks(&*store, SHARD).unwrap().pop_first();
        crate::chunk::chunk_io::remove_chunks(&*store, first).unwrap();
    }

    /// Adds and removes messages, and reclaims whatever is not pinned.
    fn churn(&mut self) {
        self.fill_for_backup();
        self.remove_where(|_, _| true);
        for _ in 0..3 {
            self.tick();
            self.finish_work();
        }
    }
}

fn select(queues: &[QueueId], kind: SelectedKind) -> Vec<SelectedQueue> {
    let select = |id: &QueueId| SelectedQueue {
        id: id.0,
        vhost: "/".into(),
        name: id.0.to_string(),
        kind,
    };
    queues.iter().map(select).collect()
}

fn read_pass(reader: &mut BackupReader, pass: Pass) -> Vec<Frame> {
    std::iter::from_fn(|| reader.next(pass).unwrap()).collect()
}

/// Returns all frames in the order of a restore.
fn read_frames(reader: &mut BackupReader) -> Vec<Frame> {
    [Pass::Queues, Pass::Stored, Pass::Log]
        .map(|pass| read_pass(reader, pass))
        .concat()
}

fn records(frames: &[Frame]) -> impl Iterator<Item = &MessageFrame> {
    frames.iter().filter_map(|frame| {
        let Frame::Message(message) = frame else {
            return None;
        };
        Some(message)
    })
}

/// Returns the messages, after checking that each queue's positions ascend.
fn messages(frames: &[Frame]) -> Messages {
    let (mut found, mut last) = (Messages::new(), BTreeMap::new());
    for message in records(frames) {
        for at in &message.placements {
            assert!(last.insert(at.queue, at.position) < Some(at.position));
            let value = stored::value(message.record.clone(), message.arrived_ms);
            found.insert((QueueId(at.queue.0), at.position), value);
        }
    }
    found
}

#[test]
fn backup_holds_every_message_that_was_live_between_copy_and_seal() {
    for seed in 0..12 {
        let mut harness = Harness::for_backups(seed, 4, 0);
        // Some messages stay under keys of their own.
        for format in [Format::Keys, Format::Chunks] {
            harness.format = format;
            (0..300).for_each(|_| harness.random_step());
        }
        harness.settle();
        let (copy, mut expected) = (harness.copy(), harness.expected.clone());
        let queues = select(&harness.queues, SelectedKind::Queue);
        harness.remove_where(|_, _| true);
        harness.fill_for_backup();
        expected.extend(harness.expected.clone());
        harness.delete_queue(0);
        harness.publish(&[harness.queues[0]], &[10]);
        let mut reader = harness.seal(copy, queues);
        let [_, log, stored] = [Pass::Queues, Pass::Log, Pass::Stored].map(|pass| {
            harness.churn();
            read_pass(&mut reader, pass)
        });
        assert!(messages(&[stored, log].concat()) == expected, "seed {seed}");
    }
}

#[test]
fn slow_backup_keeps_only_the_chunks_that_it_has_yet_to_read() {
    let mut harness = Harness::for_backups(1, 1, 0);
    harness.fill_for_backup();
    let (copy, backlog) = (harness.copy(), harness.disk.used_bytes());
    let mut reader = harness.seal(copy, select(&[FIRST], SelectedKind::Queue));
    read_pass(&mut reader, Pass::Log);
    (0..3).for_each(|_| harness.churn());
    assert!(harness.disk.used_bytes() < backlog);
    read_pass(&mut reader, Pass::Stored);
    harness.churn();
    harness.check_store_is_empty();
}

#[test]
fn abandoned_backup_frees_its_data_on_an_idle_shard() {
    let mut harness = Harness::for_backups(1, 1, 0);
    harness.fill_for_backup();
    let copy = harness.copy();
    harness.churn();
    assert!(harness.tick());
    drop(copy);
    harness.settle();
    harness.check_store_is_empty();
}

#[test]
fn copy_notices_that_its_replica_was_replaced() {
    let mut harness = Harness::for_backups(1, 1, 0);
    let copy = harness.copy();
    assert!(copy.is_pinned());
    harness.crash();
    assert!(!copy.is_pinned());
}

#[test]
fn fanout_backlog_has_each_record_once() {
    let mut harness = Harness::for_backups(1, 5, 0);
    harness.fill_for_backup();
    harness.remove_where(|queue, position| position % 5 == queue.0 % 5);
    let (copy, queues) = (harness.copy(), select(&harness.queues, SelectedKind::Queue));
    let frames = read_frames(&mut harness.seal(copy, queues));
    assert!(messages(&frames) == harness.expected);
    assert_eq!(records(&frames).count(), 200);
}

#[test]
fn history_follows_later_removals() {
    let mut harness = Harness::for_backups(1, 1, 0);
    harness.publish(&[FIRST], &[10, 10]);
    let copy = harness.copy();
    harness.remove_where(|_, position| position == 1);
    let frames = read_frames(&mut harness.seal(copy, select(&[FIRST], SelectedKind::History)));
    assert!(messages(&frames) == harness.expected);
}

#[test]
fn pending_dead_letter_keeps_its_phase_and_a_later_one_stays_in_its_queue() {
    let mut harness = Harness::new(1, Format::Chunks, 1);
    harness.publish(&[FIRST], &[10, 10, 10]);
    let set_phase = |harness: &mut Harness, position, phase| {
        let (mut entry, span) = (
            EntryBuilder::default(),
            MessageSpan {
                queue: FIRST,
                position,
                count: 1,
            },
        );
        entry.set_state(
            &span,
            &DeliveryState {
                phase,
                at: 7,
                returns: 3,
                failures: 2,
            },
        );
        harness.commit(entry);
    };
    set_phase(
        &mut harness,
        1,
        DeliveryPhase::DeadLettering(DeathReason::Expired),
    );
    let copy = harness.copy();
    set_phase(
        &mut harness,
        2,
        DeliveryPhase::DeadLettering(DeathReason::Expired),
    );
    set_phase(
        &mut harness,
        3,
        DeliveryPhase::Parked(DeathReason::Rejected),
    );
    let frames = read_frames(&mut harness.seal(copy, select(&[FIRST], SelectedKind::Queue)));
    let state = |phase| {
        Some(warren_backup::MessageState {
            phase,
            at: 7,
            returns: 3,
            failures: 2,
        })
    };
    assert_eq!(
        Vec::from_iter(records(&frames).map(|message| message.placements[0].state)),
        [
            state(Phase::DeadLettering(Reason::Expired)),
            None,
            state(Phase::Parked(Reason::Rejected))
        ]
    );
}

#[test]
fn stream_keeps_its_offsets_and_ignores_later_trims_and_stored_offsets() {
    let mut harness = Harness::for_backups(1, 1, 1);
    let advance = |harness: &mut Harness, offset| {
        harness.fill_for_backup();
        harness.trim(FIRST, 10);
        let mut entry = EntryBuilder::default();
        entry.stream(FIRST, &StreamChange::Offset(b"app".into(), Some(offset)));
        harness.commit(entry);
    };
    advance(&mut harness, 50);
    harness.remove_where(|_, position| (30..33).contains(&position));
    let copy = harness.copy();
    advance(&mut harness, 250);
    let frames = read_frames(&mut harness.seal(copy, select(&[FIRST], SelectedKind::Stream)));
    let kind = QueueKind::Stream(StreamOffsets {
        start: 10,
        first: 10,
        next: 400,
    });
    assert!(matches!(&frames[0], Frame::Queue(queue) if queue.kind == kind));
    let stored = [(b"app".to_vec(), 50)];
    assert!(
        frames
            .iter()
            .any(|frame| matches!(frame, Frame::Tracking(_, names) if names.offsets == stored))
    );
    assert_eq!(offsets_after_gaps(&frames), [(33, 32)]);
    assert_eq!(messages(&frames).len(), 387);
}

fn offsets_after_gaps(frames: &[Frame]) -> Vec<(u64, u64)> {
    let placements = records(frames).flat_map(|message| &message.placements);
    placements
        .filter_map(|at| Some((at.position, at.offset?)))
        .collect()
}

#[test]
fn missing_chunk_leaves_a_gap_that_the_next_reader_knows_in_advance() {
    let mut harness = Harness::for_backups(1, 1, 1);
    harness.fill_for_backup();
    harness.lose_first_chunk();
    let queues = select(&[FIRST], SelectedKind::Stream);
    let mut reader = BackupReader::salvaging(harness.copy(), queues.clone()).unwrap();
    let (frames, lost) = (read_frames(&mut reader), reader.unreadable());
    assert_eq!(offsets_after_gaps(&frames), [(lost + 1, lost)]);
    assert!(messages(&frames) == harness.expected.split_off(&(FIRST, lost + 1)));
    assert_eq!(reader.copy().take_unreadable_chunks().len(), 1);

    let mut strict = BackupReader::new(harness.copy(), queues.clone()).unwrap();
    assert!(strict.next(Pass::Stored).is_err());

    let mut again = BackupReader::salvaging(harness.copy(), queues).unwrap();
    assert_eq!(*again.damaged(), [FIRST].into());
    assert_eq!(again.messages(), 200 - lost);
    assert!(read_frames(&mut again) == frames && again.unreadable() == 0);
}

#[test]
fn restored_stream_with_several_gaps_keeps_its_offsets() {
    let mut harness = Harness::for_backups(1, 1, 1);
    for offset in [10, 20, 30] {
        let mut entry = EntryBuilder::default();
        entry.load(FIRST, &warren_queue::load::LoadChange::NextOffset(offset));
        harness.commit(entry);
        harness.publish(&[FIRST], &[10]);
    }
    let copy = harness.copy();
    let frames = read_frames(&mut harness.seal(copy, select(&[FIRST], SelectedKind::Stream)));
    assert_eq!(offsets_after_gaps(&frames), [(3, 20), (5, 30)]);
}

impl Harness {
    /// Returns the changes since a baseline, and the copy to keep.
    fn changes(
        &mut self,
        kept: Option<&KeptCopy>,
        witnesses: &[Witness],
    ) -> (Vec<Frame>, KeptCopy) {
        let shift = &|time_ms| time_ms;
        let (baseline, queues) = (
            Baseline {
                kept,
                witnesses,
                shift,
            },
            select(&self.queues, SelectedKind::Queue),
        );
        let mut reader = BackupReader::of_changes(self.copy(), queues, &baseline).unwrap();
        (read_frames(&mut reader), reader.into_kept().unwrap())
    }
}

#[test]
fn folded_increments_hold_the_live_messages_and_send_each_once() {
    for seed in 0..6 {
        let mut harness = Harness::for_backups(seed, 4, 0);
        let (mut fold, mut instants, mut kept) = (Fold::default(), Vec::new(), None);
        let mut sent = BTreeMap::new();
        for format in [Format::Keys, Format::Chunks, Format::Chunks, Format::Chunks] {
            harness.format = format;
            (0..100).for_each(|_| harness.random_step());
            harness.settle();
            let (changes, copy) = harness.changes(kept.as_ref(), &[]);
            kept = Some(copy);
            for (key, value) in messages(&changes) {
                assert_eq!(sent.insert(key, value), None, "seed {seed}");
            }
            let state = changes
                .iter()
                .take_while(|frame| !matches!(frame, Frame::Message(_)))
                .count();
            let (begin, end) = (
                [Frame::Begin(Default::default())],
                [Frame::Change(Change::StateEnd)],
            );
            let mut bytes = Vec::new();
            for frame in [&begin, &changes[..state], &end, &changes[state..]].concat() {
                frame.encode(&mut bytes);
            }
            assert_eq!(fold.push(&bytes), Ok(true));
            instants.push(bytes);

            let (mut extraction, mut frames) = (
                fold.clone().select(&Default::default()).unwrap(),
                Vec::new(),
            );
            for instant in extraction.instants() {
                extraction.begin(instant);
                frames.extend(extraction.push(&instants[instant]).unwrap());
            }
            let mut found = messages(&frames);
            // The harness does not select a queue that it has deleted, and only a follower drops it.
            found.retain(|(queue, _), _| harness.queues.contains(queue));
            assert!(found == harness.expected, "seed {seed}");
        }
        assert_eq!(harness.changes(kept.as_ref(), &[]).0, []);
    }
}

#[test]
fn queue_is_cut_above_its_highest_live_and_equal_witness() {
    let mut harness = Harness::for_backups(1, 1, 0);
    harness.fill_for_backup();
    let (all, _) = harness.changes(None, &[]);
    let witness = |position: u64| {
        let message = records(&all).nth(position as usize - 1).unwrap();
        Witness(
            FIRST.0,
            position,
            Witness::hash(message.arrived_ms, &message.record),
        )
    };
    harness.remove_where(|_, position| position == 190);
    let witnesses = [
        witness(20),
        witness(150),
        Witness(FIRST.0, 180, 0),
        witness(190),
    ];
    let (rest, _) = harness.changes(None, &witnesses);
    assert!(messages(&rest) == harness.expected.split_off(&(FIRST, 151)));
}

#[test]
fn damage_leaves_a_queue_out_only_if_the_follower_needs_the_message() {
    let mut harness = Harness::for_backups(1, 2, 0);
    harness.fill_for_backup();
    let (all, kept) = harness.changes(None, &[]);
    let witness = |queue: u64, position: u64| {
        let message = records(&all).nth(position as usize - 1).unwrap();
        let hash = Witness::hash(message.arrived_ms, &message.record);
        Witness(queue, position, hash)
    };
    harness.lose_first_chunk();
    harness.publish(&harness.queues.clone(), &[10]);

    let (frames, without_first) = harness.changes(None, &[witness(1, 1), witness(2, 200)]);
    assert_eq!(
        Vec::from_iter(messages(&frames).into_keys()),
        [(QueueId(2), 201)]
    );
    assert_eq!(
        without_first.queues(),
        select(&[QueueId(2)], SelectedKind::Queue)
    );
    assert_eq!(messages(&harness.changes(Some(&kept), &[]).0).len(), 2);

    harness.remove_where(|_, position| position <= 200);
    let (frames, _) = harness.changes(Some(&without_first), &[witness(1, 1)]);
    assert_eq!(
        Vec::from_iter(messages(&frames).into_keys()),
        [(FIRST, 201)]
    );
}

#[test]
fn kept_copy_pins_no_data_and_knows_its_replica() {
    let mut harness = Harness::for_backups(1, 1, 0);
    harness.fill_for_backup();
    let (replica, _kept) = (harness.copy().replica(), harness.changes(None, &[]));
    harness.churn();
    harness.check_store_is_empty();
    assert_eq!(harness.copy().replica(), replica);
    harness.crash();
    assert_ne!(harness.copy().replica(), replica);
}
