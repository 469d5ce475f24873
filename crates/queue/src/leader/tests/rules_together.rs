//! Rules that meet in one queue.

use super::rig::Rig;
use crate::Fate;
use crate::calls::Operation;
use crate::testing::{Draft, plain};
use warren_model::rules::{DeadLetters, Overflow};
use warren_model::{Rules, Settlement};

#[test]
fn an_unused_queue_stays_for_its_parked_messages_and_after_their_return() {
    for mut rig in Rig::both(&Rules {
        expires_ms: Some(100),
        dead_letters: Some(DeadLetters::default()),
        ..Rules::default()
    }) {
        rig.publish([plain(1).living(5)]);
        rig.pass(50);
        assert_eq!(rig.forward(Fate::Unroutable).len(), 1);
        rig.pass(500);
        rig.operate(Operation::Unpark { positions: vec![1] });
        rig.pass(50);
        assert_eq!(
            (rig.forward(Fate::Taken).len(), rig.out.deletions.len()),
            (1, 0)
        );
        rig.pass(60);
        assert_eq!(rig.out.deletions.len(), 1);
    }
}

#[test]
fn an_idle_consumer_makes_no_room_for_delayed_messages() {
    for mut rig in Rig::both(&Rules {
        length_max: Some(2),
        overflow: Overflow::RejectPublish,
        ..Rules::default()
    }) {
        rig.consume(1, 0, 0);
        let delayed = (4..8).map(|n| plain(n).with("x-delay", 100));
        let refused = rig.publish((1..4).map(plain).chain(delayed).chain([plain(8)]));
        assert_eq!((refused, rig.delivered().len()), (Some(vec![5, 6]), 4));
    }
}

#[test]
fn a_message_that_came_back_stays_in_front_of_the_first_with_a_priority() {
    let mut rig = Rig::replicated(Rules {
        quorum: true,
        ..Rules::default()
    });
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.settle(&got, Settlement::Requeue);
    rig.publish([Draft {
        priority: Some(9),
        ..plain(2)
    }]);
    assert_eq!(rig.ready(), [1, 2]);
}
