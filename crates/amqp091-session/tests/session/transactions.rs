//! Tests for transactions: when publishes, settlements and returns reach the host and the client.

use crate::peer::*;
use warren_amqp091::{self as wire, Method};
use warren_model::{Refusal, Settlement};
use warren_session_host::{
    ConsumerSession as _, HostReply, HostRequest, ProtocolSession as _, QueueSession as _,
};

/// Returns a peer whose channel 1 is transactional. Consumer 1 has unacked tags 1 to 4 at positions
/// 11 to 14.
fn selected() -> Peer {
    let mut peer = Peer::open();
    peer.method(1, Method::TxSelect);
    peer.expect(&[M(1, Method::TxSelectOk)]);
    let consumer = peer.consume(1, "c", false);
    for position in 11..=14 {
        peer.deliver(consumer, position, false);
    }
    peer.session.out().clear();
    peer
}

fn ack(peer: &mut Peer, delivery_tag: u64, multiple: bool) {
    peer.method(
        1,
        wire::BasicAck {
            delivery_tag,
            multiple,
        },
    );
}

fn accepted(position: u64) -> Call {
    Call::Settle(1, position, Settlement::Accept)
}

#[test]
fn commit_settles_after_publishes_are_accepted() {
    let mut peer = selected();
    ack(&mut peer, 2, true);
    peer.send(&publish(1, "x1", "k", false, b"a"));
    peer.method(1, Method::TxCommit);
    peer.send(&publish(1, "x1", "k", false, b"b"));
    peer.expect(&[]);
    assert_eq!(
        peer.calls(),
        [
            Call::Stage(1, b"a".into()),
            Call::Request(1, HostRequest::Commit)
        ]
    );
    peer.reply(HostReply::Done);
    peer.expect(&[M(1, Method::TxCommitOk)]);
    assert_eq!(
        peer.calls(),
        [accepted(11), accepted(12), Call::Stage(1, b"b".into())]
    );
    let counts = peer.session.counts();
    assert_eq!((counts.publish, counts.ack), (1, 2));
}

#[test]
fn rollback_restores_tags_and_drops_returns() {
    let mut peer = selected();
    ack(&mut peer, 3, false);
    ack(&mut peer, 1, false);
    peer.send(&publish(1, "void", "k", true, b"a"));
    peer.method(1, Method::TxRollback);
    assert_eq!(peer.calls().pop(), Some(Call::RollBack(1)));
    ack(&mut peer, 3, true);
    peer.method(1, Method::TxCommit);
    peer.reply(HostReply::Done);
    peer.expect(&[M(1, Method::TxRollbackOk), M(1, Method::TxCommitOk)]);
    assert_eq!(peer.calls()[1..], [11, 12, 13].map(accepted));
}

#[test]
fn tag_cannot_be_settled_twice_in_transaction() {
    let mut peer = selected();
    ack(&mut peer, 2, false);
    ack(&mut peer, 2, false);
    peer.expect_channel_close(
        1,
        406,
        "PRECONDITION_FAILED - unknown delivery tag 2",
        (60, 80),
    );
    assert_eq!(peer.calls()[..2], [Call::RollBack(1), Call::Release(1)]);
}

#[test]
fn uncommitted_acks_are_reported_as_unacked() {
    let mut peer = selected();
    ack(&mut peer, 0, true);
    peer.session.mark_deliveries_lost(1, &[12]);
    let mut unacked = Vec::new();
    peer.session
        .for_each_unacked(|_, position, _| unacked.push(position));
    assert_eq!(unacked, [11, 13, 14]);
}

#[test]
fn failed_commit_settles_nothing_and_closes_channel() {
    let mut peer = selected();
    ack(&mut peer, 1, false);
    peer.method(1, Method::TxCommit);
    peer.reply(HostReply::Refused(Refusal::precondition_failed("partial")));
    peer.expect_channel_close(1, 406, "PRECONDITION_FAILED - partial", (90, 20));
    let calls = peer.calls();
    assert!(!calls.contains(&accepted(11)) && calls.contains(&Call::Release(1)));
}

#[test]
fn uncommitted_publishes_are_bounded() {
    let mut peer = selected();
    let message = publish(1, "x1", "k", false, &vec![0; 100_000]);
    while peer.session.unfinished_bytes() <= 128 << 20 {
        let before = peer.session.unfinished_bytes();
        peer.send(&message);
        peer.calls();
        assert!(peer.session.unfinished_bytes() > before + 100_000);
    }
    peer.send(&message);
    let text = "PRECONDITION_FAILED - transaction too large: a connection may have 134217728 bytes uncommitted";
    peer.expect_channel_close(1, 406, text, (60, 40));
    assert_eq!(peer.session.unfinished_bytes(), 0);
}
