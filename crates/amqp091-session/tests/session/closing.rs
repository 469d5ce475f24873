//! Tests that the server delays close and close-ok until unacked messages are requeued, and how it
//! treats frames in the meantime.

use crate::peer::{
    B, Call, H, M, Peer, close_channel, close_connection, consume, frame, message, publish,
    publish_outcome, short, start_ok,
};
use warren_amqp091 as wire;
use warren_amqp091::{Method, PROTOCOL_HEADER};
use warren_amqp091_session::{Limits, Phase};
use warren_model::Refusal;
use warren_session_host::{
    ConsumerSession as _, GetDelivery, HostReply, HostRequest, LoginError, ProtocolSession as _,
    QueueSession as _,
};

const NOT_FOUND: &str = "NOT_FOUND - no exchange 'missing' in vhost '/'";

/// Returns a peer with one consumer and one unacked message on channel 1. Its host does not
/// complete fences automatically.
fn with_consumer() -> (Peer, u32) {
    let mut peer = Peer::open();
    peer.host.manual_fences = true;
    let consumer = peer.consume(1, "t", false);
    peer.deliver(consumer, 11, false);
    peer.session.out().clear();
    (peer, consumer)
}

fn bye() -> Method<'static> {
    close_channel(200, "bye", (0, 0))
}

/// Returns frames for channel 1 that would each have an effect or cause an error if the channel
/// were open or absent.
fn noise() -> Vec<u8> {
    let mut bytes = publish(1, "x", "late", true, b"late");
    bytes.extend(frame(
        1,
        wire::QueueDeclare {
            queue: short("late"),
            ..Default::default()
        },
    ));
    bytes.extend(frame(1, consume("late", false)));
    bytes.extend(frame(
        1,
        wire::BasicAck {
            delivery_tag: 1,
            multiple: false,
        },
    ));
    bytes.extend(frame(
        1,
        wire::BasicAck {
            delivery_tag: 77,
            multiple: false,
        },
    ));
    bytes.extend(frame(1, wire::BasicQos::default()));
    bytes.extend(frame(1, Method::ChannelOpen));
    // A body frame without a publish.
    bytes.extend([3, 0, 1, 0, 0, 0, 1, 9, 0xce]);
    bytes
}

/// Asserts that channel 1 is closed and can be reopened with fresh state.
fn expect_reopens(peer: &mut Peer, before: u32) {
    peer.open_channel(1);
    peer.calls();
    let again = peer.consume(1, "t", false);
    assert!(again > before);
    peer.deliver(again, 30, false);
    peer.session.out().clear();
    peer.method(
        1,
        wire::BasicAck {
            delivery_tag: 1,
            multiple: false,
        },
    );
    assert_eq!(
        peer.calls(),
        [Call::Settle(again, 30, warren_model::Settlement::Accept)]
    );
    peer.expect(&[]);
}

#[test]
fn channel_close_ok_waits_for_fence() {
    let (mut peer, consumer) = with_consumer();
    peer.open_channel(2);
    let other = peer.consume(2, "other", false);
    peer.method(1, bye());
    assert_eq!(
        peer.calls(),
        [
            Call::Release(consumer),
            Call::Request(1, HostRequest::Fence)
        ]
    );

    peer.send(&noise());
    // The client repeats its close, and acknowledges a close that the server never sent.
    peer.method(1, bye());
    peer.method(1, Method::ChannelCloseOk);
    peer.deliver(consumer, 12, false);
    peer.session.cancel_consumer(consumer, &mut peer.host);
    assert_eq!(
        (peer.calls(), peer.unread(), peer.session.has_backlog()),
        (vec![], 0, false)
    );
    peer.expect(&[]);
    // The other channel is unaffected.
    peer.deliver(other, 5, false);
    peer.method(
        2,
        wire::BasicAck {
            delivery_tag: 1,
            multiple: false,
        },
    );
    assert_eq!(peer.calls().len(), 1);
    peer.session.out().clear();

    // A reply with another id or channel does not complete the fence.
    let (channel, id, request) = peer.host.pending.pop_front().unwrap();
    assert_eq!(
        (channel, request, peer.host.pending.len()),
        (1, HostRequest::Fence, 0)
    );
    peer.session
        .reply(1, id + 1, HostReply::Done, &mut peer.host);
    peer.session.reply(2, id, HostReply::Done, &mut peer.host);
    peer.session.reply(0, id, HostReply::Done, &mut peer.host);
    peer.expect(&[]);
    peer.session.reply(1, id, HostReply::Done, &mut peer.host);
    peer.expect(&[M(1, Method::ChannelCloseOk)]);
    peer.session.reply(1, id, HostReply::Done, &mut peer.host);
    peer.expect(&[]);
    assert_eq!(
        (peer.session.view().channels, peer.session.phase()),
        (1, Phase::Running)
    );
    expect_reopens(&mut peer, other);
}

#[test]
fn server_channel_close_waits_for_fence() {
    let (mut peer, consumer) = with_consumer();
    peer.send(&publish(1, "missing", "k", false, b""));
    peer.send(&noise());
    assert!(
        matches!(&peer.calls()[..], [Call::Publish { .. }, Call::Release(c), Call::Request(1, HostRequest::Fence)] if *c == consumer)
    );
    peer.deliver(consumer, 12, false);
    // The client cannot have seen the close yet, so this close-ok does not acknowledge it.
    peer.method(1, Method::ChannelCloseOk);
    peer.send(&noise());
    peer.expect(&[]);
    peer.reply(HostReply::Done);
    peer.expect_channel_close(1, 404, NOT_FOUND, (60, 40));
    // The earlier close-ok has not completed the close.
    peer.send(&noise());
    assert_eq!((peer.calls(), peer.session.view().channels), (vec![], 1));
    peer.expect(&[]);
    peer.method(1, Method::ChannelCloseOk);
    assert_eq!(peer.session.view().channels, 0);
    expect_reopens(&mut peer, consumer);
}

#[test]
fn crossed_close_gets_close_ok_after_server_close() {
    for early_close_ok in [false, true] {
        let (mut peer, consumer) = with_consumer();
        peer.send(&publish(1, "missing", "k", false, b""));
        peer.method(1, bye());
        peer.method(1, bye());
        if early_close_ok {
            peer.method(1, Method::ChannelCloseOk);
        }
        peer.send(&noise());
        peer.expect(&[]);
        peer.reply(HostReply::Done);
        peer.expect(&[
            M(1, close_channel(404, NOT_FOUND, (60, 40))),
            M(1, Method::ChannelCloseOk),
        ]);
        // Both close handshakes must complete before the channel can be reopened.
        peer.method(1, Method::ChannelOpen);
        peer.expect(&[]);
        peer.method(1, Method::ChannelCloseOk);
        expect_reopens(&mut peer, consumer);
    }
    // A client close that arrives after the server's is handled as on a channel without consumers.
    let (mut peer, consumer) = with_consumer();
    peer.send(&publish(1, "missing", "k", false, b""));
    peer.reply(HostReply::Done);
    peer.expect_channel_close(1, 404, NOT_FOUND, (60, 40));
    peer.method(1, bye());
    peer.expect(&[M(1, Method::ChannelCloseOk)]);
    peer.method(1, Method::ChannelCloseOk);
    expect_reopens(&mut peer, consumer);
}

#[test]
fn close_flushes_due_confirms_and_ignores_later_outcomes() {
    for fault in [false, true] {
        let (mut peer, consumer) = with_consumer();
        peer.method(1, wire::ConfirmSelect { no_wait: true });
        peer.send(&publish(1, "void", "k", false, b""));
        peer.send(&publish(1, "x", "k", false, b""));
        peer.send(&if fault {
            publish(1, "missing", "k", false, b"")
        } else {
            frame(1, bye())
        });
        peer.expect(&[M(
            1,
            wire::BasicAck {
                delivery_tag: 1,
                multiple: false,
            }
            .into(),
        )]);
        peer.session.confirm(1, 2, publish_outcome(true));
        peer.session.flush_confirms();
        peer.expect(&[]);
        peer.reply(HostReply::Done);
        if fault {
            peer.method(1, Method::ChannelCloseOk);
        }
        peer.session.out().clear();
        expect_reopens(&mut peer, consumer);
        peer.method(1, wire::ConfirmSelect { no_wait: true });
        peer.send(&publish(1, "x", "k", false, b""));
        let [
            Call::Publish {
                sequence: Some(sequence),
                ..
            },
        ] = peer.calls()[..]
        else {
            panic!()
        };
        assert!(sequence > 2, "{sequence}");
        peer.session.confirm(1, 2, publish_outcome(true));
        peer.session.flush_confirms();
        peer.expect(&[]);
        peer.session.confirm(1, sequence, publish_outcome(true));
        peer.session.flush_confirms();
        peer.expect(&[M(
            1,
            wire::BasicAck {
                delivery_tag: 1,
                multiple: false,
            }
            .into(),
        )]);
    }
}

#[test]
fn close_after_get_waits_for_fence() {
    let mut peer = Peer::open();
    peer.host.manual_fences = true;
    peer.method(
        1,
        wire::BasicGet {
            queue: short("q1"),
            no_ack: false,
        },
    );
    let (_, id, _) = peer.host.pending.pop_front().unwrap();
    peer.session.deliver_get(
        1,
        id,
        &GetDelivery {
            position: 3,
            redelivered: false,
            remaining: 0,
            is_last: true,
            message: message(b"m"),
        },
        &mut peer.host,
    );
    let out = std::mem::take(peer.session.out());
    assert!(matches!(
        crate::peer::frames(&out)[..],
        [M(1, Method::BasicGetOk(_)), H(1, 1, _), B(1, b"m")]
    ));
    peer.method(1, bye());
    peer.expect(&[]);
    peer.reply(HostReply::Done);
    peer.expect(&[M(1, Method::ChannelCloseOk)]);
}

#[test]
fn channel_without_consumers_closes_immediately() {
    let (mut peer, _) = with_consumer();
    peer.open_channel(2);
    peer.calls();
    peer.method(2, bye());
    peer.expect(&[M(2, Method::ChannelCloseOk)]);
    peer.open_channel(2);
    peer.send(&publish(2, "missing", "k", false, b""));
    peer.expect_channel_close(2, 404, NOT_FOUND, (60, 40));
    assert!(matches!(peer.calls()[..], [Call::Publish { .. }]) && peer.host.pending.is_empty());
}

#[test]
fn refused_request_waits_for_fence_and_ignores_backlog() {
    let (mut peer, consumer) = with_consumer();
    peer.method(
        1,
        wire::ExchangeDelete {
            exchange: short("x1"),
            if_unused: true,
            no_wait: false,
        },
    );
    peer.send(&noise());
    peer.method(1, Method::ChannelCloseOk);
    peer.method(1, bye());
    peer.calls();
    peer.reply(HostReply::Refused(Refusal::precondition_failed(
        "exchange 'x1' in vhost '/' in use",
    )));
    assert_eq!(
        peer.calls(),
        [
            Call::Release(consumer),
            Call::Request(1, HostRequest::Fence)
        ]
    );
    assert!(!peer.session.has_backlog());
    peer.expect(&[]);
    peer.reply(HostReply::Done);
    let close = close_channel(
        406,
        "PRECONDITION_FAILED - exchange 'x1' in vhost '/' in use",
        (40, 20),
    );
    peer.expect(&[M(1, close), M(1, Method::ChannelCloseOk)]);
    peer.method(1, Method::ChannelCloseOk);
    expect_reopens(&mut peer, consumer);
}

#[test]
fn close_after_pending_request_waits_for_reply_and_fence() {
    let (mut peer, consumer) = with_consumer();
    peer.method(
        1,
        wire::QueuePurge {
            queue: short("q1"),
            no_wait: false,
        },
    );
    peer.method(1, bye());
    peer.send(&noise());
    assert!(peer.session.has_backlog());
    peer.calls();
    peer.reply(HostReply::MessageCount(3));
    peer.expect(&[M(1, wire::QueuePurgeOk { message_count: 3 }.into())]);
    assert_eq!(
        peer.calls(),
        [
            Call::Release(consumer),
            Call::Request(1, HostRequest::Fence)
        ]
    );
    assert!(!peer.session.has_backlog());
    peer.reply(HostReply::Done);
    peer.expect(&[M(1, Method::ChannelCloseOk)]);
    expect_reopens(&mut peer, consumer);
}

#[test]
fn connection_close_ok_waits_for_fence_and_ignores_other_events() {
    let (mut peer, consumer) = with_consumer();
    peer.open_channel(2);
    let other = peer.consume(2, "other", false);
    peer.method(2, wire::ConfirmSelect { no_wait: true });
    peer.send(&publish(2, "void", "k", false, b""));
    // Channel 1 waits for its own fence, channel 2 for a reply.
    peer.method(1, bye());
    peer.method(
        2,
        wire::QueuePurge {
            queue: short("q1"),
            no_wait: false,
        },
    );
    peer.calls();
    let close = frame(0, close_connection(200, "bye", (0, 0)));
    // Frames that follow the close are ignored, whether or not they arrive in one read with it.
    peer.send(&[&close[..], &close, &noise()].concat());
    peer.expect(&[M(
        2,
        wire::BasicAck {
            delivery_tag: 1,
            multiple: false,
        }
        .into(),
    )]);
    assert_eq!(
        peer.calls(),
        [Call::Release(other), Call::Request(0, HostRequest::Fence)]
    );
    assert_eq!(
        (
            peer.session.phase(),
            peer.unread(),
            peer.session.view().channels
        ),
        (Phase::Ending, 0, 0)
    );

    peer.send(&close);
    peer.method(0, Method::ConnectionCloseOk);
    peer.method(3, Method::ChannelOpen);
    peer.send(b"no frame at all");
    peer.session.force_close("shutdown", &mut peer.host);
    peer.session.set_blocked(Some("low on memory"));
    peer.session.confirm(2, 1, publish_outcome(true));
    peer.session.flush_confirms();
    peer.session.resume(&mut peer.host);
    peer.deliver(consumer, 12, false);
    peer.deliver(other, 13, false);
    // Channel 1's fence and channel 2's purge.
    peer.reply(HostReply::Done);
    peer.reply(HostReply::MessageCount(2));
    let (channel, id, _) = peer.host.pending.pop_front().unwrap();
    peer.session
        .reply(0, id - 1, HostReply::Done, &mut peer.host);
    peer.session.reply(1, id, HostReply::Done, &mut peer.host);
    peer.expect(&[]);
    assert_eq!(
        (peer.session.phase(), peer.unread(), peer.calls()),
        (Phase::Ending, 0, vec![])
    );
    // Heartbeats continue.
    peer.session.heartbeat();
    peer.expect(&[crate::peer::Beat]);

    peer.session
        .reply(channel, id, HostReply::Done, &mut peer.host);
    peer.session
        .reply(channel, id, HostReply::Done, &mut peer.host);
    peer.send(&close);
    peer.expect(&[M(0, Method::ConnectionCloseOk)]);
    assert_eq!(
        (peer.session.phase(), peer.host.pending.len()),
        (Phase::Closed, 0)
    );
}

#[test]
fn connection_without_consumers_still_fences_for_exclusive_queues() {
    let mut peer = Peer::open();
    peer.host.manual_fences = true;
    peer.method(0, close_connection(200, "bye", (0, 0)));
    peer.expect(&[]);
    assert_eq!(
        (peer.session.phase(), peer.calls()),
        (Phase::Ending, vec![Call::Request(0, HostRequest::Fence)])
    );
    peer.reply(HostReply::Done);
    peer.expect(&[M(0, Method::ConnectionCloseOk)]);

    // During the handshake there are no exclusive queues, so no fence is needed.
    let mut peer = Peer::accepted(Limits::default());
    peer.host.manual_fences = true;
    peer.send(&PROTOCOL_HEADER);
    peer.session.out().clear();
    peer.method(0, close_connection(200, "bye", (0, 0)));
    peer.expect(&[M(0, Method::ConnectionCloseOk)]);
    assert_eq!(
        (peer.session.phase(), peer.calls()),
        (Phase::Closed, vec![])
    );
}

#[test]
fn server_connection_close_does_not_wait_for_channels() {
    let (mut peer, consumer) = with_consumer();
    peer.send(&publish(1, "missing", "k", false, b""));
    peer.session.force_close("going down", &mut peer.host);
    peer.expect_connection_close(320, "CONNECTION_FORCED - going down", (0, 0));
    peer.reply(HostReply::Done);
    peer.expect(&[]);
    assert_eq!(
        peer.calls()
            .iter()
            .filter(|c| **c == Call::Release(consumer))
            .count(),
        1
    );
    peer.method(0, Method::ConnectionCloseOk);
    assert_eq!(peer.session.phase(), Phase::Closed);
}

#[test]
fn forced_close_releases_unacked_messages_immediately() {
    let (mut peer, consumer) = with_consumer();
    peer.session
        .force_close("vhost '/' is deleted", &mut peer.host);
    peer.expect_connection_close(320, "CONNECTION_FORCED - vhost '/' is deleted", (0, 0));
    assert_eq!(peer.host.calls.last(), Some(&Call::Release(consumer)));
}

#[test]
fn user_deleted_during_handshake_is_refused() {
    let start_login = |response: &[u8]| {
        let mut peer = Peer::accepted(Limits::default());
        peer.send(&PROTOCOL_HEADER);
        peer.session.out().clear();
        let capabilities = ["authentication_failure_close"];
        peer.send(&start_ok("PLAIN", response, &capabilities));
        peer
    };
    let mut peer = start_login(b"\0guest\0secret");
    assert_eq!(peer.session.phase(), Phase::TuneOk);
    peer.session.out().clear();
    peer.session
        .force_close("user 'guest' is deleted", &mut peer.host);
    let text = "CONNECTION_FORCED - user 'guest' is deleted";
    peer.expect_connection_close(320, text, (0, 0));

    let mut peer = start_login(b"\0slow\0secret");
    assert_eq!(peer.session.phase(), Phase::Login);
    let deleted = LoginError::UserDeleted("slow".into());
    peer.session.complete_login(Err(deleted), &mut peer.host);
    let text = "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. For details see the broker logfile.";
    peer.expect_connection_close(403, text, (0, 0));
    // The result of the password check arrives too late.
    peer.session.complete_login(Ok(()), &mut peer.host);
    assert_eq!(peer.session.phase(), Phase::Closing);
}
