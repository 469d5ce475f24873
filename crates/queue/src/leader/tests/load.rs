//! Restores: conflicts, the `restoring` state, preserved message state, resuming and invalid input.

use super::harness::*;
use super::streams::{UNLIMITED, entry, named, stream};
use crate::DeadLetterOutcome;
use crate::load::*;
use crate::protocol::{MessageSet, QueueOperation, QueueResponse};
use crate::testing::{TestMessage, plain};
use crate::types::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use warren_model::queue_settings::{DeadLetterStrategy, DeadLetterTarget, Deduplication, Overflow};
use warren_model::stream::{Amqp10Entry, StreamSettings};
use warren_model::{QueueId, QueueSettings, Settlement};

/// The arrival time of loaded messages: 100 s before the tests begin.
const ARRIVED_MS: u64 = 900_000;

/// A restore of the rig's queue.
struct Restore(RestoreOptions, LoadTarget);

impl Restore {
    fn new() -> Self {
        let target = LoadTarget {
            queue: QUEUE,
            is_paused: false,
            offsets: None,
        };
        Self(RestoreOptions::default(), target)
    }

    fn appending() -> Self {
        let mut restore = Self::new();
        restore.0.appends = true;
        restore
    }

    fn of_stream(start: u64, first: u64, next: u64) -> Self {
        let mut restore = Self::appending();
        restore.1.offsets = Some(LoadedOffsets { start, first, next });
        restore
    }

    fn send(&self, rig: &mut Rig, step: LoadStep) -> Option<LoadResponse> {
        let request = LoadRequest {
            options: self.0,
            targets: vec![self.1],
            step,
        };
        let QueueResponse::Load(response) = rig.operate(QueueOperation::Load(request.into()))?
        else {
            panic!("expected a load response")
        };
        Some(*response)
    }

    fn run(&self, rig: &mut Rig, step: LoadStep) -> TargetState {
        let Some(LoadResponse::States(states)) = self.send(rig, step) else {
            panic!("expected states")
        };
        states[0]
    }

    fn load(&self, rig: &mut Rig, items: Vec<LoadItem>) {
        self.run(rig, LoadStep::Begin);
        self.run(rig, LoadStep::Load(items));
    }

    fn complete(&self, rig: &mut Rig) {
        assert!(matches!(
            self.run(rig, LoadStep::Finish),
            TargetState::Loaded { .. }
        ));
        self.run(rig, LoadStep::End);
    }
}

fn item(record: Vec<u8>, position: u64, change: impl FnOnce(&mut LoadedPlacement)) -> LoadItem {
    let mut placed = LoadedPlacement {
        queue: QUEUE,
        position,
        state: None,
        key: None,
        offset: None,
    };
    change(&mut placed);
    LoadItem::Message(LoadedMessage {
        record: record.into(),
        arrived_ms: ARRIVED_MS + position / 2,
        placements: vec![placed],
    })
}

fn messages(numbers: impl IntoIterator<Item = u64>) -> Vec<LoadItem> {
    numbers
        .into_iter()
        .map(|n| item(plain(n).record(), n, |_| ()))
        .collect()
}

fn stream_item(entry: Amqp10Entry<'_>, offset: u64) -> LoadItem {
    let mut record = Vec::new();
    entry.append(&mut record);
    item(record, offset, |placed| placed.offset = Some(offset))
}

fn key(class: u8, name: &str, expires_ms: u64) -> LoadedKey {
    let hash = blake3::hash(&[&[class][..], name.as_bytes()].concat());
    LoadedKey {
        hash: *hash.as_bytes().first_chunk().unwrap(),
        expires_ms,
    }
}

fn flags(rig: &Rig) -> Vec<(u64, bool)> {
    rig.received
        .iter()
        .map(|got| (got.number, got.redelivered))
        .collect()
}

#[test]
fn restored_messages_keep_the_ttls_of_their_original_queue() {
    let (mut rig, restore) = (Rig::replicated(super::ttl_changes::ttl(10)), Restore::new());
    let ttls = crate::TtlHistory::from_steps(&[(6, u64::MAX), (7, 101_000), (u64::MAX, 10)]);
    restore.load(
        &mut rig,
        [vec![LoadItem::Ttls(QUEUE, ttls.unwrap())], messages(5..=7)].concat(),
    );
    restore.complete(&mut rig);
    rig.publish([plain(8)]);
    for left in [&[5, 6][..], &[5]] {
        rig.fail_over();
        rig.advance(600);
        assert_eq!(rig.ready(), left);
    }
}

#[test]
fn restoring_queue_refuses_publishes_and_delivers_nothing() {
    let (mut rig, restore) = (Rig::replicated(QueueSettings::default()), Restore::new());
    restore.run(&mut rig, LoadStep::Begin);
    rig.fail_over();
    assert!(rig.stats().1.restore.unwrap().is_restoring());
    rig.consume(1, 0, 0);
    restore.load(&mut rig, messages(1..=2));
    assert_eq!(rig.publish([plain(9)]), Some(vec![0]));
    assert!(rig.get().is_none() && rig.received.is_empty());
    restore.complete(&mut rig);
    assert_eq!(rig.publish([plain(3)]), Some(vec![]));
    assert_eq!(flags(&rig), [(1, true), (2, true), (3, false)]);
    assert_eq!(
        (rig.stats().1.restore, rig.state.sessions().count()),
        (None, 1)
    );
}

#[test]
fn only_restored_messages_are_flagged_after_closing_and_failover() {
    for fails_over in [false, true] {
        let (mut rig, restore) = (
            Rig::replicated(QueueSettings::default()),
            Restore::appending(),
        );
        rig.publish([plain(1)]);
        restore.load(&mut rig, messages([2]));
        rig.publish([plain(3)]);
        restore.load(&mut rig, messages([4]));
        restore.complete(&mut rig);
        assert!(rig.leader.closed.contains_key(&QUEUE));
        if fails_over {
            rig.move_to_store();
            rig.fail_over();
        }
        rig.consume(1, 0, 0);
        assert_eq!(flags(&rig), [(1, false), (2, true), (3, false), (4, true)]);
    }
}

#[test]
fn appended_message_reaches_a_waiting_consumer_once_and_flagged() {
    let (mut rig, restore) = (
        Rig::replicated(QueueSettings::default()),
        Restore::appending(),
    );
    rig.consume(1, 0, 0);
    restore.load(&mut rig, messages([1]));
    assert_eq!(flags(&rig), [(1, true)]);
    rig.accept_received();
    rig.fail_over();
    restore.load(&mut rig, messages(1..=2));
    assert_eq!(rig.ready(), [2]);
}

#[test]
fn repeated_concurrent_and_lost_loads_add_each_message_once() {
    let (mut rig, restore) = (Rig::replicated(QueueSettings::default()), Restore::new());
    restore.load(&mut rig, messages(1..=2));
    rig.is_stalled = true;
    for last in [3, 4, 5] {
        assert_eq!(
            restore.send(&mut rig, LoadStep::Load(messages(1..=last))),
            None
        );
    }
    rig.commit();
    rig.commit();
    rig.fail_over();
    let expected = TargetState::Loading {
        next_position: 5,
        messages: 4,
    };
    assert_eq!(restore.run(&mut rig, LoadStep::Withdraw), expected);
    assert_eq!(restore.run(&mut rig, LoadStep::End), expected);
    restore.load(&mut rig, messages(1..=6));
    for step in [LoadStep::Finish, LoadStep::End] {
        restore.run(&mut rig, step);
        restore.load(&mut rig, messages(1..=7));
    }
    assert_eq!(rig.ready(), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn publish_in_flight_is_a_conflict() {
    for (mut rig, restore, conflict) in [
        (
            Rig::replicated(QueueSettings::default()),
            Restore::new(),
            LoadConflict::HasMessages(1),
        ),
        (
            stream(UNLIMITED),
            Restore::of_stream(0, 0, 0),
            LoadConflict::StreamWritten,
        ),
        (stream(UNLIMITED), Restore::new(), LoadConflict::WrongKind),
    ] {
        rig.is_stalled = true;
        rig.publish([plain(1)]);
        restore.send(&mut rig, LoadStep::Begin);
        rig.commit_all();
        rig.fail_over();
        assert_eq!(
            restore.run(&mut rig, LoadStep::Check),
            TargetState::Conflict(conflict)
        );
    }
}

#[test]
fn other_restore_can_only_abort() {
    let (mut rig, mut other) = (
        Rig::replicated(QueueSettings::default()),
        Restore::appending(),
    );
    other.0.id = [1; 16];
    Restore::new().load(&mut rig, messages([1]));
    for step in [
        LoadStep::Begin,
        LoadStep::Load(messages([2])),
        LoadStep::Finish,
    ] {
        assert_eq!(
            other.run(&mut rig, step),
            TargetState::Conflict(LoadConflict::OtherRestore)
        );
    }
    other.run(&mut rig, LoadStep::Abort);
    rig.consume(1, 0, 0);
    assert_eq!(flags(&rig), [(1, true)]);
}

#[test]
fn delivery_states_and_pause_are_restored() {
    for fails_over in [false, true] {
        let mut rig = Rig::replicated(QueueSettings {
            dead_letters: Some(DeadLetterTarget {
                exchange: b"dlx".into(),
                routing_key: None,
                strategy: None,
            }),
            ..QueueSettings::default()
        });
        let in_phase = |n, phase, at| {
            let state = DeliveryState {
                phase,
                at,
                returns: 3,
                failures: 2,
            };
            item(plain(n).record(), n, |placed| placed.state = Some(state))
        };
        let mut restore = Restore::new();
        restore.1.is_paused = true;
        let items = vec![
            in_phase(1, DeliveryPhase::Ready, 0),
            in_phase(2, DeliveryPhase::Delayed, rig.now.wall_ms + 1000),
            in_phase(3, DeliveryPhase::DeadLettering(DeathReason::Rejected), 7),
            in_phase(4, DeliveryPhase::Parked(DeathReason::Maxlen), ARRIVED_MS),
        ];
        restore.load(&mut rig, items);
        if fails_over {
            rig.fail_over();
        }
        assert!(rig.out.dead_letters.is_empty());
        restore.complete(&mut rig);
        assert_eq!(
            rig.forward(DeadLetterOutcome::Confirmed),
            [(3, DeathReason::Rejected)]
        );
        assert_eq!(
            rig.browse(MessageSet::Parked)[0].reason,
            Some(DeathReason::Maxlen)
        );
        assert!(rig.get().is_none());
        rig.operate(QueueOperation::Pause(false));
        let first = rig.get().unwrap();
        assert!(rig.get().is_none());
        rig.settle(&first, Settlement::Requeue);
        rig.advance(1000);
        assert_eq!(rig.state.queue(QUEUE).unwrap().returns(first.position), 4);
        assert_eq!(rig.ready().len(), 2);
    }
}

fn expiring_at_most_once() -> Rig {
    Rig::replicated(QueueSettings {
        dead_letters: Some(DeadLetterTarget {
            exchange: b"dlx".into(),
            routing_key: None,
            strategy: Some(DeadLetterStrategy::AtMostOnce),
        }),
        message_ttl_ms: Some(1),
        ..QueueSettings::default()
    })
}

fn forwarded(rig: &mut Rig) -> Vec<u64> {
    let sent = rig.forward(DeadLetterOutcome::Confirmed);
    sent.into_iter().map(|(number, _)| number).collect()
}

#[test]
fn dead_letters_of_clients_pass_the_restored_ones() {
    for fails_over in [false, true] {
        let (mut rig, restore) = (expiring_at_most_once(), Restore::appending());
        rig.publish([plain(1)]);
        restore.load(&mut rig, messages([2, 3]));
        rig.publish([plain(4)]);
        restore.load(&mut rig, messages([5]));
        rig.advance(1000);
        assert_eq!(forwarded(&mut rig), [1, 4]);
        restore.run(&mut rig, LoadStep::Finish);
        if fails_over {
            rig.move_to_store();
            rig.fail_over();
        }
        rig.publish([plain(6)]);
        rig.advance(1000);
        assert_eq!(forwarded(&mut rig), [6]);
        restore.run(&mut rig, LoadStep::Abort);
        assert_eq!(forwarded(&mut rig), [2, 3, 5]);
    }
}

#[test]
fn deleted_queue_sends_the_dead_letters_that_it_held() {
    let mut rig = expiring_at_most_once();
    Restore::appending().load(&mut rig, messages([1, 2]));
    rig.advance(1000);
    assert!(rig.out.dead_letters.is_empty());
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    assert_eq!(forwarded(&mut rig), [1, 2]);
}

#[test]
fn at_most_once_dead_letters_wait_for_the_end_and_keep_their_order() {
    for (restore, fails_over) in [
        (Restore::new(), false),
        (Restore::new(), true),
        (Restore::appending(), false),
    ] {
        let mut rig = expiring_at_most_once();
        let pending = [(1, 9), (2, 7), (3, 7), (4, 8)].map(|(n, number)| {
            let phase = DeliveryPhase::DeadLettering(DeathReason::Rejected);
            let state = DeliveryState::default().with_phase(phase, number);
            item(plain(n).record(), n, |placed| placed.state = Some(state))
        });
        restore.load(&mut rig, [pending.to_vec(), messages([5])].concat());
        restore.run(&mut rig, LoadStep::Finish);
        if fails_over {
            rig.fail_over();
        }
        rig.advance(1000);
        assert!(rig.out.dead_letters.is_empty());
        restore.run(&mut rig, LoadStep::End);
        assert_eq!(forwarded(&mut rig), [2, 3, 4, 1, 5]);
    }
}

#[test]
fn ttl_counts_from_the_arrival_or_from_the_end_of_loading() {
    for restarts_ttl in [false, true] {
        let mut rig = Rig::replicated(QueueSettings {
            message_ttl_ms: Some(1000),
            expires_ms: Some(3000),
            ..QueueSettings::default()
        });
        let mut restore = Restore::new();
        restore.0.restarts_ttl = restarts_ttl;
        restore.load(&mut rig, messages([1]));
        rig.advance(10_000);
        assert_eq!(rig.ready(), [1]);
        restore.complete(&mut rig);
        assert!(rig.out.deletions.is_empty());
        rig.fail_over();
        rig.advance(900);
        assert_eq!(rig.ready().len(), usize::from(restarts_ttl));
        rig.advance(200);
        assert!(rig.ready().is_empty());
    }
}

#[test]
fn length_limit_applies_only_once_the_queue_is_in_service() {
    for (overflow, kept) in [(Overflow::DropHead, 1), (Overflow::RejectPublish, 3)] {
        let mut rig = Rig::replicated(QueueSettings {
            length_max: Some(1),
            overflow,
            ..QueueSettings::default()
        });
        Restore::new().load(&mut rig, messages(1..=3));
        assert_eq!(rig.ready().len(), 3);
        Restore::new().complete(&mut rig);
        assert_eq!(rig.ready().len(), kept);
    }
}

#[test]
fn keys_are_restored_with_and_without_their_messages() {
    let mut rig = Rig::replicated(QueueSettings {
        deduplication: Some(Deduplication {
            ttl_ms: None,
            keys_max: 10,
        }),
        ..QueueSettings::default()
    });
    let keyed = |n, name: &str| plain(n).with_header(Deduplication::HEADER, name);
    let detached = |name| LoadItem::Key(QUEUE, key(b's', name, rig.now.wall_ms + 1000));
    let attached = item(keyed(1, "a").record(), 50, |placed| {
        placed.key = Some(key(b's', "a", u64::MAX))
    });
    let items = vec![attached, detached("b"), detached("c")];
    for _ in 0..2 {
        Restore::new().load(&mut rig, items.clone());
        rig.fail_over();
    }
    Restore::new().complete(&mut rig);
    rig.publish([keyed(2, "a"), keyed(3, "b"), keyed(4, "c")]);
    assert_eq!(rig.ready(), [1]);
    let first = rig.get().unwrap();
    rig.settle(&first, Settlement::Accept);
    rig.advance(1000);
    rig.publish([keyed(5, "a"), keyed(6, "b")]);
    assert_eq!(rig.ready(), [5, 6]);
}

#[test]
fn last_values_replace_older_ones_but_not_those_in_service() {
    let value = |n, name| TestMessage {
        routing_key: Some(name),
        ..plain(n)
    };
    let current = |n, name| {
        item(value(n, name).record(), n, |placed| {
            placed.key = Some(key(b'r', name, u64::MAX))
        })
    };
    for (restore, expected) in [(Restore::new(), [2, 3]), (Restore::appending(), [9, 2])] {
        let mut rig = Rig::replicated(QueueSettings {
            keeps_last_values: true,
            ..QueueSettings::default()
        });
        rig.publish(restore.0.appends.then(|| value(9, "b")));
        let replaced = item(value(1, "a").record(), 1, |_| ());
        restore.load(&mut rig, vec![replaced, current(2, "a"), current(3, "b")]);
        restore.complete(&mut rig);
        assert_eq!(rig.ready(), expected);
    }
}

#[test]
fn named_publisher_waits_for_a_restoring_stream() {
    for last_step in [LoadStep::Finish, LoadStep::Abort] {
        let (mut rig, restore) = (stream(UNLIMITED), Restore::of_stream(0, 0, 1));
        restore.load(&mut rig, vec![stream_item(entry(b"a"), 0)]);
        assert_eq!(rig.try_append(&[named(b"p", 1, b"b")]), None);
        restore.run(&mut rig, last_step);
        assert_eq!(rig.try_append(&[named(b"p", 2, b"c")]), Some(vec![]));
        let expected = [(0, b"a"), (1, b"b"), (2, b"c")].map(|(at, data)| (at, data.to_vec()));
        assert_eq!(rig.replay(0, None), expected);
    }
}

#[test]
fn only_appending_uses_the_disk_margin() {
    for (restore, waits) in [(Restore::new(), true), (Restore::appending(), false)] {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.env.is_short_of_space = true;
        restore.run(&mut rig, LoadStep::Begin);
        let response = restore.send(&mut rig, LoadStep::Load(messages([1])));
        assert_eq!(response == Some(LoadResponse::NoSpace), waits);
    }
}

#[test]
fn stream_keeps_offsets_gaps_and_names() {
    let (mut rig, restore) = (stream(UNLIMITED), Restore::of_stream(10, 11, 25));
    let publisher = LoadedPublisher {
        reference: b"p".into(),
        sequence: 8,
        offset: 12,
    };
    let items = vec![
        stream_item(entry(b"trimmed"), 10),
        // The original stream had forgotten the publisher between these two.
        stream_item(named(b"p", 9, b"a"), 11),
        stream_item(named(b"p", 8, b"b"), 12),
        stream_item(entry(b"c"), 20),
        LoadItem::StoredOffset(QUEUE, b"reader".into(), 11),
        LoadItem::Publisher(QUEUE, publisher),
    ];
    restore.load(&mut rig, items[..2].to_vec());
    rig.fail_over();
    restore.load(&mut rig, items);
    assert_eq!(rig.try_append(&[entry(b"early")]), Some(vec![0]));
    assert!(rig.replay(0, None).is_empty());
    restore.complete(&mut rig);
    assert!(rig.out.stream_reads.pop().is_some(), "the waiting read");
    rig.try_append(&[named(b"p", 8, b"duplicate"), named(b"p", 9, b"d")]);
    let expected =
        [(11, b"a"), (12, b"b"), (20, b"c"), (25, b"d")].map(|(at, data)| (at, data.to_vec()));
    assert_eq!(rig.replay(0, None), expected);
    rig.move_to_store();
    rig.fail_over();
    assert_eq!(rig.replay(0, None), expected);
    assert_eq!(
        rig.state.stream(QUEUE).unwrap().stored_offset(b"reader"),
        Some(11)
    );
}

#[test]
fn empty_stream_continues_at_its_next_offset() {
    let (mut rig, restore) = (stream(UNLIMITED), Restore::of_stream(7, 7, 7));
    restore.run(&mut rig, LoadStep::Begin);
    assert_eq!(
        restore.run(&mut rig, LoadStep::Withdraw),
        TargetState::Untouched
    );
    restore.run(&mut rig, LoadStep::Begin);
    restore.complete(&mut rig);
    rig.try_append(&[entry(b"a")]);
    assert_eq!(rig.replay(0, None), [(7, b"a".to_vec())]);
}

#[test]
fn retention_counts_from_the_arrival_or_from_the_end_of_loading() {
    for restarts_ttl in [false, true] {
        let mut rig = stream(StreamSettings {
            age_max_ms: Some(1000),
            ..UNLIMITED
        });
        let mut restore = Restore::of_stream(0, 0, 1);
        restore.0.restarts_ttl = restarts_ttl;
        let length_after = |rig: &mut Rig, ms| {
            rig.advance(ms);
            rig.state.stream(QUEUE).unwrap().messages()
        };
        restore.load(&mut rig, vec![stream_item(entry(b"a"), 0)]);
        assert_eq!(length_after(&mut rig, 10_000), 1);
        restore.complete(&mut rig);
        assert_eq!(length_after(&mut rig, 900), u64::from(restarts_ttl));
        assert_eq!(length_after(&mut rig, 200), 0);
    }
}

#[test]
fn invalid_input_and_full_disk_log_nothing() {
    let (mut rig, restore) = (Rig::replicated(QueueSettings::default()), Restore::new());
    restore.run(&mut rig, LoadStep::Begin);
    let (entries, record) = (rig.env.log.len(), || plain(2).record());
    let mut bad_properties = record();
    bad_properties[14] = 0x80;
    for (bad, error) in [
        (item(record()[..13].into(), 2, |_| ()), InvalidLoad::Record),
        (
            item([record(), vec![0; 8]].concat(), 2, |_| ()),
            InvalidLoad::Record,
        ),
        (item(bad_properties, 2, |_| ()), InvalidLoad::Record),
        (item(record(), 1, |_| ()), InvalidLoad::Order),
        (item(record(), u64::MAX, |_| ()), InvalidLoad::Range),
        (
            item(record(), 2, |placed| placed.queue = QueueId(1)),
            InvalidLoad::Target,
        ),
        (stream_item(entry(b"a"), 2), InvalidLoad::Kind),
        (
            LoadItem::StoredOffset(QUEUE, Vec::new(), 0),
            InvalidLoad::Kind,
        ),
    ] {
        let expected = LoadResponse::Invalid(bad.queues().next().unwrap(), error);
        let step = LoadStep::Load([messages([1]), vec![bad]].concat());
        assert_eq!(restore.send(&mut rig, step), Some(expected));
    }
    rig.env.is_disk_full = true;
    assert_eq!(
        restore.send(&mut rig, LoadStep::Load(messages([1]))),
        Some(LoadResponse::NoSpace)
    );
    rig.advance(100);
    assert_eq!(rig.env.log.len(), entries);
}
