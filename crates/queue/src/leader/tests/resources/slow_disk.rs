//! Tests of which work continues or waits while a read is in flight, and of failed reads.

use crate::DeadLetterOutcome;
use crate::leader::RecordSource;
use crate::leader::tests::harness::{GETTER, NODE, QUEUE, Rig, SESSION, prefetch};
use crate::protocol::{ConsumerControl, ControlAction, QueueRequestKind, QueueResponse};
use crate::testing::plain;
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::{ConsumerId, QueueSettings, Settlement, Subscription};

fn slow(settings: QueueSettings, numbers: impl IntoIterator<Item = u64>) -> Rig {
    let mut rig = Rig::replicated(settings);
    rig.has_slow_disk = true;
    rig.publish(numbers.into_iter().map(plain));
    rig
}

fn catch_up(rig: &mut Rig) {
    rig.has_slow_disk = false;
    rig.act(|_, _| ());
}

#[test]
fn publishes_and_counts_proceed_during_disk_read() {
    let mut rig = slow(QueueSettings::default(), [1, 2]);
    rig.consume(1, 0, 0);
    assert_eq!(rig.publish([plain(3)]), Some(vec![]));
    let count = rig.request(QueueRequestKind::Count);
    assert!(matches!(
        count,
        Some(QueueResponse::Counts { messages: 3, .. })
    ));
    assert_eq!((rig.delivered(), rig.env.read_bytes.get()), (vec![], 0));
    catch_up(&mut rig);
    assert_eq!(rig.delivered(), [(1, 1), (1, 2), (1, 3)]);
}

#[test]
fn get_is_not_starved_by_consumer_after_read() {
    let mut rig = slow(QueueSettings::default(), 1..100);
    rig.consume(1, 0, 0);
    assert!(rig.get().is_none() && rig.responses.is_empty());
    rig.read();
    assert_eq!(rig.delivered(), [(GETTER, 1)]);
}

#[test]
fn new_consumer_does_not_receive_messages_over_length_limit() {
    let mut rig = slow(limited(2), 1..=5);
    rig.consume(1, 0, 0);
    catch_up(&mut rig);
    assert_eq!(rig.delivered(), [(1, 4), (1, 5)]);
}

#[test]
fn new_leader_enforces_byte_limit_only_after_recount() {
    let settings = QueueSettings {
        bytes_max: Some(11),
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    };
    let mut rig = Rig::replicated(settings);
    rig.publish([1_000_000_000, 1].map(plain));
    let long = rig.get().unwrap();
    rig.settle(&long, Settlement::Accept);
    rig.has_slow_disk = true;
    rig.fail_over();
    // The extent's average would estimate the one remaining byte as five.
    assert_eq!(rig.publish([2_000_000_000, 2].map(plain)), None);
    catch_up(&mut rig);
    assert_eq!(rig.outcomes.pop_last().unwrap().1, [1]);
}

#[test]
fn message_purged_during_read_is_discarded() {
    let mut rig = slow(QueueSettings::default(), [1]);
    rig.consume(1, 0, 0);
    rig.read_while(|rig| drop(rig.request(QueueRequestKind::Purge)));
    assert_eq!(
        (rig.delivered(), rig.leader.memory().reclaimable),
        (vec![], 0)
    );
}

#[test]
fn message_moved_to_store_during_read_is_delivered() {
    let mut rig = slow(QueueSettings::default(), [1]);
    rig.consume(1, 0, 0);
    rig.env.is_corrupt = true;
    rig.read_while(Rig::move_to_store);
    rig.env.is_corrupt = false;
    catch_up(&mut rig);
    assert_eq!(
        (rig.delivered(), rig.out.unreadable),
        (vec![(1, 1)], vec![])
    );
}

#[test]
fn unreadable_message_is_reported_and_retried() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    rig.env.is_corrupt = true;
    assert!(rig.get().is_none() && rig.responses.is_empty());
    assert_eq!(rig.out.unreadable, [RecordSource::Entry(0)]);
    rig.env.is_corrupt = false;
    rig.advance(1000);
    assert_eq!(rig.delivered(), [(GETTER, 1)]);
}

#[test]
fn deleted_queue_keeps_index_until_dead_letters_are_read() {
    let settings = QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    };
    let mut rig = Rig::replicated(settings);
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.advance(2000);
    rig.has_slow_disk = true;
    rig.settle(&got, Settlement::Discard);
    for _ in 0..2 {
        rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    }
    assert!(rig.out.dead_letters.is_empty() && rig.state.queue(QUEUE).is_some());
    catch_up(&mut rig);
    assert_eq!(rig.forward(DeadLetterOutcome::Confirmed).len(), 1);
    assert!(rig.state.queue(QUEUE).is_none());
}

#[test]
fn stored_message_age_is_estimated_until_read() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    rig.advance(5000);
    rig.publish([plain(2)]);
    rig.move_to_store();
    rig.get().unwrap();
    rig.leader.set_cache_limit(crate::CacheLimit::MIN);
    for age_ms in [6000, 7000] {
        rig.advance(1000);
        let message = "nothing is read while memory is scarce";
        assert_eq!(rig.stats().1.oldest_age_ms, age_ms, "{message}");
    }
    rig.leader.set_cache_limit(crate::CacheLimit::MAX);
    assert_eq!(rig.stats().1.oldest_age_ms, 7000);
    rig.advance(2000);
    assert_eq!(rig.stats().1.oldest_age_ms, 4000);
}

fn limited(length_max: u64) -> QueueSettings {
    QueueSettings {
        length_max: Some(length_max),
        ..QueueSettings::default()
    }
}

#[test]
fn count_does_not_wait_for_slow_disk() {
    let mut rig = slow(limited(2), 1..=5);
    assert!(rig.request(QueueRequestKind::Count).is_none());
    rig.advance(100);
    assert!(matches!(rig.responses[..], [QueueResponse::Counts { .. }]));
}

#[test]
fn publishers_are_blocked_while_drop_head_waits_for_disk() {
    let mut rig = slow(limited(2), 0..10_000);
    assert_eq!(rig.publish((0..10_000).map(plain)), Some(vec![]));
    assert_eq!(rig.publish([plain(7)]), None);
    catch_up(&mut rig);
    assert_eq!(rig.ready(), [9999, 7]);
}

#[test]
fn queue_expiry_waits_for_expired_messages_to_be_read() {
    let settings = QueueSettings {
        message_ttl_ms: Some(100),
        expires_ms: Some(100),
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    };
    let mut rig = slow(settings, [1]);
    rig.advance(5000);
    assert!(rig.out.deletions.is_empty());
    catch_up(&mut rig);
    assert_eq!(rig.forward(DeadLetterOutcome::Confirmed).len(), 1);
}

#[test]
fn get_repeated_over_new_link_waits_for_read() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    rig.get().unwrap();
    rig.act(|leader, step| leader.link_lost(NODE, step));
    rig.advance(1500);
    assert_eq!(rig.get().map(|got| got.number), Some(1));
}

/// Adds a consumer that needs prefetch permits. Returns the control message that grants it one.
fn consume_with_permits(rig: &mut Rig) -> ConsumerControl {
    let subscription = Subscription {
        needs_permits: true,
        ..prefetch(0)
    };
    rig.request(QueueRequestKind::Consume {
        consumer: 1,
        subscription,
        tag: Vec::new(),
    });
    ConsumerControl {
        consumer: ConsumerId {
            session: SESSION,
            number: 1,
        },
        queue: QUEUE,
        action: ControlAction::GrantPermits(1),
    }
}

#[test]
fn permits_are_requested_again_only_after_read() {
    let mut rig = slow(QueueSettings::default(), [1]);
    let grant = consume_with_permits(&mut rig);
    rig.other_events.clear();
    rig.act(|leader, step| leader.handle_control(&grant, step));
    assert_eq!(
        rig.other_events.len(),
        1,
        "expected only the returned permit: {:?}",
        rig.other_events
    );
    catch_up(&mut rig);
    rig.act(|leader, step| leader.handle_control(&grant, step));
    assert_eq!(rig.delivered(), [(1, 1)]);
}

#[test]
fn requeue_with_estimated_size_reads_only_that_message() {
    let settings = QueueSettings {
        bytes_max: Some(100_000),
        ..QueueSettings::default()
    };
    let mut rig = Rig::replicated(settings);
    rig.publish([1_000_000_000].into_iter().chain([1; 1000]).map(plain));
    let (long, short) = (rig.get().unwrap(), rig.get().unwrap());
    rig.settle(&short, Settlement::Accept);
    rig.flush();
    rig.move_to_store();
    rig.elect();
    rig.reattach(GETTER, None, &[long.position]);
    rig.finish_recovery();
    rig.advance(2000);
    rig.reads = 0;
    rig.settle(&long, Settlement::Requeue);
    assert_eq!((rig.stats().1.ready_bytes, rig.reads), (1009, 1));
}

#[test]
fn zero_ttl_message_survives_until_permit_is_granted() {
    let settings = QueueSettings {
        message_ttl_ms: Some(0),
        ..QueueSettings::default()
    };
    for mut rig in Rig::each_kind(&settings) {
        let grant = consume_with_permits(&mut rig);
        rig.publish([plain(1), plain(2)]);
        rig.advance(10);
        rig.act(|leader, step| leader.handle_control(&grant, step));
        assert_eq!(rig.delivered(), [(1, 1)]);
        rig.advance(50);
        assert_eq!(rig.ready(), [0; 0], "the channel is full");
    }
}

#[test]
fn exact_expiry_still_fires_after_permit_consumer_attaches() {
    let settings = QueueSettings {
        exact_expiry: true,
        ..QueueSettings::default()
    };
    for mut rig in Rig::each_kind(&settings) {
        rig.publish([plain(1), plain(2).with_ttl(20)]);
        // TTLs wait for the session's answer, which is that its channel is full.
        let decline = ConsumerControl {
            action: ControlAction::GrantPermits(0),
            ..consume_with_permits(&mut rig)
        };
        rig.act(|leader, step| leader.handle_control(&decline, step));
        rig.advance(30);
        rig.advance(30);
        assert_eq!(rig.ready(), [1]);
    }
}

#[test]
fn publish_without_disk_space_is_refused_by_every_later_leader() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.is_stalled = true;
    rig.publish([plain(1)]);
    assert!(rig.leader.unapplied_bytes() > 0);
    rig.commit_all();
    rig.is_stalled = false;
    assert_eq!(rig.leader.unapplied_bytes(), 0);

    rig.env.is_disk_full = true;
    assert_eq!(rig.publish([plain(2), plain(3)]), Some(vec![0, 1]));
    rig.env.is_disk_full = false;
    rig.fail_over();
    assert_eq!(rig.send(2), Some(vec![0, 1]));
    assert_eq!(rig.ready(), [1]);
}
