//! Tests of a shard leader's guarantees for batches, consumers and deletions across leader changes.

use super::harness::{GETTER, NODE, QUEUE, Rig, SESSION};
use crate::leader::{DeletionReason, QueueLeader};
use crate::protocol::link::encode_modification;
use crate::protocol::{PublishItem, QueueRequestKind, QueueResponse, SettlementItem, UnackedAge};
use crate::testing::plain;
use bytes::Bytes;
use warren_model::consumer::Modification;
use warren_model::{QueueId, QueueSettings, Settlement};

fn with_messages(count: u64) -> Rig {
    let mut rig = Rig::replicated(QueueSettings::default());
    assert_eq!(rig.publish((1..=count).map(plain)), Some(vec![]));
    rig
}

fn elect_with_stale_table(rig: &mut Rig) {
    rig.flush();
    rig.set_table_stale(true);
    rig.elect_with(|_, _| {});
    rig.finish_recovery();
}

#[test]
fn publishes_wait_for_a_stale_table_and_keep_their_order() {
    let mut rig = Rig::replicated(QueueSettings::default());
    elect_with_stale_table(&mut rig);
    assert_eq!(rig.publish([plain(1)]), None);
    rig.advance(60_000);
    assert_eq!((rig.send(1), rig.publish([plain(2)])), (None, None));
    rig.set_table_stale(false);
    rig.advance(100);
    assert_eq!(rig.outcomes, [(1, vec![]), (2, vec![])].into());
    assert_eq!(rig.ready(), [1, 2]);
}

#[test]
fn stored_batch_is_confirmed_again_by_a_leader_with_a_stale_table() {
    let mut rig = with_messages(1);
    elect_with_stale_table(&mut rig);
    assert_eq!(rig.send(1), Some(vec![]));
}

#[test]
fn settlement_waits_for_a_stale_table() {
    let mut rig = with_messages(1);
    let got = rig.get().unwrap();
    elect_with_stale_table(&mut rig);
    rig.settle(&got, Settlement::Accept);
    rig.advance(1000);
    assert_eq!(rig.outcomes.get(&2), None);
    rig.set_table_stale(false);
    rig.advance(1000);
    assert_eq!(rig.outcomes.get(&2), Some(&vec![]));
}

#[test]
fn release_does_not_overtake_settlements_behind_a_waiting_batch() {
    let mut rig = with_messages(2);
    rig.consume(1, 10, 0);
    assert_eq!(rig.received.len(), 2);
    rig.consume(2, 10, 0);
    let to_unknown_queue = PublishItem {
        queue: QueueId::new(QUEUE.created_at() + 1, 0),
        offset: 0,
        len: 0,
    };
    let outcome = rig.batch(vec![to_unknown_queue], Bytes::new(), Vec::new());
    assert_eq!(outcome, None);
    rig.accept_received();
    rig.release(1);
    assert!(rig.delivered().is_empty());
}

#[test]
fn late_settlements_of_redelivered_messages_are_reported_by_each_leader() {
    for is_behind_release in [false, true] {
        let mut rig = with_messages(3);
        rig.consume(1, 3, 0);
        rig.fail_over();
        rig.consume(2, 2, 0);
        let mut block = Vec::new();
        encode_modification(2, &Modification::default(), &mut block);
        let settled = [
            (3, Settlement::Accept),
            (1, Settlement::Accept),
            (0, Settlement::Modify),
        ];
        let settled = settled.map(|(position, settlement)| SettlementItem {
            queue: QUEUE,
            consumer: 1,
            position,
            settlement,
        });
        let to_unknown_queue = is_behind_release.then_some(PublishItem {
            queue: QueueId::new(QUEUE.created_at() + 1, 0),
            offset: 0,
            len: 0,
        });
        rig.batch(
            Vec::from_iter(to_unknown_queue),
            block.into(),
            settled.into(),
        );
        rig.release(1);
        // The ignored settlements must not take effect once their messages are ready again.
        rig.release(2);
        rig.now.table_index += 1;
        rig.advance(1000);
        let outcome = rig.outcomes[&2].clone();
        let ignored = Vec::from_iter(rig.batches[1].ignored_settlements(&outcome));
        assert_eq!(ignored, [(1, 1), (1, 2)]);
        rig.fail_over();
        assert_eq!(rig.send(2), Some(outcome));
        assert_eq!(rig.ready(), [1, 2]);
    }
}

#[test]
fn ended_session_releases_batches_that_wait_for_a_stale_table() {
    let mut rig = with_messages(1);
    elect_with_stale_table(&mut rig);
    assert_eq!(rig.publish([plain(2)]), None);
    // The table has advanced since the iteration began.
    rig.set_table_stale(false);
    rig.now.table_index -= 1;
    rig.act(|leader, step| leader.session_gone(SESSION, step));
    assert_eq!(rig.outcomes.get(&2), Some(&vec![0]));
    rig.set_table_stale(false);
    assert_eq!(rig.ready(), [1]);
}

fn flags(rig: &mut Rig) -> Vec<(u64, bool)> {
    rig.received
        .drain(..)
        .map(|got| (got.number, got.redelivered))
        .collect()
}

fn delete(if_empty: bool) -> QueueRequestKind {
    QueueRequestKind::Delete {
        if_unused: false,
        if_empty,
        user: "u".into(),
        peer: "p".into(),
    }
}

#[test]
fn batch_is_confirmed_after_apply_and_accepted_once_in_sequence() {
    let mut rig = with_messages(1);
    rig.is_stalled = true;
    assert_eq!(
        (rig.publish([plain(2)]), rig.publish([plain(3)])),
        (None, None)
    );
    rig.elect();
    rig.finish_recovery();
    assert_eq!(rig.send(3), None, "the previous batch is missing");
    assert_eq!(
        [1, 2, 2, 3].map(|number| rig.send(number).is_some()),
        [true; 4]
    );
    assert_eq!(rig.ready(), [1, 2, 3]);
}

#[test]
fn batches_of_ended_sessions_are_ignored() {
    let mut rig = with_messages(1);
    rig.act(|leader, step| leader.session_gone(SESSION, step));
    rig.publish([plain(2)]);
    assert_eq!(rig.env.log.len(), 1, "the batch must not be proposed");
    rig.act(|leader, step| leader.incarnation_ended(NODE, SESSION.incarnation, step));
    assert_eq!((rig.send(1), rig.state.sessions().count()), (None, 0));
    assert_eq!(rig.ready(), [1]);
}

#[test]
fn new_leader_waits_for_consumers_and_flags_possible_redeliveries() {
    let mut rig = with_messages(4);
    rig.env.is_warm = true;
    rig.consume(1, 2, 0);
    assert_eq!(flags(&mut rig), [(1, false), (2, false)]);
    rig.elect();
    assert!(rig.reattach(2, Some(1), &[]).is_empty());
    assert_eq!(rig.reattach(1, Some(2), &[1, 2, 9]), [9]);
    assert!(rig.request(QueueRequestKind::Count).is_none() && rig.received.is_empty());
    rig.finish_recovery();
    assert_eq!(flags(&mut rig), [(3, true)]);
    assert!(matches!(
        rig.responses[..],
        [QueueResponse::Counts {
            messages: 1,
            consumers: 2
        }]
    ));
}

#[test]
fn position_listed_twice_in_reattach_is_kept() {
    let mut rig = with_messages(1);
    rig.consume(1, 1, 0);
    assert!(rig.reattach(1, Some(1), &[1, 1]).is_empty());
}

#[test]
fn recovery_times_out_for_node_that_never_reports() {
    let mut rig = with_messages(1);
    rig.elect();
    rig.consume(1, 0, 0);
    rig.advance(5_999);
    assert_eq!(flags(&mut rig), []);
    rig.advance(1);
    assert_eq!(flags(&mut rig), [(1, false)]);
}

#[test]
fn previous_leader_times_out_early_only_if_link_is_idle() {
    for (silence_ms, is_unlinked, waits_ms) in
        [(400, false, 400), (0, true, 2_000), (200, false, 6_000)]
    {
        let mut rig = with_messages(1);
        rig.env.was_leader = true;
        rig.elect();
        (rig.env.silence_ms, rig.env.is_unlinked) = (silence_ms, is_unlinked);
        rig.consume(1, 0, 0);
        rig.advance(waits_ms - 1);
        assert_eq!(flags(&mut rig), [], "{waits_ms}");
        rig.advance(1);
        assert_eq!(flags(&mut rig), [(1, false)], "{waits_ms}");
    }
}

#[test]
fn delivery_requires_logged_use_and_valid_lease() {
    let mut rig = with_messages(2);
    rig.env.is_warm = true;
    rig.is_stalled = true;
    rig.consume(1, 1, 0);
    assert!(rig.received.is_empty());
    rig.commit();
    let first = rig.received.remove(0);
    rig.act(|leader, step| leader.set_lease_valid(false, step));
    rig.settle(&first, Settlement::Accept);
    assert!(rig.received.is_empty());
    rig.act(|leader, step| leader.set_lease_valid(true, step));
    assert_eq!(rig.delivered(), [(1, 2)]);
}

#[test]
fn timed_out_request_has_no_effect() {
    let mut rig = with_messages(1);
    rig.act(|leader, step| leader.set_lease_valid(false, step));
    rig.request(QueueRequestKind::Purge);
    rig.advance(9_000);
    rig.consume(1, 0, 0);
    rig.release(1);
    rig.act(|leader, step| leader.set_lease_valid(true, step));
    assert_eq!(rig.ready(), [1]);
}

#[test]
fn handover_flags_only_delivered_messages() {
    let mut rig = with_messages(2);
    rig.get();
    rig.act(QueueLeader::hand_over);
    assert_eq!(rig.out.completed_flushes, 1);
    rig.fail_over();
    rig.consume(1, 0, 0);
    assert_eq!(flags(&mut rig), [(1, true), (2, false)]);
}

#[test]
fn settlement_before_reattach_takes_effect() {
    let mut rig = with_messages(2);
    let first = rig.get().unwrap();
    rig.elect();
    rig.settle(&first, Settlement::Accept);
    rig.fail_over();
    assert_eq!(rig.ready(), [2]);
}

#[test]
fn deletion_counts_in_flight_publishes_and_blocks_new_ones() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.is_stalled = true;
    rig.publish([plain(1)]);
    rig.is_stalled = false;
    assert!(matches!(
        rig.request(delete(true)),
        Some(QueueResponse::Refused { code: 406, .. })
    ));
    rig.request(delete(false));
    assert!(matches!(
        rig.out.deletions[0].reason,
        DeletionReason::Requested { messages: 1, .. }
    ));
    assert_eq!(rig.publish([plain(2)]), None);
    rig.env.is_deleted = true;
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    assert_eq!(rig.outcomes[&2], [0]);
    assert_eq!(
        (rig.state.queues().count(), rig.leader.memory().reclaimable),
        (0, 0)
    );
}

#[test]
fn next_leader_confirms_nothing_after_delete() {
    let empty = Rig::replicated(QueueSettings::default());
    for (mut rig, if_empty) in [(empty, true), (with_messages(1), false)] {
        rig.request(delete(if_empty));
        rig.commit_all();
        assert!(rig.state.queue(QUEUE).unwrap().is_sealed());
        rig.fail_over();
        assert_eq!(rig.out.deletions.len(), 1);
        assert_eq!(rig.publish([plain(2)]), None);
        let repeated = rig.request(delete(true));
        assert!(matches!(repeated, Some(QueueResponse::Counts { .. })));
    }
}

#[test]
fn deleted_queues_are_pruned_from_session_list() {
    let mut rig = with_messages(1);
    rig.consume(1, 0, 0);
    for deleted in 100..10_000 {
        rig.leader.track_session_queue(SESSION, QueueId(deleted));
    }
    assert!(rig.leader.sessions[&SESSION].len() < 100);
    rig.act(|leader, step| leader.session_gone(SESSION, step));
    assert_eq!(
        rig.ready(),
        [1],
        "the existing queue must stay in the session's list"
    );
}

#[test]
fn auto_delete_queue_is_deleted_if_consumer_does_not_reattach() {
    for (reattaches, hands_over) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.env.auto_delete = true;
        rig.consume(1, 0, 0);
        if hands_over {
            rig.act(QueueLeader::hand_over);
        }
        rig.elect();
        if reattaches {
            rig.reattach(1, Some(0), &[]);
        }
        rig.finish_recovery();
        assert_eq!(rig.out.deletions.is_empty(), reattaches);
    }
}

#[test]
fn declare_waits_for_auto_delete_among_many_candidates() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.env.auto_delete = true;
    rig.consume(1, 0, 0);
    rig.elect();
    // These have lower ids, so they fill the first slices.
    let term = rig.leader.term.as_mut().unwrap();
    term.auto_delete_candidates.extend((1..2000).map(QueueId));
    assert!(rig.request(QueueRequestKind::Count).is_none());
    rig.finish_recovery();
    assert_eq!(rig.out.deletions.len(), 1);
    assert!(rig.responses.is_empty());
}

#[test]
fn repeated_get_takes_one_message_unless_response_may_be_lost() {
    let mut rig = Rig::replicated(QueueSettings::default());
    let again = |rig: &mut Rig| {
        rig.last_request_id -= 1;
        rig.get().map(|got| got.number)
    };
    assert!(rig.get().is_none());
    rig.publish([plain(1), plain(2), plain(3)]);
    assert_eq!(
        again(&mut rig),
        None,
        "the original get found the queue empty"
    );
    assert_eq!(rig.get().map(|got| got.number), Some(1));
    assert_eq!(again(&mut rig), None);
    rig.act(|leader, step| leader.link_lost(NODE, step));
    assert_eq!(again(&mut rig), Some(1));
    assert_eq!(rig.ready(), [2, 3]);
}

#[test]
fn waiting_get_is_superseded_by_next_get() {
    let mut rig = with_messages(2);
    rig.act(|leader, step| leader.set_lease_valid(false, step));
    assert!(rig.get().is_none() && rig.get().is_none());
    rig.act(|leader, step| leader.set_lease_valid(true, step));
    assert_eq!(flags(&mut rig), [(1, false)]);
    assert_eq!(rig.ready(), [2]);
}

#[test]
fn possibly_stale_purge_removes_nothing() {
    let mut rig = with_messages(2);
    rig.elect();
    assert!(matches!(
        rig.request(QueueRequestKind::Purge),
        Some(QueueResponse::NotLeader)
    ));
    assert!(rig.get().is_none());
    rig.finish_recovery();
    assert_eq!(rig.ready(), [1, 2]);
    assert!(matches!(
        rig.request(QueueRequestKind::Purge),
        Some(QueueResponse::MessageCount(2))
    ));
}

/// Consumers 1 and 2 claim the same message, which was delivered to consumer 2 last.
#[test]
fn later_delivery_wins_claim_in_any_order() {
    for (first, second) in [(1, 2), (2, 1)] {
        for (first_aged, second_aged) in [(1, 2), (2, 1)] {
            let mut rig = with_messages(1);
            rig.advance(10_000);
            rig.elect();
            for consumer in [first, second] {
                assert_eq!(rig.reattach(consumer, None, &[1]), Vec::<u64>::new());
            }
            for consumer in [first_aged, second_aged] {
                let unacked_ms = if consumer == 1 { 7000 } else { 2000 };
                let ages = vec![UnackedAge {
                    position: 1,
                    unacked_ms,
                }];
                rig.request(QueueRequestKind::UnackedAges { consumer, ages });
            }
            rig.responses.clear();
            rig.finish_recovery();
            assert!(
                matches!(&rig.responses[..], [QueueResponse::Attached { lost }] if *lost == [1])
            );
            rig.consume(3, 0, 0);
            rig.release(1);
            assert_eq!(rig.delivered(), [], "{first}, {first_aged}");
            assert_eq!(
                rig.reattach(1, None, &[1]),
                [1],
                "a claim after recovery must be rejected"
            );
            rig.release(2);
            assert_eq!(rig.delivered(), [(3, 1)]);
        }
    }
}

#[test]
fn ack_takes_effect_despite_claim_by_earlier_consumer() {
    let mut rig = with_messages(1);
    rig.consume(2, 0, 0);
    let got = rig.received.remove(0);
    rig.elect();
    rig.reattach(1, None, &[1]);
    rig.settle(&got, Settlement::Accept);
    rig.finish_recovery();
    rig.consume(3, 0, 0);
    rig.release(1);
    assert_eq!(rig.delivered(), []);
}

/// The session ended while its link was down, so the leader never received its end.
#[test]
fn consumer_that_does_not_reattach_over_new_link_loses_its_messages() {
    let counts = |rig: &mut Rig| {
        let (counts, _) = rig.stats();
        (counts.ready, counts.unacked)
    };
    let mut rig = with_messages(1);
    rig.consume(1, 0, 0);
    assert_eq!(rig.delivered(), [(1, 1)]);
    rig.act(|leader, step| leader.link_lost(NODE, step));
    assert_eq!(counts(&mut rig), (0, 1), "the message outlasts the link");

    rig.act(|leader, step| leader.node_reattached(NODE, step));
    rig.publish([plain(2)]);
    assert_eq!(rig.delivered(), []);
    assert_eq!(rig.ready(), [1, 2]);
}

/// The session passes the message to its client only once the settlement is applied.
#[test]
fn no_ack_get_keeps_its_message_until_the_settlement_is_applied() {
    let mut rig = with_messages(1);
    rig.request(QueueRequestKind::Get {
        consumer: GETTER,
        no_ack: true,
    });
    let got = rig.received.pop().expect("the get should take the message");
    rig.advance(1000);
    rig.is_stalled = true;
    rig.settle(&got, Settlement::AutoAckGet);
    assert_eq!(rig.outcomes.get(&2), None, "the settlement is not applied");

    rig.elect();
    rig.finish_recovery();
    assert_eq!(rig.ready(), [1]);
    rig.send(2);
    rig.advance(1000);
    assert_eq!(rig.outcomes.get(&2), Some(&vec![]));
    assert!(rig.ready().is_empty());
}
