//! The inputs of shard placement: settings, node profiles, pins, pools and shard growth.

use crate::world::*;
use warren_amqp091::OwnedValue;
use warren_model::command::{ApplyTo, DeclareQueue, Placement, Policy, QueueLocation};
use warren_model::ring::{NodeProfile, Pool, RecoveryEpoch, RingCommand, RingSettings};
use warren_model::{Command, CommandOutcome, Definition, NodeId, ShardId};

fn ring(command: RingCommand) -> Command {
    Command::Ring(Box::new(command))
}

fn initialize(replicas: u8) -> Command {
    ring(RingCommand::Initialize(RingSettings {
        replicas,
        shards_per_node: 2,
        initial_shards: 8,
    }))
}

/// Returns a table with two nodes, eight shards and the given default replica count.
fn balanced(replicas: u8) -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    world.run_ok(initialize(replicas));
    world
}

fn quorum_queue(name: &str, size: Option<i64>) -> DeclareQueue {
    let kind = ("x-queue-type", text("quorum"));
    DeclareQueue {
        durable: true,
        location: QueueLocation::Shard(ShardId(0)),
        arguments: match size {
            Some(size) => args([kind, ("x-quorum-initial-group-size", OwnedValue::I64(size))]),
            None => args([kind]),
        },
        ..queue(name)
    }
}

/// Declares a queue, and returns its shard and that shard's replica count.
fn declare(world: &mut TableFixture, name: &str, size: Option<i64>) -> (u16, u32) {
    let outcome = world.run(Command::DeclareQueue(quorum_queue(name, size)));
    let CommandOutcome::Queue {
        location: QueueLocation::Shard(shard),
        ..
    } = outcome
    else {
        panic!("{outcome:?}");
    };
    (shard.0, world.table.replica_count(shard))
}

#[test]
fn settings_are_initialized_once_and_validated() {
    let mut world = TableFixture::new();
    world.run_refused(ring(RingCommand::SetReplicas(5)));
    world.run_ok(initialize(5));
    world.run_ok(initialize(1));
    assert_eq!(world.table.replica_count(ShardId(0)), 5);
    world.run_refused(ring(RingCommand::SetReplicas(2)));
    world.run_refused(ring(RingCommand::SetShardsPerNode(65)));
    let epoch = world.table.epoch();
    world.run_ok(ring(RingCommand::SetReplicas(1)));
    assert_eq!(
        (world.table.default_replicas(), world.table.epoch()),
        (1, epoch + 1)
    );
    world.assert_consistent();
}

#[test]
fn shards_grow_up_to_limit_and_never_shrink() {
    let mut world = balanced(3);
    let pool = Pool::General;
    for shards in [11, 9] {
        world.run_ok(ring(RingCommand::Grow { pool, shards }));
        assert_eq!(world.table.shard_count(), 11);
    }
    world.run_refused(ring(RingCommand::Grow { pool, shards: 4097 }));
    world.assert_consistent();
}

#[test]
fn queue_below_default_count_goes_to_reduced_pool() {
    let mut world = balanced(5);
    assert_eq!(declare(&mut world, "default", None), (0, 5));
    assert_eq!(declare(&mut world, "one", Some(1)), (8, 1));
    assert_eq!(declare(&mut world, "another", Some(1)), (9, 1));
    assert_eq!(declare(&mut world, "two", Some(2)), (10, 3));
    assert_eq!(declare(&mut world, "four", Some(4)), (0, 5));
    assert_eq!(world.table.shard_count(), 12);
    world.assert_consistent();
    world.run(delete_queue("one"));
    assert_eq!(world.table.replica_count(ShardId(8)), 5);
}

#[test]
fn queue_regains_default_count_when_its_policy_is_deleted() {
    let mut world = balanced(3);
    world.run_ok(Command::PutPolicy(Policy {
        vhost: "/".into(),
        operator: false,
        name: "single".into(),
        pattern: "^by-policy".into(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: args([("target-group-size", OwnedValue::I64(1))]),
    }));
    assert_eq!(declare(&mut world, "by-policy", None), (8, 1));
    declare(&mut world, "elsewhere", Some(1));
    assert_eq!(declare(&mut world, "beside", Some(1)), (8, 1));
    world.run_ok(Command::DeletePolicy {
        vhost: "/".into(),
        operator: false,
        name: "single".into(),
    });
    assert_eq!(world.table.replica_count(ShardId(8)), 3);
}

#[test]
fn refused_import_creates_no_pool() {
    let mut world = balanced(3);
    let definitions = vec![
        Definition::Queue(quorum_queue("one", Some(1))),
        Definition::Binding(binding("missing", "", "one")),
    ];
    world.run_refused(Command::Import { definitions });
    assert_eq!(world.table.shard_count(), 8);
    world.assert_consistent();
}

#[test]
fn pin_survives_restart_and_replacement_but_not_removal() {
    let (mut world, shard) = (balanced(3), ShardId(3));
    let pinned = |world: &TableFixture| world.table.pinned_leader(shard).map(|node| node.id.0);
    let node = NodeId(2);
    let profile = NodeProfile {
        zone: Some("west".into()),
        weight: 2,
    };
    world.run_ok(ring(RingCommand::DescribeNode { node, profile }));
    world.run_ok(Command::MoveShard {
        shard,
        to: NodeId(1),
    });
    world.run_ok(ring(RingCommand::Pin {
        shard,
        node: Some(node),
    }));
    assert_eq!(world.table.shard_override(shard), None);
    world.run_refused(Command::MoveShard {
        shard,
        to: NodeId(1),
    });
    world.run_ok(node_up(2, 2));
    world.run_ok(node_down(2, 2));
    assert_eq!(pinned(&world), Some(2));
    world.assert_consistent();

    let Command::NodeUp(mut replacement) = node_up(2, 1) else {
        unreachable!()
    };
    replacement.node = NodeId(9);
    world.run_ok(Command::NodeUp(replacement.clone()));
    assert_eq!(
        (pinned(&world), world.table.node_profile(node)),
        (Some(9), None)
    );
    world.run_ok(Command::NodeForgotten { node: NodeId(9) });
    world.run_ok(Command::NodeUp(replacement));
    assert_eq!(pinned(&world), None);
    world.assert_consistent();
}

#[test]
fn retired_shard_loses_its_queues_and_is_never_used_again() {
    let (mut world, shard) = (balanced(3), ShardId(0));
    let place = || Command::PlaceShards {
        placements: vec![Placement {
            shard,
            replicas: vec![NodeId(2)],
        }],
    };
    world.run_ok(place());
    assert_eq!(declare(&mut world, "lost", None), (0, 3));
    assert_eq!(declare(&mut world, "kept", Some(1)), (8, 1));
    world.run_ok(ring(RingCommand::Retire(shard)));
    assert!(world.table.queue("/", "lost").is_none() && world.table.queue("/", "kept").is_some());
    assert_eq!(
        world.table.pools()[&Pool::General],
        [1, 2, 3, 4, 5, 6, 7, 10].map(ShardId)
    );
    assert_eq!(declare(&mut world, "lost", None), (1, 3));
    world.run_ok(place());
    assert_eq!(world.table.placement(shard), None);
    world.run_refused(ring(RingCommand::Retire(shard)));
    world.run_refused(ring(RingCommand::Pin {
        shard,
        node: Some(NodeId(2)),
    }));
    world.assert_consistent();
}

#[test]
fn node_is_absent_only_while_the_marked_incarnation_is_down() {
    let (mut world, node) = (balanced(3), NodeId(2));
    let mark = |incarnation| {
        let incarnation = warren_model::Incarnation(incarnation);
        ring(RingCommand::MarkAbsent { node, incarnation })
    };
    for (command, is_absent) in [
        (mark(1), false),
        (node_down(2, 1), false),
        (mark(1), true),
        (node_up(2, 2), false),
        (node_down(2, 2), false),
        (mark(1), false),
        (mark(2), true),
        (Command::NodeForgotten { node }, false),
    ] {
        world.run_ok(command.clone());
        assert_eq!(world.table.is_absent(node), is_absent, "after {command:?}");
        world.assert_consistent();
    }
}

#[test]
fn only_one_of_two_concurrent_recoveries_takes_effect() {
    let (mut world, shard) = (balanced(3), ShardId(0));
    let begin = |epoch, node| {
        ring(RingCommand::BeginRecovery {
            shard,
            epoch: RecoveryEpoch(epoch),
            survivor: NodeId(node),
        })
    };
    let finish = |epoch| {
        let epoch = RecoveryEpoch(epoch);
        ring(RingCommand::FinishRecovery { shard, epoch })
    };
    let recorded = |world: &TableFixture| {
        world.assert_consistent();
        let recovery = world.table.recovery(shard);
        (recovery.epoch.0, recovery.survivor)
    };
    declare(&mut world, "kept", None);
    world.run_ok(finish(0));
    assert_eq!(world.table.recoveries().count(), 0);
    world.run_refused(begin(1, 99));
    world.run_ok(begin(1, 2));
    world.run_refused(begin(1, 1));
    assert_eq!(recorded(&world), (1, Some(NodeId(2))));
    world.run_ok(begin(2, 1));
    world.run_ok(finish(1));
    assert_eq!(recorded(&world), (2, Some(NodeId(1))));
    world.run_ok(finish(2));
    assert_eq!(recorded(&world), (2, None));
    assert!(world.table.queue("/", "kept").is_some());
}

#[test]
fn node_forgotten_without_a_drain_is_recorded_until_its_name_returns() {
    let (mut world, node) = (balanced(3), NodeId(2));
    let (level, draining) = (warren_model::FeatureLevel::OLDEST_SERVED.0, true);
    for (command, address) in [
        (Command::NodeForgotten { node }, None),
        (node_up(2, 2), None),
        (Command::RaiseLevel { level }, None),
        (Command::NodeForgotten { node }, Some("127.0.0.1:2")),
        (node_up(2, 3), None),
        (Command::DrainNode { node, draining }, None),
        (Command::NodeForgotten { node }, None),
    ] {
        world.run_ok(command.clone());
        assert_eq!(world.table.former_address("n2"), address, "{command:?}");
        world.assert_consistent();
    }
}
