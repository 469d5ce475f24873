//! Tests of each queue setting, on unreplicated and replicated queues and across leader changes.

use super::harness::{Rig, SESSION};
use crate::DeadLetterOutcome;
use crate::protocol::{MessageSet, QueueOperation, QueueRequestKind, QueueResponse, ToSession};
use crate::testing::{TestMessage, headers_of, plain};
use crate::types::delivery_state::DeathReason;
use warren_model::queue_settings::{DeadLetterTarget, DelayedRetry, Overflow};
use warren_model::{QueueSettings, Settlement};

fn with_dead_letter_exchange() -> QueueSettings {
    QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    }
}

fn quorum() -> QueueSettings {
    QueueSettings {
        quorum: true,
        ..QueueSettings::default()
    }
}

fn header(record: &[u8], name: &str) -> Option<i128> {
    headers_of(record).get(name)?.as_integer()
}

#[test]
fn message_expires_at_head_by_arrival_time() {
    for mut rig in Rig::each_kind(&QueueSettings {
        message_ttl_ms: Some(1000),
        ..with_dead_letter_exchange()
    }) {
        rig.publish([plain(1), plain(2).with_ttl(100)]);
        rig.advance(500);
        rig.publish([plain(3)]);
        rig.move_to_store();
        rig.fail_over();
        rig.advance(495);
        assert_eq!(rig.stats().1.oldest_age_ms, 1000);
        assert_eq!(rig.forward(DeadLetterOutcome::Confirmed), []);
        rig.advance(1);
        assert_eq!(
            rig.forward(DeadLetterOutcome::Confirmed),
            [(1, DeathReason::Expired), (2, DeathReason::Expired)]
        );
        rig.advance(499);
        assert_eq!(rig.ready(), [3]);
    }
}

#[test]
fn zero_ttl_requires_immediate_delivery() {
    for mut rig in Rig::each_kind(&QueueSettings {
        message_ttl_ms: Some(0),
        ..with_dead_letter_exchange()
    }) {
        rig.consume(1, 1, 0);
        rig.publish([plain(1), plain(2)]);
        assert_eq!(rig.delivered(), [(1, 1)]);
        assert_eq!(
            rig.forward(DeadLetterOutcome::Confirmed),
            [(2, DeathReason::Expired)]
        );
    }
}

#[test]
fn mass_expiry_is_incremental_and_invisible_to_gets() {
    for mut rig in Rig::unpaged(&QueueSettings::default()) {
        rig.env.is_warm = true;
        rig.publish(
            (0..10_000)
                .map(|n| plain(n).with_ttl(10))
                .chain([plain(77_777)]),
        );
        rig.now.wall_ms += 11;
        rig.step(|_, _| ());
        let (counts, _) = rig
            .step(|leader, step| leader.queue_stats(super::harness::QUEUE, step))
            .unwrap();
        assert!((7_000..9_000).contains(&counts.ready), "{counts:?}");
        assert_eq!(rig.get().unwrap().number, 77_777);
    }
}

#[test]
fn policy_affects_existing_messages_once_table_is_current() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish([1, 22, 333, 4444].map(plain));
        rig.now.table_is_current = false;
        let first = rig.get().unwrap();
        rig.settle(&first, Settlement::Discard);
        rig.fail_over();
        rig.set_settings(QueueSettings {
            bytes_max: Some(7),
            ..with_dead_letter_exchange()
        });
        assert_eq!(rig.ready(), [22, 333, 4444]);
        rig.now.table_is_current = true;
        rig.advance(100);
        assert_eq!(
            rig.forward(DeadLetterOutcome::Confirmed),
            [(1, DeathReason::Rejected), (22, DeathReason::Maxlen)]
        );
    }
}

#[test]
fn refusal_is_exact_and_survives_failover() {
    let overflow = Overflow::RejectPublishDlx;
    let mut rig = Rig::replicated(QueueSettings {
        length_max: Some(2),
        overflow,
        ..with_dead_letter_exchange()
    });
    rig.consume(1, 1, 0);
    rig.is_stalled = true;
    rig.publish([1, 2].map(plain));
    rig.is_stalled = false;
    assert_eq!(rig.publish([3, 4].map(plain)), Some(vec![1]));
    rig.fail_over();
    assert_eq!((rig.send(1), rig.send(2)), (Some(vec![]), Some(vec![1])));
    assert_eq!(
        (rig.forward(DeadLetterOutcome::Confirmed), rig.ready()),
        (vec![(4, DeathReason::Maxlen)], vec![1, 2, 3])
    );
}

#[test]
fn dead_letter_forwarded_by_full_queue_is_confirmed() {
    for mut rig in Rig::each_kind(&QueueSettings {
        length_max: Some(1),
        overflow: Overflow::RejectPublishDlx,
        ..with_dead_letter_exchange()
    }) {
        let mut letter = plain(3);
        letter.flags = warren_model::metadata::RecordFlags::DEAD_LETTER;
        assert_eq!(rig.publish([plain(1), plain(2), letter]), Some(vec![1]));
        assert_eq!(
            (rig.forward(DeadLetterOutcome::Confirmed), rig.ready()),
            (
                vec![(2, DeathReason::Maxlen), (3, DeathReason::Maxlen)],
                vec![1]
            )
        );
    }
}

#[test]
fn full_queue_refuses_a_moved_message_without_a_dead_letter() {
    for mut rig in Rig::each_kind(&QueueSettings {
        length_max: Some(1),
        overflow: Overflow::RejectPublishDlx,
        ..with_dead_letter_exchange()
    }) {
        let mut moved = plain(2);
        moved.flags = warren_model::metadata::RecordFlags::MOVED;
        assert_eq!(rig.publish([plain(1), moved]), Some(vec![1]));
        assert_eq!(rig.forward(DeadLetterOutcome::Confirmed), []);
    }
}

#[test]
fn dead_letters_stay_until_confirmed_and_keep_order() {
    let mut rig = Rig::replicated(with_dead_letter_exchange());
    rig.publish([1, 2, 3].map(plain));
    let got = [(); 3].map(|()| rig.get().unwrap());
    rig.is_stalled = true;
    for n in [2, 0, 1] {
        rig.settle(&got[n], Settlement::Discard);
    }
    assert!(
        rig.out.dead_letters.is_empty(),
        "dead letters must wait for the log, or another leader could still deliver them"
    );
    rig.is_stalled = false;
    assert_eq!(rig.stats().1.dead_lettering, 3);
    rig.fail_over();
    assert!(rig.get().is_none());
    assert_eq!(
        rig.forward(DeadLetterOutcome::Confirmed),
        [3, 1, 2].map(|n| (n, DeathReason::Rejected))
    );
    rig.fail_over();
    assert_eq!(rig.forward(DeadLetterOutcome::Confirmed), []);
}

#[test]
fn message_over_delivery_limit_is_parked() {
    let mut rig = Rig::replicated(QueueSettings {
        delivery_limit: Some(1),
        ..quorum()
    });
    rig.publish([plain(1)]);
    let mut counts = Vec::new();
    for settlement in [Some(Settlement::Requeue), Some(Settlement::Fail), None] {
        let got = rig.get().unwrap();
        counts.push(["x-acquired-count", "x-delivery-count"].map(|name| header(&got.record, name)));
        match settlement {
            Some(settlement) => rig.settle(&got, settlement),
            None => rig.act(|leader, step| leader.session_gone(SESSION, step)),
        }
        rig.fail_over();
    }
    assert_eq!(counts, [[None, None], [Some(1), None], [Some(2), Some(1)]]);
    assert!(rig.get().is_none());
    assert_eq!(
        rig.browse(MessageSet::Parked)[0].reason,
        Some(DeathReason::DeliveryLimit)
    );
    assert!(matches!(
        rig.operate(QueueOperation::Unpark {
            positions: vec![1, 2]
        }),
        Some(QueueResponse::MessageCount(1))
    ));
    rig.fail_over();
    assert_eq!(header(&rig.get().unwrap().record, "x-delivery-count"), None);
}

#[test]
fn unroutable_dead_letter_is_parked_and_unparking_restarts_ttl() {
    for mut rig in Rig::each_kind(&with_dead_letter_exchange()) {
        rig.publish([1, 2].map(|n| plain(n).with_ttl(50)));
        rig.advance(51);
        rig.forward(DeadLetterOutcome::Unroutable);
        assert_eq!(rig.stats().1.parked, 2);
        rig.operate(QueueOperation::Remove {
            set: MessageSet::Parked,
            positions: vec![1],
        });
        rig.operate(QueueOperation::Unpark {
            positions: vec![1, 2],
        });
        rig.fail_over();
        assert_eq!((rig.ready(), rig.stats().1.parked), (vec![2], 0));
    }
}

#[test]
fn delayed_messages_are_delivered_in_due_order() {
    for mut rig in Rig::each_kind(&QueueSettings {
        message_ttl_ms: Some(250),
        ..QueueSettings::default()
    }) {
        rig.publish([
            plain(1).with_header("x-delay", 300),
            plain(2).with_header("x-delivery-delay", "200"),
        ]);
        rig.fail_over();
        rig.advance(195);
        assert_eq!((rig.ready(), rig.stats().1.delayed), (vec![], 2));
        rig.advance(101);
        rig.consume(1, 0, 0);
        assert_eq!(header(&rig.received[1].record, "x-delay"), Some(-300));
        assert_eq!(rig.delivered(), [(1, 2), (1, 1)]);
    }
}

#[test]
fn retry_delay_grows_with_each_failure() {
    for (multiplier_thousandths, delays) in [(None, [100, 200, 300]), (Some(2500), [100, 250, 600])]
    {
        let retry = DelayedRetry {
            after_failure: true,
            after_return: false,
            min_ms: 100,
            max_ms: 600,
            multiplier_thousandths,
        };
        let mut rig = Rig::replicated(QueueSettings {
            retry: Some(retry),
            ..quorum()
        });
        rig.publish([plain(1)]);
        for delay in delays {
            let got = rig.get().unwrap();
            rig.settle(&got, Settlement::Fail);
            rig.fail_over();
            rig.advance(delay - 5);
            assert!(rig.get().is_none());
            rig.advance(1);
        }
        let got = rig.get().unwrap();
        rig.settle(&got, Settlement::Requeue);
        assert_eq!(rig.ready(), [1]);
    }
}

#[test]
fn quorum_queue_delivers_requeued_messages_before_priorities() {
    let mut rig = Rig::replicated(quorum());
    let with_priority = |priority: u8| TestMessage {
        priority: Some(priority),
        ..plain(priority.into())
    };
    rig.publish([with_priority(1)]);
    let low = rig.get().unwrap();
    rig.publish([
        with_priority(3),
        plain(4),
        with_priority(31),
        with_priority(200),
        with_priority(5),
    ]);
    rig.settle(&low, Settlement::Requeue);
    for _ in 0..2 {
        assert_eq!(rig.ready(), [1, 31, 200, 5, 4, 3]);
        rig.fail_over();
    }
}

#[test]
fn higher_priority_consumers_are_served_until_full() {
    let mut rig = Rig::in_memory(QueueSettings::default());
    for (consumer, priority) in [(1, 0), (2, 5), (3, 5)] {
        rig.consume(consumer, 2, priority);
    }
    rig.publish((1..=5).map(plain));
    assert_eq!(rig.delivered(), [(2, 1), (3, 2), (2, 3), (3, 4), (1, 5)]);
}

#[test]
fn single_active_consumer_survives_failover_and_yields_when_drained() {
    let mut rig = Rig::replicated(QueueSettings {
        single_active_consumer: true,
        ..quorum()
    });
    rig.consume(2, 0, 0);
    rig.consume(1, 0, 0);
    rig.elect();
    rig.reattach(1, Some(0), &[]);
    rig.reattach(2, Some(0), &[]);
    rig.finish_recovery();
    rig.publish([1, 2].map(plain));
    let unacked = rig.received.clone();
    rig.consume(3, 0, 9);
    rig.publish([plain(3)]);
    assert_eq!(rig.delivered(), [(2, 1), (2, 2)]);
    unacked
        .iter()
        .for_each(|got| rig.settle(got, Settlement::Accept));
    assert_eq!(rig.delivered(), [(3, 3)]);
    assert!(matches!(
        rig.other_events.last(),
        Some(ToSession::Activity {
            consumer: 3,
            active: true
        })
    ));
    rig.release(3);
    assert_eq!(rig.delivered(), [(1, 3)]);
}

#[test]
fn consumer_timeout_cancels_and_requeues_overdue_messages() {
    for mut rig in Rig::each_kind(&QueueSettings {
        consumer_timeout_ms: Some(1000),
        ..QueueSettings::default()
    }) {
        rig.consume(1, 0, 0);
        for n in [1, 2] {
            rig.publish([plain(n)]);
            rig.advance(500);
        }
        assert!(rig.other_events.is_empty());
        rig.advance(1);
        assert!(
            matches!(&rig.other_events[..], [ToSession::TimedOut { consumer: 1, positions, .. }] if *positions == [1])
        );
        let (counts, _) = rig.stats();
        assert_eq!((counts.ready, counts.unacked, counts.consumers), (1, 1, 0));
    }
}

#[test]
fn unused_queue_expires_after_dead_letters_are_confirmed() {
    for mut rig in Rig::each_kind(&QueueSettings {
        expires_ms: Some(100),
        ..with_dead_letter_exchange()
    }) {
        rig.consume(1, 0, 0);
        rig.advance(500);
        rig.release(1);
        rig.advance(100);
        rig.request(QueueRequestKind::Count);
        rig.advance(90);
        rig.publish([plain(1).with_ttl(5)]);
        rig.advance(50);
        assert!(rig.out.deletions.is_empty());
        assert_eq!(
            (
                rig.forward(DeadLetterOutcome::Confirmed).len(),
                rig.out.deletions.len()
            ),
            (1, 1)
        );
    }
}

#[test]
fn paused_queue_accepts_publishes_without_delivering() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.operate(QueueOperation::Pause(true));
        rig.fail_over();
        rig.consume(1, 0, 0);
        rig.publish([plain(1)]);
        assert!(rig.get().is_none() && rig.received.is_empty());
        rig.operate(QueueOperation::Pause(false));
        assert_eq!(rig.delivered(), [(1, 1)]);
    }
}

#[test]
fn replicated_queue_without_consumers_keeps_no_records_in_memory() {
    let mut rig = Rig::replicated(QueueSettings {
        message_ttl_ms: Some(60_000),
        ..QueueSettings::default()
    });
    rig.publish((0..1000).map(plain));
    rig.advance(1000);
    assert_eq!(
        (rig.leader.memory().reclaimable, rig.stats().0.ready),
        (0, 1000)
    );
}

#[test]
fn quorum_queue_keeps_order_when_upgrade_enables_priorities() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.apply_old_entry([plain(1), plain(2)], None, |_| ());
    rig.elect();
    rig.finish_recovery();
    let first = rig.get().unwrap();
    rig.set_settings(quorum());
    rig.publish([plain(3)]);
    rig.settle(&first, Settlement::Requeue);
    assert_eq!(rig.ready(), [1, 2, 3]);
}

#[test]
fn deleted_queue_sends_unlogged_dead_letters() {
    let mut rig = Rig::replicated(with_dead_letter_exchange());
    rig.publish([1, 2].map(plain));
    for is_stalled in [false, true] {
        let got = rig.get().unwrap();
        rig.is_stalled = is_stalled;
        rig.settle(&got, Settlement::Discard);
    }
    rig.act(|leader, step| leader.queue_deleted(super::harness::QUEUE, step));
    assert_eq!(
        rig.forward(DeadLetterOutcome::Confirmed),
        [1, 2].map(|n| (n, DeathReason::Rejected))
    );
}

#[test]
fn queue_deleted_before_its_refresh_sends_inherited_dead_letters() {
    for is_rejected in [false, true] {
        let mut rig = Rig::replicated(with_dead_letter_exchange());
        rig.publish([1, 2].map(plain));
        if is_rejected {
            let got = rig.get().unwrap();
            rig.settle(&got, Settlement::Discard);
        }
        rig.advance(1000);
        rig.elect_with(|leader, step| leader.open_queues_with_dead_letters(step));
        assert_eq!(rig.leader.serves(super::harness::QUEUE), is_rejected);
        rig.act(|leader, step| leader.queue_deleted(super::harness::QUEUE, step));
        assert_eq!(
            rig.forward(DeadLetterOutcome::Confirmed),
            Vec::from_iter(is_rejected.then_some((1, DeathReason::Rejected)))
        );
    }
}

#[test]
fn delayed_messages_count_for_byte_limit_and_if_empty() {
    for mut rig in Rig::each_kind(&QueueSettings {
        bytes_max: Some(5),
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    }) {
        let mut publish = |n| rig.publish([plain(n).with_header("x-delay", 100)]);
        assert_eq!(
            [111, 222, 33].map(&mut publish),
            [vec![], vec![0], vec![]].map(Some)
        );
        let response = rig.request(QueueRequestKind::Delete {
            if_unused: false,
            if_empty: true,
            user: String::new(),
            peer: String::new(),
        });
        assert!(matches!(
            response,
            Some(QueueResponse::Refused { code: 406, .. })
        ));
        rig.advance(101);
        rig.get();
        assert_eq!(rig.publish([plain(444)]), Some(vec![]));
    }
}

#[test]
fn delayed_message_with_zero_ttl_reaches_waiting_consumer() {
    for mut rig in Rig::each_kind(&with_dead_letter_exchange()) {
        rig.consume(1, 1, 0);
        rig.publish([1, 2].map(|n| plain(n).with_ttl(0).with_header("x-delay", 100)));
        rig.advance(101);
        assert_eq!(rig.delivered(), [(1, 1)]);
        assert_eq!(
            rig.forward(DeadLetterOutcome::Confirmed),
            [(2, DeathReason::Expired)]
        );
    }
}

#[test]
fn undelayed_requeues_do_not_increase_retry_delay() {
    let retry = DelayedRetry {
        after_failure: true,
        after_return: false,
        min_ms: 100,
        max_ms: u64::MAX,
        multiplier_thousandths: Some(2000),
    };
    assert_eq!([retry.delay_ms(1, 6), retry.delay_ms(2, 7)], [100, 200]);
}

#[test]
fn unacked_delayed_message_does_not_count_for_limit_after_failover() {
    let mut rig = Rig::replicated(QueueSettings {
        bytes_max: Some(3),
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    });
    rig.publish([plain(111).with_header("x-delay", 100)]);
    rig.advance(101);
    let got = rig.get().unwrap();
    rig.elect();
    rig.reattach(got.consumer, None, &[got.position]);
    rig.finish_recovery();
    assert_eq!(rig.publish([plain(222)]), Some(vec![]));
}
