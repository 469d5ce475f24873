//! Changes of a queue's priorities, type and single active consumer while it is in use.

use super::harness::{QUEUE, Rig};
use crate::protocol::survey::{Survey, SurveyRequest};
use crate::protocol::{MessageSet, QueueOperation, QueueResponse};
use crate::testing::{TestMessage, plain};
use std::collections::BTreeSet;
use warren_model::{QueueSettings, Settlement};
use warren_test_support::Rng;

fn classic(priority_max: impl Into<Option<u8>>) -> QueueSettings {
    QueueSettings {
        priority_max: priority_max.into(),
        ..QueueSettings::default()
    }
}

fn quorum() -> QueueSettings {
    QueueSettings {
        quorum: true,
        ..QueueSettings::default()
    }
}

/// The last digit of the number is the priority, and 0 stands for none.
fn prioritized(number: u64) -> TestMessage {
    TestMessage {
        priority: Some((number % 10) as u8).filter(|priority| *priority > 0),
        ..plain(number)
    }
}

#[test]
fn backlog_is_ordered_by_the_new_priorities() {
    for mut rig in Rig::each_kind(&classic(None)) {
        rig.publish([10, 23, 39, 41, 51].map(prioritized));
        rig.move_to_store();
        for (settings, order) in [
            (classic(9), [39, 23, 41, 51, 10]),
            (classic(2), [23, 39, 41, 51, 10]),
            (quorum(), [39, 10, 23, 41, 51]),
            (classic(None), [10, 23, 39, 41, 51]),
        ] {
            rig.set_settings(settings);
            assert_eq!(rig.ready(), order);
            rig.fail_over();
            assert_eq!(rig.ready(), order);
        }
    }
}

#[test]
fn long_backlog_is_reranked_over_several_iterations_and_delivered_afterwards() {
    let mut numbers = Vec::from_iter((0..6000).map(|n| 10 * n + n % 7));
    numbers.extend((6000..6100).map(|n| 10 * n + 9));
    for mut rig in Rig::each_kind(&classic(None)) {
        rig.env.is_warm = true;
        rig.publish(numbers.iter().copied().map(prioritized));
        rig.consume(1, 1, 0);
        for settings in [quorum(), classic(9)] {
            rig.env.settings = settings;
            rig.step(|leader, step| leader.refresh_queue(QUEUE, step));
            assert!(rig.leader.queues[&QUEUE].queue.is_busy());
        }
        let browsed = rig.step(|leader, step| {
            leader.with_queue(QUEUE, step, |served, context| {
                served
                    .queue
                    .browse(MessageSet::Ready, (None, u64::MAX), 1, context)
                    .is_some()
            })
        });
        assert_eq!(browsed, Some(false));
        rig.accept_received();
        rig.advance(1);
        let mut expected = numbers[1..].to_vec();
        expected.sort_by_key(|number| std::cmp::Reverse(number % 10));
        assert_eq!(rig.delivered(), [(1, expected[0])]);
        assert_eq!(rig.ready(), expected[1..]);
    }
}

#[test]
fn unacked_and_delayed_messages_get_the_new_priorities() {
    for mut rig in Rig::each_kind(&classic(None)) {
        rig.publish([15, 21, 39].map(prioritized));
        let unacked = rig.get().unwrap();
        rig.publish(
            [(43, 10), (57, 1000)].map(|(n, ms)| prioritized(n).with_header("x-delay", ms)),
        );
        rig.advance(100);
        rig.set_settings(classic(9));
        rig.settle(&unacked, Settlement::Requeue);
        rig.advance(1000);
        assert_eq!(rig.ready(), [39, 57, 15, 43, 21]);
        rig.set_settings(quorum());
        assert_eq!(rig.ready(), [15, 39, 57, 43, 21]);
    }
}

#[test]
fn delivered_messages_are_flagged_after_a_crash_whatever_the_priorities() {
    let scales = [classic(None), classic(2), classic(9), quorum()];
    for seed in 0..40 {
        let (mut random, mut rig) = (Rng::new(seed), Rig::replicated(classic(None)));
        let mut delivered = BTreeSet::new();
        rig.env.is_warm = true;
        rig.publish((0..500).map(|n| prioritized(10 * n + [0, 0, 1, 9][n as usize % 4])));
        for consumer in 1..10 {
            let settings = scales[random.below(4) as usize].clone();
            if random.below(2) == 0 {
                rig.is_stalled = random.below(2) == 0;
                rig.set_settings(settings);
            } else {
                (rig.env.settings, rig.is_stalled) = (settings, false);
                rig.elect();
                rig.finish_recovery();
            }
            rig.consume(consumer, 1 + random.below(150) as u32, 0);
            assert!(
                rig.is_stalled || !rig.received.is_empty() || rig.stats().0.ready == 0,
                "seed {seed}"
            );
            for got in rig.received.drain(..) {
                assert!(
                    delivered.insert(got.number) || got.redelivered,
                    "seed {seed}: {}",
                    got.number
                );
            }
        }
    }
}

#[test]
fn present_consumers_follow_single_active_consumer() {
    for mut rig in Rig::each_kind(&classic(None)) {
        rig.consume(1, 0, 0);
        rig.consume(2, 0, 0);
        for (single_active_consumer, receivers) in [(true, 1), (false, 2), (true, 1)] {
            rig.set_settings(QueueSettings {
                single_active_consumer,
                ..classic(None)
            });
            rig.publish([1, 2, 3, 4].map(plain));
            let consumers = BTreeSet::from_iter(rig.delivered().into_iter().map(|(to, _)| to));
            assert_eq!(consumers.len(), receivers);
        }
        assert_eq!(rig.stats().0.unacked, 12);
    }
}

#[test]
fn present_consumer_follows_the_default_prefetch_of_the_type() {
    let mut rig = Rig::replicated(classic(None));
    rig.consume(1, 0, 0);
    rig.publish([1, 2].map(plain));
    rig.set_settings(QueueSettings {
        default_prefetch: Some(1),
        ..quorum()
    });
    rig.publish([plain(3)]);
    assert_eq!(rig.delivered(), [(1, 1), (1, 2)]);
    rig.set_settings(classic(None));
    assert_eq!(rig.delivered(), [(1, 3)]);
}

#[test]
fn survey_counts_the_runs_that_new_priorities_add() {
    for (before, after, added_runs) in [
        (classic(None), classic(9), 5),
        (classic(None), classic(1), 2),
        (classic(None), quorum(), 4),
        (classic(1), classic(9), 3),
        (classic(9), classic(1), 0),
    ] {
        let scale = after.priority_scale();
        assert_eq!(
            scale.separates_more_than(before.priority_scale()),
            added_runs > 0
        );
        for mut rig in Rig::each_kind(&before) {
            rig.publish([10, 20, 34, 41, 51, 62, 79, 80, 90].map(prioritized));
            for count in [1, 2, u32::MAX] {
                let mut request = SurveyRequest {
                    ttl_ms: None,
                    bytes_max: None,
                    after: None,
                    count,
                    scale: Some(scale),
                };
                let (mut bytes, mut examined) = (0, 0);
                while examined == 0 || request.after.is_some() {
                    let response = rig.operate(QueueOperation::Survey(request.into()));
                    let Some(QueueResponse::Survey(survey)) = response else {
                        panic!("expected a survey, not {response:?}")
                    };
                    let Survey::Runs(page) = *survey else {
                        panic!("expected runs, not {survey:?}")
                    };
                    bytes += page.added_bytes;
                    examined += page.examined;
                    request.after = page.resume_after;
                }
                assert_eq!((bytes, examined), (32 * added_runs, 9), "{scale:?}");
            }
        }
    }
}
