//! The pending dead letters of a deleted queue.

use super::harness::{QUEUE, Rig};
use crate::DeadLetterOutcome::{self, Confirmed, Unroutable};
use crate::format::entry::MessageSpan;
use crate::leader::LossCause;
use crate::testing::plain;
use crate::types::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use crate::{CacheLimit, HeldMessages, MemoryUse};
use std::time::Duration;
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::{QueueSettings, Settlement};

fn to_exchange(exchange: &str) -> QueueSettings {
    QueueSettings {
        dead_letters: Some(DeadLetterTarget {
            exchange: exchange.into(),
            ..DeadLetterTarget::default()
        }),
        ..QueueSettings::default()
    }
}

/// Leaves the messages 2 and 4 dead-lettering, 1 and 3 unacked, and 5 ready.
fn reject_two(rig: &mut Rig) {
    rig.publish((1..=5).map(plain));
    for _ in 0..2 {
        rig.get().unwrap();
        let got = rig.get().unwrap();
        rig.settle(&got, Settlement::Discard);
    }
}

fn with_two_dead_letters() -> Rig {
    let mut rig = Rig::replicated(to_exchange("dead"));
    reject_two(&mut rig);
    rig
}

fn delete(rig: &mut Rig) {
    rig.env.is_deleted = true;
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    rig.advance(100);
}

/// Elects a leader that has never seen the queue's definition.
fn elect_after_deletion(rig: &mut Rig) {
    rig.env.is_deleted = true;
    rig.elect_with(|leader, step| leader.open_queues_with_dead_letters(step));
    rig.finish_recovery();
    delete(rig);
}

fn forward(rig: &mut Rig, outcome: DeadLetterOutcome) -> Vec<u64> {
    rig.forward(outcome).iter().map(|(n, _)| *n).collect()
}

fn assert_gone(rig: &Rig, losses: &[(LossCause, u64)]) {
    let lost = rig.out.lost_dead_letters.iter();
    assert_eq!(Vec::from_iter(lost.map(|l| (l.cause, l.messages))), losses);
    assert!(rig.state.queue(QUEUE).is_none());
    assert!(rig.leader.timers.is_empty());
    assert_eq!(rig.leader.memory(), MemoryUse::default());
}

#[test]
fn only_dead_letters_outlive_deletion_and_elections() {
    for is_deleted_first in [false, true] {
        let mut rig = with_two_dead_letters();
        if is_deleted_first {
            delete(&mut rig);
        }
        for _ in 0..2 {
            elect_after_deletion(&mut rig);
            assert_eq!(rig.state.queue(QUEUE).unwrap().live(), 2);
            rig.move_to_store();
        }
        let definition = &rig.out.dead_letters[0].definition;
        assert_eq!((&*definition.vhost, &*definition.name), ("/", "q"));
        assert_eq!(*definition.settings, to_exchange("dead"));
        assert_eq!(forward(&mut rig, Confirmed), [2, 4]);
        assert_gone(&rig, &[]);
    }
}

#[test]
fn confirmed_dead_letters_are_not_sent_again() {
    let mut rig = with_two_dead_letters();
    delete(&mut rig);
    rig.act(|leader, step| leader.complete_dead_letters(QUEUE, &[(2, Confirmed)], step));
    rig.advance(100);
    elect_after_deletion(&mut rig);
    rig.is_stalled = true;
    assert_eq!(forward(&mut rig, Confirmed), [4]);
    delete(&mut rig);
    assert!(rig.out.dead_letters.is_empty());
}

#[test]
fn source_follows_routing_table_until_deletion() {
    let mut rig = with_two_dead_letters();
    rig.now.table_index = 20;
    rig.set_settings(to_exchange("other"));
    rig.now.table_index = 30;
    delete(&mut rig);
    elect_after_deletion(&mut rig);
    let batch = &rig.out.dead_letters[0];
    assert_eq!(*batch.definition.settings, to_exchange("other"));
}

#[test]
fn leader_with_stale_settings_follows_logged_source() {
    for stale in [QueueSettings::default(), to_exchange("dead")] {
        let mut rig = with_two_dead_letters();
        rig.now.table_index = 20;
        rig.set_settings(to_exchange("other"));
        rig.advance(100);
        (rig.now.table_index, rig.now.table_is_current) = (19, false);
        rig.env.settings = stale;
        rig.elect_with(|leader, step| leader.open_queues_with_dead_letters(step));
        rig.finish_recovery();
        (rig.now.table_index, rig.now.table_is_current) = (30, true);
        delete(&mut rig);
        let batch = rig
            .out
            .dead_letters
            .first()
            .expect("the dead letters are sent");
        assert_eq!(*batch.definition.settings, to_exchange("other"));
        assert_eq!(forward(&mut rig, Confirmed), [2, 4]);
        assert_gone(&rig, &[]);
    }
}

#[test]
fn publish_that_is_dead_lettered_during_deletion_is_sent() {
    for has_election in [false, true] {
        let mut rig = Rig::replicated(QueueSettings {
            length_max: Some(1),
            overflow: Overflow::RejectPublishDlx,
            ..to_exchange("dead")
        });
        rig.is_stalled = true;
        rig.publish([1, 2].map(plain));
        if has_election {
            rig.commit();
            elect_after_deletion(&mut rig);
        } else {
            delete(&mut rig);
            rig.is_stalled = false;
            rig.act(|_, _| ());
        }
        assert_eq!(forward(&mut rig, Confirmed), [2]);
        assert_gone(&rig, &[]);
    }
}

#[test]
fn backlog_is_sent_one_window_at_a_time() {
    let mut rig = Rig::replicated(QueueSettings {
        length_max: Some(0),
        ..to_exchange("dead")
    });
    rig.leader.set_cache_limit(CacheLimit::MIN);
    rig.publish((1..=1000).map(plain));
    delete(&mut rig);
    let mut sent = Vec::new();
    while sent.len() < 1000 {
        rig.advance(3000);
        let windows = rig.leader.memory().reclaimable / CacheLimit::MIN.bytes();
        let next = forward(&mut rig, Confirmed);
        assert!(windows <= 1 && (1..128).contains(&next.len()));
        sent.extend(next);
    }
    assert_eq!(sent, Vec::from_iter(1..=1000));
    assert_gone(&rig, &[]);
}

#[test]
fn unroutable_dead_letters_are_reported() {
    for mut rig in Rig::each_kind(&to_exchange("dead")) {
        reject_two(&mut rig);
        delete(&mut rig);
        assert_eq!(forward(&mut rig, Unroutable), [2, 4]);
        assert_gone(&rig, &[(LossCause::Unroutable, 2)]);
    }
}

#[test]
fn deleted_queue_gives_up_after_a_day_without_progress() {
    let wait_hours = |rig: &mut Rig, hours: u64| {
        rig.now.monotonic += Duration::from_secs(hours * 3600);
        rig.act(|_, _| ());
        rig.advance(1000);
    };
    for mut rig in Rig::each_kind(&to_exchange("dead")) {
        reject_two(&mut rig);
        delete(&mut rig);
        wait_hours(&mut rig, 23);
        rig.act(|leader, step| leader.complete_dead_letters(QUEUE, &[(2, Confirmed)], step));
        wait_hours(&mut rig, 23);
        assert_eq!(rig.leader.deleted_queues().next().unwrap().1, 1);
        assert!(rig.leader.memory().required > 0);
        wait_hours(&mut rig, 1);
        assert_gone(&rig, &[(LossCause::Refused, 1)]);
    }
}

#[test]
fn damaged_dead_letter_of_deleted_queue_is_quarantined() {
    let mut rig = with_two_dead_letters();
    delete(&mut rig);
    rig.advance(3000);
    let held = HeldMessages::Remove;
    let removed = rig.act(|leader, step| leader.quarantine(QUEUE, &[2].into(), held, step));
    assert_eq!(removed, [2].into());
    rig.advance(100);
    assert_eq!(rig.state.queue(QUEUE).unwrap().live(), 1);
}

#[test]
fn dead_letters_without_a_logged_source_are_reported_as_lost() {
    let mut rig = Rig::replicated(to_exchange("dead"));
    let state = DeliveryState {
        phase: DeliveryPhase::DeadLettering(DeathReason::Rejected),
        ..DeliveryState::default()
    };
    let span = MessageSpan {
        queue: QUEUE,
        position: 1,
        count: 2,
    };
    rig.apply_old_entry((1..=5).map(plain), None, |entry| {
        entry.set_state(&span, &state)
    });
    elect_after_deletion(&mut rig);
    assert_gone(&rig, &[(LossCause::SourceUnknown, 2)]);
}
