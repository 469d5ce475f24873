//! The preference of a new queue for a shard that its client's node leads.

use crate::world::*;
use proptest::prelude::*;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use warren_model::command::{DeclareQueue, Placement, QueueLocation};
use warren_model::ring::{RingCommand, RingSettings};
use warren_model::{Command, CommandOutcome, FeatureLevel, Incarnation, NodeId, ShardId};

const SHARDS: u16 = 8;

/// Returns a table in which node 1 leads the even shards, and node 2 the odd ones.
fn two_nodes(level: FeatureLevel) -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel { level: level.0 });
    world.run_ok(node_up(2, 1));
    world.run_ok(Command::Ring(Box::new(RingCommand::Initialize(
        RingSettings {
            replicas: 3,
            shards_per_node: 4,
            initial_shards: SHARDS,
        },
    ))));
    let placement = |shard| Placement {
        shard: ShardId(shard),
        replicas: [shard % 2 + 1, 2 - shard % 2]
            .map(|node| NodeId(node.into()))
            .into(),
    };
    let placements = (0..SHARDS).map(placement).collect();
    world.run_ok(Command::PlaceShards { placements });
    world
}

/// Returns the declare of a new queue by a client of `node`, with the shard that its name hashes to.
fn new_queue(world: &TableFixture, node: u64, hashed: u16) -> DeclareQueue {
    DeclareQueue {
        session: session(node, 1),
        location: QueueLocation::Shard(ShardId(hashed)),
        ..queue(&format!("q{}", world.table.index()))
    }
}

fn run(world: &mut TableFixture, queue: DeclareQueue) -> u16 {
    let outcome = world.run(Command::DeclareQueue(queue));
    let CommandOutcome::Queue {
        location: QueueLocation::Shard(shard),
        ..
    } = outcome
    else {
        panic!("{outcome:?}");
    };
    shard.0
}

fn declare(world: &mut TableFixture, node: u64, hashed: u16) -> u16 {
    let queue = new_queue(world, node, hashed);
    run(world, queue)
}

#[test]
fn queues_fill_the_shards_of_their_node_from_the_hashed_one_until_the_bound() {
    let mut world = two_nodes(FeatureLevel::NEWEST);
    let shards = [3, 3, 3, 3, 3, 5, 7].map(|hashed| declare(&mut world, 1, hashed));
    assert_eq!(shards, [4, 6, 0, 2, 3, 5, 0]);
    world.assert_consistent();
}

#[test]
fn locators_streams_and_the_nodes_own_declares_keep_the_proposed_shard() {
    let mut world = two_nodes(FeatureLevel::NEWEST);
    for (arguments, number) in [
        (args([("x-queue-leader-locator", text("balanced"))]), 1),
        (args([("x-queue-master-locator", text("client-local"))]), 1),
        (args([("x-queue-type", text("stream"))]), 1),
        (Vec::new(), 0),
    ] {
        let queue = DeclareQueue {
            arguments,
            session: session(1, number),
            ..new_queue(&world, 1, 3)
        };
        assert_eq!(run(&mut world, queue), 3);
    }
}

#[test]
fn earlier_level_keeps_the_proposed_shard() {
    let mut world = two_nodes(FeatureLevel::OLDEST_SERVED);
    assert_eq!(declare(&mut world, 1, 3), 3);
}

#[test]
fn draining_or_lagging_node_attracts_no_queue() {
    let node = NodeId(1);
    let lag = RingCommand::SetLagging {
        node,
        incarnation: Incarnation(1),
        is_lagging: true,
    };
    let drain = Command::DrainNode {
        node,
        draining: true,
    };
    for command in [Command::Ring(Box::new(lag)), drain] {
        let mut world = two_nodes(FeatureLevel::NEWEST);
        world.run_ok(command);
        assert_eq!(declare(&mut world, 1, 3), 3);
    }
}

#[test]
fn pinned_shard_belongs_to_the_node_of_its_pin() {
    let mut world = two_nodes(FeatureLevel::NEWEST);
    let (shard, node) = (ShardId(4), Some(NodeId(2)));
    world.run_ok(Command::Ring(Box::new(RingCommand::Pin { shard, node })));
    assert_eq!([1, 2].map(|node| declare(&mut world, node, 4)), [6, 4]);
}

#[test]
fn preference_fills_no_shard_beyond_the_bound_and_leaves_the_ring_alone() {
    for (nodes, local_min) in [(1_u64, 290), (2, 475)] {
        let mut world = two_nodes(FeatureLevel::NEWEST);
        let declares = prop::collection::vec((1..=nodes, 0..SHARDS), 500);
        let declares = declares.new_tree(&mut TestRunner::deterministic()).unwrap();
        let (epoch, mut local) = (world.table.epoch(), 0);
        for (queues, (node, hashed)) in (1_u32..).zip(declares.current()) {
            let shard = declare(&mut world, node, hashed);
            let bound = (5 * queues).div_ceil(4 * u32::from(SHARDS));
            assert!(shard == hashed || world.table.queues_in(ShardId(shard)) <= bound);
            local += u32::from(u64::from(shard % 2) + 1 == node);
        }
        assert!(
            local >= local_min,
            "{local} queues of {nodes} nodes are local"
        );
        assert_eq!(world.table.epoch(), epoch);
        world.assert_consistent();
    }
}
