//! Tests for pipelined declarations: the order of replies, and which methods must wait.

use crate::peer::{Call, M, Peer, frame, publish, queue_ref, short};
use warren_amqp091 as wire;
use warren_amqp091::{Method, QueueBind, QueueDeclare, QueueDeclareOk};
use warren_amqp091_session::Phase;
use warren_model::command::DeclareQueue;
use warren_model::{Command, CommandOutcome, Refusal};
use warren_session_host::{HostReply, HostRequest, ProtocolSession as _};

pub fn declare(name: &str) -> QueueDeclare<'_> {
    QueueDeclare {
        queue: short(name),
        ..Default::default()
    }
}

pub fn bind<'a>(queue: &'a str, key: &'a str) -> QueueBind<'a> {
    QueueBind {
        queue: short(queue),
        exchange: short("x1"),
        routing_key: short(key),
        ..Default::default()
    }
}

pub fn declare_ok(name: &str, message_count: u32, consumer_count: u32) -> Method<'_> {
    QueueDeclareOk {
        queue: short(name),
        message_count,
        consumer_count,
    }
    .into()
}

pub fn created(id: u64) -> HostReply {
    HostReply::Outcome(CommandOutcome::Queue {
        id: queue_ref(id).id,
        location: queue_ref(id).location,
        created: true,
    })
}

#[test]
fn pipelined_declares_get_replies_in_order() {
    let mut peer = Peer::open();
    for name in ["a", "b", "c"] {
        peer.method(1, declare(name));
    }
    assert_eq!(peer.host.pending.len(), 3, "declares are pipelined");
    peer.reply_nth(2, created(3));
    peer.reply_nth(1, created(2));
    peer.expect(&[]);
    // The first queue already exists, so its counts must be fetched before any reply is written.
    peer.reply(HostReply::Outcome(CommandOutcome::Queue {
        id: queue_ref(1).id,
        location: queue_ref(1).location,
        created: false,
    }));
    peer.expect(&[]);
    assert_eq!(
        peer.host.pending[0].2,
        HostRequest::EarlyCount(queue_ref(1))
    );
    peer.reply(HostReply::Counts {
        messages: u64::MAX,
        consumers: 1,
    });
    peer.expect(&[
        M(1, declare_ok("a", u32::MAX, 1)),
        M(1, declare_ok("b", 0, 0)),
        M(1, declare_ok("c", 0, 0)),
    ]);
}

#[test]
fn conflicting_methods_are_not_pipelined() {
    let mut peer = Peer::open();
    // Cases include a repeated name, a bind of a queue being declared, and a refusal that the first
    // request might invalidate.
    for (first, second) in [
        (frame(1, declare("a")), frame(1, declare("a"))),
        (frame(1, declare("a")), frame(1, bind("a", "k"))),
        (frame(1, declare("a")), frame(1, declare("amq.no"))),
        (frame(1, declare("a")), frame(1, declare(""))),
        (
            frame(1, declare("a")),
            frame(
                1,
                QueueDeclare {
                    passive: true,
                    ..declare("q1")
                },
            ),
        ),
        (frame(1, bind("q1", "k")), frame(1, declare("a"))),
        (frame(1, bind("q1", "k")), frame(1, bind("none", "k"))),
        (frame(1, bind("q1", "k")), publish(1, "x", "k", false, b"")),
        (
            frame(
                1,
                wire::BasicGet {
                    queue: short("q1"),
                    no_ack: true,
                },
            ),
            frame(
                1,
                wire::BasicGet {
                    queue: short("q1"),
                    no_ack: true,
                },
            ),
        ),
    ] {
        peer.send(&first);
        peer.send(&second);
        assert_eq!(
            (peer.host.pending.len(), peer.calls().len()),
            (1, 1),
            "{second:?}"
        );
        assert!(peer.session.has_backlog());
        peer = Peer::open();
    }
    // Bindings are pipelined, and the reply to one that changes nothing still waits for earlier
    // replies.
    peer.method(1, bind("q1", "k"));
    peer.method(
        1,
        wire::QueueUnbind {
            queue: short("q1"),
            exchange: short("x1"),
            routing_key: short("z"),
            ..Default::default()
        },
    );
    peer.method(
        1,
        wire::ExchangeBind {
            destination: short("d"),
            source: short("x1"),
            no_wait: true,
            ..Default::default()
        },
    );
    peer.method(
        1,
        wire::ExchangeUnbind {
            destination: short("d"),
            source: short("x1"),
            ..Default::default()
        },
    );
    assert_eq!(peer.host.pending.len(), 4);
    for n in [3, 1, 1] {
        peer.reply_nth(n, HostReply::Outcome(CommandOutcome::Done));
    }
    peer.expect(&[]);
    peer.reply(HostReply::Outcome(CommandOutcome::Done));
    peer.expect(&[
        M(1, Method::QueueBindOk),
        M(1, Method::QueueUnbindOk),
        M(1, Method::ExchangeUnbindOk),
    ]);
}

#[test]
fn pending_request_does_not_block_other_channels() {
    let mut peer = Peer::open();
    peer.open_channel(2);
    peer.method(1, declare("a"));
    peer.send(&publish(1, "x", "waits", false, b"1"));
    peer.send(&publish(2, "x", "goes", false, b"2"));
    peer.send(&publish(1, "x", "waits", false, b"3"));
    peer.method(2, declare("b"));
    peer.reply_nth(1, created(2));
    peer.expect(&[M(2, declare_ok("b", 0, 0))]);
    peer.reply(created(1));
    peer.expect(&[M(1, declare_ok("a", 0, 0))]);
    let bodies: Vec<Vec<u8>> = peer
        .calls()
        .into_iter()
        .filter_map(|c| {
            if let Call::Publish { body, .. } = c {
                Some(body)
            } else {
                None
            }
        })
        .collect();
    assert_eq!(bodies, [b"2", b"1", b"3"]);
}

#[test]
fn backlog_is_bounded_and_loses_no_frames() {
    let mut peer = Peer::open();
    peer.method(1, declare("a"));
    let body = vec![7; 100_000];
    for _ in 0..30 {
        peer.send(&publish(1, "x", "k", false, &body));
    }
    assert!(
        peer.unread() > 1_000_000,
        "{} bytes are unconsumed",
        peer.unread()
    );
    assert_eq!(peer.host.offered, 0);
    peer.method(0, wire::ConnectionUpdateSecret::default());
    peer.expect(&[]);
    peer.reply(created(1));
    assert_eq!(
        (peer.unread(), peer.host.offered, peer.session.has_backlog()),
        (0, 30, false)
    );
    peer.expect(&[
        M(1, declare_ok("a", 0, 0)),
        M(0, Method::ConnectionUpdateSecretOk),
    ]);
    // Draining the backlog frees its budget, so a second round fits.
    peer.method(1, declare("b"));
    for _ in 0..9 {
        peer.send(&publish(1, "x", "k", false, &body));
    }
    assert_eq!((peer.unread(), peer.session.has_backlog()), (0, true));
    peer.reply(created(2));
    assert_eq!(peer.host.offered, 39);
}

#[test]
fn pipeline_is_shorter_for_requests_with_arguments() {
    let (mut peer, mut arguments) = (Peer::open(), wire::OwnedTable::new());
    arguments.put("x", vec![b'v'; 4000].as_slice());
    let arguments = arguments.to_bytes();
    for number in 0..100 {
        peer.method(
            1,
            QueueDeclare {
                arguments: wire::Table::parse(&arguments).unwrap(),
                ..declare(&format!("q-{number}"))
            },
        );
    }
    assert_eq!(peer.host.pending.len(), 66);
}

#[test]
fn pipeline_is_bounded() {
    let mut peer = Peer::open();
    let names: Vec<String> = (0..3000).map(|n| format!("q-{n}")).collect();
    let bytes: Vec<u8> = names
        .iter()
        .flat_map(|name| {
            frame(
                1,
                QueueDeclare {
                    no_wait: true,
                    ..declare(name)
                },
            )
        })
        .collect();
    peer.send(&bytes);
    assert_eq!((peer.host.pending.len(), peer.unread()), (2048, 0));
    peer.reply_all();
    assert!(!peer.session.has_backlog());
    assert_eq!(peer.host.queues.len(), 3003);
    // Closing a channel frees its pipeline slots, including those of pending requests.
    for round in 0..3 {
        let bytes: Vec<u8> = (0..2048)
            .flat_map(|n| frame(1, declare(&format!("r-{round}-{n}"))))
            .collect();
        peer.send(&bytes);
        assert_eq!(peer.host.pending.len(), 2048, "round {round}");
        peer.reply(HostReply::Refused(Refusal::precondition_failed("no")));
        peer.host.pending.clear();
        peer.method(1, Method::ChannelCloseOk);
        peer.session.out().clear();
        peer.open_channel(1);
    }
    // Requests with large arguments are not pipelined.
    let mut large = wire::OwnedTable::new();
    large.put("x", vec![b'v'; 5000].as_slice());
    let large = large.to_bytes();
    for name in ["l1", "l2"] {
        peer.method(
            1,
            QueueDeclare {
                arguments: wire::Table::parse(&large).unwrap(),
                ..declare(name)
            },
        );
    }
    assert_eq!(peer.host.pending.len(), 1);
    peer.reply_all();
    peer.expect(&[M(1, declare_ok("l1", 0, 0)), M(1, declare_ok("l2", 0, 0))]);
}

#[test]
fn retried_declare_chooses_new_location() {
    let mut peer = Peer::open();
    peer.method(1, declare("a"));
    peer.method(1, declare("b"));
    let location_of = |request: &HostRequest| match request {
        HostRequest::Propose(Command::DeclareQueue(DeclareQueue {
            name,
            location: place,
            ..
        })) => (name.clone(), *place),
        other => panic!("{other:?}"),
    };
    let first = location_of(&peer.host.pending[0].2);
    peer.reply_nth(1, created(2));
    peer.reply(HostReply::Outcome(CommandOutcome::Retry));
    let second = location_of(&peer.host.pending[0].2);
    assert!(
        first.0 == "a" && second.0 == "a" && first.1 != second.1,
        "{first:?} {second:?}"
    );
    peer.reply(created(1));
    peer.expect(&[M(1, declare_ok("a", 0, 0)), M(1, declare_ok("b", 0, 0))]);
}

#[test]
fn connection_close_waits_for_publish_after_no_wait_declare() {
    let mut peer = Peer::open();
    peer.method(
        1,
        QueueDeclare {
            no_wait: true,
            ..declare("new")
        },
    );
    peer.send(&publish(1, "", "new", false, b"m"));
    peer.method(0, wire::ConnectionClose::default());
    peer.reply_all();
    assert!(
        peer.host
            .calls
            .iter()
            .any(|call| matches!(call, Call::Publish { .. }))
    );
    peer.expect(&[M(0, Method::ConnectionCloseOk)]);
}

#[test]
fn connection_close_waits_for_frames_behind_a_pending_request() {
    let mut peer = Peer::open();
    peer.method(1, declare("new"));
    peer.send(&publish(1, "", "new", false, b"m"));
    peer.method(0, wire::ConnectionClose::default());
    peer.reply_all();
    let is_publish = |call: &Call| matches!(call, Call::Publish { .. });
    assert!(peer.calls().iter().any(is_publish));
}

#[test]
fn connection_close_waits_for_deferred_publish_in_backlog() {
    let mut peer = Peer::open();
    let declare = QueueDeclare {
        no_wait: true,
        ..declare("new")
    };
    peer.method(1, declare);
    peer.send(&publish(1, "", "new", false, b"m"));
    peer.host.defer_all = true;
    peer.reply_all();
    peer.method(0, wire::ConnectionClose::default());
    peer.host.defer_all = false;
    peer.session.resume(&mut peer.host);
    let calls = peer.calls();
    assert!(
        calls
            .iter()
            .any(|call| matches!(call, Call::Publish { .. }))
    );
}

#[test]
fn pipelined_refusal_follows_earlier_replies() {
    let mut peer = Peer::open();
    for key in ["1", "2", "3"] {
        peer.method(1, bind("q1", key));
    }
    peer.reply_nth(
        1,
        HostReply::Outcome(CommandOutcome::Refused(Refusal::not_found(
            "no exchange 'x1' in vhost '/'",
        ))),
    );
    peer.reply_nth(1, HostReply::Outcome(CommandOutcome::Done));
    peer.expect(&[]);
    peer.reply(HostReply::Outcome(CommandOutcome::Done));
    peer.expect(&[
        M(1, Method::QueueBindOk),
        M(
            1,
            crate::peer::close_channel(404, "NOT_FOUND - no exchange 'x1' in vhost '/'", (50, 20)),
        ),
    ]);
    assert_eq!(peer.session.phase(), Phase::Running);
}

#[test]
fn mismatched_host_reply_is_internal_error() {
    for reply in [
        HostReply::Done,
        HostReply::Empty,
        HostReply::Outcome(CommandOutcome::Retry),
    ] {
        let mut peer = Peer::open();
        peer.method(1, bind("q1", "k"));
        peer.reply(reply);
        let out = std::mem::take(peer.session.out());
        let written = crate::peer::frames(&out);
        assert!(
            matches!(&written[..], [M(0, Method::ConnectionClose(c))] if c.reply_code == 541),
            "{written:?}"
        );
    }
}
