//! Behaviour that is specific to paged queues. The tests that use [`Rig::each_kind`] cover the rest.

use super::harness::{QUEUE, Rig};
use crate::DeadLetterOutcome;
use crate::leader::PageReadError;
use crate::protocol::QueueRequestKind;
use crate::testing::plain;
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueSettings, Settlement};

fn with_backlog(settings: QueueSettings, count: u64) -> Rig {
    let mut rig = Rig::paged(settings);
    rig.publish((0..count).map(plain));
    assert!(!rig.pages.files.is_empty());
    rig
}

fn drain(rig: &mut Rig) -> Vec<u64> {
    let mut numbers = Vec::new();
    while let Some(got) = rig.get() {
        rig.settle(&got, Settlement::Accept);
        numbers.push(got.number);
    }
    numbers
}

#[test]
fn paged_backlog_leaves_memory_and_returns_in_order() {
    let mut resident = Rig::in_memory(QueueSettings::default());
    resident.publish((0..1000).map(plain));
    let mut rig = with_backlog(QueueSettings::default(), 1000);
    assert_eq!(rig.leader.queues[&QUEUE].queue.resident_bytes(), 0);
    assert_eq!(rig.stats().0, resident.stats().0);
    assert_eq!(drain(&mut rig), Vec::from_iter(0..1000));
    assert_eq!(rig.pages.bytes(), 0);
}

#[test]
fn purge_and_deletion_remove_the_files() {
    let mut rig = with_backlog(QueueSettings::default(), 100);
    rig.request(QueueRequestKind::Purge);
    assert_eq!(rig.pages.bytes(), 0);
    rig.publish((0..100).map(plain));
    rig.env.is_deleted = true;
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    assert_eq!(rig.pages.bytes(), 0);
}

#[test]
fn messages_that_are_settled_during_a_write_do_not_return() {
    let mut rig = Rig::paged(QueueSettings::default());
    rig.pages.has_slow_writes = true;
    rig.publish((0..10).map(plain));
    assert_eq!(drain(&mut rig).len(), 10);
    rig.publish((10..12).map(plain));
    rig.write_page_file();
    rig.pages.has_slow_writes = false;
    assert_eq!(drain(&mut rig), [10, 11]);
    assert_eq!(rig.pages.bytes(), 0);
}

#[test]
fn few_unacked_messages_do_not_pin_their_files() {
    let mut rig = with_backlog(QueueSettings::default(), 2000);
    let (full, mut kept) = (rig.pages.bytes(), Vec::new());
    while let Some(got) = rig.get() {
        match got.number % 10 {
            0 => kept.push(got),
            _ => rig.settle(&got, Settlement::Accept),
        }
    }
    assert!(
        rig.pages.bytes() < full / 2,
        "{} of {full}",
        rig.pages.bytes()
    );
    for got in &kept {
        rig.settle(got, Settlement::Requeue);
    }
    assert_eq!(drain(&mut rig), Vec::from_iter((0..2000).step_by(10)));
}

#[test]
fn damage_costs_only_the_message_that_it_overlaps() {
    let mut rig = with_backlog(QueueSettings::default(), 100);
    rig.pages.fault = Some((1, 0..1, PageReadError::Lost));
    assert_eq!(drain(&mut rig), Vec::from_iter(1..100));
    assert_eq!((rig.pages.lost_messages, rig.pages.bytes()), (1, 0));
}

#[test]
fn failed_read_loses_nothing() {
    let mut rig = with_backlog(QueueSettings::default(), 100);
    rig.pages.fault = Some((1, 0..1, PageReadError::Failed));
    rig.consume(1, 0, 0);
    assert_eq!(rig.delivered(), []);
    rig.pages.fault = None;
    rig.advance(60_000);
    assert_eq!(rig.delivered(), Vec::from_iter((0..100).map(|n| (1, n))));
}

#[test]
fn deleted_queue_sends_its_paged_dead_letters() {
    let settings = QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        message_ttl_ms: Some(10),
        ..QueueSettings::default()
    };
    let mut rig = with_backlog(settings, 5000);
    rig.advance(100);
    rig.env.is_deleted = true;
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    let mut sent = Vec::new();
    while !rig.out.dead_letters.is_empty() {
        sent.extend(
            rig.forward(DeadLetterOutcome::Confirmed)
                .iter()
                .map(|(n, _)| *n),
        );
    }
    assert_eq!(sent, Vec::from_iter(0..5000));
    assert_eq!(rig.pages.bytes(), 0);
}

#[test]
fn publishers_wait_for_a_slow_disk_but_not_beyond_two_seconds() {
    let mut rig = Rig::paged(QueueSettings::default());
    rig.pages.has_slow_writes = true;
    rig.publish([plain(0)]);
    rig.leader.hold_publishers(true);
    assert_eq!(rig.publish([plain(1)]), None);
    rig.advance(2000);
    assert!(rig.outcomes.contains_key(&2));
    assert_eq!(rig.publish([plain(2)]), None);
    assert!(rig.act(|leader, _| leader.hold_publishers(false)));
    assert!(rig.outcomes.contains_key(&3));
}
