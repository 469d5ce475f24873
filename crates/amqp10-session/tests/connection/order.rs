//! Frames that a client sends without waiting for an earlier attach or management request.

use crate::peer::{Peer, credit, declare_request, receiver, sender, settled};
use warren_session_host::DuplexSession as _;

#[test]
fn message_waits_for_every_step_of_an_earlier_attach() {
    for attach in [
        receiver(1, "/topic/key"),
        receiver(1, "/queues/stream"),
        sender(1, "new"),
    ] {
        let mut peer = Peer::with_links(&[sender(0, "/topic/key")]);
        peer.attach(attach).send_many(0, 2, 1);
        while !peer.step().contains("attach") {
            assert!(peer.host.published.is_empty());
            assert!(peer.complete_request(0));
        }
        assert_eq!(peer.host.published.len(), 2);
    }
}

#[test]
fn message_waits_for_no_later_or_refused_attach() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q")]);
    peer.attach(receiver(1, "/queues/q")).send_many(0, 1, 1);
    peer.attach(receiver(2, "/queues/q"))
        .send_many(0, 1, 1)
        .step();
    peer.refuse_request();
    assert_eq!(peer.host.published.len(), 1);
}

#[test]
fn unavailable_queue_delays_no_other_receiver_or_session() {
    let mut peer = Peer::with_links(&[]);
    peer.attach(receiver(0, "/queues/q"))
        .attach(receiver(1, "/queues/q"))
        .step();
    assert!(peer.complete_request(1));
    assert_eq!(peer.step(), "attach");
    peer.channel = 1;
    peer.begin()
        .attach(sender(0, "/queues/q"))
        .send_many(0, 1, 1)
        .step();
    assert_eq!(peer.host.published.len(), 1);
}

#[test]
fn subscriptions_are_set_up_concurrently() {
    let mut peer = Peer::with_links(&[]);
    peer.attach(receiver(0, "/topic/a"))
        .attach(receiver(1, "/topic/b"))
        .step();
    assert_eq!(peer.host.requests.len(), 2);
}

#[test]
fn attach_finds_the_queue_of_an_earlier_attach() {
    let mut peer = Peer::with_links(&[]);
    peer.attach(sender(1, "new"))
        .attach(receiver(0, "/queues/new"));
    assert_eq!(peer.run(), "attach; credit 0+170; attach");
}

#[test]
fn message_and_attach_wait_for_earlier_management_requests() {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q")]);
    peer.attach_paired(sender(1, "/management"));
    peer.attach_paired(receiver(2, "/management"))
        .flow(credit(2, 2))
        .run();
    peer.send(1, &declare_request("new1"))
        .send(1, &declare_request("new2"));
    peer.send_many(0, 1, 1)
        .attach(receiver(3, "/queues/new2"))
        .step();
    assert!(peer.host.published.is_empty());
    assert_eq!(peer.run(), "transfer 0; transfer 1; attach");
    assert_eq!(peer.host.published.len(), 1);
}

#[test]
fn waiting_message_is_published_when_the_client_leaves() {
    let endings: [fn(&mut Peer); 2] = [
        |peer| drop(peer.close().step()),
        |peer| peer.connection.finish_publishes(&mut peer.host),
    ];
    for leave in endings {
        let mut peer = Peer::with_links(&[settled(sender(0, "/queues/q"))]);
        peer.attach(receiver(1, "/queues/q"))
            .send_many(0, 1, 1)
            .step();
        leave(&mut peer);
        assert_eq!(peer.host.published.len(), 1);
    }
}
