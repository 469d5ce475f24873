//! Tests turns and priorities among consumers with different kinds of prefetch.

use super::links::TestLink;
use crate::leader::tests::harness::{Rig, prefetch};
use crate::protocol::ControlAction::{GrantPermits, Reserved, SetNeedsPermits};
use crate::protocol::{QueueRequestKind, ToSession};
use crate::testing::plain;
use warren_model::queue_settings::Overflow;
use warren_model::{QueueSettings, Subscription};

pub(super) fn consume_shared(rig: &mut Rig, consumer: u32) {
    let subscription = Subscription {
        needs_permits: true,
        ..prefetch(0)
    };
    rig.request(QueueRequestKind::Consume {
        consumer,
        subscription,
        tag: Vec::new(),
    });
}

/// Consumers 1 and 2 need permits, and consumer 3 does not.
fn rigs(settings: &QueueSettings) -> [Rig; 3] {
    Rig::each_kind(settings).map(|mut rig| {
        consume_shared(&mut rig, 1);
        consume_shared(&mut rig, 2);
        rig.consume(3, 0, 0);
        rig
    })
}

/// Answers for sessions that have room, the latest question first.
pub(super) fn answer_all(rig: &mut Rig) {
    while let Some(event) = rig.other_events.pop() {
        if let ToSession::Offer { consumer, count } = event {
            rig.control(consumer, GrantPermits(count));
        } else if let ToSession::RequestPermits { consumer } = event {
            rig.control(consumer, GrantPermits(100));
        } else if let ToSession::Reserve {
            consumer,
            bytes: bytes @ 1..,
        } = event
        {
            rig.control(consumer, Reserved(bytes));
        }
    }
}

fn receivers(rig: &mut Rig) -> Vec<u32> {
    rig.received.sort_by_key(|got| got.number);
    rig.received.drain(..).map(|got| got.consumer).collect()
}

#[test]
fn all_kinds_of_consumers_take_turns() {
    for (burst, unreserved_bytes_max) in [(1, None), (3, None), (30, None), (1, Some(2))] {
        for mut rig in rigs(&QueueSettings::default()) {
            rig.env.unreserved_bytes_max = unreserved_bytes_max;
            rig.consume(4, 10, 0);
            TestLink::new(&mut rig, 5, 10);
            for first in (100..130).step_by(burst) {
                rig.publish((first..).take(burst).map(plain));
                answer_all(&mut rig);
            }
            assert_eq!(receivers(&mut rig), [1, 2, 3, 4, 5].repeat(6), "{burst}");
        }
    }
}

#[test]
fn burst_of_large_messages_follows_turns_and_priorities() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.env.unreserved_bytes_max = Some(2);
        rig.consume(4, 0, 0);
        rig.consume(5, 0, -1);
        rig.publish((100..124).map(plain));
        answer_all(&mut rig);
        let mut receivers = receivers(&mut rig);
        receivers.sort_unstable();
        assert_eq!(receivers, [[1; 6], [2; 6], [3; 6], [4; 6]].concat());
    }
}

#[test]
fn burst_takes_one_round_trip() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.publish((0..7).map(plain));
        rig.control(2, GrantPermits(2));
        rig.control(1, GrantPermits(3));
        assert_eq!(receivers(&mut rig), [1, 2, 3, 1, 2, 3, 1]);
        assert!(matches!(
            rig.other_events[..],
            [
                ToSession::Offer {
                    consumer: 1,
                    count: 3
                },
                ToSession::Offer {
                    consumer: 2,
                    count: 2
                }
            ]
        ));
    }
}

#[test]
fn lower_priority_receives_only_while_the_channel_is_full() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.consume(1, 0, -1);
        consume_shared(&mut rig, 2);
        rig.publish((0..3).map(plain));
        rig.control(2, GrantPermits(2));
        rig.publish([plain(3)]);
        rig.control(2, GrantPermits(0));
        assert_eq!(receivers(&mut rig), [2, 2, 1, 1]);
        rig.control(2, GrantPermits(1));
        rig.publish([plain(4)]);
        rig.control(2, GrantPermits(1));
        assert_eq!(receivers(&mut rig), [2]);
    }
}

#[test]
fn turn_passes_full_and_departed_consumers() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.publish([plain(1)]);
        rig.control(1, GrantPermits(0));
        assert!(matches!(
            rig.other_events[1],
            ToSession::RequestPermits { consumer: 1 }
        ));
        rig.release(2);
        rig.publish([plain(2)]);
        assert_eq!(receivers(&mut rig), [3, 3]);
        rig.control(1, SetNeedsPermits(false));
        rig.publish([3, 4].map(plain));
        assert_eq!(receivers(&mut rig), [3, 1]);
    }
}

#[test]
fn unresponsive_consumers_delay_the_queue_once() {
    for message_ttl_ms in [None, Some(0), Some(300)] {
        for mut rig in rigs(&QueueSettings {
            message_ttl_ms,
            ..QueueSettings::default()
        }) {
            rig.publish([plain(1)]);
            rig.advance(490);
            assert_eq!(rig.delivered(), []);
            rig.advance(20);
            rig.publish([plain(2)]);
            assert_eq!(receivers(&mut rig), [3, 3]);
            answer_all(&mut rig);
            rig.publish((3..6).map(plain));
            answer_all(&mut rig);
            assert_eq!(receivers(&mut rig), [3, 2, 1]);
        }
    }
}

#[test]
fn permits_are_returned_when_their_messages_are_gone() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.publish([1, 2].map(plain));
        rig.control(2, GrantPermits(1));
        assert!(rig.get().is_some() && rig.get().is_some());
        assert!(matches!(
            rig.other_events[2..],
            [ToSession::ReturnPermits {
                consumer: 2,
                unused: 1
            }]
        ));
    }
}

/// Returns settings under which at most two messages can wait for long.
fn dropping_settings() -> [QueueSettings; 6] {
    let adjustments: [fn(&mut QueueSettings); 6] = [
        |s| s.message_ttl_ms = Some(0),
        |s| s.message_ttl_ms = Some(120),
        |s| (s.message_ttl_ms, s.exact_expiry) = (Some(0), true),
        |s| s.length_max = Some(0),
        |s| s.length_max = Some(2),
        |s| s.bytes_max = Some(0),
    ];
    adjustments.map(|adjust| {
        let mut settings = QueueSettings::default();
        adjust(&mut settings);
        settings
    })
}

/// Consumers 1 to 3 need permits.
fn shared_rigs(settings: &QueueSettings) -> [Rig; 3] {
    Rig::each_kind(settings).map(|mut rig| {
        for consumer in 1..=3 {
            consume_shared(&mut rig, consumer);
        }
        rig
    })
}

#[test]
fn ttls_and_length_limits_wait_for_turns() {
    for settings in dropping_settings() {
        for mut rig in rigs(&settings).into_iter().chain(shared_rigs(&settings)) {
            for burst in [0..10, 10..24] {
                rig.publish(burst.map(plain));
                rig.advance(200);
            }
            answer_all(&mut rig);
            assert_eq!(receivers(&mut rig), [1, 2, 3].repeat(8), "{settings:?}");
        }
    }
}

#[test]
fn ttls_and_length_limits_apply_once_the_channel_is_full() {
    for settings in dropping_settings() {
        for mut rig in Rig::each_kind(&settings) {
            consume_shared(&mut rig, 1);
            rig.publish((0..9).map(plain));
            rig.advance(200);
            rig.control(1, GrantPermits(1));
            rig.control(1, GrantPermits(0));
            assert_eq!(rig.delivered(), [(1, 0)]);
            assert_eq!(rig.stats().0.ready, settings.length_max.unwrap_or(0));
        }
    }
}

#[test]
fn ttls_and_length_limits_apply_if_no_session_answers() {
    for settings in dropping_settings() {
        for mut rig in shared_rigs(&settings) {
            rig.publish((0..9).map(plain));
            rig.advance(510);
            rig.advance(60);
            assert_eq!(rig.stats().0.ready, settings.length_max.unwrap_or(0));
        }
    }
}

#[test]
fn message_outlives_the_turn_of_an_unresponsive_consumer() {
    for mut rig in dropping_settings().iter().flat_map(shared_rigs) {
        rig.publish([plain(1)]);
        rig.advance(510);
        rig.control(3, GrantPermits(1));
        assert_eq!(receivers(&mut rig), [3]);
    }
}

#[test]
fn slow_commit_expires_no_message_that_a_consumer_has_room_for() {
    let mut rig = Rig::replicated(QueueSettings::default());
    consume_shared(&mut rig, 1);
    rig.is_stalled = true;
    rig.publish([plain(1).with_ttl(0)]);
    rig.advance(200);
    rig.commit_all();
    answer_all(&mut rig);
    assert_eq!(rig.delivered(), [(1, 1)]);
}

#[test]
fn offer_does_not_revive_a_message_that_expired_in_a_backlog() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish([plain(1), plain(2).with_ttl(100), plain(3)]);
        rig.advance(110);
        consume_shared(&mut rig, 1);
        answer_all(&mut rig);
        assert_eq!(rig.delivered(), [(1, 1), (1, 3)]);
    }
}

#[test]
fn no_publish_is_refused_by_waiting_for_a_turn() {
    for mut rig in rigs(&QueueSettings {
        length_max: Some(2),
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    }) {
        assert_eq!(rig.publish((0..9).map(plain)), Some(vec![]));
        assert_eq!(receivers(&mut rig), [3; 9]);
    }
}

/// Grants each offer once, and asserts that the queue makes no further one.
fn assert_offers_end(rig: &mut Rig) {
    for event in std::mem::take(&mut rig.other_events) {
        if let ToSession::Offer { consumer, count } = event {
            rig.control(consumer, GrantPermits(count));
        }
    }
    let is_offer = |event: &&ToSession| matches!(event, ToSession::Offer { .. });
    assert_eq!(rig.other_events.iter().filter(is_offer).count(), 0);
    assert_eq!(rig.delivered(), []);
}

#[test]
fn unreadable_message_is_not_offered_until_its_retry() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    rig.move_to_store();
    rig.fail_over();
    rig.env.is_corrupt = true;
    consume_shared(&mut rig, 1);
    assert_offers_end(&mut rig);
    rig.env.is_corrupt = false;
    rig.advance(1_000);
    answer_all(&mut rig);
    assert_eq!(rig.delivered(), [(1, 1)]);
}

#[test]
fn expired_message_is_not_offered_while_the_table_is_stale() {
    for mut rig in Rig::each_kind(&QueueSettings {
        message_ttl_ms: Some(1_000),
        ..QueueSettings::default()
    }) {
        rig.publish([plain(1)]);
        rig.now.table_is_current = false;
        rig.advance(5_000);
        rig.publish([plain(2)]);
        consume_shared(&mut rig, 1);
        assert_offers_end(&mut rig);
        rig.now.table_is_current = true;
        rig.advance(100);
        answer_all(&mut rig);
        assert_eq!(rig.delivered(), [(1, 2)]);
    }
}
