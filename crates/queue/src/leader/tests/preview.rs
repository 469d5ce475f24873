//! Compares the forecast of a change of settings with its outcome.

use super::harness::Rig;
use super::streams::{UNLIMITED, entry, stream};
use crate::preview::{Forecast, Loss, Restriction};
use crate::protocol::{QueueOperation, QueueResponse};
use crate::testing::{TestMessage, plain};
use warren_model::QueueSettings;
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::stream::StreamSettings;
use warren_test_support::Rng;

fn forecast(rig: &mut Rig, after: Option<&QueueSettings>) -> Loss {
    let Some(restriction) = Restriction::of(&rig.env.settings, after) else {
        return Loss::default();
    };
    let (counts, gauges) = rig.stats();
    let mut forecast = Forecast::new(restriction, counts, gauges);
    while let Some(request) = forecast.next_request() {
        let Some(QueueResponse::Survey(survey)) =
            rig.operate(QueueOperation::Survey(request.into()))
        else {
            panic!("expected a survey")
        };
        forecast.handle_survey(*survey);
    }
    forecast.loss().unwrap()
}

fn assert_forecast(rig: &mut Rig, after: QueueSettings, seed: u64) -> Loss {
    let (before, loss) = (rig.stats().0.ready, forecast(rig, Some(&after)));
    rig.set_settings(after);
    assert_eq!(
        before - rig.stats().0.ready,
        loss.total(),
        "seed {seed}: {loss:?}"
    );
    loss
}

#[test]
fn forecast_equals_the_outcome_for_queues() {
    let (mut expired, mut overflowed) = (0, 0);
    for seed in 0..100 {
        let mut random = Rng::new(seed);
        let plain_queue = QueueSettings {
            quorum: seed % 2 == 0,
            priority_max: (seed % 4 == 1).then_some(3),
            ..QueueSettings::default()
        };
        for mut rig in Rig::each_kind(&plain_queue) {
            for _ in 0..5 {
                rig.publish((0..20).map(|_| TestMessage {
                    priority: random.sometimes(3).map(|priority| priority as u8),
                    ttl_ms: random.sometimes(100),
                    ..plain(10u64.pow(random.below(15) as u32))
                }));
                if random.one_in(2) {
                    rig.move_to_store();
                    rig.fail_over();
                }
                rig.advance(random.below(100));
                let after = QueueSettings {
                    message_ttl_ms: random.sometimes(200),
                    exact_expiry: random.one_in(3),
                    length_max: random.sometimes(30),
                    bytes_max: random.sometimes(200),
                    overflow: if random.one_in(4) {
                        Overflow::RejectPublish
                    } else {
                        Overflow::DropHead
                    },
                    ..plain_queue.clone()
                };
                let loss = assert_forecast(&mut rig, after, seed);
                assert!(!loss.is_estimate);
                expired += loss.expired;
                overflowed += loss.overflowed;
            }
        }
    }
    assert!(expired > 0 && overflowed > 0);
}

#[test]
fn forecast_equals_the_outcome_for_streams() {
    let mut rig = stream(UNLIMITED);
    for _ in 0..100 {
        rig.try_append(&[entry(&[0; 85])]);
        rig.advance(100);
    }
    let limits = StreamSettings {
        bytes_max: Some(2000),
        age_max_ms: Some(7000),
        ..UNLIMITED
    };
    let after = QueueSettings {
        stream: Some(limits),
        ..QueueSettings::default()
    };
    let loss = assert_forecast(&mut rig, after, 0);
    assert!(loss.expired > 0 && loss.overflowed > 0);
}

#[test]
fn forecast_without_a_survey_is_an_estimate() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((10..20).map(plain));
    let after = QueueSettings {
        bytes_max: Some(7),
        ..QueueSettings::default()
    };
    let restriction = Restriction::of(&rig.env.settings, Some(&after)).unwrap();
    let (counts, gauges) = rig.stats();
    let loss = Forecast::new(restriction, counts, gauges).loss().unwrap();
    assert_eq!((loss.overflowed, loss.is_estimate), (7, true));
}

#[test]
fn forecast_counts_the_messages_of_a_queue_that_would_be_deleted() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((0..5).map(plain));
    let expiring = QueueSettings {
        expires_ms: Some(1000),
        ..QueueSettings::default()
    };
    assert_eq!(forecast(&mut rig, Some(&expiring)).deleted, 5);
    rig.consume(1, 2, 0);
    assert_eq!(forecast(&mut rig, Some(&expiring)).deleted, 0);
    assert_eq!(forecast(&mut rig, None).deleted, 5);
}

#[test]
fn forecast_counts_dead_letters_that_would_lose_their_exchange() {
    let mut rig = Rig::replicated(QueueSettings {
        length_max: Some(2),
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    });
    rig.publish((0..5).map(plain));
    assert_eq!(
        forecast(&mut rig, Some(&QueueSettings::default())).deleted,
        3
    );
}

#[test]
fn forecast_counts_waiting_messages_that_would_expire_without_a_dead_letter_exchange() {
    for (before_ms, after_ms, own_ms, dropped) in [
        (Some(1000), Some(1000), None, 5),
        (None, None, Some(1000), 5),
        (Some(1000), None, None, 0),
        (None, Some(1000), None, 0),
        (None, None, None, 0),
    ] {
        let mut rig = Rig::replicated(QueueSettings {
            message_ttl_ms: before_ms,
            dead_letters: Some(DeadLetterTarget::default()),
            ..QueueSettings::default()
        });
        rig.publish((0..5).map(|number| TestMessage {
            ttl_ms: own_ms,
            ..plain(number)
        }));
        let after = QueueSettings {
            message_ttl_ms: after_ms,
            ..QueueSettings::default()
        };
        let loss = forecast(&mut rig, Some(&after));
        assert_eq!((loss.dropped_at_expiry, loss.total()), (dropped, 0));
        rig.set_settings(after);
        rig.advance(2000);
        assert_eq!(rig.stats().0.ready, 5 - dropped);
    }
}

#[test]
fn forecast_reports_a_queue_that_would_begin_to_refuse_publishes() {
    let rejecting = |length_max, bytes_max| QueueSettings {
        length_max,
        bytes_max,
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    };
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((10..15).map(plain));
    for (length, bytes, refuses) in [
        (Some(5), None, true),
        (Some(6), None, false),
        (None, Some(11), true),
        (None, Some(12), false),
    ] {
        let loss = forecast(&mut rig, Some(&rejecting(length, bytes)));
        assert_eq!((loss.refuses_publishes, loss.total()), (refuses, 0));
    }
    rig.set_settings(rejecting(Some(5), None));
    assert!(!forecast(&mut rig, Some(&rejecting(Some(2), None))).refuses_publishes);
}
