//! Each rule of a queue, in memory and replicated, and through a change of leader.

use super::rig::{Rig, SESSION};
use crate::Fate;
use crate::calls::{Answer, Ask, Operation, Shelf, ToSession};
use crate::mark::Reason;
use crate::testing::{Draft, headers_of, plain};
use warren_model::rules::{DeadLetters, Overflow, Retry};
use warren_model::{Level, Rules, Settlement};

fn with_exchange() -> Rules {
    Rules {
        dead_letters: Some(DeadLetters::default()),
        ..Rules::default()
    }
}

fn quorum() -> Rules {
    Rules {
        quorum: true,
        ..Rules::default()
    }
}

fn header(record: &[u8], name: &str) -> Option<i128> {
    headers_of(record).get(name)?.as_integer()
}

#[test]
fn a_message_expires_at_the_head_by_the_time_of_its_arrival() {
    for mut rig in Rig::both(&Rules {
        message_ttl_ms: Some(1000),
        ..with_exchange()
    }) {
        rig.publish([plain(1), plain(2).living(100)]);
        rig.pass(500);
        rig.publish([plain(3)]);
        rig.move_to_store();
        rig.fail_over();
        rig.pass(495);
        assert_eq!(rig.numbers().1.oldest_age_ms, 1000);
        assert_eq!(rig.forward(Fate::Taken), []);
        rig.pass(1);
        assert_eq!(
            rig.forward(Fate::Taken),
            [(1, Reason::Expired), (2, Reason::Expired)]
        );
        rig.pass(499);
        assert_eq!(rig.ready(), [3]);
    }
}

#[test]
fn a_time_to_live_of_zero_needs_a_consumer_at_once() {
    for mut rig in Rig::both(&Rules {
        message_ttl_ms: Some(0),
        ..with_exchange()
    }) {
        rig.consume(1, 1, 0);
        rig.publish([plain(1), plain(2)]);
        assert_eq!(rig.delivered(), [(1, 1)]);
        assert_eq!(rig.forward(Fate::Taken), [(2, Reason::Expired)]);
    }
}

#[test]
fn many_that_expire_at_once_do_so_bit_by_bit_and_no_get_sees_one() {
    for mut rig in Rig::both(&Rules::default()) {
        rig.around.is_warm = true;
        rig.publish(
            (0..10_000)
                .map(|n| plain(n).living(10))
                .chain([plain(77_777)]),
        );
        rig.now.wall_ms += 11;
        rig.turn(|_, _| ());
        let (counts, _) = rig
            .turn(|leader, turn| leader.numbers(super::rig::QUEUE, turn))
            .unwrap();
        assert!((7_000..9_000).contains(&counts.ready), "{counts:?}");
        assert_eq!(rig.get().unwrap().number, 77_777);
    }
}

#[test]
fn a_policy_acts_on_what_is_there_but_not_from_an_old_table() {
    for mut rig in Rig::both(&Rules::default()) {
        rig.publish([1, 22, 333, 4444].map(plain));
        rig.now.table_is_current = false;
        let first = rig.get().unwrap();
        rig.settle(&first, Settlement::Discard);
        rig.fail_over();
        rig.set_rules(Rules {
            bytes_max: Some(7),
            ..with_exchange()
        });
        assert_eq!(rig.ready(), [22, 333, 4444]);
        rig.now.table_is_current = true;
        rig.pass(100);
        assert_eq!(
            rig.forward(Fate::Taken),
            [(1, Reason::Rejected), (22, Reason::Maxlen)]
        );
    }
}

#[test]
fn a_refusal_is_exact_and_outlives_its_leader() {
    let overflow = Overflow::RejectPublishDlx;
    let mut rig = Rig::replicated(Rules {
        length_max: Some(2),
        overflow,
        ..with_exchange()
    });
    rig.consume(1, 1, 0);
    rig.is_stalled = true;
    rig.publish([1, 2].map(plain));
    rig.is_stalled = false;
    assert_eq!(rig.publish([3, 4].map(plain)), Some(vec![1]));
    rig.fail_over();
    assert_eq!((rig.send(1), rig.send(2)), (Some(vec![]), Some(vec![1])));
    assert_eq!(
        (rig.forward(Fate::Taken), rig.ready()),
        (vec![(4, Reason::Maxlen)], vec![1, 2, 3])
    );
}

#[test]
fn a_dead_letter_that_a_full_queue_passes_on_is_confirmed() {
    for mut rig in Rig::both(&Rules {
        length_max: Some(1),
        overflow: Overflow::RejectPublishDlx,
        ..with_exchange()
    }) {
        let mut letter = plain(3);
        letter.flags = warren_model::head::Flags::DEAD_LETTER;
        assert_eq!(rig.publish([plain(1), plain(2), letter]), Some(vec![1]));
        assert_eq!(
            (rig.forward(Fate::Taken), rig.ready()),
            (vec![(2, Reason::Maxlen), (3, Reason::Maxlen)], vec![1])
        );
    }
}

#[test]
fn dead_letters_stay_until_their_targets_have_them_and_keep_their_order() {
    let mut rig = Rig::replicated(with_exchange());
    rig.publish([1, 2, 3].map(plain));
    let got = [(); 3].map(|()| rig.get().unwrap());
    rig.is_stalled = true;
    for n in [2, 0, 1] {
        rig.settle(&got[n], Settlement::Discard);
    }
    assert!(
        rig.out.dead_letters.is_empty(),
        "another leader might deliver them yet"
    );
    rig.is_stalled = false;
    assert_eq!(rig.numbers().1.dying, 3);
    rig.fail_over();
    assert!(rig.get().is_none());
    assert_eq!(
        rig.forward(Fate::Taken),
        [3, 1, 2].map(|n| (n, Reason::Rejected))
    );
    rig.fail_over();
    assert_eq!(rig.forward(Fate::Taken), []);
}

#[test]
fn failures_count_for_the_delivery_limit_and_the_message_is_parked() {
    let mut rig = Rig::replicated(Rules {
        delivery_limit: Some(1),
        ..quorum()
    });
    rig.publish([plain(1)]);
    let mut counts = Vec::new();
    for settlement in [Some(Settlement::Requeue), Some(Settlement::Fail), None] {
        let got = rig.get().unwrap();
        counts.push(["x-acquired-count", "x-delivery-count"].map(|name| header(&got.record, name)));
        match settlement {
            Some(settlement) => rig.settle(&got, settlement),
            None => rig.act(|leader, turn| leader.session_gone(SESSION, turn)),
        }
        rig.fail_over();
    }
    assert_eq!(counts, [[None, None], [Some(1), None], [Some(2), Some(1)]]);
    assert!(rig.get().is_none());
    assert_eq!(
        rig.look(Shelf::Parked)[0].reason,
        Some(Reason::DeliveryLimit)
    );
    assert!(matches!(
        rig.operate(Operation::Unpark {
            positions: vec![1, 2]
        }),
        Some(Answer::Counted(1))
    ));
    rig.fail_over();
    assert_eq!(header(&rig.get().unwrap().record, "x-delivery-count"), None);
}

#[test]
fn a_dead_letter_without_a_route_is_parked_and_lives_anew_when_it_is_returned() {
    for mut rig in Rig::both(&with_exchange()) {
        rig.publish([1, 2].map(|n| plain(n).living(50)));
        rig.pass(51);
        rig.forward(Fate::Unroutable);
        rig.ask(Ask::Purge);
        assert_eq!(rig.numbers().1.parked, 2);
        rig.operate(Operation::Remove {
            shelf: Shelf::Parked,
            positions: vec![1],
        });
        rig.operate(Operation::Unpark {
            positions: vec![1, 2],
        });
        rig.fail_over();
        assert_eq!((rig.ready(), rig.numbers().1.parked), (vec![2], 0));
    }
}

#[test]
fn delayed_messages_come_in_the_order_of_their_times() {
    for mut rig in Rig::both(&Rules {
        message_ttl_ms: Some(250),
        ..Rules::default()
    }) {
        rig.publish([
            plain(1).with("x-delay", 300),
            plain(2).with("x-delivery-delay", "200"),
        ]);
        rig.fail_over();
        rig.pass(195);
        assert_eq!((rig.ready(), rig.numbers().1.delayed), (vec![], 2));
        rig.pass(101);
        rig.consume(1, 0, 0);
        assert_eq!(header(&rig.got[1].record, "x-delay"), Some(-300));
        assert_eq!(rig.delivered(), [(1, 2), (1, 1)]);
    }
}

#[test]
fn retries_pause_for_longer_each_time() {
    for (multiplier_thousandths, pauses) in [(None, [100, 200, 300]), (Some(2500), [100, 250, 600])]
    {
        let retry = Retry {
            after_failure: true,
            after_return: false,
            min_ms: 100,
            max_ms: 600,
            multiplier_thousandths,
        };
        let mut rig = Rig::replicated(Rules {
            retry: Some(retry),
            ..quorum()
        });
        rig.publish([plain(1)]);
        for pause in pauses {
            let got = rig.get().unwrap();
            rig.settle(&got, Settlement::Fail);
            rig.fail_over();
            rig.pass(pause - 5);
            assert!(rig.get().is_none());
            rig.pass(1);
        }
        let got = rig.get().unwrap();
        rig.settle(&got, Settlement::Requeue);
        assert_eq!(rig.ready(), [1]);
    }
}

#[test]
fn a_quorum_queue_has_priorities_and_what_comes_back_goes_first() {
    let mut rig = Rig::replicated(quorum());
    let of = |priority: u8| Draft {
        priority: Some(priority),
        ..plain(priority.into())
    };
    rig.publish([of(1)]);
    let low = rig.get().unwrap();
    rig.publish([of(3), plain(4), of(31), of(200), of(5)]);
    rig.settle(&low, Settlement::Requeue);
    for _ in 0..2 {
        assert_eq!(rig.ready(), [1, 31, 200, 5, 4, 3]);
        rig.fail_over();
    }
}

#[test]
fn consumers_of_a_higher_priority_are_served_while_they_can_take() {
    let mut rig = Rig::in_memory(Rules::default());
    for (consumer, priority) in [(1, 0), (2, 5), (3, 5)] {
        rig.consume(consumer, 2, priority);
    }
    rig.publish((1..=5).map(plain));
    assert_eq!(rig.delivered(), [(2, 1), (3, 2), (2, 3), (3, 4), (1, 5)]);
}

#[test]
fn the_single_active_consumer_stays_through_a_failover_and_yields_when_it_holds_nothing() {
    let mut rig = Rig::replicated(Rules {
        single_active_consumer: true,
        ..quorum()
    });
    rig.consume(2, 0, 0);
    rig.consume(1, 0, 0);
    rig.elect();
    rig.reattach(1, Some(0), &[]);
    rig.reattach(2, Some(0), &[]);
    rig.gathered();
    rig.publish([1, 2].map(plain));
    let held = rig.got.clone();
    rig.consume(3, 0, 9);
    rig.publish([plain(3)]);
    assert_eq!(rig.delivered(), [(2, 1), (2, 2)]);
    held.iter()
        .for_each(|got| rig.settle(got, Settlement::Accept));
    assert_eq!(rig.delivered(), [(3, 3)]);
    assert!(matches!(
        rig.others.last(),
        Some(ToSession::Activity {
            consumer: 3,
            active: true
        })
    ));
    rig.release(3);
    assert_eq!(rig.delivered(), [(1, 3)]);
}

#[test]
fn a_consumer_that_is_late_is_cancelled_and_loses_what_is_overdue() {
    for mut rig in Rig::both(&Rules {
        consumer_timeout_ms: Some(1000),
        ..Rules::default()
    }) {
        rig.consume(1, 0, 0);
        for n in [1, 2] {
            rig.publish([plain(n)]);
            rig.pass(500);
        }
        assert!(rig.others.is_empty());
        rig.pass(1);
        assert!(
            matches!(&rig.others[..], [ToSession::TimedOut { consumer: 1, positions, .. }] if *positions == [1])
        );
        let (counts, _) = rig.numbers();
        assert_eq!((counts.ready, counts.unacked, counts.consumers), (1, 1, 0));
    }
}

#[test]
fn an_unused_queue_expires_once_its_dead_letters_have_arrived() {
    for mut rig in Rig::both(&Rules {
        expires_ms: Some(100),
        ..with_exchange()
    }) {
        rig.consume(1, 0, 0);
        rig.pass(500);
        rig.release(1);
        rig.pass(100);
        rig.ask(Ask::Count);
        rig.pass(90);
        rig.publish([plain(1).living(5)]);
        rig.pass(50);
        assert!(rig.out.deletions.is_empty());
        assert_eq!(
            (rig.forward(Fate::Taken).len(), rig.out.deletions.len()),
            (1, 1)
        );
    }
}

#[test]
fn a_paused_queue_takes_publishes_and_delivers_nothing() {
    for mut rig in Rig::both(&Rules::default()) {
        rig.operate(Operation::Pause(true));
        rig.fail_over();
        rig.consume(1, 0, 0);
        rig.publish([plain(1)]);
        assert!(rig.get().is_none() && rig.got.is_empty());
        rig.operate(Operation::Pause(false));
        assert_eq!(rig.delivered(), [(1, 1)]);
    }
}

#[test]
fn a_replicated_queue_that_nobody_reads_takes_no_memory_for_its_messages() {
    let mut rig = Rig::replicated(Rules {
        message_ttl_ms: Some(60_000),
        ..Rules::default()
    });
    rig.publish((0..1000).map(plain));
    rig.pass(1000);
    assert_eq!(
        (rig.leader.memory_bytes(), rig.numbers().0.ready),
        (0, 1000)
    );
}

#[test]
fn a_quorum_queue_keeps_its_order_when_the_upgrade_gives_it_priorities() {
    let mut rig = Rig::replicated(Rules::default());
    rig.now.level = Level(2);
    rig.publish([plain(1), plain(2)]);
    let first = rig.get().unwrap();
    rig.now.level = Level::NEWEST;
    rig.set_rules(quorum());
    rig.publish([plain(3)]);
    rig.settle(&first, Settlement::Requeue);
    assert_eq!(rig.ready(), [1, 2, 3]);
}

#[test]
fn a_queue_that_is_deleted_sends_dead_letters_that_its_log_lacks_yet() {
    let mut rig = Rig::replicated(with_exchange());
    rig.publish([1, 2].map(plain));
    for is_stalled in [false, true] {
        let got = rig.get().unwrap();
        rig.is_stalled = is_stalled;
        rig.settle(&got, Settlement::Discard);
    }
    rig.act(|leader, turn| leader.deleted(super::rig::QUEUE, turn));
    assert_eq!(
        rig.forward(Fate::Taken),
        [1, 2].map(|n| (n, Reason::Rejected))
    );
}

#[test]
fn delayed_messages_count_for_bytes_and_for_a_deletion_if_empty() {
    for mut rig in Rig::both(&Rules {
        bytes_max: Some(5),
        overflow: Overflow::RejectPublish,
        ..Rules::default()
    }) {
        let mut publish = |n| rig.publish([plain(n).with("x-delay", 100)]);
        assert_eq!(
            [111, 222, 33].map(&mut publish),
            [vec![], vec![0], vec![]].map(Some)
        );
        let answer = rig.ask(Ask::Delete {
            if_unused: false,
            if_empty: true,
            user: String::new(),
            peer: String::new(),
        });
        assert!(matches!(answer, Some(Answer::Refused { code: 406, .. })));
        rig.pass(101);
        rig.get();
        assert_eq!(rig.publish([plain(444)]), Some(vec![]));
    }
}

#[test]
fn a_delayed_message_without_time_to_live_reaches_a_consumer_that_waits() {
    for mut rig in Rig::both(&with_exchange()) {
        rig.consume(1, 1, 0);
        rig.publish([1, 2].map(|n| plain(n).living(0).with("x-delay", 100)));
        rig.pass(101);
        assert_eq!(rig.delivered(), [(1, 1)]);
        assert_eq!(rig.forward(Fate::Taken), [(2, Reason::Expired)]);
    }
}

#[test]
fn returns_that_do_not_pause_do_not_lengthen_the_next_pause() {
    let retry = Retry {
        after_failure: true,
        after_return: false,
        min_ms: 100,
        max_ms: u64::MAX,
        multiplier_thousandths: Some(2000),
    };
    assert_eq!([retry.pause_ms(1, 6), retry.pause_ms(2, 7)], [100, 200]);
}

#[test]
fn a_delayed_message_that_is_held_takes_no_room_under_the_next_leader() {
    let mut rig = Rig::replicated(Rules {
        bytes_max: Some(3),
        overflow: Overflow::RejectPublish,
        ..Rules::default()
    });
    rig.publish([plain(111).with("x-delay", 100)]);
    rig.pass(101);
    let got = rig.get().unwrap();
    rig.elect();
    rig.reattach(got.consumer, None, &[got.position]);
    rig.gathered();
    assert_eq!(rig.publish([plain(222)]), Some(vec![]));
}
