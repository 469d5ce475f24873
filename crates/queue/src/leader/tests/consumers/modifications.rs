//! Tests of the delivery counts, annotations and due times of the messages that links return.

use super::links::TestLink;
use crate::death::Death;
use crate::leader::tests::harness::*;
use crate::protocol::link::{LinkEvent, encode_modification};
use crate::protocol::*;
use crate::testing::{annotations, headers_of, plain};
use crate::{CacheLimit, DeadLetterOutcome};
use warren_amqp091::Value;
use warren_model::consumer::{ANNOTATION_BYTES_MAX, Modification};
use warren_model::metadata::{DeliveryCounts, RecordMetadata};
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueSettings, Settlement};

const FAILED: Modification<'_> = Modification {
    failed: true,
    undeliverable: false,
    annotations: &[],
    due_ms: None,
};

fn target() -> DeadLetterTarget {
    DeadLetterTarget {
        exchange: "dlx".into(),
        routing_key: None,
        strategy: None,
    }
}

fn settings(quorum: bool) -> QueueSettings {
    QueueSettings {
        quorum,
        dead_letters: Some(target()),
        ..QueueSettings::default()
    }
}

/// Settles the latest delivery with one annotation.
fn modify(rig: &mut Rig, modification: Modification<'_>, name: &str, value: &str) {
    let (got, added) = (rig.received.pop().unwrap(), annotations(name, value));
    let (mut block, annotations) = (vec![0; 3], added.headers().as_bytes());
    encode_modification(
        got.position,
        &Modification {
            annotations,
            ..modification
        },
        &mut block,
    );
    let item = SettlementItem {
        queue: QUEUE,
        consumer: got.consumer,
        position: 3,
        settlement: Settlement::Modify,
    };
    rig.batch(Vec::new(), block.into(), vec![item]);
}

fn text_headers(record: &[u8]) -> Vec<String> {
    let texts = headers_of(record).iter().filter_map(|(name, value)| {
        let Value::LongStr(text) = value else {
            return None;
        };
        String::from_utf8([name.as_bytes(), text].join(&b'=')).ok()
    });
    texts.collect()
}

/// Returns the failures and the returns.
fn counts(record: &[u8]) -> (u32, u32) {
    let counts = DeliveryCounts::of(record);
    (counts.failures, counts.returns)
}

#[test]
fn only_failures_and_lost_sessions_count_and_headers_do_not() {
    for mut rig in [true, false]
        .into_iter()
        .flat_map(|quorum| Rig::each_kind(&settings(quorum)))
    {
        rig.publish([plain(1).with_header("x-delivery-count", 7)]);
        TestLink::new(&mut rig, 1, 9);
        let got = rig.received[0].clone();
        rig.settle(&got, Settlement::Requeue);
        rig.settle(&got, Settlement::Fail);
        rig.control(1, ControlAction::Detach);
        TestLink::new(&mut rig, 2, 9);
        rig.release(2);
        rig.fail_over();
        TestLink::new(&mut rig, 3, 9);
        let seen = Vec::from_iter(rig.received.iter().map(|got| counts(&got.record)));
        assert_eq!(seen, [(0, 0), (0, 1), (1, 2), (1, 3), (2, 4)]);
        let got = rig.received.pop().unwrap();
        rig.settle(&got, Settlement::FailAndDiscard);
        rig.fail_over();
        let letter = &rig.out.dead_letters[0].letters[0];
        let death = Death {
            queue: "q",
            reason: letter.reason,
            time_s: 1,
        };
        let published = death.dead_letter(&letter.record, &target()).unwrap();
        assert_eq!(counts(&published.record), (3, 0));
    }
}

#[test]
fn annotations_survive_failovers_and_reach_operators_consumers_and_dead_letters() {
    let mut rig = Rig::replicated(settings(true));
    rig.publish([plain(2).with_header("x-a", "0").with_ttl(9000)]);
    TestLink::new(&mut rig, 1, 2);
    modify(&mut rig, FAILED, "x-a", "1");
    assert_eq!(text_headers(&rig.received[0].record), ["x-a=1"]);
    rig.flush();
    // This batch is lost with its leader, and resent twice.
    modify(&mut rig, FAILED, "x-b", "2");
    rig.elect();
    rig.send(3);
    rig.fail_over();
    rig.send(3);
    let browsed = rig.browse(MessageSet::Ready).remove(0).record;
    assert_eq!(text_headers(&browsed), ["x-b=2", "x-a=1"]);
    assert_eq!(RecordMetadata::of(&browsed).ttl_ms, Some(9000));
    rig.consume(2, 1, 0);
    assert_eq!(text_headers(&rig.received[0].record), ["x-b=2", "x-a=1"]);
    modify(
        &mut rig,
        Modification {
            undeliverable: true,
            ..FAILED
        },
        "x-a",
        "3",
    );
    rig.fail_over();
    let letter = &rig.out.dead_letters[0].letters[0].record;
    assert_eq!(text_headers(letter), ["x-a=3", "x-b=2"]);
    assert_eq!(counts(letter), (3, 0));
    rig.forward(DeadLetterOutcome::Confirmed);
    rig.flush();
    assert_eq!(rig.leader.memory().required, 0);
    assert_eq!(rig.state.index_usage().backlog_bytes, 0);
}

#[test]
fn due_time_delays_a_message_across_a_failover_except_in_a_classic_queue() {
    for quorum in [true, false] {
        let mut rig = Rig::replicated(settings(quorum));
        rig.publish([plain(1)]);
        TestLink::new(&mut rig, 1, 1);
        let due_ms = Some(rig.now.wall_ms + 1000);
        modify(&mut rig, Modification { due_ms, ..FAILED }, "x-a", "1");
        rig.fail_over();
        TestLink::new(&mut rig, 2, 1);
        rig.advance(990);
        assert_eq!(rig.received.is_empty(), quorum);
        rig.advance(10);
        assert_eq!(text_headers(&rig.received[0].record).is_empty(), !quorum);
    }
}

#[test]
fn oldest_annotations_of_a_message_give_way() {
    let mut rig = Rig::replicated(settings(true));
    rig.publish([plain(1)]);
    let link = TestLink::new(&mut rig, 1, 9);
    let value = "v".repeat(ANNOTATION_BYTES_MAX / 3);
    for name in ["x-a", "x-b", "x-c", "x-d"] {
        modify(&mut rig, FAILED, name, &value);
    }
    let expected = [format!("x-d={value}"), format!("x-c={value}")];
    assert_eq!(text_headers(&rig.received[0].record), expected);
    assert_eq!(link.events(&mut rig)[1..], [LinkEvent::AnnotationsDropped]);
}

#[test]
fn annotations_are_counted_and_stop_growing_when_memory_or_disk_is_short() {
    for (is_disk_full, expected) in [(false, 100_000..140_000), (true, 0..10_000)] {
        let mut rig = Rig::replicated(settings(true));
        rig.publish((1..=100).map(plain));
        let link = TestLink::new(&mut rig, 1, 100);
        rig.leader.set_cache_limit(CacheLimit::MIN);
        rig.env.is_disk_full = is_disk_full;
        for _ in 0..100 {
            modify(&mut rig, FAILED, "x-a", &"v".repeat(4000));
        }
        rig.flush();
        assert_eq!(rig.stats().0.ready, 100);
        assert!(expected.contains(&rig.leader.memory().required));
        assert!(expected.contains(&(rig.state.index_usage().backlog_bytes / 3)));
        assert_eq!(link.events(&mut rig)[1..], [LinkEvent::AnnotationsDropped]);
    }
}

#[test]
fn annotations_without_room_in_the_headers_are_reported() {
    for (len, expected) in [(60_000, None), (70_000, Some(QUEUE))] {
        for undeliverable in [false, true] {
            let mut rig = Rig::replicated(settings(true));
            rig.publish([plain(1).with_header("large", "v".repeat(len).as_str())]);
            TestLink::new(&mut rig, 1, 2);
            modify(
                &mut rig,
                Modification {
                    undeliverable,
                    ..FAILED
                },
                "x-a",
                "1",
            );
            assert_eq!(rig.out.omitted_annotations, expected);
        }
    }
}

#[test]
fn modification_that_fills_an_entry_counts_once_after_a_failover() {
    let mut rig = Rig::replicated(QueueSettings {
        delivery_limit: None,
        ..settings(true)
    });
    rig.publish([plain(1)]);
    TestLink::new(&mut rig, 1, 1);
    rig.flush();
    let (got, value, entries) = (rig.received[0].clone(), "v".repeat(4000), rig.env.log.len());
    // No time passes, so only a full entry is proposed.
    let mut failures = 0;
    while rig.env.log.len() == entries {
        rig.received = vec![got.clone()];
        modify(&mut rig, FAILED, "x-a", &value);
        failures += 1;
    }
    assert!(failures > 1000);
    rig.elect();
    rig.send(rig.batches.len() as u64);
    rig.finish_recovery();
    TestLink::new(&mut rig, 2, 1);
    assert_eq!(counts(&rig.received[0].record).0, failures);
}
