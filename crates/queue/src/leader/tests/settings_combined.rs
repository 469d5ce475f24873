//! Tests of interactions between queue settings.

use super::harness::{QUEUE, Rig};
use crate::DeadLetterOutcome;
use crate::protocol::{QueueOperation, QueueRequestKind, QueueResponse};
use crate::queue::PARKED_MAX;
use crate::testing::{TestMessage, plain};
use warren_amqp091::{OwnedTable, OwnedValue};
use warren_model::metadata::RecordFlags;
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::{ConsumerOptions, QueueSettings, Settlement};

fn with_dead_letter_exchange() -> QueueSettings {
    QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    }
}

fn park_one(rig: &mut Rig) {
    rig.publish([plain(1).with_ttl(5)]);
    rig.advance(50);
    assert_eq!(rig.forward(DeadLetterOutcome::Unroutable).len(), 1);
}

#[test]
fn unparking_postpones_queue_expiry_but_parked_messages_do_not() {
    for mut rig in Rig::each_kind(&QueueSettings {
        expires_ms: Some(100),
        ..with_dead_letter_exchange()
    }) {
        park_one(&mut rig);
        rig.advance(40);
        rig.operate(QueueOperation::Unpark { positions: vec![1] });
        rig.advance(50);
        assert_eq!(rig.forward(DeadLetterOutcome::Unroutable).len(), 1);
        assert!(rig.out.deletions.is_empty());
        rig.advance(60);
        assert_eq!((rig.stats().1.parked, rig.out.deletions.len()), (1, 1));
    }
}

#[test]
fn parked_retry_keeps_its_queue_from_expiring() {
    for mut rig in Rig::each_kind(&QueueSettings {
        expires_ms: Some(100),
        ..with_dead_letter_exchange()
    }) {
        rig.publish([plain(1).with_ttl(5)]);
        rig.advance(50);
        assert_eq!(rig.forward(DeadLetterOutcome::RetryCycle).len(), 1);
        rig.advance(200);
        rig.fail_over();
        rig.advance(200);
        assert_eq!((rig.stats().1.parked, rig.out.deletions.len()), (1, 0));
        rig.request(QueueRequestKind::Purge);
        rig.advance(200);
        assert_eq!(rig.out.deletions.len(), 1);
    }
}

#[test]
fn replicated_queue_parks_without_a_limit() {
    let mut rig = Rig::replicated(QueueSettings {
        length_max: Some(0),
        ..with_dead_letter_exchange()
    });
    let batches = PARKED_MAX as u64 / 1000 + 1;
    for _ in 0..batches {
        assert_eq!(rig.publish((0..1000).map(plain)), Some(Vec::new()));
        while !rig.forward(DeadLetterOutcome::Unroutable).is_empty() {}
    }
    assert_eq!(rig.stats().1.parked, batches * 1000);
}

#[test]
fn purge_removes_parked_messages_so_that_queue_is_empty() {
    let if_empty = || QueueRequestKind::Delete {
        if_unused: false,
        if_empty: true,
        user: String::new(),
        peer: String::new(),
    };
    for mut rig in Rig::each_kind(&with_dead_letter_exchange()) {
        park_one(&mut rig);
        rig.request(if_empty());
        assert!(rig.out.deletions.is_empty());
        let purged = rig.request(QueueRequestKind::Purge);
        assert!(matches!(purged, Some(QueueResponse::MessageCount(0))));
        rig.fail_over();
        rig.request(if_empty());
        assert_eq!(
            (rig.out.deletions.len(), rig.leader.memory().reclaimable),
            (1, 0)
        );
    }
}

#[test]
fn limited_queue_refuses_publishes_while_its_dead_letters_are_stuck() {
    for overflow in [Overflow::DropHead, Overflow::RejectPublishDlx] {
        for mut rig in Rig::each_kind(&QueueSettings {
            length_max: Some(10),
            overflow,
            ..with_dead_letter_exchange()
        }) {
            for _ in 0..20 {
                rig.publish((0..500).map(plain));
                let oldest = rig.out.dead_letters[0].letters[0].position;
                let refusal = [(oldest, DeadLetterOutcome::Refused)];
                rig.act(|leader, step| leader.complete_dead_letters(QUEUE, &refusal, step));
                rig.advance(500);
            }
            let stuck = rig.stats().1.dead_lettering as usize;
            assert!((1000..1500).contains(&stuck), "{stuck}");
            assert_eq!(rig.publish([plain(1)]), Some(vec![0]));
            assert_eq!(rig.publish([dead_letter_from("other")]), Some(vec![0]));
            // Two queues that dead-letter to each other must not block each other forever.
            assert_eq!(rig.publish([dead_letter_from("q")]), Some(vec![]));
            assert_eq!(rig.forward(DeadLetterOutcome::Confirmed).len(), stuck + 1);
            rig.publish((0..5000).map(plain));
            assert_eq!(rig.stats().1.dead_lettering, 5000);
        }
    }
}

fn dead_letter_from(queue: &str) -> TestMessage {
    let mut death = OwnedTable::default();
    death.put("queue", queue);
    TestMessage {
        flags: RecordFlags::DEAD_LETTER,
        ..plain(1).with_header("x-death", vec![OwnedValue::Table(death)])
    }
}

#[test]
fn default_prefetch_limits_only_consumers_without_a_limit() {
    for (limit, no_ack, expected) in [(0, false, 20), (30, false, 30), (0, true, 50)] {
        let mut rig = Rig::replicated(QueueSettings {
            default_prefetch: Some(20),
            ..QueueSettings::default()
        });
        rig.publish((0..50).map(plain));
        let options = ConsumerOptions {
            no_ack,
            ..ConsumerOptions::default()
        };
        rig.request(QueueRequestKind::ConsumerOptions {
            consumer: 1,
            options,
        });
        rig.reattach(1, Some(limit), &[]);
        assert_eq!(rig.received.len(), expected);
        rig.accept_received();
        assert_eq!(rig.received.len(), expected.min(50 - expected));
    }
}

#[test]
fn idle_consumer_does_not_exempt_delayed_messages_from_limit() {
    for mut rig in Rig::each_kind(&QueueSettings {
        length_max: Some(2),
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    }) {
        rig.consume(1, 0, 0);
        let delayed = (4..8).map(|n| plain(n).with_header("x-delay", 100));
        let refused = rig.publish((1..4).map(plain).chain(delayed).chain([plain(8)]));
        assert_eq!((refused, rig.delivered().len()), (Some(vec![5, 6]), 4));
    }
}

#[test]
fn requeued_message_stays_ahead_of_first_prioritized_message() {
    let mut rig = Rig::replicated(QueueSettings {
        quorum: true,
        ..QueueSettings::default()
    });
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.settle(&got, Settlement::Requeue);
    rig.publish([TestMessage {
        priority: Some(9),
        ..plain(2)
    }]);
    assert_eq!(rig.ready(), [1, 2]);
}
