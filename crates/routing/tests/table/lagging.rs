//! Tests the mark of a lagging node, and the digest by which such a node checks its clients' access.

use crate::world::{self, TableFixture, node_down, node_up};
use warren_model::command::{
    ParameterKey, PasswordHashing, Permission, QueueLocation, TopicPermission, User,
};
use warren_model::link::{LinkAction, LinkChange};
use warren_model::ring::RingCommand;
use warren_model::{Command, Incarnation, NodeId};

fn mark(node: u64, incarnation: u64, is_lagging: bool) -> Command {
    Command::Ring(Box::new(RingCommand::SetLagging {
        node: NodeId(node),
        incarnation: Incarnation(incarnation),
        is_lagging,
    }))
}

fn two_nodes() -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(node_up(1, 1));
    world.run_ok(node_up(2, 1));
    world
}

#[test]
fn mark_lasts_at_most_as_long_as_its_incarnation() {
    let (mut world, node) = (two_nodes(), NodeId(2));
    let golden = (vec![29, 0, 0, 0, 0, 0, 0, 0, 2], vec![1]);
    for (command, is_lagging) in [
        (mark(2, 1, true), true),
        (mark(2, 1, false), false),
        (mark(2, 1, true), true),
        (node_up(2, 2), false),
        (mark(2, 1, true), false),
        (mark(2, 2, true), true),
        (node_down(2, 2), false),
        (mark(2, 2, true), false),
        (node_up(2, 3), false),
        (mark(2, 3, true), true),
        (Command::NodeForgotten { node }, false),
    ] {
        world.run_ok(command.clone());
        assert_eq!(world.table.is_lagging(node), is_lagging, "{command:?}");
        assert_eq!(world.table.records().any(|r| r == golden), is_lagging);
        world.assert_consistent();
    }
}

#[test]
fn silent_node_keeps_its_queues_until_its_incarnation_ends() {
    let (node, incarnation) = (NodeId(2), Incarnation(1));
    let silence = Command::Ring(Box::new(RingCommand::MarkSilent { node, incarnation }));
    let end = Command::Ring(Box::new(RingCommand::EndGracePeriod { node, incarnation }));
    for last in [
        end.clone(),
        node_down(2, 1),
        node_up(2, 2),
        Command::NodeForgotten { node },
    ] {
        let mut world = two_nodes();
        let mut queue = world::queue("q");
        (queue.durable, queue.location) = (false, QueueLocation::Node(node, incarnation));
        world.run(Command::DeclareQueue(queue));
        for (command, is_silent, has_queue) in [
            (silence.clone(), true, true),
            (node_up(1, 2), true, true),
            (mark(2, 1, false), false, true),
            (end.clone(), false, true),
            (silence.clone(), true, true),
            (last, false, false),
            (silence.clone(), false, false),
        ] {
            world.run_ok(command.clone());
            let table = &world.table;
            assert_eq!(table.is_silent(node), is_silent, "{command:?}");
            assert_eq!(table.queue("/", "q").is_some(), has_queue, "{command:?}");
            assert_eq!(table.is_up(node, incarnation), has_queue && !is_silent);
            world.assert_consistent();
        }
    }
}

#[test]
fn lagging_node_loses_its_links_and_gets_no_new_ones() {
    let key = |name: &str| ParameterKey {
        vhost: "/".into(),
        component: "shovel".into(),
        name: name.into(),
    };
    let owner = |world: &TableFixture, name| world.table.link_state(&key(name)).unwrap().owner;
    let start = |world: &mut TableFixture, name| {
        let (parameter, value) = (key(name), "1".to_owned());
        world.run_ok(Command::PutParameter { parameter, value });
        let (parameter, action) = (key(name), LinkAction::Start { value: "1".into() });
        world.run_ok(Command::ChangeLink(Box::new(LinkChange {
            parameter,
            action,
        })));
        owner(world, name)
    };
    let mut world = two_nodes();
    assert_eq!(start(&mut world, "a"), Some(NodeId(1)));
    world.run_ok(mark(1, 1, true));
    assert_eq!(start(&mut world, "b"), Some(NodeId(2)));
    world.run_ok(mark(1, 1, false));
    assert_eq!(owner(&world, "a"), Some(NodeId(2)));
    assert_eq!(start(&mut world, "c"), Some(NodeId(1)));
}

#[test]
fn access_digest_follows_only_its_user_and_vhost() {
    let user = |name: &str, hash| {
        Command::PutUser(User {
            name: name.into(),
            password_hash: vec![hash; 36],
            hashing: PasswordHashing::SaltedSha256,
            tags: Vec::new(),
        })
    };
    let permit = |vhost: &str| {
        Command::SetPermission(Permission {
            user: "bob".into(),
            vhost: vhost.into(),
            configure: ".*".into(),
            write: ".*".into(),
            read: ".*".into(),
        })
    };
    let restrict = |vhost: &str| {
        Command::SetTopicPermission(TopicPermission {
            user: "bob".into(),
            vhost: vhost.into(),
            exchange: "amq.topic".into(),
            write: "a".into(),
            read: "a".into(),
        })
    };
    let mut world = TableFixture::new();
    for (command, changes) in [
        (Command::PutVhost { name: "v".into() }, true),
        (user("bob", 1), true),
        (user("bob", 1), false),
        (user("bob", 2), true),
        (user("eve", 1), false),
        (permit("v"), true),
        (permit("/"), false),
        (restrict("v"), true),
        (restrict("/"), false),
    ] {
        let before = world.table.access_digest("bob", "v");
        world.run_ok(command.clone());
        let after = world.table.access_digest("bob", "v");
        assert_eq!(after != before, changes, "{command:?}");
    }
}
