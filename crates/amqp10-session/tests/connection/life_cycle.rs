//! The start and the end of links, sessions and the connection.

use crate::peer::{Peer, receiver, sender};
use warren_amqp10::{Attach, AttachTarget, Coordinator, Flow, OwnedMap};
use warren_session_host::{DuplexSession as _, ProtocolSession as _, QueueSession as _, Stage};

#[test]
fn response_to_each_kind_of_end_waits_for_the_requeue() {
    type Action = fn(&mut Peer) -> &mut Peer;
    let cases: [(Action, _, _); 3] = [
        (|peer| peer.detach(0), "detach 1", "detach 0"),
        (Peer::end, "release 1", "end"),
        (Peer::close, "release 1", "close"),
    ];
    for (action, call, response) in cases {
        let mut peer = Peer::with_links(&[receiver(0, "/queues/q")]);
        peer.deliver(1, b"").run();
        assert_eq!(action(&mut peer).step(), "");
        assert_eq!(peer.host.take_calls(), call);
        assert_eq!(peer.run(), response);
    }
}

#[test]
fn handle_and_channel_can_be_reused_without_waiting() {
    let mut peer = Peer::with_links(&[]);
    peer.attach(receiver(0, ""))
        .detach(0)
        .attach(receiver(0, ""))
        .end()
        .begin();
    assert_eq!(peer.run(), "attach; detach 0; attach; end; begin 400");
    assert!(peer.host.declared.is_empty() && peer.host.consumers.is_empty());
}

#[test]
fn refused_link_leaves_its_session_and_handle_usable() {
    let mut peer = Peer::with_links(&[]);
    let coordinator = Some(AttachTarget::Coordinator(Coordinator::default()));
    for (attach, condition) in [
        (sender(0, "/queues/missing"), "not-found"),
        (receiver(0, "/exchanges/x"), "invalid-field"),
        (receiver(0, "/management"), "invalid-field"),
        (
            Attach {
                source: None,
                ..receiver(0, "")
            },
            "invalid-field",
        ),
        (
            Attach {
                target: coordinator,
                ..sender(0, "")
            },
            "not-implemented",
        ),
        (
            Attach {
                incomplete_unsettled: true,
                ..sender(0, "")
            },
            "not-implemented",
        ),
    ] {
        assert_eq!(
            peer.attach(attach).send(0, b"").run(),
            format!("refuse; detach 0 {condition}")
        );
    }
    peer.detach(0).attach(receiver(0, "/queues/q")).step();
    assert_eq!(peer.refuse_request().run(), "refuse; detach 0 not-found");
}

#[test]
fn session_error_ends_its_links_and_ignores_frames_until_end() {
    let long_name = "n".repeat(600);
    for (attach, expected) in [
        (sender(0, ""), "end handle-in-use"),
        (sender(256, ""), "end framing-error"),
        (
            Attach {
                name: &long_name,
                ..sender(1, "")
            },
            "end frame-size-too-small",
        ),
    ] {
        let mut peer = Peer::with_links(&[receiver(0, "")]);
        assert_eq!(peer.attach(attach).attach(sender(2, "")).run(), expected);
        assert!(peer.host.declared.is_empty() && peer.host.consumers.is_empty());
        assert_eq!(peer.end().begin().run(), "begin 400");
    }
}

#[test]
fn flow_cannot_count_frames_that_were_never_sent() {
    let flow = Flow {
        next_incoming_id: Some(1),
        ..Flow::default()
    };
    assert_eq!(
        Peer::with_links(&[]).flow(flow).run(),
        "end window-violation"
    );
}

#[test]
fn misused_channel_closes_the_connection() {
    assert_eq!(Peer::with_links(&[]).begin().run(), "close illegal-state");
    for (channel, expected) in [(63, "close illegal-state"), (64, "close framing-error")] {
        let mut peer = Peer::with_links(&[]);
        peer.channel = channel;
        assert_eq!(peer.end().run(), expected);
    }
}

#[test]
fn pending_attaches_share_a_memory_limit() {
    let properties = OwnedMap::new(|map| _ = map.symbol("p").string(&"v".repeat(128_000)));
    let mut peer = Peer::with_links(&[]);
    peer.host.lacks_lease = true;
    for handle in 0..200 {
        peer.attach(Attach {
            properties: properties.elements(),
            ..sender(handle, "/queues/q")
        });
    }
    let refused = peer.run().matches("resource-limit-exceeded").count();
    assert!((69..=70).contains(&refused), "{refused}");
    peer.host.lacks_lease = false;
    assert_eq!(peer.run().matches("attach").count(), 200 - refused);
    assert_eq!(peer.connection.shared_bytes() >> 20, 15);
    peer.detach(0).pressure.is_memory_exhausted = true;
    assert!(
        peer.attach(sender(0, ""))
            .run()
            .ends_with("resource-limit-exceeded")
    );
}

#[test]
fn forced_close_lets_the_client_reconnect_without_an_answer() {
    let mut peer = Peer::with_links(&[receiver(0, "/queues/q")]);
    peer.connection.force_close("shutdown", &mut peer.host);
    assert_eq!(peer.run(), "close forced");
    assert_eq!(peer.connection.view().stage, Stage::Closed);
}
