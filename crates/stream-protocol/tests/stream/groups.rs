use crate::peer::{Call, Frame, Peer, close_code, subscribe};
use warren_stream_protocol::{GroupRole, Start, SubscriptionKey};

const MEMBER: [(&str, &str); 3] = [
    ("single-active-consumer", "true"),
    ("name", "billing"),
    ("super-stream", "all"),
];

fn member() -> (Peer, SubscriptionKey) {
    let mut peer = Peer::open();
    let key = peer.subscribe(1, &MEMBER);
    assert_eq!(peer.calls(), [Call::Join(key, Some(1))]);
    (peer, key)
}

/// Checks that the output is one ConsumerUpdate, and returns the start of its response.
fn expect_update(frames: &[Frame], active: bool) -> Frame {
    let [Frame(update)] = frames else {
        panic!("{frames:?}")
    };
    assert_eq!(
        (&update[..2], &update[8..]),
        (&[0, 26][..], &[3, active.into()][..])
    );
    Frame::new(0x801a).raw(&update[4..8]).u16(1)
}

fn assign(peer: &mut Peer, key: SubscriptionKey, role: GroupRole) -> Vec<Frame> {
    peer.session.set_role(key, role, &mut peer.host);
    peer.frames()
}

#[test]
fn member_needs_a_name() {
    assert_eq!(
        Peer::open().send(&subscribe(3, 1, &MEMBER[..1])),
        [Frame::response(7, 17)]
    );
}

#[test]
fn delivery_starts_with_the_answer_at_its_offset() {
    let (mut peer, key) = member();
    assert_eq!(assign(&mut peer, key, GroupRole::Waiting), []);
    let answer = expect_update(&assign(&mut peer, key, GroupRole::Active), true);
    assert_eq!(assign(&mut peer, key, GroupRole::Active), []);
    assert!(!peer.session.has_credit(key));
    peer.send(&answer.u16(4).u64(42));
    assert_eq!(peer.calls(), [Call::Start(key, Start::Offset(42), None)]);
    assert!(peer.session.has_credit(key));
}

#[test]
fn turn_is_given_up_only_after_the_deactivation_is_answered() {
    let (mut peer, key) = member();
    let activated = expect_update(&assign(&mut peer, key, GroupRole::Active), true);
    assert_eq!(assign(&mut peer, key, GroupRole::Outgoing), []);
    let deactivated = expect_update(&peer.send(&activated.u16(0)), false);
    assert_eq!(
        peer.calls(),
        [Call::Start(key, Start::First, None), Call::Stop(key)]
    );
    assert!(!peer.session.has_credit(key));
    peer.send(&deactivated.u16(0));
    assert_eq!(peer.calls(), [Call::StepDown(key)]);
    // The turn may pass to another member at any moment until the host reports back.
    assert_eq!(assign(&mut peer, key, GroupRole::Active), []);
    peer.session.stepped_down(key);
    expect_update(&assign(&mut peer, key, GroupRole::Active), true);
}

#[test]
fn unanswered_update_closes_the_connection_and_leaves_the_group() {
    let (mut peer, key) = member();
    assign(&mut peer, key, GroupRole::Active);
    peer.host.now_ms = 59_999;
    peer.session.check_deadlines(&mut peer.host);
    assert_eq!(peer.frames(), []);
    peer.host.now_ms = 60_000;
    peer.session.check_deadlines(&mut peer.host);
    assert_eq!(close_code(&peer.frames()), 17);
    assert_eq!(peer.calls(), [Call::Stop(key), Call::Leave(key)]);
}
