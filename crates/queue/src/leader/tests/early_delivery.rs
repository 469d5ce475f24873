//! Deliveries before the commit: their conditions, their entries, and what a failover does to them.

use super::harness::{QUEUE, Received, Rig};
use crate::format::entry::EARLY_MAX;
use crate::leader::QueueLeader;
use crate::protocol::MessageSet;
use crate::replica::lossy_replay::LossyReplay;
use crate::replica::shard::ShardState;
use crate::testing::{TestMessage, plain};
use crate::types::delivery_state::DeathReason;
use crate::{CacheLimit, DeadLetterOutcome};
use warren_model::queue_settings::{DeadLetterTarget, Deduplication, Overflow};
use warren_model::{QueueSettings, Settlement};

/// Returns a queue with the consumer 1 that has had one publish without confirms. Commits are stalled.
fn stalled(settings: QueueSettings, prefetch: u32) -> Rig {
    let mut rig = Rig::replicated(settings);
    rig.consume(1, prefetch, 0);
    rig.is_unawaited = true;
    rig.publish([plain(0)]);
    rig.accept_received();
    rig.flush();
    rig.is_stalled = true;
    rig
}

fn classic(prefetch: u32) -> Rig {
    stalled(QueueSettings::default(), prefetch)
}

/// Takes the number and the redelivered flag of each delivery.
fn take_flags(rig: &mut Rig) -> Vec<(u64, bool)> {
    let received = rig.received.drain(..);
    received.map(|got| (got.number, got.redelivered)).collect()
}

fn take_one(rig: &mut Rig) -> Received {
    assert_eq!(rig.received.len(), 1);
    rig.received.remove(0)
}

fn resume_commits(rig: &mut Rig) {
    rig.is_stalled = false;
    rig.flush();
}

/// Loses the uncommitted entries, and reattaches the consumer without any message.
fn crash(rig: &mut Rig) {
    rig.elect();
    rig.reattach(1, Some(0), &[]);
    rig.finish_recovery();
}

fn resend_last(rig: &mut Rig) {
    assert_eq!(rig.send(rig.batches.len() as u64), Some(vec![]));
}

#[test]
fn messages_are_delivered_once_and_share_an_entry_with_their_settlements() {
    let mut rig = classic(1);
    rig.is_stalled = false;
    let entries = rig.env.log.len();
    for number in 1..=4 {
        assert_eq!(rig.publish([plain(number)]), None);
        let got = take_one(&mut rig);
        assert_eq!((got.number, got.redelivered), (number, false));
        rig.settle(&got, Settlement::Accept);
        rig.advance(1);
    }
    assert_eq!(rig.env.log.len(), entries);
    rig.advance(1);
    assert_eq!(
        (rig.env.log.len(), rig.outcomes.len()),
        (entries + 1, rig.batches.len())
    );
    assert_eq!(
        (rig.delivered(), rig.state.queue(QUEUE).unwrap().live()),
        (vec![], 0)
    );
    assert_eq!(rig.leader.memory().required, 0);
}

#[test]
fn undelivered_or_large_batch_is_logged_at_once() {
    let mut rig = classic(1);
    rig.is_stalled = false;
    assert_eq!(rig.publish([plain(1), plain(2)]), Some(vec![]));

    let mut rig = classic(0);
    rig.is_stalled = false;
    let large = |number| plain(number).with_header("h", "x".repeat(40_000).as_str());
    assert_eq!(rig.publish([large(1)]), None);
    assert_eq!(rig.publish([large(2)]), Some(vec![]));
}

#[test]
fn large_record_is_not_copied() {
    let mut rig = classic(0);
    rig.publish([plain(1).with_header("h", "x".repeat(40_000).as_str())]);
    let got = take_one(&mut rig);
    assert_eq!(
        got.record.as_ptr(),
        rig.batches.last().unwrap().block.as_ptr()
    );
}

#[test]
fn first_message_waits_until_the_log_allows_early_delivery() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.consume(1, 0, 0);
    (rig.is_unawaited, rig.is_stalled) = (true, true);
    rig.publish([plain(1)]);
    rig.publish([plain(2)]);
    assert_eq!(rig.delivered(), []);
    rig.commit();
    assert_eq!(rig.delivered(), [(1, 1), (1, 2)]);
}

#[test]
fn message_overtakes_neither_an_uncommitted_nor_a_ready_one() {
    let mut rig = classic(2);
    rig.is_unawaited = false;
    rig.publish([plain(1)]);
    rig.is_unawaited = true;
    rig.publish([plain(2)]);
    assert_eq!(rig.delivered(), []);
    rig.commit();
    assert_eq!(
        Vec::from_iter(rig.received.iter().map(|got| got.number)),
        [1, 2]
    );

    rig.publish([plain(3)]);
    rig.commit_all();
    rig.publish([plain(4)]);
    rig.accept_received();
    assert_eq!(rig.delivered(), [(1, 3)]);
    resume_commits(&mut rig);
    assert_eq!(rig.delivered(), [(1, 4)]);
}

#[test]
fn unsuitable_settings_and_messages_wait_for_the_commit() {
    let with = |change: fn(&mut QueueSettings)| {
        let mut settings = QueueSettings::default();
        change(&mut settings);
        (settings, plain(1))
    };
    let cases = [
        with(|s| s.quorum = true),
        with(|s| s.message_ttl_ms = Some(0)),
        with(|s| s.single_active_consumer = true),
        with(|s| (s.length_max, s.overflow) = (Some(9), Overflow::RejectPublish)),
        with(|s| {
            s.deduplication = Some(Deduplication {
                ttl_ms: None,
                keys_max: 9,
            })
        }),
        (QueueSettings::default(), plain(1).with_ttl(0)),
        (QueueSettings::default(), plain(1).with_header("x-delay", 1)),
    ];
    for (settings, message) in cases {
        let mut rig = classic(0);
        rig.set_settings(settings.clone());
        resume_commits(&mut rig);
        rig.is_stalled = true;
        rig.publish([message.clone()]);
        assert_eq!(rig.delivered(), [], "{settings:?} {message:?}");
        resume_commits(&mut rig);
        rig.advance(5);
        assert_eq!(rig.delivered(), [(1, 1)], "{settings:?} {message:?}");
    }
}

#[test]
fn leader_without_a_lease_delivers_nothing_early() {
    let mut rig = classic(0);
    rig.act(|leader, step| leader.set_lease_valid(false, step));
    rig.publish([plain(1)]);
    assert_eq!(rig.delivered(), []);
}

#[test]
fn stale_settlements_of_lost_messages_remove_no_confirmed_one() {
    let mut rig = classic(0);
    let sent = rig.batches.len();
    rig.publish((1..=EARLY_MAX + 9).map(plain));
    let lost = std::mem::take(&mut rig.received);
    assert_eq!(lost.len() as u64, EARLY_MAX);
    // The publisher fails too, and so does a leader that has not committed its skip.
    rig.batches.truncate(sent);
    rig.elect();
    rig.elect();
    // The harness would resend this batch number as unawaited.
    rig.is_unawaited = false;
    rig.batch(Vec::new(), Default::default(), Vec::new());
    assert_eq!(rig.publish((1000..1300).map(plain)), Some(vec![]));
    let positions = Vec::from_iter(lost.iter().map(|got| got.position));
    assert_eq!(rig.reattach(1, None, &positions), positions);
    for got in &lost {
        rig.settle(got, Settlement::Accept);
    }
    rig.finish_recovery();
    rig.fail_over();
    assert_eq!(rig.ready(), Vec::from_iter(1000..1300));
    // A forced recovery prefers the replica that has received more, so skips must not count.
    assert_eq!(rig.state.queue(QUEUE).unwrap().received(), 301);
}

#[test]
fn new_leader_delivers_early_only_once_its_skip_is_applied() {
    let mut rig = classic(0);
    crash(&mut rig);
    rig.is_stalled = true;
    rig.publish([plain(1)]);
    assert_eq!(rig.delivered(), []);
    rig.commit_all();
    rig.publish([plain(2)]);
    assert_eq!(rig.delivered(), [(1, 1), (1, 2)]);
}

#[test]
fn queue_that_never_delivered_early_skips_and_flags_nothing() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.consume(1, 0, 0);
    (rig.is_unawaited, rig.is_stalled) = (true, true);
    rig.publish([plain(1)]);
    crash(&mut rig);
    resend_last(&mut rig);
    let got = take_one(&mut rig);
    assert_eq!((got.position, got.redelivered), (1, false));
}

#[test]
fn resent_message_is_flagged_also_after_a_further_handover() {
    let mut rig = classic(0);
    rig.publish([plain(1)]);
    assert_eq!(take_flags(&mut rig), [(1, false)]);
    crash(&mut rig);
    resend_last(&mut rig);
    rig.publish([plain(2)]);
    assert_eq!(take_flags(&mut rig), [(1, true), (2, false)]);

    let mut rig = classic(0);
    rig.publish([plain(1)]);
    rig.received.clear();
    rig.elect();
    rig.finish_recovery();
    resend_last(&mut rig);
    assert_eq!(rig.state.queue(QUEUE).unwrap().returns(2 + EARLY_MAX), 1);
    rig.act(QueueLeader::hand_over);
    crash(&mut rig);
    assert_eq!(take_flags(&mut rig), [(1, true)]);
}

#[test]
fn handover_spares_the_flag_only_for_batches_of_its_own_term() {
    for is_first_term in [true, false] {
        let mut rig = classic(0);
        if !is_first_term {
            rig.publish([plain(1)]);
            rig.received.clear();
            crash(&mut rig);
        }
        rig.is_stalled = false;
        rig.act(QueueLeader::hand_over);
        if is_first_term {
            rig.is_stalled = true;
            rig.publish([plain(1)]);
        }
        crash(&mut rig);
        resend_last(&mut rig);
        assert_eq!(take_flags(&mut rig), [(1, !is_first_term)]);
    }
}

#[test]
fn uncommitted_message_is_requeued_despite_eviction_and_new_settings() {
    let mut rig = classic(0);
    let urgent = TestMessage {
        priority: Some(3),
        ..plain(2)
    };
    rig.publish([
        plain(1),
        urgent.with_header("h", "x".repeat(40_000).as_str()),
    ]);
    assert_eq!(rig.delivered(), [(1, 1), (1, 2)]);
    rig.release(1);
    assert_eq!(rig.ready(), [1, 2]);
    rig.act(|leader, _| {
        leader.set_cache_limit(CacheLimit::MIN);
        leader.reclaim_memory();
    });
    assert!(
        rig.leader.queues.contains_key(&QUEUE),
        "the queue was closed"
    );
    rig.set_settings(QueueSettings {
        priority_max: Some(5),
        bytes_max: Some(1),
        ..QueueSettings::default()
    });
    assert_eq!(
        rig.ready(),
        [1],
        "the head has priority, and exceeds the limit"
    );
    rig.consume(2, 0, 0);
    assert_eq!(take_flags(&mut rig), [(1, true)]);
    resume_commits(&mut rig);
    assert_eq!(
        (rig.delivered(), rig.state.queue(QUEUE).unwrap().live()),
        (vec![], 1)
    );
}

#[test]
fn rejected_message_is_dead_lettered_only_after_its_commit() {
    let settings = QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    };
    let mut rig = stalled(settings, 0);
    rig.publish([plain(1)]);
    let got = take_one(&mut rig);
    rig.settle(&got, Settlement::Discard);
    assert_eq!(rig.forward(DeadLetterOutcome::Confirmed), []);
    resume_commits(&mut rig);
    assert_eq!(
        rig.forward(DeadLetterOutcome::Confirmed),
        [(1, DeathReason::Rejected)]
    );
    assert!(rig.browse(MessageSet::Ready).is_empty());
}

#[test]
fn backups_and_lossy_replays_apply_the_skip() {
    let mut rig = classic(0);
    rig.elect();
    rig.finish_recovery();
    rig.publish([plain(1)]);
    let (mut backup, mut replayed) = (ShardState::default(), ShardState::default());
    let mut replay = LossyReplay::default();
    for (index, entry) in (0..).zip(&rig.env.log) {
        backup
            .apply_without_removals(index, entry, |_| false)
            .unwrap();
        replay
            .apply(&mut replayed, index, (index > 0).then_some(&entry[..]))
            .unwrap();
    }
    for state in [&rig.state, &backup, &replayed] {
        let index = state.queue(QUEUE).unwrap();
        assert!(index.delivers_early() && index.find(2 + EARLY_MAX).is_some());
    }
}
