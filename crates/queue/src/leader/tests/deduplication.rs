//! Deduplication and last values, in memory and across leader changes.

use super::harness::*;
use crate::protocol::QueueRequestKind;
use crate::testing::{TestMessage, plain};
use warren_model::queue_settings::{Deduplication, Overflow};
use warren_model::{QueueSettings, Settlement};
use warren_protocol::OwnedValue;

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
    }
    count
}

#[test]
fn key_counts_while_its_message_is_in_the_queue() {
    for mut rig in Rig::both(&settings(None, 10)) {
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
    for mut rig in Rig::both(&settings(Some(5000), 10)) {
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
        assert_eq!((key_count(&mut rig), rig.leader.memory().required), (0, 0));
    }
}

#[test]
fn oldest_key_is_evicted_at_the_limit() {
    for mut rig in Rig::both(&settings(Some(5000), 2)) {
        rig.publish([keyed(1, 1), keyed(2, "1"), keyed(3, 3)]);
        rig.fail_over();
        rig.publish([keyed(4, 3i64), keyed(5, "1"), keyed(6, 1)]);
        assert_eq!((rig.ready(), key_count(&mut rig)), (vec![1, 2, 3, 6], 2));
    }
}

#[test]
fn key_of_a_refused_message_is_not_recorded() {
    let full = QueueSettings {
        length_max: Some(1),
        overflow: Overflow::RejectPublish,
        ..settings(Some(5000), 10)
    };
    for mut rig in Rig::both(&full) {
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
