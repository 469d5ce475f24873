//! Tests of cascading deletes (scenarios A11, A29, A35), membership changes and shard placement.

use crate::world::{
    ME, OTHER, TableFixture, binding, delete_exchange, delete_queue, exchange, exchange_binding,
    node_down, node_up, queue, session,
};
use warren_model::command::{
    DeclareExchange, DeclareQueue, Destination, NodeUp, PasswordHashing, Permission, QueueLocation,
    User,
};
use warren_model::{
    Command, CommandOutcome, FeatureLevel, Incarnation, NodeId, SessionId, ShardId,
};
use warren_routing::{ApplyOutput, Table, TableEvent};

fn auto_delete(name: &str, kind: &str) -> Command {
    Command::DeclareExchange(DeclareExchange {
        auto_delete: true,
        ..exchange(name, kind)
    })
}

fn exclusive(name: &str, session: SessionId) -> Command {
    Command::DeclareQueue(DeclareQueue {
        exclusive: true,
        session,
        location: QueueLocation::Node(session.node, session.incarnation),
        ..queue(name)
    })
}

fn exists(world: &TableFixture, exchange: &str) -> bool {
    world.table.exchange("/", exchange).is_some()
}

/// Scenario A11.
#[test]
fn auto_delete_exchange_is_deleted_with_last_binding() {
    let mut world = TableFixture::new();
    world.exchange("t1", "topic").queue("q1");
    world.run_ok(auto_delete("h1", "headers"));
    world.bind_exchange("t1", "#", "h1").bind("h1", "", "q1");
    world.run(delete_queue("q1"));
    assert!(exists(&world, "t1") && !exists(&world, "h1"));
    assert_eq!(world.binding_count(), 0);
    world.run_ok(auto_delete("h1", "headers"));
    assert!(
        world.route("t1", "k").is_empty(),
        "the redeclared exchange has no bindings"
    );

    // An exchange that was only a destination, or was never bound, is kept.
    world.run_ok(auto_delete("y1", "fanout"));
    world.bind_exchange("t1", "k", "y1");
    world.run_ok(Command::Unbind(exchange_binding("t1", "k", "y1")));
    world.run_ok(auto_delete("z1", "fanout"));
    assert!(exists(&world, "y1") && exists(&world, "z1"));

    // An exchange with two bindings is deleted with the second, however that binding is removed.
    world.run_ok(auto_delete("w1", "direct"));
    world.queue("q2");
    world.run(exclusive("q3", ME));
    world.bind("w1", "a", "q2").bind("w1", "b", "q3");
    world.run_ok(Command::Unbind(binding("w1", "a", "q2")));
    assert!(exists(&world, "w1"));
    world.run_ok(Command::SessionClosed { session: ME });
    assert!(!exists(&world, "w1"));
    assert!(world.table.queue("/", "q3").is_none());
    world.assert_consistent();
}

#[test]
fn exchange_depends_on_nodes_until_a_binding_leads_to_a_lasting_object() {
    let nodes_of = |world: &TableFixture, name: &str| -> Vec<u64> {
        let exchange = Destination::Exchange(name.into());
        let found = world.table.dependencies("/", &exchange, NodeId(1));
        found.nodes.iter().map(|node| node.0).collect()
    };
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.run_ok(node_up(3, 1));
    for name in ["outer", "inner", "shared"] {
        world.run_ok(auto_delete(name, "fanout"));
    }
    world.bind_exchange("outer", "", "inner");
    assert!(nodes_of(&world, "outer").is_empty() && nodes_of(&world, "missing").is_empty());

    world.run(exclusive("remote", session(2, 1)));
    world.run_ok(Command::Bind(warren_model::command::Binding {
        session: session(2, 1),
        ..binding("inner", "", "remote")
    }));
    assert_eq!(nodes_of(&world, "inner"), [2]);
    assert_eq!(nodes_of(&world, "outer"), [2]);
    world.bind_exchange("inner", "", "outer");
    assert_eq!(nodes_of(&world, "outer"), [2], "the walk ends in a cycle");

    // The consumers of an auto-delete queue may be on any node.
    world.run(Command::DeclareQueue(DeclareQueue {
        auto_delete: true,
        ..queue("consumed")
    }));
    world.bind("shared", "", "consumed");
    assert_eq!(nodes_of(&world, "shared"), [2, 3]);

    world.queue("lasting").bind("inner", "", "lasting");
    assert!(nodes_of(&world, "outer").is_empty());
}

#[test]
fn auto_delete_cascades_through_long_chains_and_cycles() {
    let mut world = TableFixture::new();
    world.queue("q");
    for i in 0..500 {
        world.run_ok(auto_delete(&format!("x{i}"), "fanout"));
    }
    for i in 0..499 {
        world.bind_exchange(&format!("x{i}"), "", &format!("x{}", i + 1));
    }
    world.bind("x499", "", "q");
    let before = world.table.exchanges("/").count();
    world.run(delete_queue("q"));
    assert_eq!(world.table.exchanges("/").count(), before - 500);
    world.run_ok(auto_delete("a", "fanout"));
    world.run_ok(auto_delete("b", "fanout"));
    world
        .bind_exchange("a", "", "b")
        .bind_exchange("b", "", "a")
        .bind_exchange("a", "", "a");
    world.run_ok(delete_exchange("a"));
    assert!(
        !exists(&world, "a") && !exists(&world, "b"),
        "deleting a removes the last binding of b"
    );
    world.assert_consistent();
}

#[test]
fn restored_table_emits_cascade_events_in_same_order() {
    let mut world = TableFixture::new();
    world.queue("q");
    for name in ["c", "a", "d", "b"] {
        world.run_ok(auto_delete(name, "direct"));
        world.bind(name, "", "q");
    }
    world.run_ok(auto_delete("b0", "fanout"));
    world.bind_exchange("b0", "", "b");
    let mut restored = Table::restore(world.table.records(), world.table.index()).unwrap();
    let mut applied = ApplyOutput::default();
    restored.apply(world.table.index() + 1, &[delete_queue("q")], &mut applied);
    world.run(delete_queue("q"));
    let deleted: Vec<&str> = world
        .events
        .iter()
        .filter_map(|event| {
            let TableEvent::ExchangeDeleted { name, .. } = event else {
                return None;
            };
            Some(name.as_str())
        })
        .collect();
    assert_eq!(deleted, ["a", "b", "b0", "c", "d"]);
    assert_eq!(applied.events, world.events);
}

#[test]
fn delete_if_unused_refuses_exchange_with_bindings() {
    let mut world = TableFixture::new();
    world
        .exchange("x", "direct")
        .exchange("y", "fanout")
        .bind_exchange("x", "k", "y");
    let delete = |name: &str| Command::DeleteExchange {
        vhost: "/".into(),
        name: name.into(),
        if_unused: true,
    };
    let refusal = world.run_refused(delete("x"));
    assert_eq!(
        (refusal.code, refusal.text.as_str()),
        (406, "exchange 'x' in vhost '/' in use")
    );
    world.run_ok(delete("y"));
    world.run_ok(delete("x"));
    world.run_ok(delete("x"));
}

/// Scenario A35.
#[test]
fn one_command_deletes_thousands_of_bindings() {
    let mut world = TableFixture::new();
    world.exchange("x1", "topic");
    for i in 0..50 {
        let name = format!("q{i}");
        world.queue(&name).bind("x1", "common.#", &name);
    }
    for i in 0..10_000 {
        world.bind("x1", &format!("key.{i}"), "q1");
    }
    world.run(delete_queue("q1"));
    assert_eq!(world.binding_count(), 49);
    assert!(world.route("x1", "key.17").is_empty());
    // A session with many exclusive queues.
    for i in 0..2_000 {
        let name = format!("e{i}");
        world.run(exclusive(&name, ME));
        world
            .bind("x1", &name, &name)
            .bind("amq.direct", "k", &name);
    }
    world.run_ok(Command::SessionClosed { session: ME });
    assert_eq!((world.table.queue_count(), world.binding_count()), (49, 49));
    assert_eq!(world.events.len(), 2_000);
    world.assert_consistent();
}

/// Scenario A29.
#[test]
fn node_down_deletes_only_its_exclusive_and_in_memory_queues() {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.exchange("x1", "topic");
    let (mine, elsewhere) = (session(2, 7), session(1, 7));
    world.run(exclusive("e", mine));
    // "r" is exclusive but replicated. "m" is not exclusive but is in that node's memory.
    world.run(Command::DeclareQueue(DeclareQueue {
        exclusive: true,
        session: mine,
        ..queue("r")
    }));
    world.run(Command::DeclareQueue(DeclareQueue {
        durable: false,
        location: QueueLocation::Node(NodeId(2), Incarnation(1)),
        ..queue("m")
    }));
    world.run(exclusive("other", elsewhere));
    world.queue("durable");
    for name in ["r", "e"] {
        world.run_ok(Command::Bind(warren_model::command::Binding {
            session: mine,
            ..binding("x1", name, name)
        }));
    }
    world.bind("x1", "m", "m").bind("x1", "durable", "durable");
    let epoch = world.table.epoch();
    world.run_ok(node_down(2, 1));
    let deleted: Vec<&str> = world
        .events
        .iter()
        .filter_map(|event| {
            if let TableEvent::QueueDeleted { name, .. } = event {
                Some(name.as_str())
            } else {
                None
            }
        })
        .collect();
    assert_eq!(deleted, ["e", "r", "m"], "in the order of their ids");
    assert_eq!(
        world.events.last(),
        Some(&TableEvent::MembersChanged { epoch: epoch + 1 })
    );
    let left: Vec<&str> = world.table.queues("/").map(|queue| queue.name).collect();
    assert_eq!(left, ["durable", "other"]);
    assert_eq!(world.binding_count(), 1);
    world.run_ok(node_down(2, 1));
    assert_eq!(
        (world.table.epoch(), world.events.len()),
        (epoch + 1, 0),
        "the node is already down"
    );
    // The name can be reused, and late cleanup of the old session must not delete the new queue.
    world.run(exclusive("e", elsewhere));
    world.run_ok(Command::SessionClosed { session: mine });
    world.run_ok(node_up(2, 2));
    world.run_ok(node_down(2, 1));
    assert!(world.table.queue("/", "e").is_some());
    assert!(
        world.table.node(NodeId(2)).unwrap().up,
        "the command named the previous incarnation"
    );
    world.assert_consistent();
}

#[test]
fn new_incarnation_ends_previous_one() {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.run(exclusive("e", session(2, 1)));
    world.run_ok(node_up(2, 3));
    assert!(world.table.queue("/", "e").is_none());
    let refusal = world.run_refused(node_up(2, 2));
    assert!(refusal.text.contains("has ended"), "{}", refusal.text);
    let epoch = world.table.epoch();
    world.run_ok(node_up(2, 3));
    assert_eq!(
        world.table.epoch(),
        epoch,
        "a repeated command changes nothing"
    );
    world.assert_consistent();
}

#[test]
fn late_node_up_does_not_revive_an_incarnation_that_is_down() {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.run_ok(node_down(2, 1));
    // The logs of earlier levels must apply as they did.
    world.run_ok(node_up(2, 1));
    world.run_ok(Command::RaiseLevel {
        level: FeatureLevel::OLDEST_SERVED.0,
    });
    world.run_ok(node_down(2, 1));
    let refusal = world.run_refused(node_up(2, 1));
    assert!(refusal.text.contains("marked down"), "{}", refusal.text);
    world.run_ok(node_up(2, 2));
    world.assert_consistent();
}

#[test]
fn node_name_is_reusable_only_after_node_is_down() {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    let Command::NodeUp(up) = node_up(2, 1) else {
        unreachable!()
    };
    let replacement = Command::NodeUp(NodeUp {
        node: NodeId(22),
        ..up
    });
    let refusal = world.run_refused(replacement.clone());
    assert!(
        refusal
            .text
            .starts_with("node name 'n2' is in use by node 0000000000000002"),
        "{}",
        refusal.text
    );
    world.run_ok(node_down(2, 1));
    world.run_ok(replacement);
    assert!(
        world.table.node(NodeId(2)).is_none(),
        "the old identity is forgotten"
    );
    assert_eq!(world.table.node(NodeId(22)).unwrap().name, "n2");
    world.assert_consistent();
}

#[test]
fn shard_keeps_bootstrap_members_when_replicas_change() {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.run_ok(node_up(3, 1));
    let place = |shard, nodes: &[u64]| Command::PlaceShards {
        placements: vec![warren_model::command::Placement {
            shard: ShardId(shard),
            replicas: nodes.iter().copied().map(NodeId).collect(),
        }],
    };
    let epoch = world.table.epoch();
    world.run_ok(place(1, &[1]));
    assert_eq!(world.events, [TableEvent::ShardsPlaced]);
    world.run_ok(place(1, &[1]));
    assert!(world.events.is_empty());
    world.run_ok(place(1, &[3, 1, 2]));
    assert_eq!(world.table.epoch(), epoch + 2);
    let placed = world.table.placement(ShardId(1)).unwrap();
    assert_eq!(placed.bootstrap_members, [NodeId(1)]);
    assert_eq!(placed.replicas, [NodeId(3), NodeId(1), NodeId(2)]);
    world.assert_consistent();
    for bad in [
        place(1, &[]),
        place(1, &[1, 1]),
        place(1, &[9]),
        place(900, &[1]),
    ] {
        assert_eq!(world.run_refused(bad).code, 406);
    }
    assert_eq!(world.table.placement(ShardId(2)), None);
}

#[test]
fn drain_requires_other_nodes_to_be_up() {
    let mut world = TableFixture::new();
    let drain = |node, draining| Command::DrainNode {
        node: NodeId(node),
        draining,
    };
    assert_eq!(world.run_refused(drain(9, true)).code, 404);
    let alone = world.run_refused(drain(1, true));
    assert!(alone.code == 406 && alone.text.contains("no other node"));
    world.run_ok(node_up(2, 1));
    world.run_ok(node_up(3, 1));
    let before = (world.table.digest(), world.table.epoch());
    world.run_ok(drain(1, true));
    assert!(world.table.is_draining(NodeId(1)) && !world.table.is_draining(NodeId(2)));
    assert_eq!(
        world.events,
        [TableEvent::MembersChanged {
            epoch: before.1 + 1
        }]
    );
    let key = [15, 0, 0, 0, 0, 0, 0, 0, 1];
    assert_eq!(
        world.mirror[&key[..]],
        [1],
        "the stored format must never change"
    );
    world.assert_consistent();
    world.run_ok(drain(1, true));
    assert!(world.events.is_empty(), "nothing has changed");
    world.run_ok(drain(2, true));
    assert_eq!(world.run_refused(drain(3, true)).code, 406);
    world.run_ok(drain(2, false));
    world.run_ok(node_down(3, 1));
    let down = world.run_refused(drain(2, true));
    assert!(down.code == 406 && down.text.contains("'n3' is down"));
    // The draining flag survives restarts until the node is revived or forgotten.
    world.run_ok(node_down(1, 1));
    world.run_ok(node_up(1, 2));
    assert!(world.table.is_draining(NodeId(1)));
    world.assert_consistent();
    world.run_ok(Command::NodeForgotten { node: NodeId(1) });
    assert!(!world.table.is_draining(NodeId(1)) && !world.mirror.contains_key(&key[..]));
    world.assert_consistent();
}

#[test]
fn shard_override_requires_live_node_and_ends_with_it() {
    let mut world = TableFixture::new();
    let to = |shard, node| Command::MoveShard {
        shard: ShardId(shard),
        to: NodeId(node),
    };
    assert_eq!(world.run(to(3, 2)), CommandOutcome::Retry);
    world.run_ok(node_up(2, 1));
    let epoch = world.table.epoch();
    world.run_ok(to(3, 2));
    assert_eq!(
        world.events,
        [TableEvent::ShardMoved {
            shard: ShardId(3),
            from: None,
            to: NodeId(2)
        }]
    );
    world.run_ok(to(3, 2));
    assert!(world.events.is_empty());
    world.run_ok(to(3, 1));
    assert_eq!(
        world.events,
        [TableEvent::ShardMoved {
            shard: ShardId(3),
            from: Some(NodeId(2)),
            to: NodeId(1)
        }]
    );
    assert_eq!(world.table.epoch(), epoch + 2);
    world.run_ok(to(4, 2));
    assert_eq!(
        world.table.shard_overrides().collect::<Vec<_>>(),
        [(ShardId(3), NodeId(1)), (ShardId(4), NodeId(2))]
    );
    assert_eq!(world.run_refused(to(8, 1)).code, 406);
    world.assert_consistent();
    // Moving a shard back to the node that the ring prefers clears its override.
    let replicas = vec![NodeId(2), NodeId(1)];
    world.run_ok(Command::PlaceShards {
        placements: vec![warren_model::command::Placement {
            shard: ShardId(3),
            replicas,
        }],
    });
    world.run_ok(to(3, 2));
    assert_eq!(
        world.events,
        [TableEvent::ShardMoved {
            shard: ShardId(3),
            from: Some(NodeId(1)),
            to: NodeId(2)
        }]
    );
    assert_eq!(world.table.shard_override(ShardId(3)), None);
    world.assert_consistent();
    world.run_ok(to(3, 2));
    assert!(world.events.is_empty());
    world.run_ok(to(3, 1));
    assert_eq!(world.table.shard_override(ShardId(3)), Some(NodeId(1)));
    world.assert_consistent();
    world.run_ok(node_down(2, 1));
    assert_eq!(world.table.shard_override(ShardId(4)), None);
    world.assert_consistent();
    world.run_ok(Command::NodeForgotten { node: NodeId(1) });
    assert_eq!(
        (
            world.table.shard_overrides().count(),
            world.table.nodes().count()
        ),
        (0, 1)
    );
    world.assert_consistent();
}

#[test]
fn full_restart_deletes_non_durable_exchanges() {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.run_ok(Command::DeclareExchange(DeclareExchange {
        durable: false,
        ..exchange("t", "fanout")
    }));
    world
        .exchange("d", "fanout")
        .queue("q")
        .bind("t", "", "q")
        .bind_exchange("d", "", "t");
    world.run_ok(node_up(1, 2));
    world.run_ok(node_up(2, 2));
    assert!(
        exists(&world, "t"),
        "a rolling restart keeps one node up at all times"
    );
    world.run_ok(node_down(2, 2));
    world.run_ok(node_down(1, 2));
    assert!(exists(&world, "t"));
    world.run_ok(node_up(1, 3));
    assert!(!exists(&world, "t") && exists(&world, "d"));
    assert_eq!(world.binding_count(), 0);
    world.assert_consistent();
}

#[test]
fn non_durable_exchange_stays_while_any_member_keeps_it() {
    let node = warren_model::NodeId(2);
    let keep = |keeps| {
        Command::Ring(Box::new(warren_model::ring::RingCommand::KeepExchanges {
            node,
            keeps,
        }))
    };
    for end in [keep(false), Command::NodeForgotten { node }] {
        let mut world = TableFixture::new();
        world.run_ok(node_up(2, 1));
        world.run_ok(keep(true));
        world.run_ok(Command::DeclareExchange(DeclareExchange {
            durable: false,
            ..exchange("t", "fanout")
        }));
        world.queue("q").bind("t", "", "q");
        world.run_ok(node_down(2, 1));
        world.run_ok(node_up(1, 2));
        assert_eq!(world.binding_count(), 1);
        world.assert_consistent();
        world.run_ok(end);
        world.run_ok(node_up(1, 3));
        assert!(!exists(&world, "t"));
        world.assert_consistent();
    }
}

#[test]
fn deleting_vhost_deletes_its_contents() {
    let mut world = TableFixture::new();
    world.run_ok(Command::PutVhost { name: "v".into() });
    world.run_ok(Command::PutUser(User {
        name: "u".into(),
        password_hash: vec![1],
        hashing: PasswordHashing::SaltedSha256,
        tags: vec!["administrator".into()],
    }));
    let all = |vhost: &str| Permission {
        user: "u".into(),
        vhost: vhost.into(),
        configure: ".*".into(),
        write: ".*".into(),
        read: ".*".into(),
    };
    world.run_ok(Command::SetPermission(all("v")));
    world.run_ok(Command::SetPermission(all("/")));
    world.queue("q").bind("amq.fanout", "", "q");
    let in_v = |name: &str| DeclareQueue {
        vhost: "v".into(),
        ..queue(name)
    };
    world.run(Command::DeclareQueue(in_v("q")));
    world.run_ok(Command::Bind(warren_model::command::Binding {
        vhost: "v".into(),
        ..binding("amq.fanout", "", "q")
    }));
    world.assert_consistent();
    world.run_ok(Command::DeleteVhost { name: "v".into() });
    assert!(matches!(world.events.last(), Some(TableEvent::VhostDeleted { name }) if name == "v"));
    assert!(!world.table.vhost_exists("v"));
    assert_eq!((world.table.queue_count(), world.binding_count()), (1, 1));
    assert!(
        world.table.permission("u", "v").is_none() && world.table.permission("u", "/").is_some()
    );
    world.run_ok(Command::DeleteVhost { name: "v".into() });
    world.assert_consistent();
}

#[test]
fn users_and_permissions_can_be_set_and_deleted() {
    let mut world = TableFixture::new();
    let user = User {
        name: "u".into(),
        password_hash: Vec::new(),
        hashing: PasswordHashing::SaltedSha512,
        tags: Vec::new(),
    };
    let permission = Permission {
        user: "u".into(),
        vhost: "/".into(),
        configure: String::new(),
        write: "^a".into(),
        read: ".*".into(),
    };
    assert_eq!(
        world
            .run_refused(Command::SetPermission(permission.clone()))
            .code,
        404
    );
    world.run_ok(Command::PutUser(user.clone()));
    assert_eq!(world.events, [TableEvent::UserChanged { name: "u".into() }]);
    world.run_ok(Command::PutUser(user.clone()));
    assert!(world.events.is_empty());
    world.run_ok(Command::SetPermission(permission.clone()));
    assert_eq!(world.table.permission("u", "/"), Some(&permission));
    world.run_ok(Command::SetPermission(Permission {
        read: String::new(),
        ..permission
    }));
    world.assert_consistent();
    world.run_ok(Command::ClearPermission {
        user: "u".into(),
        vhost: "/".into(),
    });
    assert_eq!(world.table.permission("u", "/"), None);
    world.run_ok(Command::DeleteUser { name: "u".into() });
    assert_eq!(world.events, [TableEvent::UserDeleted { name: "u".into() }]);
    assert_eq!(world.table.user("u"), None);
    world.assert_consistent();
}

#[test]
fn closing_other_session_keeps_exclusive_queue() {
    let mut world = TableFixture::new();
    world.run(exclusive("q", ME));
    world.run_ok(Command::SessionClosed { session: OTHER });
    assert!(world.table.queue("/", "q").is_some() && world.events.is_empty());
    world.run_ok(Command::SessionClosed { session: ME });
    assert!(world.table.queue("/", "q").is_none());
}

#[test]
fn second_bootstrap_is_refused() {
    let mut world = TableFixture::new();
    assert!(
        world
            .run_refused(Command::BootstrapCluster {
                cluster: 9,
                shards: 3
            })
            .text
            .contains("is already bootstrapped")
    );
    assert_eq!(world.table.cluster(), Some((7, 8)));
}
