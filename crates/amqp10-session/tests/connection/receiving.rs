//! Links on which the client receives. Consumers are numbered from 1, and positions from 0.

use crate::peer::{Peer, credit, drain, echo, receiver, reply_receiver, settled, stored};
use warren_amqp10::DeliveryState::{self, Accepted, Rejected, Released};
use warren_amqp10::{Attach, Modified, OwnedMap, Value};
use warren_session_host::{CancelCause, ConsumerSession, HostRequest};

/// A body that takes three frames.
const LARGE: &[u8] = &[7; 1200];

fn receiving() -> Peer {
    Peer::with_links(&[receiver(0, "/queues/q")])
}

fn modified(annotations: &OwnedMap) -> Option<DeliveryState<'_>> {
    Some(DeliveryState::Modified(Modified {
        delivery_failed: true,
        undeliverable_here: false,
        message_annotations: annotations.elements(),
    }))
}

#[test]
fn transfers_in_flight_consume_new_credit() {
    let mut peer = receiving();
    for (granted, left) in [(5, 3), (1, 0), (u32::MAX, u32::MAX - 2)] {
        peer.deliver(1, b"")
            .deliver(1, b"")
            .flow(credit(0, granted))
            .run();
        assert_eq!(peer.host.consumers[&1].flow.credit, left);
    }
}

#[test]
fn link_properties_and_an_early_flow_reach_the_consumer() {
    let properties = OwnedMap::new(|map| {
        map.symbol("rabbitmq:priority").value(Value::Int(-3));
        map.symbol("rabbitmq:consumer-timeout")
            .value(Value::Uint(900));
    });
    let mut peer = Peer::with_links(&[]);
    peer.attach(Attach {
        properties: properties.elements(),
        ..receiver(0, "/queues/q")
    });
    assert_eq!(peer.flow(credit(0, 4)).flow(echo(Some(0))).step(), "");
    let HostRequest::Consume { terms, .. } = peer.host.requests[0].2 else {
        panic!("no consumer")
    };
    assert_eq!((terms.priority, terms.timeout_ms), (-3, Some(900)));
    peer.connection
        .handle_link_activity(1, false, &mut peer.host);
    assert_eq!(peer.run(), "attach; credit 0+4 active Bool(false)");
    assert_eq!(peer.report(1, 9).run(), "credit 0+4 of 9");
}

#[test]
fn drain_and_byte_credit_wait_for_the_session_window() {
    let mut peer = receiving();
    peer.set_window(2).flow(drain(0, 10)).run();
    assert_eq!(
        peer.deliver(1, LARGE).deliver(1, b"").report(1, 0).run(),
        "part 0; part 0"
    );
    assert_eq!(
        (peer.host.byte_credit, peer.claims()),
        (0, vec![(1, 0), (1, 1)])
    );
    assert!(!peer.connection.has_room(1));
    assert_eq!(peer.set_window(1).set_window(1).run(), "transfer 0");
    assert_eq!(
        peer.set_window(1).run(),
        "transfer 1; credit 10+0 of 0 drained"
    );
    assert!(peer.host.byte_credit > 1200 && peer.monitor.messages[0].ends_with(LARGE));
}

#[test]
fn settled_delivery_leaves_its_queue_only_with_its_last_frame() {
    let mut peer = Peer::with_links(&[settled(receiver(0, "/queues/q"))]);
    peer.set_window(2).run();
    peer.deliver(1, LARGE).deliver(1, LARGE).run();
    assert_eq!(peer.host.take_calls(), "");
    peer.set_window(2).detach(0).run();
    assert_eq!(peer.host.take_calls(), "AutoAck 0; detach 1");
}

#[test]
fn outcome_selects_the_settlement() {
    let annotation = |key, len| OwnedMap::new(|map| _ = map.symbol(key).string(&"v".repeat(len)));
    let maps = [
        annotation("x-a", 1),
        annotation("a", 1),
        annotation("x-a", 50_000),
    ];
    for (state, call) in [
        (Some(Accepted), "Accept 0"),
        (Some(Released), "Requeue 0"),
        (None, "Requeue 0"),
        (Some(Rejected(None)), "Modify(true, true, false) 0"),
        (modified(&maps[0]), "Modify(true, false, true) 0"),
        (modified(&maps[1]), "Modify(true, false, false) 0"),
        (modified(&maps[2]), "Modify(true, false, true) 0"),
    ] {
        let mut peer = receiving();
        peer.deliver(1, b"").dispose((0, 0), None, false).run();
        assert_eq!(peer.dispose((0, 0), state, true).run(), "");
        assert_eq!(peer.host.take_calls(), call);
    }
}

#[test]
fn range_spans_links_and_ignores_unknown_ids() {
    let mut peer = Peer::with_links(&[receiver(0, "/queues/q"), receiver(1, "/queues/q")]);
    [1, 2, 1, 2]
        .into_iter()
        .fold(&mut peer, |peer, consumer| peer.deliver(consumer, b""));
    peer.accept(4, u32::MAX).accept(3, 0).accept(1, 2).run();
    assert_eq!(peer.host.take_calls(), "Accept 1; Accept 2");
    peer.accept(0, u32::MAX).run();
    assert_eq!(peer.host.take_calls(), "Accept 0; Accept 3");
    assert_eq!(peer.connection.counts().ack, 4);
}

#[test]
fn unsettled_disposition_is_answered_after_its_own_commit() {
    let mut peer = receiving();
    peer.deliver(1, b"").deliver(1, b"").run();
    peer.dispose((0, 0), Some(Accepted), false)
        .dispose((1, 1), Some(Accepted), false);
    assert_eq!(peer.step(), "");
    peer.complete_request(0);
    assert_eq!(peer.step(), "Accepted 0..=0");
    assert_eq!(peer.run(), "Accepted 1..=1");
}

#[test]
fn ignored_settlement_is_answered_with_released_also_after_a_detach() {
    let mut peer = receiving();
    peer.deliver(1, b"").deliver(1, b"").run();
    peer.dispose((0, 1), Some(Accepted), false).detach(0).step();
    peer.connection.mark_settlements_ignored(&[(1, 1), (2, 0)]);
    assert_eq!(peer.run(), "Accepted 0..=0; Released 1..=1; detach 0");
}

#[test]
fn timed_out_link_resumes_once_the_client_has_settled_everything() {
    let mut peer = receiving();
    peer.set_window(2).run();
    peer.deliver(1, b"").deliver(1, b"").deliver(1, b"").run();
    assert_eq!(
        peer.lose_deliveries(1, true).run(),
        "Released 0..=1 unsettled"
    );
    assert_eq!(
        peer.accept(0, 1).set_window(1).run(),
        "transfer 2; Released 2..=2 unsettled"
    );
    assert!(peer.host.consumers[&1].is_timed_out);
    peer.accept(2, 2).run();
    assert!(!peer.host.consumers[&1].is_timed_out && peer.host.calls.is_empty());
}

#[test]
fn cancelled_consumer_is_detached_with_its_cause() {
    for (cause, expected) in [
        (CancelCause::QueueDeleted, "detach 0 resource-deleted"),
        (CancelCause::QueueUnavailable, "detach 0 illegal-state"),
    ] {
        let mut peer = receiving();
        peer.connection.cancel_with_cause(1, cause, &mut peer.host);
        assert_eq!(peer.flow(credit(0, 1)).detach(0).run(), expected);
    }
}

#[test]
fn message_above_the_clients_limit_ends_the_session() {
    let mut peer = Peer::with_links(&[Attach {
        max_message_size: Some(1000),
        ..receiver(0, "/queues/q")
    }]);
    assert_eq!(peer.deliver(1, LARGE).run(), "end message-size-exceeded");
    assert_eq!(peer.host.take_calls(), "release 1");
}

#[test]
fn unsettled_deliveries_of_a_stream_are_bounded() {
    let mut peer = Peer::with_links(&[receiver(0, "/queues/stream")]);
    (0..17_000).fold(&mut peer, |peer, _| peer.deliver(1, b""));
    assert_eq!(
        peer.connection.sessions()[0].outgoing_unsettled_deliveries,
        16_384
    );
}

#[test]
fn direct_replies_need_credit_and_memory() {
    let mut peer = Peer::with_links(&[reply_receiver(0)]);
    let link = &peer.connection.sessions()[0].outgoing_links[0];
    assert_eq!(link.source_address, "/queues/amq.rabbitmq.reply-to.1");
    peer.flow(credit(0, 1)).run();
    let sent = [(); 2].map(|()| peer.connection.deliver_reply(1, &stored(b"")));
    assert_eq!(sent, [true, false]);
    assert_eq!(
        peer.flow(drain(0, 3)).run(),
        "transfer 0; credit 3+0 of 0 drained"
    );
    peer.set_window(0).flow(credit(0, 100)).run();
    let sent = (0..30).filter(|_| peer.connection.deliver_reply(1, &stored(&vec![0; 1 << 20])));
    assert_eq!(sent.count(), 16);
    assert_eq!(peer.connection.waiting_delivery_bytes() >> 20, 16);
}

#[test]
fn unsettled_disposition_of_a_requeued_delivery_is_answered_with_released() {
    let mut peer = Peer::with_links(&[receiver(0, "/queues/q"), receiver(1, "/queues/q")]);
    for consumer in [1, 2, 2, 1, 2] {
        peer.deliver(consumer, b"").run();
    }
    peer.lose_deliveries(2, false);
    assert_eq!(
        peer.dispose((0, 3), Some(Accepted), false).run(),
        "Accepted 0..=0; Released 1..=2; Accepted 3..=3"
    );
    assert_eq!(
        peer.dispose((4, 4), Some(Accepted), false).run(),
        "Released 4..=4"
    );
}

#[test]
fn unsettled_disposition_that_crosses_a_timeout_is_answered_with_released() {
    let mut peer = receiving();
    peer.deliver(1, b"").deliver(1, b"").deliver(1, b"").run();
    peer.dispose((0, 1), Some(Accepted), false)
        .dispose((2, 2), Some(Accepted), false);
    assert_eq!(peer.step(), "");
    peer.connection.mark_deliveries_lost(1, &[2, 0]);
    assert_eq!(peer.run(), "Released 0..=0; Accepted 1..=1; Released 2..=2");
}

#[test]
fn response_to_a_detach_follows_those_to_unsettled_dispositions() {
    let mut peer = receiving();
    peer.deliver(1, b"").deliver(1, b"").run();
    peer.dispose((0, 0), Some(Accepted), false)
        .dispose((1, 1), Some(Accepted), false);
    assert_eq!(
        peer.detach(0).run(),
        "Accepted 0..=0; Accepted 1..=1; detach 0"
    );
}

#[test]
fn unsettled_disposition_is_not_answered_for_a_link_that_the_broker_detached() {
    for crosses_detach in [false, true] {
        let mut peer = Peer::with_links(&[receiver(0, "/queues/q"), receiver(1, "/queues/q")]);
        peer.deliver(2, b"").deliver(1, b"").deliver(2, b"").run();
        peer.dispose((0, 2), Some(Accepted), false);
        if !crosses_detach {
            peer.step();
        }
        peer.connection.cancel_consumer(1, &mut peer.host);
        assert_eq!(
            peer.run(),
            "detach 0 resource-deleted; Accepted 0..=0; Accepted 2..=2"
        );
    }
}
