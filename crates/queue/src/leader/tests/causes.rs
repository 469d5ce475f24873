//! Tests of the causes logged for removals and requeues, and of their effects.

use super::harness::{GETTER, NODE, QUEUE, Rig, SESSION};
use crate::protocol::QueueRequestKind;
use crate::replica::shard::{ApplyEffect, ShardState};
use crate::testing::plain;
use crate::types::cause::ChangeCause;
use warren_model::{QueueSettings, Settlement};

/// Removes or requeues messages in several ways, and returns the positions and causes that a
/// follower sees.
fn logged_causes() -> Vec<(u64, ChangeCause)> {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1), plain(2), plain(3).with_ttl(5), plain(4)]);
    for settlement in [
        Settlement::Requeue,
        Settlement::Fail,
        Settlement::Accept,
        Settlement::Discard,
    ] {
        let got = rig.get().unwrap();
        rig.settle(&got, settlement);
    }
    rig.advance(10);
    rig.get();
    rig.release(GETTER);
    rig.request(QueueRequestKind::Purge);
    let (mut follower, mut causes) = (ShardState::default(), Vec::new());
    let mut record = |effect| {
        if let ApplyEffect::Caused(span, cause) = effect {
            causes.push((span.position, cause));
        }
    };
    for (index, entry) in (0..).zip(&rig.env.log) {
        follower.apply(index, entry, &mut record).unwrap();
    }
    causes
}

#[test]
fn causes_are_logged() {
    use ChangeCause::*;
    let expected = [
        (1, Returned),
        (1, Failed),
        (1, Accepted),
        (2, Rejected),
        (3, Expired),
        (4, ChannelLost),
        (4, Purged),
    ];
    assert_eq!(logged_causes(), expected);
}

#[test]
fn lost_node_messages_wait_for_timeout_without_counting_as_failed() {
    let mut rig = Rig::replicated(QueueSettings {
        disconnected_timeout_ms: Some(1000),
        ..QueueSettings::default()
    });
    rig.publish([plain(1), plain(2)]);
    rig.consume(1, 1, 0);
    rig.consume(2, 1, 0);
    rig.release(2);
    rig.act(|leader, step| leader.incarnation_ended(NODE, SESSION.incarnation, step));
    rig.fail_over();
    rig.advance(995);
    assert_eq!(rig.ready(), [2]);
    rig.advance(1);
    assert_eq!(rig.ready(), [1, 2]);
    let states = rig.state.queue(QUEUE).unwrap().states();
    assert_eq!([1, 2].map(|at| states.get(at).unwrap().failures), [0, 1]);
}
