//! Work that goes on or waits while a read is under way, and reads that bring nothing.

use super::rig::{GETTER, NODE, QUEUE, Rig, SESSION, prefetch};
use crate::Fate;
use crate::calls::{Answer, Ask, Call, ConsumerCall};
use crate::leader::Source;
use crate::testing::plain;
use warren_model::rules::{DeadLetters, Overflow};
use warren_model::{ConsumerId, Rules, Settlement, Subscription};

fn slow(rules: Rules, numbers: impl IntoIterator<Item = u64>) -> Rig {
    let mut rig = Rig::replicated(rules);
    rig.has_slow_disk = true;
    rig.publish(numbers.into_iter().map(plain));
    rig
}

fn catch_up(rig: &mut Rig) {
    rig.has_slow_disk = false;
    rig.act(|_, _| ());
}

#[test]
fn publishes_and_counts_go_on_while_a_consumer_waits_for_the_disk() {
    let mut rig = slow(Rules::default(), [1, 2]);
    rig.consume(1, 0, 0);
    assert_eq!(rig.publish([plain(3)]), Some(vec![]));
    let count = rig.ask(Ask::Count);
    assert!(matches!(count, Some(Answer::Counts { messages: 3, .. })));
    assert_eq!((rig.delivered(), rig.around.read_bytes.get()), (vec![], 0));
    catch_up(&mut rig);
    assert_eq!(rig.delivered(), [(1, 1), (1, 2), (1, 3)]);
}

#[test]
fn a_get_is_served_before_a_consumer_that_takes_all_that_is_read() {
    let mut rig = slow(Rules::default(), 1..100);
    rig.consume(1, 0, 0);
    assert!(rig.get().is_none() && rig.answers.is_empty());
    rig.read();
    assert_eq!(rig.delivered(), [(GETTER, 1)]);
}

#[test]
fn a_new_consumer_gets_nothing_that_the_limit_is_about_to_drop() {
    let mut rig = slow(limited(2), 1..=5);
    rig.consume(1, 0, 0);
    catch_up(&mut rig);
    assert_eq!(rig.delivered(), [(1, 4), (1, 5)]);
}

#[test]
fn a_new_leader_refuses_by_bytes_only_when_it_has_counted_them() {
    let rules = Rules {
        bytes_max: Some(11),
        overflow: Overflow::RejectPublish,
        ..Rules::default()
    };
    let mut rig = Rig::replicated(rules);
    rig.publish([1_000_000_000, 1].map(plain));
    let long = rig.get().unwrap();
    rig.settle(&long, Settlement::Accept);
    rig.has_slow_disk = true;
    rig.fail_over();
    // By its extent's average the one byte that is left would be five.
    assert_eq!(rig.publish([2_000_000_000, 2].map(plain)), None);
    catch_up(&mut rig);
    assert_eq!(rig.outcomes.pop_last().unwrap().1, [1]);
}

#[test]
fn a_message_that_is_purged_while_it_is_read_is_neither_delivered_nor_kept() {
    let mut rig = slow(Rules::default(), [1]);
    rig.consume(1, 0, 0);
    rig.read_while(|rig| drop(rig.ask(Ask::Purge)));
    assert_eq!((rig.delivered(), rig.leader.memory_bytes()), (vec![], 0));
}

#[test]
fn a_message_that_moves_to_the_store_while_it_is_read_is_found_there() {
    let mut rig = slow(Rules::default(), [1]);
    rig.consume(1, 0, 0);
    rig.around.is_rotten = true;
    rig.read_while(Rig::move_to_store);
    rig.around.is_rotten = false;
    catch_up(&mut rig);
    assert_eq!(
        (rig.delivered(), rig.out.unreadable),
        (vec![(1, 1)], vec![])
    );
}

#[test]
fn an_unreadable_message_is_told_of_and_tried_again_after_a_pause() {
    let mut rig = Rig::replicated(Rules::default());
    rig.publish([plain(1)]);
    rig.around.is_rotten = true;
    assert!(rig.get().is_none() && rig.get().is_none());
    assert_eq!(rig.out.unreadable, [Source::Entry(0)]);
    rig.around.is_rotten = false;
    rig.pass(1000);
    assert_eq!(rig.get().unwrap().number, 1);
}

#[test]
fn a_deleted_queue_keeps_its_index_until_its_last_dead_letters_are_read() {
    let rules = Rules {
        dead_letters: Some(DeadLetters::default()),
        ..Rules::default()
    };
    let mut rig = Rig::replicated(rules);
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.pass(2000);
    rig.has_slow_disk = true;
    rig.settle(&got, Settlement::Discard);
    for _ in 0..2 {
        rig.act(|leader, turn| leader.deleted(QUEUE, turn));
    }
    assert!(rig.out.dead_letters.is_empty() && rig.state.queue(QUEUE).is_some());
    catch_up(&mut rig);
    assert_eq!(rig.forward(Fate::Taken).len(), 1);
    assert!(rig.state.queue(QUEUE).is_none());
}

#[test]
fn the_age_of_a_stored_message_is_its_neighbours_until_it_is_read() {
    let mut rig = Rig::replicated(Rules::default());
    rig.publish([plain(1)]);
    rig.pass(5000);
    rig.publish([plain(2)]);
    rig.move_to_store();
    rig.get().unwrap();
    rig.pass(2000);
    assert_eq!(rig.numbers().1.oldest_age_ms, 7000);
    rig.pass(2000);
    assert_eq!(rig.numbers().1.oldest_age_ms, 4000);
}

fn limited(length_max: u64) -> Rules {
    Rules {
        length_max: Some(length_max),
        ..Rules::default()
    }
}

#[test]
fn a_count_does_not_wait_for_a_disk_that_takes_long() {
    let mut rig = slow(limited(2), 1..=5);
    assert!(rig.ask(Ask::Count).is_none());
    rig.pass(100);
    assert!(matches!(rig.answers[..], [Answer::Counts { .. }]));
}

#[test]
fn publishers_do_not_outrun_the_reads_of_what_is_dropped() {
    let mut rig = slow(limited(2), 0..10_000);
    assert_eq!(rig.publish((0..10_000).map(plain)), Some(vec![]));
    assert_eq!(rig.publish([plain(7)]), None);
    catch_up(&mut rig);
    assert_eq!(rig.ready(), [9999, 7]);
}

#[test]
fn a_queue_does_not_expire_before_its_expired_messages_are_read() {
    let rules = Rules {
        message_ttl_ms: Some(100),
        expires_ms: Some(100),
        dead_letters: Some(DeadLetters::default()),
        ..Rules::default()
    };
    let mut rig = slow(rules, [1]);
    rig.pass(5000);
    assert!(rig.out.deletions.is_empty());
    catch_up(&mut rig);
    assert_eq!(rig.forward(Fate::Taken).len(), 1);
}

#[test]
fn a_get_that_is_repeated_over_a_new_link_waits_for_its_message() {
    let mut rig = Rig::replicated(Rules::default());
    rig.publish([plain(1)]);
    rig.get().unwrap();
    rig.act(|leader, turn| leader.link_lost(NODE, turn));
    rig.pass(1500);
    assert_eq!(rig.get().map(|got| got.number), Some(1));
}

/// Adds a consumer that needs leave. Returns the call that gives it leave for one message.
fn consume_by_leave(rig: &mut Rig) -> ConsumerCall {
    let subscription = Subscription {
        by_leave: true,
        ..prefetch(0)
    };
    rig.ask(Ask::Consume {
        consumer: 1,
        subscription,
        tag: Vec::new(),
    });
    ConsumerCall {
        consumer: ConsumerId {
            session: SESSION,
            number: 1,
        },
        queue: QUEUE,
        call: Call::Grant(1),
    }
}

#[test]
fn leave_is_asked_for_again_only_when_the_record_is_there() {
    let mut rig = slow(Rules::default(), [1]);
    let grant = consume_by_leave(&mut rig);
    rig.others.clear();
    rig.act(|leader, turn| leader.call(&grant, turn));
    assert_eq!(rig.others.len(), 1, "given back: {:?}", rig.others);
    catch_up(&mut rig);
    rig.act(|leader, turn| leader.call(&grant, turn));
    assert_eq!(rig.delivered(), [(1, 1)]);
}

#[test]
fn a_message_that_comes_back_with_an_estimate_is_the_only_one_to_be_read() {
    let rules = Rules {
        bytes_max: Some(100_000),
        ..Rules::default()
    };
    let mut rig = Rig::replicated(rules);
    rig.publish([1_000_000_000].into_iter().chain([1; 1000]).map(plain));
    let (long, short) = (rig.get().unwrap(), rig.get().unwrap());
    rig.settle(&short, Settlement::Accept);
    rig.pass(5);
    rig.move_to_store();
    rig.elect();
    rig.reattach(GETTER, None, &[long.position]);
    rig.gathered();
    rig.pass(2000);
    rig.reads = 0;
    rig.settle(&long, Settlement::Requeue);
    assert_eq!((rig.numbers().1.ready_bytes, rig.reads), (1009, 1));
}

#[test]
fn a_time_to_live_of_zero_lasts_until_a_channel_has_given_leave() {
    let rules = Rules {
        message_ttl_ms: Some(0),
        ..Rules::default()
    };
    for mut rig in Rig::both(&rules) {
        let grant = consume_by_leave(&mut rig);
        rig.publish([plain(1), plain(2)]);
        rig.pass(10);
        rig.act(|leader, turn| leader.call(&grant, turn));
        assert_eq!(rig.delivered(), [(1, 1)]);
        rig.pass(50);
        assert_eq!(rig.ready(), [0; 0], "the channel is full");
    }
}

#[test]
fn an_exact_deadline_outlasts_the_coming_of_a_consumer_that_needs_leave() {
    let rules = Rules {
        exact_expiry: true,
        ..Rules::default()
    };
    for mut rig in Rig::both(&rules) {
        rig.publish([plain(1), plain(2).living(20)]);
        consume_by_leave(&mut rig);
        rig.pass(30);
        rig.pass(30);
        assert_eq!(rig.ready(), [1]);
    }
}
