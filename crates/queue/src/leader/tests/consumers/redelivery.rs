//! Tests of the `redelivered` flag after a leader has failed without a handover.

use crate::leader::QueueLeader;
use crate::leader::tests::harness::{Rig, SESSION};
use crate::testing::{TestMessage, plain};
use std::collections::BTreeSet;
use warren_model::{QueueSettings, Settlement};
use warren_test_support::Rng;

fn with_priorities() -> Rig {
    Rig::replicated(QueueSettings {
        priority_max: Some(3),
        ..QueueSettings::default()
    })
}

fn prioritized(number: u64, priority: u64) -> TestMessage {
    TestMessage {
        priority: Some(priority as u8),
        ..plain(number)
    }
}

/// Replaces the leader, drains the queue and returns the numbers of the flagged messages.
fn flagged_after_crash(rig: &mut Rig) -> Vec<u64> {
    rig.received.clear();
    rig.elect();
    rig.finish_recovery();
    rig.consume(1, 100, 0);
    let mut flagged = Vec::new();
    while !rig.received.is_empty() {
        let received = rig.received.iter();
        flagged.extend(received.filter(|got| got.redelivered).map(|got| got.number));
        rig.accept_received();
    }
    assert_eq!(rig.stats().0.ready, 0);
    flagged
}

#[test]
fn crash_flags_only_the_front_of_a_backlog() {
    type Shape = fn(u64) -> TestMessage;
    let shapes: [(Shape, usize); 3] = [
        (plain, 100),
        (|n| prioritized(n, n % 2), 200),
        (|n| plain(n).with_header("x-delay", 3000 - n as i64), 100),
    ];
    for (shape, flagged_max) in shapes {
        let mut rig = with_priorities();
        rig.publish((0..2000).map(shape));
        rig.advance(4000);
        let delivered = rig.get().unwrap().number;
        // Leaders that deliver nothing must not add to the flagged messages.
        rig.fail_over();
        rig.fail_over();
        let flagged = flagged_after_crash(&mut rig);
        assert!(flagged.contains(&delivered));
        assert!(flagged.len() <= flagged_max, "{}", flagged.len());
    }
}

#[test]
fn backlog_that_builds_up_behind_a_consumer_is_not_flagged() {
    let mut rig = with_priorities();
    rig.consume(1, 5, 0);
    for first in (0..2000).step_by(100) {
        rig.publish((first..first + 100).map(plain));
        rig.advance(50);
    }
    let flagged = flagged_after_crash(&mut rig);
    assert!((5..100).contains(&flagged.len()), "{}", flagged.len());
}

#[test]
fn fast_consumer_rarely_waits_and_its_lead_ends_with_it() {
    let mut rig = with_priorities();
    rig.env.is_warm = true;
    rig.publish((0..20_000).map(plain));
    rig.consume(1, 100, 0);
    rig.is_stalled = true;
    let mut waits = 0;
    for round in 0..100 {
        rig.accept_received();
        waits += u32::from(rig.received.len() < 100);
        // The log applies an entry only after three more rounds of deliveries.
        if round % 3 == 2 {
            rig.commit_all();
        }
        rig.advance(1);
    }
    assert!(waits < 10, "{waits}");
    rig.is_stalled = false;
    rig.release(1);
    rig.advance(3000);
    let flagged = flagged_after_crash(&mut rig);
    assert!(flagged.len() <= 200, "{}", flagged.len());
}

#[test]
fn second_delivery_is_always_flagged() {
    for seed in 0..30 {
        let (mut random, mut rig) = (Rng::new(seed), with_priorities());
        rig.env.is_warm = seed % 2 == 0;
        let (mut seen, mut next) = (BTreeSet::new(), 0);
        for _ in 0..80 {
            let unacked = std::mem::take(&mut rig.received);
            match random.below(12) {
                0 | 1 => {
                    let numbers = next..next + random.below(400);
                    next = numbers.end;
                    rig.publish(numbers.map(|n| match random.below(3) {
                        0 => plain(n).with_header("x-delay", 1 + random.below(900) as i64),
                        _ => prioritized(n, random.below(2)),
                    }));
                }
                2 | 3 => rig.consume(random.below(4) as u32, 1 + random.below(150) as u32, 0),
                4 => rig.release(random.below(4) as u32),
                5 => unacked
                    .iter()
                    .take(3)
                    .for_each(|got| rig.settle(got, Settlement::Requeue)),
                6 => rig.is_stalled = !rig.is_stalled,
                7 => rig.commit_all(),
                8 | 9 => rig.advance(random.below(700)),
                _ => {
                    if random.below(4) == 0 {
                        rig.act(QueueLeader::hand_over);
                    }
                    rig.elect();
                    rig.finish_recovery();
                    for number in rig.state.last_batch(SESSION) + 1..=rig.batches.len() as u64 {
                        rig.send(number);
                    }
                }
            }
            for got in &rig.received {
                let is_first = seen.insert(got.number);
                assert!(is_first || got.redelivered, "seed {seed}: {}", got.number);
            }
        }
    }
}

#[test]
fn delivery_after_a_failed_handover_is_flagged_whichever_entries_survive() {
    for handovers in 1..=2 {
        for committed in 0..=2 * handovers {
            let mut rig = Rig::replicated(QueueSettings::default());
            rig.publish([1, 2].map(plain));
            rig.consume(1, 1, 0);
            let first = rig.received.remove(0);
            rig.is_stalled = true;
            rig.act(QueueLeader::hand_over);
            rig.settle(&first, Settlement::Accept);
            rig.act(QueueLeader::resume);
            if handovers == 2 {
                rig.act(QueueLeader::hand_over);
                rig.act(QueueLeader::resume);
            }
            for _ in 0..committed {
                rig.commit();
                rig.act(|_, _| ());
            }
            let was_delivered = rig.delivered() == [(1, 2)];
            assert!(was_delivered || committed < 2 * handovers);
            rig.elect();
            rig.finish_recovery();
            rig.consume(2, 0, 0);
            let second = rig.received.last().unwrap();
            assert_eq!(second.number, 2);
            assert!(
                second.redelivered || !was_delivered,
                "{committed} entries of {handovers} handovers"
            );
        }
    }
}
