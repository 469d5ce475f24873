//! Tests turns and priorities among consumers with different kinds of prefetch.

use super::links::TestLink;
use crate::leader::tests::harness::{Rig, prefetch};
use crate::protocol::ControlAction::{GrantPermits, Reserved, SetNeedsPermits};
use crate::protocol::{QueueRequestKind, ToSession};
use crate::testing::plain;
use warren_model::queue_settings::Overflow;
use warren_model::{FeatureLevel, QueueSettings, Subscription};

fn consume_shared(rig: &mut Rig, consumer: u32) {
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
fn rigs(settings: &QueueSettings) -> [Rig; 2] {
    Rig::both(settings).map(|mut rig| {
        consume_shared(&mut rig, 1);
        consume_shared(&mut rig, 2);
        rig.consume(3, 0, 0);
        rig
    })
}

/// Answers for sessions that have room, the latest question first.
fn answer_all(rig: &mut Rig) {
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
    for mut rig in Rig::both(&QueueSettings::default()) {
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
    for (message_ttl_ms, wait_ms) in [(None, 500), (Some(300), 200)] {
        for mut rig in rigs(&QueueSettings {
            message_ttl_ms,
            ..QueueSettings::default()
        }) {
            rig.publish([plain(1)]);
            rig.advance(wait_ms - 10);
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

#[test]
fn no_message_is_lost_by_waiting_for_a_turn() {
    for (message_ttl_ms, length_max, overflow) in [
        (Some(0), None, Overflow::DropHead),
        (None, Some(2), Overflow::DropHead),
        (None, Some(2), Overflow::RejectPublish),
    ] {
        for mut rig in rigs(&QueueSettings {
            message_ttl_ms,
            length_max,
            overflow,
            ..QueueSettings::default()
        }) {
            assert_eq!(rig.publish((0..9).map(plain)), Some(vec![]));
            assert_eq!(receivers(&mut rig), [3; 9]);
        }
    }
}

#[test]
fn sessions_of_earlier_releases_get_no_offer() {
    for mut rig in Rig::both(&QueueSettings::default()) {
        rig.now.level = FeatureLevel(9);
        consume_shared(&mut rig, 1);
        rig.publish([plain(1)]);
        assert!(matches!(
            rig.other_events[..],
            [ToSession::RequestPermits { .. }]
        ));
        answer_all(&mut rig);
        assert_eq!(receivers(&mut rig), [1]);
    }
}
