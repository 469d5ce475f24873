//! Tests of the delivery rate.

use super::links::TestLink;
use super::turns::{answer_all, consume_shared};
use crate::leader::tests::harness::{GETTER, Rig};
use crate::protocol::ControlAction::GrantPermits;
use crate::protocol::{QueueRequestKind, ToSession};
use crate::testing::plain;
use warren_model::delivery_rate::DeliveryRate;
use warren_model::group_by::GroupBy;
use warren_model::queue_settings::Overflow;
use warren_model::{QueueSettings, Settlement};

fn limited(rate: &str, burst: u32) -> QueueSettings {
    QueueSettings {
        delivery_rate: Some(DeliveryRate::parse(rate).unwrap().with_burst(burst)),
        ..QueueSettings::default()
    }
}

/// Returns the number of deliveries since the last call, after `ms` more milliseconds.
fn delivered_after(rig: &mut Rig, ms: u64) -> usize {
    rig.advance(ms);
    rig.delivered().len()
}

#[test]
fn backlog_is_delivered_at_the_rate_after_one_burst() {
    let grouped = QueueSettings {
        group_by: GroupBy::parse(b"header:none"),
        ..limited("100", 5)
    };
    for settings in [limited("100", 5), grouped] {
        for mut rig in Rig::each_kind(&settings) {
            rig.publish((0..200).map(plain));
            rig.advance(60_000);
            rig.consume(1, 0, 0);
            rig.consume(2, 0, 0);
            assert_eq!(delivered_after(&mut rig, 9), 5);
            assert_eq!(delivered_after(&mut rig, 991), 100);
            assert!(rig.stats().1.is_throttled);
            assert_eq!(delivered_after(&mut rig, 1000), 95);
            assert!(!rig.stats().1.is_throttled);
        }
    }
}

#[test]
fn rate_above_the_timers_resolution_is_reached_without_a_burst() {
    for mut rig in Rig::unpaged(&limited("10000", 1)) {
        rig.publish((0..600).map(plain));
        rig.consume(1, 0, 0);
        assert_eq!(delivered_after(&mut rig, 50), 501);
    }
}

#[test]
fn late_timer_is_forgiven_for_20_ms() {
    let mut rig = Rig::in_memory(limited("1000", 1));
    rig.publish((0..100).map(plain));
    rig.consume(1, 0, 0);
    rig.delivered();
    rig.now.monotonic += std::time::Duration::from_millis(50);
    rig.now.wall_ms += 50;
    rig.act(|_, _| ());
    assert_eq!(rig.delivered().len(), 21);
}

#[test]
fn gets_and_redeliveries_take_tokens_of_a_queue_that_closes_between_them() {
    for mut rig in Rig::unpaged(&limited("1/m", 2)) {
        rig.env.is_warm = true;
        rig.publish((1..=5).map(plain));
        let (consumer, count) = (GETTER, 5);
        rig.request(QueueRequestKind::GetMany { consumer, count });
        assert_eq!(rig.delivered().len(), 2);
        rig.release(GETTER);
        rig.advance(59_999);
        assert_eq!(rig.leader.closed.len(), 1);
        assert!(rig.get().is_none());
        rig.advance(1);
        assert!(rig.get().is_some_and(|got| got.redelivered));
        assert!(rig.get().is_none());
    }
}

#[test]
fn new_leader_starts_without_tokens_unless_the_queue_never_delivered() {
    let mut rig = Rig::replicated(limited("1", 3));
    rig.publish((0..9).map(plain));
    rig.fail_over();
    rig.consume(1, 0, 0);
    assert_eq!(rig.delivered().len(), 3);
    for hands_over in [false, true] {
        if hands_over {
            rig.act(|leader, step| leader.hand_over(step));
        }
        rig.fail_over();
        rig.consume(1, 0, 0);
        assert_eq!(delivered_after(&mut rig, 999), 0);
        assert_eq!(delivered_after(&mut rig, 1), 1);
    }
}

#[test]
fn change_of_the_rate_keeps_the_tokens() {
    for mut rig in Rig::unpaged(&limited("1/h", 1)) {
        rig.publish((0..20).map(plain));
        rig.consume(1, 0, 0);
        assert_eq!(delivered_after(&mut rig, 1_800_000), 1);
        rig.set_settings(limited("10", 5));
        assert_eq!(delivered_after(&mut rig, 49), 0);
        assert_eq!(delivered_after(&mut rig, 101), 2);
        rig.set_settings(QueueSettings::default());
        assert_eq!(rig.delivered().len(), 17);
    }
}

#[test]
fn early_deliveries_take_tokens() {
    let mut rig = Rig::replicated(limited("1", 3));
    rig.is_unawaited = true;
    rig.consume(1, 0, 0);
    rig.publish([plain(0)]);
    rig.flush();
    assert_eq!(rig.delivered().len(), 1);
    rig.is_stalled = true;
    rig.publish((1..9).map(plain));
    assert_eq!(rig.delivered().len(), 2);
}

#[test]
fn shared_prefetch_is_offered_only_the_tokens() {
    for mut rig in Rig::unpaged(&limited("10", 1)) {
        consume_shared(&mut rig, 1);
        consume_shared(&mut rig, 2);
        rig.publish((0..9).map(plain));
        let events = std::mem::take(&mut rig.other_events);
        assert!(matches!(
            events[..],
            [ToSession::Offer {
                consumer: 1,
                count: 1
            }]
        ));
        rig.control(1, GrantPermits(3));
        let events = std::mem::take(&mut rig.other_events);
        assert!(matches!(
            events[..],
            [ToSession::ReturnPermits { unused: 2, .. }]
        ));
        // Each answer takes 10 ms, which delays no later token.
        rig.advance(10);
        for _ in 0..4 {
            rig.advance(100);
            answer_all(&mut rig);
        }
        assert_eq!(rig.delivered(), [(1, 0), (2, 1), (1, 2), (2, 3), (1, 4)]);
    }
}

#[test]
fn drain_ends_without_a_token() {
    for mut rig in Rig::unpaged(&limited("1", 2)) {
        rig.publish((0..5).map(plain));
        let mut link = TestLink::new(&mut rig, 1, 0);
        link.flow(&mut rig, 5, true);
        assert_eq!((rig.delivered().len(), link.report(&mut rig)), (2, Some(3)));
    }
}

#[test]
fn limits_and_ttls_apply_to_messages_without_a_token() {
    let full = QueueSettings {
        length_max: Some(1),
        overflow: Overflow::RejectPublish,
        ..limited("1", 2)
    };
    for mut rig in Rig::unpaged(&full) {
        rig.consume(1, 0, 0);
        assert_eq!(rig.publish((0..4).map(plain)), Some(vec![3]));
        assert_eq!(rig.ready(), [2]);
        let gauges = rig.stats().1;
        assert_eq!((gauges.is_full, gauges.refused), (true, 1));
        rig.advance(1000);
        assert!(!rig.stats().1.is_full);
    }
    for mut rig in Rig::unpaged(&limited("1", 2)) {
        rig.consume(1, 0, 0);
        rig.publish((0..4).map(|number| plain(number).with_ttl(0)));
        assert_eq!((delivered_after(&mut rig, 5000), rig.ready()), (2, vec![]));
    }
}

#[test]
fn wait_for_a_token_does_not_lower_the_consumer_capacity() {
    let mut rig = Rig::in_memory(limited("1", 1));
    rig.keeps_active = true;
    rig.publish((0..9).map(plain));
    rig.consume(1, 1, 0);
    for _ in 0..4 {
        rig.stats();
        rig.publish([plain(9)]);
        rig.advance(900);
        let got = rig.received.pop().unwrap();
        rig.settle(&got, Settlement::Accept);
        rig.advance(100);
    }
    assert_eq!(rig.stats().1.capacity_permille, Some(1000));
}

#[test]
fn queue_is_throttled_only_while_a_client_lacks_a_token() {
    let mut rig = Rig::in_memory(limited("1/h", 1));
    rig.publish((0..9).map(plain));
    rig.consume(1, 1, 0);
    assert!(!rig.stats().1.is_throttled);
    assert!(rig.get().is_none());
    rig.advance(3_600_000);
    assert!(rig.stats().1.is_throttled);
    rig.advance(1000);
    assert!(!rig.stats().1.is_throttled);
}

#[test]
fn slow_permits_cost_only_the_time_beyond_the_forgiven_lateness() {
    let mut rig = Rig::in_memory(limited("1000", 1));
    consume_shared(&mut rig, 1);
    rig.publish((0..99).map(plain));
    for expected in [1, 20] {
        let Some(ToSession::Offer { count, .. }) = rig.other_events.pop() else {
            panic!("expected an offer")
        };
        rig.advance(25);
        rig.control(1, GrantPermits(count));
        assert_eq!(rig.delivered().len(), expected);
    }
}

#[test]
fn oversized_message_does_not_make_an_empty_queue_full() {
    let mut rig = Rig::in_memory(QueueSettings {
        bytes_max: Some(3),
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    });
    for (number, is_full) in [(1000, false), (10, false), (11, true)] {
        rig.publish([plain(number)]);
        assert_eq!(rig.stats().1.is_full, is_full, "{number}");
    }
}
