//! Behaviour that is specific to paged queues. The tests that use [`Rig::each_kind`] cover the rest.

use super::harness::{GETTER, QUEUE, Rig, SESSION};
use crate::DeadLetterOutcome;
use crate::leader::{PageReadError, PageSizes, QueueLeader};
use crate::protocol::{PublishItem, QueueRequest, QueueRequestKind};
use crate::testing::{TestMessage, plain};
use warren_amqp091::{OwnedTable, OwnedValue};
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueId, QueueSettings, Settlement};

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

/// Returns a leader of 100 queues, which writes no file until [`page_all`].
fn with_many_queues(backlog_bytes_min: u64) -> Rig {
    let mut rig = Rig::in_memory(QueueSettings::default());
    rig.leader = QueueLeader::with_paging(PageSizes {
        backlog_bytes_min,
        file_bytes: 32 << 10,
    });
    (rig.env.other_queues, rig.keeps_active) = (99, true);
    rig.pages.has_slow_writes = true;
    rig
}

fn page_all(rig: &mut Rig) {
    rig.pages.has_slow_writes = false;
    rig.act(|_, _| ());
}

/// Publishes one batch of messages of 4 KiB, each with the numbers of its queues.
fn fan_out(rig: &mut Rig, messages: impl IntoIterator<Item = (u64, Vec<u64>)>) {
    let (mut block, mut items) = (Vec::new(), Vec::new());
    for (number, queues) in messages {
        let padding = OwnedValue::LongStr(vec![0; 4 << 10]);
        let headers = OwnedTable::from_iter([("padding", padding)]);
        let record = TestMessage {
            headers,
            ..plain(number)
        }
        .record();
        items.extend(queues.into_iter().map(|n| PublishItem {
            queue: QueueId(QUEUE.0 + n),
            offset: block.len() as u32,
            len: record.len() as u32,
        }));
        block.extend(record);
    }
    rig.batch(items, block.into(), Vec::new());
}

fn request(rig: &mut Rig, queue: u64, kind: QueueRequestKind) {
    rig.last_request_id += 1;
    let request = QueueRequest {
        session: SESSION,
        id: rig.last_request_id,
        queue: QueueId(QUEUE.0 + queue),
        kind,
    };
    rig.act(|leader, step| leader.handle_request(request, step));
}

fn drain_queue(rig: &mut Rig, queue: u64) -> Vec<u64> {
    let next = || {
        let get = QueueRequestKind::Get {
            consumer: GETTER,
            no_ack: true,
        };
        request(rig, queue, get);
        Some(rig.received.pop()?.number)
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn fanout_is_written_once_and_leaves_memory() {
    let mut rig = with_many_queues(1);
    for number in 0..50 {
        fan_out(&mut rig, [(number, Vec::from_iter(0..20))]);
    }
    page_all(&mut rig);
    assert_eq!(rig.leader.shared_blocks.bytes(), 0);
    assert!(rig.pages.bytes() < 50 * (5 << 10), "{}", rig.pages.bytes());
    let owned: u64 = rig.leader.page_file_bytes().map(|(_, bytes)| bytes).sum();
    assert_eq!(owned, rig.pages.bytes() as u64);
    for queue in 0..20 {
        assert_eq!(drain_queue(&mut rig, queue), Vec::from_iter(0..50));
    }
    assert_eq!(
        (rig.pages.bytes(), rig.leader.page_file_bytes().count()),
        (0, 0)
    );
}

#[test]
fn statistics_read_no_paged_message_back() {
    let mut rig = with_many_queues(1);
    fan_out(&mut rig, [(0, vec![0])]);
    page_all(&mut rig);
    assert!(rig.pages.bytes() > 0);
    assert_eq!(rig.stats().0.ready, 1);
    assert_eq!(rig.leader.memory().reclaimable, 0);
}

#[test]
fn overlapping_fanouts_are_written_once() {
    let queues_of =
        |number: u64| Vec::from_iter((0..30).filter(|n| (n + number * 7) % 11 < 2 + number % 5));
    // A block of one message, or of so many that each queue has a small part of it.
    for batch in [1, 20] {
        let mut rig = with_many_queues(1);
        for first in (0..100).step_by(batch) {
            fan_out(&mut rig, (first..).take(batch).map(|n| (n, queues_of(n))));
        }
        page_all(&mut rig);
        assert!(rig.pages.bytes() < 100 * (5 << 10), "{}", rig.pages.bytes());
        for queue in 0..30 {
            let expected = (0..100).filter(|n| queues_of(*n).contains(&queue));
            assert_eq!(drain_queue(&mut rig, queue), Vec::from_iter(expected));
        }
        assert_eq!(rig.pages.bytes(), 0);
    }
}

#[test]
fn short_queue_does_not_pin_the_files_of_a_purged_one() {
    let mut rig = with_many_queues(1);
    for number in 0..400 {
        let queues = if number % 8 == 0 { vec![0, 1] } else { vec![0] };
        fan_out(&mut rig, [(number, queues)]);
    }
    page_all(&mut rig);
    let full = rig.pages.bytes();
    request(&mut rig, 0, QueueRequestKind::Purge);
    assert!(
        rig.pages.bytes() < full / 3,
        "{} of {full}",
        rig.pages.bytes()
    );
    assert_eq!(
        drain_queue(&mut rig, 1),
        Vec::from_iter((0..400).step_by(8))
    );
}

#[test]
fn short_queues_are_paged_only_if_there_are_many() {
    let mut rig = with_many_queues(64 << 10);
    page_all(&mut rig);
    for queue in 0..100 {
        assert_eq!(rig.pages.bytes() > 0, queue >= 64, "{queue}");
        fan_out(&mut rig, [(queue, vec![queue])]);
    }
    assert!(rig.pages.bytes() > 36 * (4 << 10));
    for queue in 0..100 {
        assert_eq!(drain_queue(&mut rig, queue), [queue]);
    }
}

#[test]
fn publisher_to_a_short_queue_does_not_wait_for_a_long_one() {
    let mut rig = with_many_queues(64 << 10);
    fan_out(&mut rig, (0..20).map(|number| (number, vec![0])));
    fan_out(&mut rig, [(20, vec![1])]);
    rig.leader.hold_publishers(true);
    fan_out(&mut rig, [(21, vec![1])]);
    fan_out(&mut rig, [(22, vec![0])]);
    assert_eq!(Vec::from_iter(rig.outcomes.keys().copied()), [1, 2, 3]);
}

#[test]
fn publisher_to_a_short_queue_waits_only_without_a_consumer() {
    let mut rig = with_many_queues(64 << 10);
    rig.consume(1, 1, 0);
    // With a third message, a queue still has the same magnitude.
    fan_out(&mut rig, [(0, vec![0, 1]), (1, vec![0, 1])]);
    rig.leader.hold_publishers(true);
    fan_out(&mut rig, [(2, vec![0])]);
    fan_out(&mut rig, [(3, vec![1])]);
    assert_eq!(Vec::from_iter(rig.outcomes.keys().copied()), [1, 2]);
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
