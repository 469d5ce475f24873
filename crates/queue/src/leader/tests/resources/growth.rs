//! Tests that the leader's costs grow no faster than its work. They count steps, bytes read and
//! bytes allocated, so their results do not depend on the machine.

use crate::CacheLimit;
use crate::leader::tests::harness::{GETTER, QUEUE, Rig, SESSION, prefetch};
use crate::protocol::{QueueRequest, QueueRequestKind, UnackedAge};
use crate::testing::{TestMessage, plain, steps_of};
use warren_model::{QueueSettings, SessionId, Subscription};

/// Asserts that ten times the size costs at most twelve times as much.
fn assert_linear(size: u32, cost: impl Fn(u32) -> u64) {
    let (small, large) = (cost(size), cost(10 * size));
    assert!(small > 0 && large <= 12 * small, "{small}, then {large}");
}

fn consume(rig: &mut Rig, consumer: u32, subscription: Subscription) {
    rig.request(QueueRequestKind::Consume {
        consumer,
        subscription,
        tag: Vec::new(),
    });
}

#[test]
fn single_active_consumers_subscribe_and_leave_in_linear_steps() {
    assert_linear(100, |count| {
        let mut rig = Rig::in_memory(QueueSettings {
            single_active_consumer: true,
            ..QueueSettings::default()
        });
        steps_of(|| {
            (0..count).for_each(|consumer| rig.consume(consumer, 1, 0));
            (0..count).for_each(|consumer| rig.release(consumer));
        })
    });
}

#[test]
fn consumers_reattach_and_leave_in_linear_steps() {
    assert_linear(100, |count| {
        let mut rig = Rig::replicated(QueueSettings::default());
        (0..count).for_each(|consumer| rig.consume(consumer, 1, 0));
        steps_of(|| {
            (0..count).for_each(|consumer| drop(rig.reattach(consumer, Some(1), &[])));
            (0..count).for_each(|consumer| rig.release(consumer));
        })
    });
}

#[test]
fn consumers_with_global_prefetch_subscribe_in_linear_steps() {
    assert_linear(100, |count| {
        let mut rig = Rig::in_memory(QueueSettings::default());
        rig.publish([plain(1)]);
        let subscription = Subscription {
            needs_permits: true,
            ..prefetch(0)
        };
        let steps = steps_of(|| {
            (0..count).for_each(|n| consume(&mut rig, n, subscription));
            (0..count)
                .for_each(|n| rig.control(n, crate::protocol::ControlAction::GrantPermits(0)));
        });
        // Each consumer declines an offer, and then gets a request.
        assert_eq!(rig.other_events.len(), 2 * count as usize);
        steps
    });
}

#[test]
fn requests_wait_for_consumer_recovery_in_linear_steps() {
    assert_linear(100, |count| {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.elect();
        let steps = steps_of(|| {
            for number in 0..count.into() {
                let request = QueueRequest {
                    session: SessionId { number, ..SESSION },
                    id: 1,
                    queue: QUEUE,
                    kind: QueueRequestKind::Consume {
                        consumer: 1,
                        subscription: prefetch(1),
                        tag: Vec::new(),
                    },
                };
                rig.act(|leader, step| leader.handle_request(request, step));
            }
            rig.finish_recovery();
        });
        assert_eq!(rig.stats().0.consumers, count);
        steps
    });
}

/// Drains a stored backlog that is larger than the read cache. Returns the bytes read, in percent
/// of the backlog's.
fn percent_read(count: u64, shape: impl Fn(TestMessage) -> TestMessage) -> usize {
    let mut rig = Rig::replicated(QueueSettings {
        priority_max: Some(10),
        ..QueueSettings::default()
    });
    let filler = "x".repeat(4000);
    for first in (0..count).step_by(100) {
        rig.publish((first..first + 100).map(|n| shape(plain(n).with_header("filler", &*filler))));
    }
    rig.move_to_store();
    rig.advance(7000);
    rig.consume(1, 100, 0);
    let (mut messages, mut bytes) = (0, 0);
    while !rig.received.is_empty() {
        messages += rig.received.len() as u64;
        bytes += rig
            .received
            .iter()
            .map(|got| got.record.len())
            .sum::<usize>();
        rig.accept_received();
    }
    assert_eq!(messages, count);
    100 * rig.env.read_bytes.get() / bytes
}

#[test]
fn prioritized_backlog_is_read_once() {
    let with_priority = |message: TestMessage| TestMessage {
        priority: Some((message.number % 10) as u8),
        ..message
    };
    let read = [1000, 10_000].map(|count| percent_read(count, with_priority));
    assert!(read.iter().all(|percent| *percent < 130), "{read:?}");
}

#[test]
fn delayed_backlog_is_read_once() {
    let with_delay = |message: TestMessage| {
        let delay_ms = 1000 + message.number * 7919 % 5003;
        message.with_header("x-delay", delay_ms as i64)
    };
    let read = [1000, 10_000].map(|count| percent_read(count, with_delay));
    assert!(read.iter().all(|percent| *percent < 130), "{read:?}");
}

/// A cache limit that holds about 1,500 small messages.
fn small_cache() -> CacheLimit {
    CacheLimit::MIN.raised()
}

/// Returns a new leader's queue of small messages that are out of order in the given way.
fn scattered_backlog(count: u64, shape: impl Fn(TestMessage, u64) -> TestMessage) -> Rig {
    let mut rig = Rig::replicated(QueueSettings {
        priority_max: Some(255),
        exact_expiry: true,
        ..QueueSettings::default()
    });
    for first in (0..count).step_by(500) {
        rig.publish((first..first + 500).map(|n| shape(plain(n), n * 7919 % 5003)));
    }
    rig.move_to_store();
    rig.fail_over();
    rig.leader.set_cache_limit(small_cache());
    rig
}

fn prioritized(message: TestMessage, random: u64) -> TestMessage {
    TestMessage {
        priority: Some(random as u8),
        ..message
    }
}

fn delayed(message: TestMessage, random: u64) -> TestMessage {
    message.with_header("x-delay", 1000 + random as i64)
}

#[test]
fn scattered_backlog_drains_in_full_windows_and_bounded_memory() {
    for shape in [prioritized, delayed] {
        for count in [2000, 20_000] {
            let mut rig = scattered_backlog(count, shape);
            rig.now.wall_ms += 7000;
            rig.consume(1, 500, 0);
            let mut messages = 0;
            let steps = steps_of(|| {
                while !rig.received.is_empty() {
                    messages += rig.received.len() as u64;
                    rig.accept_received();
                    assert!(rig.leader.memory().reclaimable < 3 * small_cache().bytes());
                }
            });
            assert_eq!(messages, count);
            assert!(rig.reads as u64 <= 8 + count / 1000, "{} reads", rig.reads);
            assert!(steps < 5 * count, "{steps} steps for {count} messages");
        }
    }
}

#[test]
fn scattered_deadlines_expire_in_full_windows() {
    for count in [2000, 20_000] {
        let mut rig = scattered_backlog(count, |message, random| message.with_ttl(9000 + random));
        rig.advance(3000);
        (rig.reads, rig.now.wall_ms) = (0, rig.now.wall_ms + 15_000);
        rig.act(|_, _| ());
        assert_eq!(rig.stats().0.ready, 0);
        assert!(rig.reads as u64 <= 8 + count / 1000, "{} reads", rig.reads);
    }
}

#[test]
fn failover_needs_little_memory_per_unacked_message() {
    for count in [1000, 10_000] {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.publish((0..count).map(plain));
        rig.elect();
        let positions: Vec<u64> = (1..=count).collect();
        let age = |&position: &u64| UnackedAge {
            position,
            unacked_ms: 10,
        };
        let ages = QueueRequestKind::UnackedAges {
            consumer: GETTER,
            ages: positions.iter().map(age).collect(),
        };
        let allocated = allocation_counter::measure(|| {
            assert!(rig.reattach(GETTER, None, &positions).is_empty());
            rig.request(ages);
            rig.finish_recovery();
        });
        let each = allocated.bytes_max / count;
        assert!(each < 160, "{each} bytes for each of {count} messages");
    }
}
