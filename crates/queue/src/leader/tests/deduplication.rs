//! Deduplication and last values, in memory and across leader changes.

use super::harness::*;
use crate::protocol::QueueRequestKind;
use crate::queue::DeadLetterOutcome;
use crate::testing::{TestMessage, plain};
use warren_amqp091::OwnedValue;
use warren_model::metadata::{DELIVERY_DELAY, RecordFlags};
use warren_model::queue_settings::{DeadLetterTarget, Deduplication, Overflow};
use warren_model::{QueueSettings, Settlement};

fn settings(ttl_ms: Option<u64>, keys_max: u32) -> QueueSettings {
    QueueSettings {
        deduplication: Some(Deduplication { ttl_ms, keys_max }),
        ..QueueSettings::default()
    }
}

fn keyed(number: u64, key: impl Into<OwnedValue>) -> TestMessage {
    plain(number).with_header(Deduplication::HEADER, key)
}

fn key_count(rig: &mut Rig) -> u64 {
    let count = rig.stats().1.deduplication.unwrap().keys;
    if let Some(index) = rig.state.queue(QUEUE) {
        assert_eq!(index.keys().map_or(0, |keys| keys.len()), count);
        assert_eq!(rig.state.key_bytes(), rig.leader.key_bytes());
    }
    count
}

#[test]
fn key_counts_while_its_message_is_in_the_queue() {
    for mut rig in Rig::each_kind(&settings(None, 10)) {
        let batch = [
            keyed(1, "a"),
            keyed(2, "a"),
            plain(3),
            plain(4),
            keyed(5, "b"),
        ];
        assert_eq!(rig.publish(batch), Some(vec![]));
        assert_eq!(rig.stats().1.deduplication.unwrap().duplicates, 1);
        rig.fail_over();
        let first = rig.get().unwrap();
        rig.publish([keyed(6, "a"), keyed(7, "b")]);
        rig.settle(&first, Settlement::Accept);
        rig.publish([keyed(8, "a"), keyed(9, "b")]);
        assert_eq!(rig.ready(), [3, 4, 5, 8]);
        rig.request(QueueRequestKind::Purge);
        rig.fail_over();
        rig.publish([keyed(10, "b")]);
        assert_eq!((rig.ready(), key_count(&mut rig)), (vec![10], 1));
    }
}

#[test]
fn key_with_a_ttl_outlives_its_message_and_is_then_freed() {
    for mut rig in Rig::each_kind(&settings(Some(5000), 10)) {
        rig.publish([keyed(1, "a"), keyed(2, "b").with_header("x-cache-ttl", 100)]);
        rig.request(QueueRequestKind::Purge);
        rig.fail_over();
        rig.advance(100);
        rig.publish([keyed(3, "a"), keyed(4, "b")]);
        rig.advance(4900);
        rig.publish([keyed(5, "a"), keyed(6, "b")]);
        assert_eq!(rig.ready(), [4, 5]);
        rig.request(QueueRequestKind::Purge);
        rig.fail_over();
        rig.advance(8000);
        assert_eq!((key_count(&mut rig), rig.leader.key_bytes()), (0, 0));
    }
}

#[test]
fn oldest_key_is_evicted_at_the_limit() {
    for mut rig in Rig::each_kind(&settings(Some(5000), 2)) {
        rig.publish([keyed(1, 1), keyed(2, "1"), keyed(3, 3)]);
        rig.fail_over();
        rig.publish([keyed(4, 3i64), keyed(5, "1"), keyed(6, 1)]);
        assert_eq!((rig.ready(), key_count(&mut rig)), (vec![1, 2, 3, 6], 2));
    }
}

/// Limits the keys to half of their memory, and returns the number of evicted ones.
fn halve_keys(rig: &mut Rig) -> u64 {
    let bytes_max = rig.leader.key_bytes() / 2;
    let evicted = rig.act(|leader, step| leader.limit_keys(QUEUE, bytes_max, step));
    rig.flush();
    evicted
}

#[test]
fn keys_of_an_empty_queue_need_no_memory_that_blocks_publishers() {
    for mut rig in Rig::each_kind(&settings(Some(5000), 10)) {
        rig.publish([keyed(1, "a"), keyed(2, "b")]);
        rig.request(QueueRequestKind::Purge);
        assert_eq!(rig.leader.memory().required, 0);
        assert!(rig.leader.key_bytes() > 0);
        rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
        rig.flush();
        assert_eq!((rig.leader.key_bytes(), rig.state.key_bytes()), (0, 0));
    }
}

#[test]
fn memory_limit_evicts_the_oldest_keys_and_no_message() {
    for mut rig in all_kinds(|settings| settings) {
        rig.publish((1..=4).map(|n| keyed(n, n as i64)));
        assert_eq!((halve_keys(&mut rig), key_count(&mut rig)), (2, 2));
        rig.fail_over();
        rig.publish((1..=4).map(|n| keyed(4 + n, n as i64)));
        assert_eq!(rig.ready(), [1, 2, 3, 4, 5, 6]);
    }
}

#[test]
fn memory_limit_evicts_the_least_recently_updated_value() {
    let mut rig = Rig::replicated(QueueSettings {
        keeps_last_values: true,
        ..QueueSettings::default()
    });
    let value = |number, key| TestMessage {
        routing_key: Some(key),
        ..plain(number)
    };
    rig.publish([value(1, "a"), value(2, "b"), value(3, "a")]);
    assert_eq!((halve_keys(&mut rig), rig.ready()), (1, vec![3]));
    assert_eq!(rig.state.key_bytes(), rig.leader.key_bytes());
}

#[test]
fn key_of_a_refused_message_is_not_recorded() {
    let full = QueueSettings {
        length_max: Some(1),
        overflow: Overflow::RejectPublish,
        ..settings(Some(5000), 10)
    };
    for mut rig in Rig::each_kind(&full) {
        assert_eq!(
            rig.publish([keyed(1, "a"), keyed(2, "b"), keyed(3, "a")]),
            Some(vec![1])
        );
        rig.request(QueueRequestKind::Purge);
        assert_eq!(rig.publish([keyed(4, "b")]), Some(vec![]));
        assert_eq!(rig.ready(), [4]);
    }
}

#[test]
fn duplicate_is_not_confirmed_before_its_original_is_committed() {
    let mut rig = Rig::replicated(settings(None, 10));
    rig.is_stalled = true;
    assert_eq!(rig.publish([keyed(1, "a")]), None);
    assert_eq!(rig.publish([keyed(2, "a")]), None);
    rig.elect();
    rig.finish_recovery();
    assert_eq!((rig.send(1), rig.send(2)), (Some(vec![]), Some(vec![])));
    assert_eq!(rig.ready(), [1]);
}

/// Returns an in-memory and a replicated queue, each with and without a TTL for its keys.
fn all_kinds(adjust: impl Fn(QueueSettings) -> QueueSettings) -> impl Iterator<Item = Rig> {
    let ttls = [None, Some(60_000)].into_iter();
    ttls.flat_map(move |ttl_ms| Rig::each_kind(&adjust(settings(ttl_ms, 10))))
}

fn with_dead_letters(settings: QueueSettings) -> QueueSettings {
    let target = DeadLetterTarget {
        exchange: b"dlx".to_vec(),
        routing_key: None,
        strategy: None,
    };
    QueueSettings {
        dead_letters: Some(target),
        ..settings
    }
}

fn delayed(number: u64, delay_ms: i32) -> TestMessage {
    keyed(number, "a").with_header(DELIVERY_DELAY, delay_ms)
}

#[test]
fn key_is_free_before_its_dead_letter_is_confirmed() {
    for fails_over in [false, true] {
        for mut rig in all_kinds(with_dead_letters) {
            rig.publish([keyed(1, "a"), keyed(2, "b")]);
            let first = rig.get().unwrap();
            rig.settle(&first, Settlement::Discard);
            assert!(!rig.out.dead_letters.is_empty());
            if fails_over {
                rig.fail_over();
            }
            rig.publish([keyed(3, "a"), keyed(4, "b")]);
            rig.forward(DeadLetterOutcome::Confirmed);
            rig.publish([keyed(5, "a")]);
            assert_eq!(rig.ready(), [2, 3]);
        }
    }
}

#[test]
fn key_of_a_parked_or_discarded_message_is_free() {
    for mut rig in all_kinds(with_dead_letters).chain(all_kinds(|settings| settings)) {
        rig.publish([keyed(1, "a").with_ttl(10), keyed(2, "b")]);
        rig.advance(100);
        let second = rig.get().unwrap();
        rig.settle(&second, Settlement::Discard);
        rig.forward(DeadLetterOutcome::Unroutable);
        rig.request(QueueRequestKind::Purge);
        rig.advance(2000);
        assert_eq!(key_count(&mut rig), 0);
        rig.fail_over();
        rig.publish([keyed(3, "a"), keyed(4, "b")]);
        assert_eq!(rig.ready(), [3, 4]);
    }
}

#[test]
fn moved_messages_and_dead_letters_are_no_duplicates() {
    for mut rig in all_kinds(|settings| settings) {
        let flagged = |number, flags| TestMessage {
            flags,
            ..keyed(number, "a")
        };
        rig.publish([
            flagged(1, RecordFlags::MOVED),
            keyed(2, "a"),
            flagged(3, RecordFlags::MOVED),
            flagged(4, RecordFlags::DEAD_LETTER),
        ]);
        assert_eq!(rig.ready(), [1, 3, 4]);
    }
}

#[test]
fn delayed_retry_arrives_if_its_original_is_acknowledged_before_it_is_due() {
    for mut rig in Rig::each_kind(&settings(None, 10)) {
        rig.publish([keyed(1, "a")]);
        let original = rig.get().unwrap();
        rig.publish([delayed(2, 5000), delayed(3, 5000)]);
        rig.settle(&original, Settlement::Accept);
        rig.advance(6000);
        assert_eq!((rig.ready(), rig.stats().1.delayed), (vec![2], 0));
        rig.fail_over();
        rig.publish([keyed(4, "a")]);
        assert_eq!(rig.ready(), [2]);
    }
}

#[test]
fn delayed_retry_of_a_once_delayed_message_survives_a_failover() {
    // The new leader's clock may be behind.
    for behind_ms in [0, 1000] {
        let mut rig = Rig::replicated(settings(None, 10));
        rig.publish([delayed(1, 100)]);
        rig.advance(200);
        let original = rig.get().unwrap();
        rig.now.wall_ms -= behind_ms;
        rig.elect();
        assert_eq!(rig.publish([delayed(2, 5000)]), Some(vec![]));
        rig.reattach(GETTER, None, &[original.position]);
        rig.finish_recovery();
        rig.settle(&original, Settlement::Accept);
        rig.advance(6000);
        assert_eq!(rig.ready(), [2]);
    }
}

#[test]
fn repeat_of_a_message_that_is_still_delayed_is_dropped_at_once() {
    for mut rig in all_kinds(|settings| settings) {
        rig.publish([delayed(1, 100_000), delayed(2, 101_000)]);
        rig.fail_over();
        rig.publish([delayed(3, 102_000)]);
        assert_eq!(rig.stats().1.delayed, 1);
    }
}

#[test]
fn repeat_of_a_message_that_is_still_delayed_is_dropped_during_consumer_recovery() {
    let mut rig = Rig::replicated(settings(None, 10));
    rig.publish([delayed(1, 100_000)]);
    rig.elect();
    assert_eq!(rig.publish([delayed(2, 100_000)]), Some(vec![]));
    rig.finish_recovery();
    assert_eq!(rig.stats().1.delayed, 1);
}

#[test]
fn purge_frees_the_memory_of_deferred_checks() {
    for mut rig in Rig::each_kind(&settings(None, 10)) {
        rig.publish([keyed(1, "a")]);
        rig.publish([delayed(2, 5000)]);
        assert_eq!(rig.stats().1.delayed, 1);
        rig.request(QueueRequestKind::Purge);
        assert_eq!(rig.leader.memory().required, 0);
    }
}

#[test]
fn new_leader_keeps_a_due_message_whose_key_has_expired() {
    let mut rig = Rig::replicated(settings(Some(5000), 10));
    rig.publish([delayed(1, 100)]);
    rig.advance(200);
    rig.advance(10_000);
    rig.publish([keyed(2, "a")]);
    rig.fail_over();
    rig.advance(1);
    assert_eq!(rig.ready(), [1, 2]);
}

#[test]
fn new_leader_keeps_messages_that_were_due_before_deduplication_was_on() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([delayed(1, 100), delayed(2, 100)]);
    rig.advance(200);
    rig.set_settings(settings(None, 10));
    rig.fail_over();
    rig.advance(1);
    assert_eq!(rig.ready(), [1, 2]);
}

#[test]
fn last_value_replaces_a_committed_or_in_flight_one() {
    use crate::protocol::{QueueOperation, QueueResponse};
    let mut rig = Rig::replicated(QueueSettings {
        keeps_last_values: true,
        ..QueueSettings::default()
    });
    rig.publish([plain(1)]);
    rig.fail_over();
    rig.publish([plain(2), plain(3)]);
    assert_eq!(rig.ready(), [3]);
    rig.fail_over();
    for (key, expected) in [("k", vec![3]), ("other", vec![])] {
        let response = rig.operate(QueueOperation::LastValue {
            routing_key: key.into(),
        });
        let Some(QueueResponse::Browsed { messages, .. }) = response else {
            panic!("{response:?}")
        };
        let numbers: Vec<u64> = messages
            .iter()
            .map(|m| crate::testing::number_of(&m.record))
            .collect();
        assert_eq!(numbers, expected);
    }
}
