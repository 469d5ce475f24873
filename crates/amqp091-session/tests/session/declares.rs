//! Tests for declarations: name handling, and replies for existing exchanges and queues.

use crate::peer::{M, Peer, queue_ref, short};
use crate::pipeline::{bind, declare, declare_ok};
use warren_amqp091 as wire;
use warren_amqp091::{Method, QueueBind, QueueDeclare};
use warren_model::Command;
use warren_model::command::{Binding, DeclareQueue, Destination};
use warren_session_host::{HostReply, HostRequest, ProtocolSession as _};

#[test]
fn empty_name_refers_to_last_declared_queue() {
    let bound = |peer: &mut Peer| -> (Destination, Vec<u8>) {
        let (_, _, request) = peer.host.pending.back().unwrap();
        let HostRequest::Propose(
            Command::Bind(Binding {
                destination, key, ..
            })
            | Command::Unbind(Binding {
                destination, key, ..
            }),
        ) = request
        else {
            panic!("{request:?}")
        };
        let found = (destination.clone(), key.clone());
        peer.reply_all();
        found
    };
    let queue = |name: &str| Destination::Queue(name.into());
    let mut peer = Peer::open();
    peer.method(1, declare("a"));
    peer.reply_all();
    for (name, key, expected) in [
        ("", "", ("a", "a")),
        ("", "k2", ("a", "k2")),
        ("q1", "", ("q1", "")),
    ] {
        peer.method(1, bind(name, key));
        assert_eq!(bound(&mut peer), (queue(expected.0), expected.1.into()));
        peer.method(
            1,
            wire::QueueUnbind {
                queue: short(name),
                exchange: short("x1"),
                routing_key: short(key),
                ..Default::default()
            },
        );
        assert_eq!(bound(&mut peer), (queue(expected.0), expected.1.into()));
    }
    // Passive declares and server-named queues also set the last declared queue.
    peer.method(
        1,
        QueueDeclare {
            passive: true,
            ..declare("q2")
        },
    );
    peer.reply_all();
    peer.method(1, bind("", ""));
    assert_eq!(bound(&mut peer), (queue("q2"), b"q2".to_vec()));
    peer.session.out().clear();
    peer.method(1, declare(""));
    let HostRequest::Propose(Command::DeclareQueue(DeclareQueue {
        name,
        server_named: true,
        ..
    })) = &peer.host.pending[0].2
    else {
        panic!()
    };
    let name = name.clone();
    assert!(name.starts_with("amq.gen-") && name.len() == 30, "{name}");
    peer.reply_all();
    peer.expect(&[M(1, declare_ok(&name, 0, 0))]);
    peer.method(1, bind("", "k"));
    assert_eq!(bound(&mut peer).0, queue(&name));
    peer.session.out().clear();
    peer.open_channel(2);
    peer.method(2, bind("", ""));
    peer.expect_channel_close(2, 404, "NOT_FOUND - no previously declared queue", (50, 20));
}

#[test]
fn no_wait_declare_recreates_queue_that_is_being_deleted() {
    let mut peer = Peer::open();
    let declare = QueueDeclare {
        no_wait: true,
        ..declare("q1")
    };
    peer.method(1, declare);
    assert_eq!(
        peer.host.pending[0].2,
        HostRequest::EarlyCount(queue_ref(1))
    );
    peer.reply(HostReply::Refused(warren_model::Refusal::queue_deleted()));
    assert!(matches!(peer.host.pending[0].2, HostRequest::Propose(_)));
}

#[test]
fn declare_renews_or_recreates_expiring_queue() {
    let mut peer = Peer::open();
    peer.host.queues_expire = true;
    let deleted = || HostReply::Refused(warren_model::Refusal::queue_deleted());
    for (no_wait, name, id) in [(true, "q2", 2), (false, "q1", 1)] {
        peer.method(
            1,
            QueueDeclare {
                no_wait,
                ..declare(name)
            },
        );
        assert_eq!(
            peer.host.pending[0].2,
            HostRequest::EarlyCount(queue_ref(id))
        );
        peer.reply(deleted());
        assert!(matches!(peer.host.pending[0].2, HostRequest::Propose(_)));
        peer.reply_all();
    }
    peer.expect(&[M(1, declare_ok("q1", 0, 0))]);
    peer.method(
        1,
        QueueDeclare {
            passive: true,
            no_wait: true,
            ..declare("q1")
        },
    );
    peer.reply(deleted());
    let text = "NOT_FOUND - the queue was deleted meanwhile";
    peer.expect_channel_close(1, 404, text, (50, 10));
}

#[test]
fn local_table_resolves_redeclares_and_refusals() {
    let mut peer = Peer::open();
    for (declare, request) in [
        (
            QueueDeclare {
                passive: true,
                ..declare("q1")
            },
            Some(HostRequest::Count(queue_ref(1))),
        ),
        (declare("q2"), Some(HostRequest::EarlyCount(queue_ref(2)))),
        (
            QueueDeclare {
                passive: true,
                no_wait: true,
                ..declare("q1")
            },
            None,
        ),
        (
            QueueDeclare {
                no_wait: true,
                ..declare("q1")
            },
            Some(HostRequest::EarlyCount(queue_ref(1))),
        ),
    ] {
        peer.method(1, declare);
        assert_eq!(
            peer.host.pending.front().map(|(_, _, r)| r),
            request.as_ref()
        );
        peer.reply_all();
        let name = String::from_utf8(declare.queue.as_bytes().to_vec()).unwrap();
        peer.expect(
            if !declare.no_wait {
                vec![M(1, declare_ok(&name, 3, 2))]
            } else {
                vec![]
            }
            .as_slice(),
        );
    }
    peer.method(
        1,
        wire::ExchangeDeclare {
            exchange: short("x1"),
            kind: short("direct"),
            passive: true,
            ..Default::default()
        },
    );
    peer.method(
        1,
        wire::ExchangeDeclare {
            exchange: short("x1"),
            kind: short("direct"),
            no_wait: true,
            ..Default::default()
        },
    );
    peer.method(
        1,
        wire::QueueDelete {
            queue: short("none"),
            ..Default::default()
        },
    );
    peer.method(
        1,
        wire::QueueDelete {
            queue: short("q1"),
            if_unused: true,
            ..Default::default()
        },
    );
    peer.reply_all();
    peer.method(
        1,
        wire::QueuePurge {
            queue: short("q1"),
            no_wait: true,
        },
    );
    peer.reply_all();
    peer.expect(&[
        M(1, Method::ExchangeDeclareOk),
        M(1, wire::QueueDeleteOk { message_count: 0 }.into()),
        M(1, wire::QueueDeleteOk { message_count: 4 }.into()),
    ]);
    peer.host.locked.insert("mine".into());
    let missing = "NOT_FOUND - no queue 'none' in vhost '/'";
    let locked =
        "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue 'mine' in vhost '/'";
    let reserved = "ACCESS_REFUSED - queue name 'amq.no' contains reserved prefix 'amq.*'";
    let default = "ACCESS_REFUSED - operation not permitted on the default exchange";
    for (method, code, text) in [
        (
            Method::from(QueueDeclare {
                passive: true,
                no_wait: true,
                ..declare("none")
            }),
            404,
            missing,
        ),
        (
            QueueDeclare {
                passive: true,
                ..declare("mine")
            }
            .into(),
            405,
            locked,
        ),
        // A user without permissions on a name cannot find out that the queue does not exist.
        (
            QueueDeclare {
                passive: true,
                ..declare("secret")
            }
            .into(),
            403,
            "ACCESS_REFUSED - access to queue 'secret' in vhost '/' refused for user 'guest'",
        ),
        (
            wire::QueueDelete {
                queue: short("mine"),
                ..Default::default()
            }
            .into(),
            405,
            locked,
        ),
        (
            wire::QueuePurge {
                queue: short("none"),
                no_wait: true,
            }
            .into(),
            404,
            missing,
        ),
        (declare("amq.no").into(), 403, reserved),
        (
            wire::ExchangeDeclare {
                kind: short("direct"),
                ..Default::default()
            }
            .into(),
            403,
            default,
        ),
        (
            QueueBind {
                queue: short("q1"),
                ..Default::default()
            }
            .into(),
            403,
            default,
        ),
        (
            wire::ExchangeDeclare {
                exchange: short("no"),
                passive: true,
                ..Default::default()
            }
            .into(),
            404,
            "NOT_FOUND - no exchange 'no' in vhost '/'",
        ),
    ] {
        peer.method(1, method);
        peer.expect_channel_close(1, code, text, method.class_method());
        peer.method(1, Method::ChannelCloseOk);
        peer.open_channel(1);
    }
    assert!(peer.host.pending.is_empty());
}

#[test]
fn reply_waits_for_barrier_when_other_nodes_lag() {
    let mut peer = Peer::open();
    peer.host.is_ahead = true;
    peer.host.exchanges.insert("there".into());
    peer.host.queues.insert("there".into(), queue_ref(7));
    let is_barrier = |command: &Command| *command == Command::Barrier;
    let cases: [(Method<'_>, Method<'_>); 3] = [
        (
            wire::QueueDelete {
                queue: short("none"),
                ..Default::default()
            }
            .into(),
            wire::QueueDeleteOk { message_count: 0 }.into(),
        ),
        (
            wire::ExchangeDeclare {
                exchange: short("there"),
                passive: true,
                ..Default::default()
            }
            .into(),
            Method::ExchangeDeclareOk,
        ),
        (
            QueueDeclare {
                queue: short("there"),
                passive: true,
                ..Default::default()
            }
            .into(),
            wire::QueueDeclareOk {
                queue: short("there"),
                message_count: 3,
                consumer_count: 2,
            }
            .into(),
        ),
    ];
    for (method, ok) in cases {
        peer.method(1, method);
        peer.expect(&[]);
        let pending = peer.host.pending.front().map(|(_, _, request)| request);
        assert!(
            matches!(pending, Some(HostRequest::Propose(command)) if is_barrier(command)),
            "{pending:?}"
        );
        peer.reply_all();
        peer.expect(&[M(1, ok)]);
    }
}

/// This lets the owner redeclare the queue with either value of `durable`.
#[test]
fn exclusive_queue_is_never_durable() {
    for (durable, exclusive, expected) in [
        (true, true, false),
        (false, true, false),
        (true, false, true),
    ] {
        let mut peer = Peer::open();
        peer.method(
            1,
            QueueDeclare {
                durable,
                exclusive,
                ..declare("new")
            },
        );
        let Some((_, _, HostRequest::Propose(Command::DeclareQueue(declared)))) =
            peer.host.pending.front()
        else {
            panic!("the queue is declared");
        };
        assert_eq!(
            (declared.durable, declared.exclusive),
            (expected, exclusive)
        );
    }
}

/// Carriage returns and line feeds are removed from names in declare, bind and delete methods, and
/// nowhere else.
#[test]
fn line_breaks_in_names_are_dropped_as_in_rabbitmq() {
    let mut peer = Peer::open();
    let exchange = |name| wire::ExchangeDeclare {
        exchange: short(name),
        kind: short("direct"),
        ..Default::default()
    };
    let request_for = |peer: &mut Peer, method: Method<'_>| {
        peer.method(1, method);
        let (_, _, request) = peer.host.pending.front().unwrap().clone();
        peer.reply_all();
        peer.session.out().clear();
        request
    };
    let HostRequest::Propose(Command::DeclareExchange(declared)) =
        request_for(&mut peer, exchange("\nn\r\nx\r").into())
    else {
        panic!("the exchange is declared");
    };
    assert_eq!(declared.name, "nx");
    let HostRequest::Propose(Command::DeclareQueue(declared)) =
        request_for(&mut peer, declare("n\nq").into())
    else {
        panic!("the queue is declared");
    };
    assert_eq!(
        (declared.name.as_str(), declared.server_named),
        ("nq", false)
    );
    let HostRequest::Propose(Command::DeclareQueue(declared)) =
        request_for(&mut peer, declare("\r\n").into())
    else {
        panic!("the queue is declared");
    };
    assert!(declared.name.starts_with("amq.gen-") && declared.server_named);
    let bound = wire::QueueBind {
        exchange: short("x\r1"),
        ..bind("q\n1", "k\n")
    };
    let HostRequest::Propose(Command::Bind(binding)) = request_for(&mut peer, bound.into()) else {
        panic!("the queue is bound");
    };
    assert_eq!(
        (binding.source.as_str(), binding.destination, &*binding.key),
        ("x1", Destination::Queue("q1".into()), &b"k\n"[..])
    );
    let bound = wire::ExchangeBind {
        source: short("x\r1"),
        destination: short("x\n1"),
        ..Default::default()
    };
    let HostRequest::Propose(Command::Bind(binding)) = request_for(&mut peer, bound.into()) else {
        panic!("the exchange is bound");
    };
    assert_eq!(
        (binding.source.as_str(), binding.destination),
        ("x1", Destination::Exchange("x1".into()))
    );
    let passive = QueueDeclare {
        passive: true,
        ..declare("q\r\n1")
    };
    assert_eq!(
        request_for(&mut peer, passive.into()),
        HostRequest::Count(queue_ref(1))
    );
    let deleted = wire::ExchangeDelete {
        exchange: short("x\n1"),
        ..Default::default()
    };
    assert!(matches!(
        request_for(&mut peer, deleted.into()),
        HostRequest::Propose(Command::DeleteExchange { name, .. }) if name == "x1"
    ));
    let deleted = wire::QueueDelete {
        queue: short("q\n1"),
        ..Default::default()
    };
    assert!(matches!(
        request_for(&mut peer, deleted.into()),
        HostRequest::Delete { name, .. } if name == "q1"
    ));
    peer.method(
        1,
        wire::ExchangeDeclare {
            passive: true,
            ..exchange("x\n1")
        },
    );
    peer.expect(&[M(1, Method::ExchangeDeclareOk)]);
    let purge = wire::QueuePurge {
        queue: short("q\n1"),
        no_wait: false,
    };
    peer.method(1, purge);
    peer.expect_channel_close(1, 404, "NOT_FOUND - no queue 'q\n1' in vhost '/'", (50, 30));
}
