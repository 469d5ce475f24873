//! Tests for the cancellation of consumers, by the client and by the server.

use crate::delivery::with_five_unacked;
use crate::peer::{Call, M, Peer, consume, short};
use warren_amqp091 as wire;
use warren_amqp091::BasicAck;
use warren_model::Settlement;
use warren_session_host::{ConsumerSession as _, HostReply, HostRequest, ProtocolSession as _};

#[test]
fn queue_deletion_cancels_consumer() {
    for notify in [true, false] {
        let mut peer = Peer::open_with(
            if notify {
                &["consumer_cancel_notify"]
            } else {
                &[]
            },
            4096,
        );
        let consumer = peer.consume(1, "t", false);
        peer.deliver(consumer, 8, false);
        peer.session.out().clear();
        peer.session.cancel_consumer(consumer, &mut peer.host);
        peer.session.cancel_consumer(consumer, &mut peer.host);
        let cancel = [M(
            1,
            wire::BasicCancel {
                consumer_tag: short("t"),
                no_wait: true,
            }
            .into(),
        )];
        peer.expect(if notify { &cancel } else { &[] });
        peer.method(
            1,
            wire::BasicCancelOk {
                consumer_tag: short("t"),
            },
        );
        // The consumer tag can be reused, and late acks are accepted.
        let again = peer.consume(1, "t", false);
        assert_ne!(again, consumer);
        peer.method(
            1,
            BasicAck {
                delivery_tag: 1,
                multiple: false,
            },
        );
        assert_eq!(
            peer.calls(),
            [Call::Settle(consumer, 8, Settlement::Accept)]
        );
        peer.deliver(again, 9, false);
        assert!(!peer.session.out().is_empty());
        peer.session.out().clear();
        // The client cancels a consumer that the server has already cancelled.
        peer.session.cancel_consumer(again, &mut peer.host);
        peer.session.out().clear();
        peer.method(
            1,
            wire::BasicCancel {
                consumer_tag: short("t"),
                no_wait: false,
            },
        );
        peer.expect(&[M(
            1,
            wire::BasicCancelOk {
                consumer_tag: short("t"),
            }
            .into(),
        )]);
        assert!(peer.host.pending.is_empty());
    }
}

#[test]
fn server_cancel_waits_for_consume_ok() {
    let mut peer = Peer::open();
    peer.method(1, consume("t", false));
    let HostRequest::Consume { consumer, .. } = peer.host.pending[0].2 else {
        panic!()
    };
    peer.session.cancel_consumer(consumer, &mut peer.host);
    peer.expect(&[]);
    peer.reply(HostReply::Done);
    peer.expect(&[
        M(
            1,
            wire::BasicConsumeOk {
                consumer_tag: short("t"),
            }
            .into(),
        ),
        M(
            1,
            wire::BasicCancel {
                consumer_tag: short("t"),
                no_wait: true,
            }
            .into(),
        ),
    ]);
    peer.consume(1, "t", false);
}

#[test]
fn delete_ok_precedes_cancel_on_deleting_channel() {
    let mut peer = Peer::open();
    let consumer = peer.consume(1, "t", false);
    let delete = wire::QueueDelete {
        queue: short("q1"),
        ..Default::default()
    };
    peer.method(1, delete);
    peer.session.cancel_consumer(consumer, &mut peer.host);
    peer.expect(&[]);
    peer.reply(HostReply::MessageCount(4));
    let cancel = wire::BasicCancel {
        consumer_tag: short("t"),
        no_wait: true,
    };
    peer.expect(&[
        M(1, wire::QueueDeleteOk { message_count: 4 }.into()),
        M(1, cancel.into()),
    ]);
    peer.consume(1, "t", false);
}

#[test]
fn queue_deletion_during_client_cancel_sends_only_cancel_ok() {
    let mut peer = Peer::open();
    let consumer = peer.consume(1, "t", false);
    peer.method(
        1,
        wire::BasicCancel {
            consumer_tag: short("t"),
            no_wait: false,
        },
    );
    peer.session.cancel_consumer(consumer, &mut peer.host);
    peer.expect(&[]);
    peer.reply(HostReply::Done);
    peer.expect(&[M(
        1,
        wire::BasicCancelOk {
            consumer_tag: short("t"),
        }
        .into(),
    )]);
}

#[test]
fn cancelled_consumer_keeps_unacked_messages() {
    let (mut peer, consumer) = with_five_unacked();
    peer.method(
        1,
        wire::BasicCancel {
            consumer_tag: short("t"),
            no_wait: false,
        },
    );
    assert_eq!(peer.host.pending[0].2, HostRequest::Cancel { consumer });
    // A delivery that was already in flight is still written.
    peer.deliver(consumer, 16, false);
    assert!(!peer.session.out().is_empty());
    peer.session.out().clear();
    peer.reply(HostReply::Done);
    peer.expect(&[M(
        1,
        wire::BasicCancelOk {
            consumer_tag: short("t"),
        }
        .into(),
    )]);
    peer.calls();
    peer.method(
        1,
        BasicAck {
            delivery_tag: 6,
            multiple: true,
        },
    );
    assert_eq!(peer.calls().len(), 6);
    peer.deliver(consumer, 17, false);
    peer.expect(&[]);
    peer.method(1, crate::peer::close_channel(200, "", (0, 0)));
    assert_eq!(peer.calls(), [], "the consumer was already removed");
}

#[test]
fn cancelled_consumer_is_forgotten_after_last_ack() {
    let cancel = |peer: &mut Peer| {
        let (consumer_tag, no_wait) = (short("t"), false);
        let cancel = wire::BasicCancel {
            consumer_tag,
            no_wait,
        };
        peer.method(1, cancel);
        peer.reply(HostReply::Done);
    };
    let ack = |delivery_tag| BasicAck {
        delivery_tag,
        multiple: true,
    };
    let (mut peer, holder) = with_five_unacked();
    cancel(&mut peer);
    peer.method(1, ack(4));
    assert!(peer.host.forgotten.is_empty());
    peer.method(1, ack(5));
    assert_eq!(peer.host.forgotten, [holder]);

    peer.session.out().clear();
    let idle = peer.consume(1, "t", false);
    cancel(&mut peer);
    peer.session.out().clear();
    let timed_out = peer.consume(1, "t", false);
    peer.session
        .handle_consumer_timeout(timed_out, 1, &mut peer.host);
    assert_eq!(peer.host.forgotten, [holder, idle, timed_out]);
}
