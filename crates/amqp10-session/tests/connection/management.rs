//! The management link pair, and token renewal.

use crate::peer::{Peer, credit, declare_request, queue_request, receiver, sender, token_request};
use warren_amqp10::Sections;
use warren_session_host::QueueSession as _;

/// Returns a peer with a sender, a receiver, and a management pair whose sender has handle 2.
fn managing(response_credit: u32) -> Peer {
    let mut peer = Peer::with_links(&[sender(0, "/queues/q"), receiver(1, "/queues/q")]);
    peer.attach_paired(sender(2, "/management"))
        .attach_paired(receiver(3, "/management"));
    assert_eq!(
        peer.flow(credit(3, response_credit)).run(),
        "attach; credit 0+8; attach"
    );
    peer
}

#[test]
fn responses_keep_the_order_of_requests() {
    let mut peer = managing(9);
    for request in [
        queue_request("q"),
        queue_request("missing"),
        token_request(),
        Vec::new(),
    ] {
        peer.send(2, &request);
    }
    assert!(peer.run().ends_with("credit 4+8"));
    let status = |message| Sections::parse(message).unwrap().properties.fields::<4>()[3].as_str();
    let statuses = peer
        .monitor
        .messages
        .iter()
        .filter_map(|message| status(message));
    assert_eq!(Vec::from_iter(statuses), ["200", "404", "204", "400"]);
    assert_eq!(peer.connection.link_counts(), (1, 1));
}

#[test]
fn queue_that_is_lost_before_its_response_is_declared_again() {
    let mut peer = managing(9);
    peer.send(2, &declare_request("new")).step();
    let (channel, id, declare) = peer.host.requests.pop_front().unwrap();
    let created = peer.host.execute(&declare);
    assert!(peer.host.declared.remove("new"));
    peer.connection.reply(channel, id, created, &mut peer.host);
    peer.run();
    let response = Sections::parse(&peer.monitor.messages[0]).unwrap();
    assert_eq!(response.properties.fields::<4>()[3].as_str(), Some("201"));
    assert!(peer.host.declared.contains("new"));
}

#[test]
fn response_without_credit_ends_the_session() {
    assert_eq!(
        managing(0).send(2, &queue_request("q")).run(),
        "end precondition-failed"
    );
}

#[test]
fn refused_token_closes_the_connection_after_its_response() {
    let mut peer = managing(9);
    assert_eq!(
        peer.send(2, &token_request())
            .send(2, &queue_request("missing"))
            .step(),
        ""
    );
    assert_eq!(
        peer.refuse_request().run(),
        "transfer 0; close unauthorized-access"
    );
}

#[test]
fn new_token_ends_the_links_that_it_does_not_cover() {
    let mut peer = managing(9);
    peer.send(2, &token_request()).step();
    peer.host.must_ask = true;
    assert_eq!(peer.run(), "transfer 0");
    peer.send(2, &token_request()).step();
    peer.host.is_forbidden = true;
    assert_eq!(
        peer.run(),
        "transfer 1; detach 1 unauthorized-access; detach 0 unauthorized-access"
    );
}
