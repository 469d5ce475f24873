//! Links on which the client sends.

use crate::host::QUEUE;
use crate::peer::{Peer, addressed, echo, message, sender, settled};
use warren_amqp10::{Attach, SenderSettleMode, Transfer, Value};
use warren_session_host::PublishOutcome::{self, Accepted, QueueDeleted};
use warren_session_host::{ConsumerSession, QueueSession, RejectReason};

const FULL: PublishOutcome<'_> = PublishOutcome::Rejected {
    reason: RejectReason::MaxLength,
    queue: "q",
};

fn sending_to(address: &str) -> Peer {
    Peer::with_links(&[sender(0, address)])
}

#[test]
fn outcome_waits_for_all_queues() {
    let rejected = "Rejected resource-limit-exceeded queue reason 0..=0";
    for (first, second, expected) in [
        (Accepted, Accepted, "Accepted 0..=0"),
        (Accepted, QueueDeleted, "Accepted 0..=0"),
        (QueueDeleted, QueueDeleted, "Released 0..=0"),
        (Accepted, FULL, rejected),
        (FULL, Accepted, rejected),
    ] {
        let mut peer = sending_to("/exchanges/fan");
        assert_eq!(peer.send_many(0, 1, 1).run(), "");
        assert_eq!(peer.confirm(0, first).run(), "");
        assert_eq!(peer.confirm(0, second).run(), expected);
    }
}

#[test]
fn only_adjacent_ids_share_a_disposition() {
    let mut peer = sending_to("/queues/q");
    peer.send_many(0, 5, 1).run();
    for index in [4, 3, 1, 0] {
        peer.confirm(index, Accepted);
    }
    assert_eq!(peer.run(), "Accepted 0..=1; Accepted 3..=4");
    let counts = peer.connection.counts();
    assert_eq!((counts.publish, counts.confirm), (5, 4));
}

#[test]
fn credit_waits_for_the_queue_even_if_messages_are_settled() {
    let attach = Attach {
        initial_delivery_count: Some(u32::MAX),
        ..settled(sender(0, "/queues/q"))
    };
    let mut peer = Peer::with_links(&[attach]);
    assert_eq!(peer.send_many(0, 84, 1).run(), "");
    assert_eq!(peer.send_many(0, 1, 1).run(), "credit 84+170");
    assert_eq!(peer.send_many(0, 85, 1).run(), "");
    assert_eq!(peer.confirm(0, FULL).run(), "credit 169+170");
    assert_eq!(peer.send_many(0, 170, 1).run(), "window 400");
    assert_eq!(
        peer.flow(echo(Some(0))).flow(echo(None)).run(),
        "credit 339+0; window 400"
    );
    assert_eq!(
        peer.send_many(0, 9, 1).run(),
        "detach 0 transfer-limit-exceeded"
    );
    assert_eq!(peer.host.published.len(), 340);
}

#[test]
fn refused_message_gets_its_outcome_or_ends_its_link() {
    let to = |address| message(&addressed(address, ""), b"");
    let forged = message(&[Value::Null, Value::Binary(b"admin")], b"");
    for (address, payload, if_unsettled, if_settled) in [
        ("/exchanges/void", to(""), "Released 0..=0", ""),
        (
            "/exchanges/deleted",
            to(""),
            "Released 0..=0; detach 0 not-found",
            "detach 0 not-found",
        ),
        (
            "/exchanges/down",
            to(""),
            "Rejected precondition-failed reason 0..=0",
            "close forced",
        ),
        (
            "",
            to("/exchanges/deleted"),
            "Rejected not-found 0..=0",
            "detach 0 not-found delivery-tag",
        ),
        (
            "",
            message(&[], b""),
            "Rejected precondition-failed 0..=0",
            "detach 0 precondition-failed delivery-tag",
        ),
        (
            "/queues/q",
            forged,
            "detach 0 unauthorized-access",
            "detach 0 unauthorized-access",
        ),
        (
            "/queues/q",
            Vec::new(),
            "detach 0 decode-error",
            "detach 0 decode-error",
        ),
    ] {
        let link = sender(0, address);
        for (link, expected) in [(link, if_unsettled), (settled(link), if_settled)] {
            let mut peer = Peer::with_links(&[link]);
            assert_eq!(peer.send(0, &payload).run(), expected);
            assert!(peer.host.published.is_empty());
        }
    }
}

#[test]
fn routing_key_comes_from_the_address_or_the_message() {
    for (address, key) in [
        ("/exchanges/x/fixed", "fixed"),
        ("/exchange/x", "subject"),
        ("", "to"),
    ] {
        let mut peer = sending_to(address);
        peer.send(0, &message(&addressed("/queues/to", "subject"), b""))
            .run();
        assert_eq!(peer.host.published[0].0, key);
    }
}

#[test]
fn invalid_transfer_fields_are_refused() {
    let plain = Transfer::default();
    for (transfer, expected) in [
        (
            Transfer {
                settled: Some(true),
                ..plain
            },
            "detach 0 invalid-field",
        ),
        (
            Transfer {
                resume: true,
                ..plain
            },
            "detach 0 not-implemented",
        ),
        (
            Transfer {
                message_format: Some(1),
                ..plain
            },
            "Rejected not-implemented 0..=0",
        ),
        (Transfer { handle: 1, ..plain }, "end unattached-handle"),
    ] {
        let mut link = sender(0, "/queues/q");
        link.snd_settle_mode = SenderSettleMode::Unsettled;
        assert_eq!(
            Peer::with_links(&[link])
                .transfer(transfer, &message(&[], b""))
                .run(),
            expected
        );
    }
}

#[test]
fn frames_are_joined_unless_the_transfer_is_aborted() {
    let (mut peer, payload) = (sending_to("/queues/q"), message(&[], b"body"));
    peer.send_part(0, &payload).transfer(
        Transfer {
            aborted: true,
            ..Transfer::default()
        },
        &[],
    );
    peer.send_part(0, &payload[..5])
        .send_part(0, &payload[5..])
        .run();
    assert!(peer.connection.unfinished_bytes() > 0);
    peer.send(0, &[]).run();
    assert_eq!(peer.host.published, [("q".into(), b"body".to_vec())]);
    assert_eq!(peer.confirm_all().run(), "Accepted 1..=1");
    assert_eq!(peer.connection.unfinished_bytes(), 0);
}

#[test]
fn partial_transfers_are_limited_per_message_and_in_total() {
    let mut peer = Peer::with_links(&[0, 1, 2, 3, 4].map(|handle| sender(handle, "")));
    let mut grow = |handle| {
        String::from_iter((0..120).map(|_| peer.send_part(handle, &[0; 128_000]).run()))
            .replace("window 400", "")
    };
    assert_eq!([0, 1, 2, 3].map(&mut grow), [""; 4]);
    assert_eq!(grow(4), "detach 4 resource-limit-exceeded");
    assert_eq!(grow(0), "end message-size-exceeded");
    assert_eq!(peer.connection.unfinished_bytes(), 0);
}

#[test]
fn messages_wait_in_order_for_an_authorization() {
    let mut peer = sending_to("/queues/q");
    peer.host.must_ask = true;
    peer.send_many(0, 1, 1).send_many(0, 1, 2).step();
    assert_eq!(
        (peer.host.requests.len(), peer.host.published.len()),
        (1, 0)
    );
    peer.run();
    assert!(
        peer.host
            .published
            .iter()
            .map(|(_, body)| body.len())
            .eq([1, 2])
    );
    (peer.host.must_ask, peer.host.is_forbidden) = (true, true);
    assert_eq!(
        peer.send_many(0, 2, 1).run(),
        "Released 3..=3; detach 0 unauthorized-access"
    );
}

#[test]
fn deleted_queue_ends_its_active_senders_after_their_outcomes() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q"), sender(1, "/queues/q")]);
    peer.send_many(0, 1, 1).run();
    peer.connection
        .handle_queue_deleted(QUEUE.id, &mut peer.host);
    assert_eq!(peer.run(), "");
    assert_eq!(
        peer.confirm(0, QueueDeleted).run(),
        "Released 0..=0; detach 0 resource-deleted"
    );
}

#[test]
fn late_outcome_does_not_reach_the_next_session_on_the_channel() {
    let mut peer = sending_to("/queues/q");
    peer.send_many(0, 1, 1)
        .end()
        .begin()
        .attach(sender(0, "/queues/q"));
    peer.next_id = 0;
    peer.send_many(0, 1, 1).run();
    assert_eq!(peer.confirm(0, Accepted).run(), "");
    assert_eq!(peer.confirm(0, QueueDeleted).run(), "Released 0..=0");
}

#[test]
fn response_to_a_detach_follows_the_outcomes() {
    let mut peer = sending_to("/queues/q");
    assert_eq!(peer.send_many(0, 2, 1).detach(0).run(), "");
    assert_eq!(peer.confirm(0, Accepted).run(), "Accepted 0..=0");
    assert_eq!(peer.confirm(0, Accepted).run(), "Accepted 1..=1; detach 0");
}

#[test]
fn end_of_the_session_waits_for_no_outcome() {
    let mut peer = sending_to("/queues/q");
    assert_eq!(
        peer.send_many(0, 1, 1).detach(0).end().run(),
        "detach 0; end"
    );
}

#[test]
fn no_outcome_follows_the_brokers_detach() {
    let mut peer = sending_to("/queues/q");
    peer.send_many(0, 2, 1).run();
    assert_eq!(peer.send(0, b"").run(), "detach 0 decode-error");
    assert_eq!(peer.confirm(0, Accepted).run(), "");
    peer.detach(0).attach(sender(0, "/queues/q")).run();
    assert_eq!(peer.confirm_all().run(), "");
}

#[test]
fn anonymous_link_declares_a_plain_name_once_and_keeps_the_order() {
    let mut peer = sending_to("");
    for to in ["new", "/topic/key", "/exchange/x", "new", "/amq/queue/new2"] {
        peer.send(0, &message(&addressed(to, "subject"), b""));
    }
    peer.step();
    peer.set_alarm(true).run();
    assert!(peer.host.published.is_empty());
    peer.set_alarm(false).step();
    let keys = Vec::from_iter(peer.host.published.iter().map(|(key, _)| key.as_str()));
    assert_eq!(keys, ["new", "key", "subject", "new", "new2"]);
    assert_eq!(Vec::from_iter(peer.host.declared), ["new"]);
}

#[test]
fn anonymous_link_declares_nothing_without_the_write_permission() {
    let mut peer = sending_to("");
    (peer.host.must_ask, peer.host.is_forbidden) = (true, true);
    peer.send(0, &message(&addressed("new", ""), b""));
    assert_eq!(peer.run(), "detach 0 unauthorized-access");
    assert!(peer.host.declared.is_empty());
}

#[test]
fn anonymous_link_declares_no_server_named_queue() {
    let mut peer = sending_to("");
    peer.send(0, &message(&addressed("amq.gen-gone", ""), b""))
        .run();
    assert!(peer.host.declared.is_empty());
    assert_eq!(peer.host.published.len(), 1);
}
