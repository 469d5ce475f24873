//! Message groups: one test for each rule of delivery, failover and the limits.

use crate::leader::tests::harness::*;
use crate::protocol::*;
use crate::stats::{GroupStats, QueueSelection};
use crate::testing::{TestMessage, plain};
use crate::{CacheLimit, DeadLetterOutcome, HeldMessages};
use warren_model::group_by::GroupBy;
use warren_model::queue_settings::{DeadLetterTarget, DelayedRetry, Overflow};
use warren_model::{ConsumerId, QueueSettings, Settlement, Subscription};

const NONE: [u64; 0] = [];
pub(super) const RETRY: DelayedRetry = DelayedRetry {
    after_failure: true,
    after_return: false,
    min_ms: 100,
    max_ms: 100,
    multiplier_thousandths: None,
};

pub(super) fn grouped() -> QueueSettings {
    QueueSettings {
        group_by: GroupBy::parse(b"header:g"),
        ..QueueSettings::default()
    }
}

fn keyed(number: u64, key: u64) -> TestMessage {
    plain(number).with_header("g", key as i32)
}

/// Returns a message whose tens are its key. Those below 10 have none.
fn message(number: u64) -> TestMessage {
    if number < 10 {
        plain(number)
    } else {
        keyed(number, number / 10)
    }
}

impl Rig {
    /// Returns the numbers of the messages that consumers have received and not settled.
    fn held(&self) -> Vec<u64> {
        self.received.iter().map(|got| got.number).collect()
    }

    fn settle_held(&mut self, number: u64, settlement: Settlement) {
        let at = self.held().iter().position(|held| *held == number).unwrap();
        let got = self.received.remove(at);
        self.settle(&got, settlement);
    }

    fn consume_with_permits(&mut self) {
        let subscription = Subscription {
            needs_permits: true,
            ..prefetch(0)
        };
        self.request(QueueRequestKind::Consume {
            consumer: 1,
            subscription,
            tag: Vec::new(),
        });
    }

    fn grant_permit(&mut self) {
        let consumer = ConsumerId {
            session: SESSION,
            number: 1,
        };
        let grant = ConsumerControl {
            consumer,
            queue: QUEUE,
            action: ControlAction::GrantPermits(1),
        };
        self.act(|leader, step| leader.handle_control(&grant, step));
    }

    fn blocked_groups(&mut self) -> BlockedGroups {
        let Some(QueueResponse::Groups(groups)) =
            self.operate(QueueOperation::Groups { count: u32::MAX })
        else {
            panic!("expected a list of groups")
        };
        *groups
    }

    fn is_notable(&mut self) -> bool {
        let (counts, stats) = self
            .act(|leader, step| leader.queue_stats(QUEUE, step))
            .unwrap();
        QueueSelection::Notable.includes(&counts, &stats)
            && self.leader.select_queues(QueueSelection::Notable) == [QUEUE]
    }
}

#[test]
fn group_has_one_unacked_message_and_blocks_no_other() {
    for mut rig in Rig::each_kind(&grouped()) {
        rig.publish([10, 11, 1, 20].map(message));
        rig.consume(1, 0, 0);
        rig.publish([21, 2, 30, 12].map(message));
        assert_eq!(rig.held(), [10, 1, 20, 2, 30]);
        assert_eq!(rig.ready(), [11, 21, 12]);
        // No time passes, so the settlements must be proposed urgently.
        rig.accept_received();
        assert_eq!(rig.held(), [11, 21]);
    }
}

#[test]
fn settlement_without_successor_shares_a_later_entry() {
    let mut rig = Rig::replicated(grouped());
    rig.consume(1, 0, 0);
    rig.publish([message(10)]);
    let entries = rig.env.log.len();
    rig.accept_received();
    assert_eq!(rig.env.log.len(), entries);
    rig.flush();
    assert_eq!(rig.leader.memory().required, 0);
}

#[test]
fn requeue_closed_channel_and_timeout_repeat_the_message() {
    for mut rig in Rig::each_kind(&QueueSettings {
        consumer_timeout_ms: Some(1000),
        ..grouped()
    }) {
        rig.consume(1, 0, 0);
        rig.publish([10, 11].map(message));
        rig.settle_held(10, Settlement::Requeue);
        rig.request(QueueRequestKind::Cancel { consumer: 1 });
        rig.consume(2, 0, 0);
        assert_eq!(rig.delivered(), [(1, 10)]);
        rig.release(1);
        rig.consume(3, 0, 0);
        rig.advance(1100);
        assert_eq!(rig.delivered(), [(2, 10), (3, 10)]);
    }
}

#[test]
fn delayed_message_blocks_only_its_group() {
    for mut rig in Rig::each_kind(&QueueSettings {
        retry: Some(RETRY),
        ..grouped()
    }) {
        rig.publish([message(20).with_header("x-delivery-delay", 200)]);
        rig.publish([10, 11, 21, 22, 30].map(message));
        rig.consume(1, 0, 0);
        rig.settle_held(10, Settlement::Fail);
        rig.advance(50);
        assert_eq!(rig.held(), [30]);
        let listed = rig.blocked_groups().groups.into_iter();
        let rows: Vec<_> = listed
            .map(|row| {
                (
                    row.key[0],
                    row.reason,
                    row.consumer.map(|id| id.number),
                    row.age_ms,
                    row.waiting,
                )
            })
            .collect();
        assert_eq!(
            rows,
            [
                (b'2', BlockReason::Delayed, None, 50, 2),
                (b'1', BlockReason::Delayed, None, 50, 1),
                (b'3', BlockReason::Unacked, Some(1), 50, 0),
            ]
        );
        rig.advance(200);
        assert_eq!(rig.held(), [30, 10, 20]);
    }
}

#[test]
fn dead_letter_releases_its_group_and_returned_one_follows_the_unacked() {
    for mut rig in Rig::each_kind(&QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        ..grouped()
    }) {
        rig.consume(1, 0, 0);
        rig.publish([10, 11, 12].map(message));
        rig.settle_held(10, Settlement::Discard);
        assert_eq!(rig.held(), [11], "the target need not have confirmed");
        rig.forward(DeadLetterOutcome::Unroutable);
        rig.operate(QueueOperation::Unpark { positions: vec![1] });
        for next in [11, 10, 12] {
            assert_eq!(rig.held(), [next]);
            rig.accept_received();
        }
    }
}

#[test]
fn get_skips_blocked_groups_and_waits_for_a_settlement_to_commit() {
    for mut rig in Rig::each_kind(&grouped()) {
        rig.publish((0..5000).map(|n| keyed(n, n / 4999)));
        let first = rig.get().unwrap();
        assert_eq!(rig.get().unwrap().number, 4999);
        let get = QueueRequestKind::Get {
            consumer: GETTER,
            no_ack: false,
        };
        assert!(matches!(
            rig.request(get.clone()),
            Some(QueueResponse::Empty)
        ));
        rig.is_stalled = true;
        rig.settle(&first, Settlement::Accept);
        rig.request(get);
        rig.is_stalled = false;
        rig.act(|_, _| ());
        assert_eq!(rig.held(), [1]);
    }
}

#[test]
fn browsing_and_no_ack_consumer_get_queue_order_whatever_the_priorities() {
    for mut rig in Rig::each_kind(&QueueSettings {
        quorum: true,
        ..grouped()
    }) {
        rig.publish((10..16).map(|n| TestMessage {
            priority: Some(n as u8),
            ..message(n)
        }));
        rig.publish(
            [(16, 5), (17, 900)].map(|(n, ms)| message(n).with_header("x-delivery-delay", ms)),
        );
        assert_eq!(rig.ready(), [10, 11, 12, 13, 14, 15]);
        rig.advance(10);
        assert_eq!(rig.ready(), [10, 11, 12, 13, 14, 15, 16]);
        let subscription = Subscription {
            no_ack: true,
            ..prefetch(0)
        };
        rig.request(QueueRequestKind::Consume {
            consumer: 1,
            subscription,
            tag: Vec::new(),
        });
        assert_eq!(rig.held(), [10, 11, 12, 13, 14, 15, 16]);
    }
}

#[test]
fn blocked_queue_requests_no_permits() {
    for mut rig in Rig::each_kind(&grouped()) {
        rig.consume_with_permits();
        rig.publish([10, 11].map(message));
        for number in [10, 11] {
            assert!(matches!(rig.other_events[..], [ToSession::Offer { .. }]));
            rig.other_events.clear();
            rig.grant_permit();
            rig.publish([message(number + 2)]);
            assert!(rig.other_events.is_empty());
            rig.settle_held(number, Settlement::Accept);
        }
    }
}

#[test]
fn waiting_messages_count_towards_the_length_limit() {
    for (overflow, kept) in [
        (Overflow::RejectPublish, [11, 12]),
        (Overflow::DropHead, [13, 14]),
    ] {
        for mut rig in Rig::each_kind(&QueueSettings {
            length_max: Some(2),
            overflow,
            ..grouped()
        }) {
            rig.consume(1, 0, 0);
            rig.publish((10..15).map(message));
            assert_eq!((rig.held(), rig.ready()), (vec![10], kept.to_vec()));
        }
    }
}

#[test]
fn ttl_of_zero_delivers_to_an_unblocked_group() {
    for mut rig in Rig::each_kind(&QueueSettings {
        message_ttl_ms: Some(0),
        ..grouped()
    }) {
        rig.consume(1, 0, 0);
        rig.publish([10, 11, 20].map(message));
        rig.settle_held(10, Settlement::Accept);
        rig.publish([message(12), message(30).with_header("x-delivery-delay", 50)]);
        rig.advance(51);
        assert_eq!(rig.held(), [20, 12, 30]);
    }
}

#[test]
fn expired_run_behind_a_blocked_head_takes_few_commits() {
    let mut rig = Rig::replicated(grouped());
    rig.consume(1, 0, 0);
    rig.publish([10, 11, 20].map(message));
    rig.publish(
        (100..300)
            .map(|n| keyed(n, 2).with_ttl(10))
            .chain([message(21)]),
    );
    rig.advance(20);
    let entries = rig.env.log.len();
    rig.settle_held(20, Settlement::Accept);
    assert_eq!(rig.held(), [10, 21]);
    assert!(rig.env.log.len() < entries + 5);
}

#[test]
fn constant_drops_do_not_starve_the_consumer() {
    for (length_max, message_ttl_ms) in [(Some(5), None), (None, Some(10))] {
        let mut rig = Rig::replicated(QueueSettings {
            length_max,
            message_ttl_ms,
            ..grouped()
        });
        rig.consume(1, 1, 0);
        rig.is_stalled = true;
        rig.publish([keyed(0, 1)]);
        rig.publish([keyed(1, 1)]);
        let mut delivered = 0;
        for round in 1..200 {
            rig.publish((0..4).map(|n| keyed(4 * round + n, 1)));
            rig.advance(1);
            rig.commit();
            rig.act(|_, _| ());
            if !rig.received.is_empty() {
                delivered += u64::from(round > 100);
                rig.accept_received();
            }
            assert!(rig.stats().0.ready < 80);
        }
        assert!(delivered >= 5, "{delivered} deliveries");
    }
}

#[test]
fn successor_waits_until_the_settlement_is_committed() {
    let mut rig = Rig::replicated(grouped());
    rig.consume(1, 0, 0);
    rig.publish([10, 11].map(message));
    rig.is_stalled = true;
    rig.accept_received();
    assert_eq!(rig.held(), NONE);
    rig.fail_over();
    rig.consume(2, 0, 0);
    assert_eq!(rig.held(), [10]);
}

#[test]
fn new_leader_blocks_the_groups_of_unacked_messages() {
    let mut rig = Rig::replicated(grouped());
    rig.consume(1, 1, 0);
    rig.publish([10, 11, 20].map(message));
    rig.act(|leader, step| leader.hand_over(step));
    rig.move_to_store();
    rig.elect();
    rig.reattach(1, Some(0), &[1]);
    rig.finish_recovery();
    assert_eq!(rig.held(), [10, 20]);
    assert!(!rig.received[1].redelivered);
}

#[test]
fn policy_change_waits_for_all_unacked_messages_of_a_group() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.consume(1, 2, 0);
        rig.publish([10, 11, 12, 13, 20].map(message));
        rig.set_settings(grouped());
        rig.consume(2, 0, 0);
        rig.settle_held(10, Settlement::Accept);
        assert_eq!(rig.held(), [11, 20]);
        rig.accept_received();
        assert_eq!(rig.held(), [12]);
        rig.set_settings(QueueSettings::default());
        assert_eq!(rig.held(), [12, 13]);
    }
}

#[test]
fn unreadable_message_stops_the_scan_until_it_is_quarantined() {
    let mut rig = Rig::replicated(grouped());
    rig.publish([10, 11].map(message));
    rig.env.is_corrupt = true;
    rig.consume(1, 0, 0);
    rig.env.is_corrupt = false;
    rig.publish([message(12)]);
    assert_eq!(rig.held(), NONE);
    rig.act(|leader, step| leader.quarantine(QUEUE, &[1].into(), HeldMessages::Keep, step));
    assert_eq!(rig.held(), [11]);
}

#[test]
fn skip_limit_follows_the_cache_limit() {
    for mut rig in Rig::each_kind(&grouped()) {
        rig.consume(1, 0, 0);
        rig.publish((0..20_000).map(|n| keyed(n, 1)));
        assert!(rig.leader.memory().reclaimable > 20_000 * 64);
        rig.act(|leader, _| {
            leader.set_cache_limit(CacheLimit::MIN);
            leader.reclaim_memory();
        });
        rig.publish([message(20)]);
        rig.act(|leader, _| leader.reclaim_memory());
        assert!(rig.leader.memory().reclaimable < 4000 * 100);
        let stats = GroupStats {
            blocked: 1,
            waiting: 3906,
            ungrouped: 0,
            grouped: 1,
            is_at_skip_limit: true,
        };
        assert_eq!(rig.blocked_groups().stats, stats);
        assert!(rig.is_notable());
        rig.leader.set_cache_limit(CacheLimit::MAX);
        rig.advance(1000);
        assert_eq!(rig.held(), [0, 20]);
        assert!(!rig.is_notable());
    }
}

#[test]
fn skipped_backlog_is_read_back_in_batches() {
    const COUNT: u64 = 20_000;
    for keys in [1, 100] {
        let mut rig = Rig::replicated(grouped());
        let mut random = warren_test_support::Rng::new(1);
        rig.leader
            .set_cache_limit(CacheLimit::MAX.lowered().lowered());
        // Every other message belongs to a group that stays blocked.
        let padded =
            |n| keyed(n, n % 2 * (1 + random.below(keys))).with_header("pad", &*"x".repeat(300));
        rig.publish((0..COUNT).map(padded));
        rig.move_to_store();
        rig.consume(1, 0, 0);
        rig.received.remove(0);
        let mut delivered = 0;
        while !rig.received.is_empty() {
            delivered += rig.received.len() as u64;
            rig.accept_received();
            assert!(rig.leader.memory().reclaimable < 4 << 20);
        }
        assert_eq!(delivered, COUNT / 2);
        let (reads, bytes) = (rig.reads, rig.env.read_bytes.get() as u64);
        assert!(
            reads < 800 && bytes < 3 * 350 * COUNT,
            "{keys} keys: {reads} reads, {bytes} bytes"
        );
    }
}

#[test]
fn listing_has_the_hundred_largest_groups_and_cuts_long_keys() {
    let mut rig = Rig::in_memory(grouped());
    rig.consume(1, 0, 0);
    for key in 0..120 {
        let long = format!("{}{key}", "k".repeat(255));
        rig.publish((0..=key).map(|n| plain(n).with_header("g", &*long)));
    }
    let listed = rig.blocked_groups();
    assert_eq!(listed.stats.blocked, 120);
    assert!(
        listed
            .groups
            .iter()
            .map(|row| row.waiting)
            .eq((20..120).rev())
    );
    assert!(
        listed
            .groups
            .iter()
            .all(|row| row.is_truncated && row.key.len() == 255)
    );
}

#[test]
fn closed_queue_remembers_that_its_messages_lack_keys() {
    for mut rig in Rig::each_kind(&grouped()) {
        for (number, lacks_keys) in [(1, true), (10, false), (2, false)] {
            rig.publish([message(number)]);
            let got = rig.get().unwrap();
            rig.settle(&got, Settlement::Accept);
            rig.advance(2000);
            assert!(rig.leader.closed.contains_key(&QUEUE));
            assert_eq!(rig.is_notable(), lacks_keys);
        }
    }
}

#[test]
fn constant_drops_do_not_starve_a_consumer_that_needs_permits() {
    let mut rig = Rig::replicated(QueueSettings {
        length_max: Some(5),
        ..grouped()
    });
    rig.consume_with_permits();
    rig.is_stalled = true;
    rig.publish([keyed(0, 1)]);
    rig.publish([keyed(1, 1)]);
    let mut delivered = 0;
    for round in 1..400 {
        rig.publish((0..4).map(|n| keyed(4 * round + n, 1)));
        rig.advance(1);
        rig.commit();
        rig.act(|_, _| ());
        // From round 200, the channel's window is full.
        let is_request = |event: &ToSession| {
            matches!(
                event,
                ToSession::RequestPermits { .. } | ToSession::Offer { .. }
            )
        };
        let events = std::mem::take(&mut rig.other_events);
        if round < 200 && events.iter().any(is_request) {
            rig.grant_permit();
        } else if events.iter().any(|e| matches!(e, ToSession::Offer { .. })) {
            rig.control(1, ControlAction::GrantPermits(0));
        }
        if !rig.received.is_empty() {
            delivered += u64::from(round > 100);
            rig.accept_received();
        }
        assert!(rig.stats().0.ready < 300);
    }
    assert!(delivered >= 5, "{delivered} deliveries");
    assert_eq!(rig.stats().0.ready, 5);
}

#[test]
fn scan_that_exhausts_the_memory_is_repeated_ever_more_rarely() {
    let mut rig = Rig::in_memory(grouped());
    rig.consume(1, 0, 0);
    rig.publish((0..10_000).map(|n| keyed(n, 1)));
    let mut shortages = 0;
    for _ in 0..60 {
        if rig.blocked_groups().stats.waiting > 9000 {
            shortages += 1;
            rig.act(|leader, _| {
                leader.set_cache_limit(CacheLimit::MIN);
                leader.reclaim_memory();
            });
        }
        rig.leader.set_cache_limit(CacheLimit::MAX);
        rig.advance(1000);
    }
    assert_eq!(shortages, 4);
    rig.publish([message(20)]);
    rig.advance(30_000);
    assert_eq!(rig.held(), [0, 20]);
}

#[test]
fn skip_limit_bounds_the_blocked_groups() {
    for mut rig in Rig::each_kind(&grouped()) {
        rig.leader.set_cache_limit(CacheLimit::MIN);
        rig.consume(1, 0, 0);
        rig.publish((0..5000).map(|n| keyed(n, n)));
        assert_eq!(rig.received.len(), 3906);
        assert!(rig.blocked_groups().stats.is_at_skip_limit);
        rig.accept_received();
        rig.advance(100);
        assert_eq!(rig.received.len(), 5000 - 3906);
    }
}
