//! A shard leader's promises about batches, consumers and deletions when leaders change.

use super::rig::{NODE, QUEUE, Rig, SESSION};
use crate::calls::{Age, Answer, Ask};
use crate::entry::{Op, Reader};
use crate::leader::{Leader, Purpose};
use crate::testing::plain;
use warren_model::{Level, QueueId, Rules, Settlement};

fn with_messages(count: u64) -> Rig {
    let mut rig = Rig::replicated(Rules::default());
    assert_eq!(rig.publish((1..=count).map(plain)), Some(vec![]));
    rig
}

fn flags(rig: &mut Rig) -> Vec<(u64, bool)> {
    rig.got
        .drain(..)
        .map(|got| (got.number, got.redelivered))
        .collect()
}

fn delete(if_empty: bool) -> Ask {
    Ask::Delete {
        if_unused: false,
        if_empty,
        user: "u".into(),
        peer: "p".into(),
    }
}

#[test]
fn a_batch_is_confirmed_when_it_is_applied_and_counts_once_and_in_its_turn() {
    let mut rig = with_messages(1);
    rig.is_stalled = true;
    assert_eq!(
        (rig.publish([plain(2)]), rig.publish([plain(3)])),
        (None, None)
    );
    rig.elect();
    rig.gathered();
    assert_eq!(rig.send(3), None, "the one before is missing");
    assert_eq!(
        [1, 2, 2, 3].map(|number| rig.send(number).is_some()),
        [true; 4]
    );
    assert_eq!(rig.ready(), [1, 2, 3]);
}

#[test]
fn batches_of_sessions_that_are_over_are_passed_over() {
    let mut rig = with_messages(1);
    rig.act(|leader, turn| leader.session_gone(SESSION, turn));
    rig.publish([plain(2)]);
    assert_eq!(rig.around.log.len(), 1, "the log would not count it");
    rig.act(|leader, turn| leader.incarnation_ended(NODE, SESSION.incarnation, turn));
    assert_eq!((rig.send(1), rig.state.sessions().count()), (None, 0));
    assert_eq!(rig.ready(), [1]);
}

#[test]
fn a_new_leader_waits_for_consumers_and_flags_what_may_have_been_delivered() {
    let mut rig = with_messages(4);
    rig.around.is_warm = true;
    rig.consume(1, 2, 0);
    assert_eq!(flags(&mut rig), [(1, false), (2, false)]);
    rig.elect();
    assert!(rig.reattach(2, Some(1), &[]).is_empty());
    assert_eq!(rig.reattach(1, Some(2), &[1, 2, 9]), [9]);
    assert!(rig.ask(Ask::Count).is_none() && rig.got.is_empty());
    rig.gathered();
    assert_eq!(flags(&mut rig), [(3, true)]);
    assert!(matches!(
        rig.answers[..],
        [Answer::Counts {
            messages: 1,
            consumers: 2
        }]
    ));
}

#[test]
fn a_message_that_a_consumer_names_twice_is_not_lost_to_it() {
    let mut rig = with_messages(1);
    rig.consume(1, 1, 0);
    assert!(rig.reattach(1, Some(1), &[1, 1]).is_empty());
}

#[test]
fn a_node_that_never_answers_is_given_up() {
    let mut rig = with_messages(1);
    rig.elect();
    rig.consume(1, 0, 0);
    rig.pass(5_999);
    assert_eq!(flags(&mut rig), []);
    rig.pass(1);
    assert_eq!(flags(&mut rig), [(1, false)]);
}

#[test]
fn the_earlier_leader_is_given_up_soon_only_if_its_link_is_silent() {
    for (heard, is_unlinked, waits_ms) in [(0, false, 400), (0, true, 2_000), (1, false, 6_000)] {
        let mut rig = with_messages(1);
        rig.around.led_before = true;
        rig.elect();
        (rig.around.heard, rig.around.is_unlinked) = (heard, is_unlinked);
        rig.consume(1, 0, 0);
        rig.pass(waits_ms - 1);
        assert_eq!(flags(&mut rig), [], "{waits_ms}");
        rig.pass(1);
        assert_eq!(flags(&mut rig), [(1, false)], "{waits_ms}");
    }
}

#[test]
fn nothing_is_delivered_before_the_log_says_so_or_without_a_majority() {
    let mut rig = with_messages(2);
    rig.around.is_warm = true;
    rig.is_stalled = true;
    rig.consume(1, 1, 0);
    assert!(rig.got.is_empty());
    rig.commit();
    let first = rig.got.remove(0);
    rig.act(|leader, turn| leader.set_backed(false, turn));
    rig.settle(&first, Settlement::Accept);
    assert!(rig.got.is_empty());
    rig.act(|leader, turn| leader.set_backed(true, turn));
    assert_eq!(rig.delivered(), [(1, 2)]);
}

#[test]
fn a_question_has_no_effect_once_its_asker_has_given_up() {
    let mut rig = with_messages(1);
    rig.act(|leader, turn| leader.set_backed(false, turn));
    rig.ask(Ask::Purge);
    rig.pass(9_000);
    rig.consume(1, 0, 0);
    rig.release(1);
    rig.act(|leader, turn| leader.set_backed(true, turn));
    assert_eq!(rig.ready(), [1]);
}

#[test]
fn after_a_hand_over_only_what_was_delivered_is_flagged() {
    let mut rig = with_messages(2);
    rig.get();
    rig.act(Leader::hand_over);
    assert!(rig.out.may_hand_over);
    rig.fail_over();
    rig.consume(1, 0, 0);
    assert_eq!(flags(&mut rig), [(1, true), (2, false)]);
}

#[test]
fn a_settlement_counts_before_its_consumer_is_attached_again() {
    let mut rig = with_messages(2);
    let first = rig.get().unwrap();
    rig.elect();
    rig.settle(&first, Settlement::Accept);
    rig.fail_over();
    assert_eq!(rig.ready(), [2]);
}

#[test]
fn publishes_wait_for_the_end_of_a_deletion_which_counts_those_under_way() {
    let mut rig = Rig::replicated(Rules::default());
    rig.is_stalled = true;
    rig.publish([plain(1)]);
    rig.is_stalled = false;
    assert!(matches!(
        rig.ask(delete(true)),
        Some(Answer::Refused { code: 406, .. })
    ));
    rig.ask(delete(false));
    assert!(matches!(
        rig.out.deletions[0].purpose,
        Purpose::Asked { messages: 1, .. }
    ));
    assert_eq!(rig.publish([plain(2)]), None);
    rig.act(|leader, turn| leader.not_deleted(QUEUE, false, turn));
    assert_eq!(rig.ready(), [1, 2]);
    rig.act(|leader, turn| leader.deleted(QUEUE, turn));
    assert_eq!(
        (rig.state.queues().count(), rig.leader.memory_bytes()),
        (0, 0)
    );
}

#[test]
fn a_session_that_uses_ever_new_queues_is_not_remembered_by_the_deleted_ones() {
    let mut rig = with_messages(1);
    rig.consume(1, 0, 0);
    for deleted in 100..10_000 {
        rig.leader.note_use(SESSION, QueueId(deleted));
    }
    assert!(rig.leader.sessions[&SESSION].len() < 100);
    rig.act(|leader, turn| leader.session_gone(SESSION, turn));
    assert_eq!(
        rig.ready(),
        [1],
        "the queue that is there stays on its list"
    );
}

#[test]
fn an_auto_delete_queue_goes_if_its_consumer_went_with_the_leader() {
    for comes_back in [true, false] {
        let mut rig = Rig::replicated(Rules::default());
        rig.around.auto_delete = true;
        rig.consume(1, 0, 0);
        rig.elect();
        if comes_back {
            rig.reattach(1, Some(0), &[]);
        }
        rig.gathered();
        assert_eq!(rig.out.deletions.is_empty(), comes_back);
    }
}

#[test]
fn before_level_3_nothing_is_written_that_older_nodes_cannot_read() {
    let mut rig = Rig::replicated(Rules::default());
    (rig.now.level, rig.now.table_is_current) = (Level(2), false);
    rig.publish([plain(1).living(1), plain(2)]);
    rig.pass(10);
    for settlement in [
        Settlement::Requeue,
        Settlement::Discard,
        Settlement::Requeue,
    ] {
        let got = rig.get().unwrap();
        rig.settle(&got, settlement);
    }
    rig.move_to_store();
    rig.fail_over();
    assert_eq!(rig.ready(), [2]);
    for op in rig.around.log.iter().flat_map(|entry| Reader::new(entry)) {
        assert!(
            matches!(
                op,
                Ok(Op::Batch(_) | Op::Removed(_) | Op::Returned(..) | Op::DeliveredTo(..))
            ),
            "{op:?}"
        );
    }
    assert_eq!(rig.state.queue(QUEUE).unwrap().encode(Level::NEWEST)[0], 1);
}

#[test]
fn a_get_that_is_asked_twice_takes_one_message_unless_its_answer_may_be_lost() {
    let mut rig = Rig::replicated(Rules::default());
    let again = |rig: &mut Rig| {
        rig.questions -= 1;
        rig.get().map(|got| got.number)
    };
    assert!(rig.get().is_none());
    rig.publish([plain(1), plain(2), plain(3)]);
    assert_eq!(again(&mut rig), None, "it has found the queue empty");
    assert_eq!(rig.get().map(|got| got.number), Some(1));
    assert_eq!(again(&mut rig), None);
    rig.act(|leader, turn| leader.link_lost(NODE, turn));
    assert_eq!(again(&mut rig), Some(1));
    assert_eq!(rig.ready(), [2, 3]);
}

#[test]
fn a_get_that_waits_is_void_when_its_getter_asks_the_next() {
    let mut rig = with_messages(2);
    rig.act(|leader, turn| leader.set_backed(false, turn));
    assert!(rig.get().is_none() && rig.get().is_none());
    rig.act(|leader, turn| leader.set_backed(true, turn));
    assert_eq!(flags(&mut rig), [(1, false)]);
    assert_eq!(rig.ready(), [2]);
}

#[test]
fn a_purge_that_may_be_meant_for_an_earlier_term_takes_nothing() {
    let mut rig = with_messages(2);
    rig.elect();
    assert!(matches!(rig.ask(Ask::Purge), Some(Answer::NotHere)));
    assert!(rig.get().is_none());
    rig.gathered();
    assert_eq!(rig.ready(), [1, 2]);
    assert!(matches!(rig.ask(Ask::Purge), Some(Answer::Counted(2))));
}

/// Consumers 1 and 2 claim the same message, and 2 got it last.
#[test]
fn of_two_claims_the_later_delivery_counts_in_any_order() {
    for (first, second) in [(1, 2), (2, 1)] {
        for (first_aged, second_aged) in [(1, 2), (2, 1)] {
            let mut rig = with_messages(1);
            rig.pass(10_000);
            rig.elect();
            for consumer in [first, second] {
                assert_eq!(rig.reattach(consumer, None, &[1]), Vec::<u64>::new());
            }
            for consumer in [first_aged, second_aged] {
                let held_ms = if consumer == 1 { 7000 } else { 2000 };
                let ages = vec![Age {
                    position: 1,
                    held_ms,
                }];
                rig.ask(Ask::Ages { consumer, ages });
            }
            rig.answers.clear();
            rig.gathered();
            assert!(matches!(&rig.answers[..], [Answer::Attached { lost }] if *lost == [1]));
            rig.consume(3, 0, 0);
            rig.release(1);
            assert_eq!(rig.delivered(), [], "{first}, {first_aged}");
            assert_eq!(rig.reattach(1, None, &[1]), [1], "it is too late");
            rig.release(2);
            assert_eq!(rig.delivered(), [(3, 1)]);
        }
    }
}

#[test]
fn an_acknowledgement_counts_though_an_earlier_holder_has_claimed_the_message() {
    let mut rig = with_messages(1);
    rig.consume(2, 0, 0);
    let got = rig.got.remove(0);
    rig.elect();
    rig.reattach(1, None, &[1]);
    rig.settle(&got, Settlement::Accept);
    rig.gathered();
    rig.consume(3, 0, 0);
    rig.release(1);
    assert_eq!(rig.delivered(), []);
}
