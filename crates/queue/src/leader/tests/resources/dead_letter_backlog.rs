//! Tests of a queue with a length limit whose dead-letter target is slow or refuses.

use crate::DeadLetterOutcome::{self, Confirmed, Refused};
use crate::leader::tests::harness::{QUEUE, Rig};
use crate::preview::unparkable;
use crate::protocol::ToSession;
use crate::stats::QueueSelection;
use crate::testing::{TestMessage, plain};
use warren_model::QueueSettings;
use warren_model::metadata::RecordFlags;
use warren_model::queue_settings::DeadLetterTarget;

fn limited(length_max: u64) -> QueueSettings {
    QueueSettings {
        length_max: Some(length_max),
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    }
}

/// Returns 20 messages that have about 1 MB together, which is a publisher's window.
fn window() -> impl Iterator<Item = TestMessage> {
    let padding = "x".repeat(50_000);
    (0..20).map(move |number| plain(number).with_header("padding", padding.as_str()))
}

/// Publishes until an outcome is held, and returns the number of its batch.
fn publish_until_held(rig: &mut Rig) -> u64 {
    let held = (0..12).position(|_| rig.publish(window()).is_none());
    held.expect("no outcome was held");
    rig.batches.len() as u64
}

fn complete_one(rig: &mut Rig, outcome: DeadLetterOutcome) {
    rig.out.dead_letters.retain(|sent| !sent.letters.is_empty());
    let position = rig.out.dead_letters[0].letters.remove(0).position;
    rig.act(|leader, step| leader.complete_dead_letters(QUEUE, &[(position, outcome)], step));
}

#[test]
fn publisher_follows_the_speed_of_a_slow_target_without_a_nack() {
    for mut rig in Rig::each_kind(&limited(10)) {
        let mut last = publish_until_held(&mut rig);
        for _ in 0..400 {
            rig.advance(1000);
            complete_one(&mut rig, Confirmed);
            if rig.outcomes.contains_key(&last) {
                rig.publish(window());
                last += 1;
            }
            assert!(rig.stats().1.dead_lettering < 250);
        }
        assert!(last >= 28, "{last}");
        assert!(rig.outcomes.values().all(Vec::is_empty));
    }
}

#[test]
fn progress_restarts_the_deadline_of_a_held_batch() {
    let mut rig = Rig::replicated(limited(10));
    publish_until_held(&mut rig);
    assert_eq!(rig.publish(window()), None);
    let last = rig.batches.len() as u64;
    for _ in 0..10 {
        rig.other_events.clear();
        rig.advance(3000);
        complete_one(&mut rig, Confirmed);
        let is_notice =
            |event: &_| matches!(event, ToSession::Held { number, .. } if *number == last);
        assert!(rig.other_events.iter().any(is_notice));
        assert!(!rig.outcomes.contains_key(&last));
    }
}

#[test]
fn stalled_target_delays_outcomes_until_the_ceiling_refuses_publishes() {
    for mut rig in Rig::unpaged(&limited(10)) {
        let mut last = publish_until_held(&mut rig);
        rig.advance(5000);
        while rig.outcomes[&last].is_empty() {
            assert!(last < 140);
            assert_eq!(rig.publish(window()), None);
            last += 1;
            rig.advance(5000);
        }
        assert!(last > 128, "{last}");
    }
}

#[test]
fn refusal_and_deletion_release_held_outcomes() {
    for is_deleted in [false, true] {
        for mut rig in Rig::each_kind(&limited(10)) {
            let held = publish_until_held(&mut rig);
            rig.advance(1000);
            if is_deleted {
                rig.env.is_deleted = true;
                rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
            } else {
                complete_one(&mut rig, Refused);
            }
            assert!(rig.outcomes[&held].is_empty());
        }
    }
}

#[test]
fn refusal_is_no_progress_for_a_deleted_queue() {
    let mut rig = Rig::replicated(limited(0));
    rig.publish([plain(1)]);
    rig.env.is_deleted = true;
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    let state = |rig: &Rig| Vec::from_iter(rig.leader.deleted_queues().map(|(_, n, at)| (n, at)));
    let before = state(&rig);
    rig.advance(1000);
    complete_one(&mut rig, Refused);
    assert_eq!((before.len(), state(&rig)), (1, before));
}

#[test]
fn dead_letters_beyond_the_parking_limit_are_predicted() {
    for (mut rig, is_replicated) in Rig::unpaged(&limited(0)).into_iter().zip([false, true]) {
        for _ in 0..20 {
            rig.publish(window());
        }
        let (counts, gauges) = rig.stats();
        while !rig.forward(DeadLetterOutcome::Unroutable).is_empty() {}
        let dropped = 400 - rig.stats().1.parked;
        assert_eq!(dropped == 0, is_replicated);
        let predicted = unparkable(&counts, &gauges, is_replicated);
        assert!(
            (dropped..=dropped * 11 / 10).contains(&predicted),
            "{predicted} for {dropped}"
        );
    }
}

#[test]
fn outcomes_of_dead_letters_are_not_held() {
    for mut rig in Rig::each_kind(&limited(10)) {
        publish_until_held(&mut rig);
        let dead_letter = TestMessage {
            flags: RecordFlags::DEAD_LETTER,
            ..plain(1)
        };
        assert_eq!(rig.publish([dead_letter]), Some(vec![]));
    }
}

#[test]
fn backlog_from_a_lower_limit_slows_no_publisher_and_is_notable() {
    for mut rig in Rig::unpaged(&limited(1000)) {
        for _ in 0..20 {
            rig.publish(window());
        }
        rig.set_settings(limited(10));
        assert_eq!(rig.publish(window()), Some(vec![]));
        assert_eq!(rig.leader.select_queues(QueueSelection::Notable), [QUEUE]);
        let (counts, gauges) = rig.stats();
        assert!(gauges.has_dead_letter_backlog(&counts));
        while !rig.forward(Confirmed).is_empty() {}
        let (counts, gauges) = rig.stats();
        assert!(!gauges.has_dead_letter_backlog(&counts));
    }
}
