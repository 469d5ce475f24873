//! The causes for which messages leave and come back: in the log, and in their effects.

use super::rig::{GETTER, NODE, QUEUE, Rig, SESSION};
use crate::calls::Ask;
use crate::cause::Cause;
use crate::shard::{Effect, Shard};
use crate::testing::plain;
use warren_model::{Level, Rules, Settlement};

/// Positions and causes as a follower reads them, after a message has gone each way.
fn causes_at(level: Level) -> Vec<(u64, Cause)> {
    let mut rig = Rig::replicated(Rules::default());
    rig.now.level = level;
    rig.publish([plain(1), plain(2), plain(3).living(5), plain(4)]);
    for settlement in [
        Settlement::Requeue,
        Settlement::Fail,
        Settlement::Accept,
        Settlement::Discard,
    ] {
        let got = rig.get().unwrap();
        rig.settle(&got, settlement);
    }
    rig.pass(10);
    rig.get();
    rig.release(GETTER);
    rig.ask(Ask::Purge);
    let (mut follower, mut causes) = (Shard::default(), Vec::new());
    let mut note = |effect| {
        if let Effect::Caused(span, cause) = effect {
            causes.push((span.position, cause));
        }
    };
    for (index, entry) in (0..).zip(&rig.around.log) {
        follower.apply(index, entry, &mut note).unwrap();
    }
    causes
}

#[test]
fn the_log_has_the_cause_of_each_change_from_level_4_on() {
    use Cause::*;
    let expected = [
        (1, Returned),
        (1, Failed),
        (1, Accepted),
        (2, Rejected),
        (3, Expired),
        (4, ChannelLost),
        (4, Purged),
    ];
    assert_eq!(causes_at(Level(4)), expected);
    assert_eq!(causes_at(Level(3)), []);
}

#[test]
fn the_messages_of_a_lost_node_wait_for_the_timeout_and_have_not_failed() {
    let mut rig = Rig::replicated(Rules {
        disconnected_timeout_ms: Some(1000),
        ..Rules::default()
    });
    rig.publish([plain(1), plain(2)]);
    rig.consume(1, 1, 0);
    rig.consume(2, 1, 0);
    rig.release(2);
    rig.act(|leader, turn| leader.incarnation_ended(NODE, SESSION.incarnation, turn));
    rig.fail_over();
    rig.pass(995);
    assert_eq!(rig.ready(), [2]);
    rig.pass(1);
    assert_eq!(rig.ready(), [1, 2]);
    let marks = rig.state.queue(QUEUE).unwrap().marks();
    assert_eq!([1, 2].map(|at| marks.get(at).unwrap().failures), [0, 1]);
}
