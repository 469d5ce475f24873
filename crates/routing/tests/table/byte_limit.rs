//! Tests the bounds of streams and histories under `max-bytes`.

use crate::world::{TableFixture, args, delete_exchange, delete_queue, queue, text};
use warren_amqp091::OwnedValue;
use warren_model::command::{
    ApplyTo, DeclareQueue, Destination, Policy, QueueLocation, VhostLimit,
};
use warren_model::update::ArgumentUpdate;
use warren_model::{Command, CommandOutcome, Definition, FeatureLevel, ShardId};

fn stream(name: &str, bound: i64) -> DeclareQueue {
    DeclareQueue {
        durable: true,
        location: QueueLocation::Shard(ShardId(0)),
        arguments: args([
            ("x-queue-type", text("stream")),
            ("x-max-length-bytes", OwnedValue::I64(bound)),
            ("x-stream-max-segment-size-bytes", OwnedValue::I64(7)),
        ]),
        ..queue(name)
    }
}

fn update(name: &str, from: i64, to: i64) -> Command {
    Command::UpdateArguments(Box::new(ArgumentUpdate {
        vhost: "/".into(),
        target: Destination::Queue(name.into()),
        expected: stream(name, from).arguments,
        arguments: stream(name, to).arguments,
    }))
}

fn is_accepted(world: &mut TableFixture, command: Command) -> bool {
    !matches!(world.run(command), CommandOutcome::Refused(refusal) if refusal.code == 406)
}

/// Returns a table at the level of 1.1.0, with a limit of 1000 bytes and a stream that exceeds it.
fn world_before_upgrade() -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel { level: 11 });
    set_limit(&mut world, 1000);
    world.run(Command::DeclareQueue(stream("old", 5000)));
    world
}

fn set_limit(world: &mut TableFixture, bytes: i64) {
    world.run_ok(Command::SetVhostLimit {
        vhost: "/".into(),
        limit: VhostLimit::MaxBytes,
        value: Some(bytes),
    });
}

fn upgrade(world: &mut TableFixture) {
    let level = FeatureLevel::RESOURCE_SHARES.0;
    world.run_ok(Command::RaiseLevel { level });
}

#[test]
fn only_bounds_from_before_the_upgrade_are_exempt() {
    let mut world = world_before_upgrade();
    world.exchange("old", "x-recent-history");
    let exempt = |world: &TableFixture, name| {
        let table = &world.table;
        [table.queue("/", name), table.history_queue("/", name)]
            .map(|queue| queue.map(|q| table.exempt_bytes(q.id, &table.queue_settings(&q))))
    };
    assert_eq!(exempt(&world, "old"), [Some(u64::MAX); 2]);
    upgrade(&mut world);
    set_limit(&mut world, 72 << 20);
    world.exchange("new", "x-recent-history");
    world.run(Command::DeclareQueue(stream("new", 500)));
    assert_eq!(exempt(&world, "old"), [Some(5007), Some(u64::MAX)]);
    assert_eq!(exempt(&world, "new"), [Some(0); 2]);
    world.assert_consistent();
    let key = world
        .table
        .exempt_queues()
        .map(|id| [&[52], &id.0.to_be_bytes()[..]].concat())
        .next();
    let stored = world
        .table
        .records()
        .find(|(stored, _)| Some(stored) == key.as_ref());
    assert_eq!(
        stored.map(|(_, value)| value),
        Some(b"\x01\0\0\0\0\0\0\x13\x8f".to_vec())
    );
    world.run(delete_queue("old"));
    world.run(delete_exchange("old"));
    assert_eq!(world.table.exempt_queues().count(), 0);
    world.assert_consistent();
}

#[test]
fn new_bound_that_would_keep_the_vhost_blocked_is_refused() {
    let mut world = world_before_upgrade();
    upgrade(&mut world);
    let declare = |name, bound| Command::DeclareQueue(stream(name, bound));
    let policy = |operator, bound| {
        Command::PutPolicy(Policy {
            vhost: "/".into(),
            operator,
            name: "cap".into(),
            pattern: "^none$".into(),
            apply_to: ApplyTo::Streams,
            priority: 0,
            definition: args([("max-length-bytes", OwnedValue::I64(bound))]),
        })
    };
    let definitions = vec![Definition::Queue(stream("restored", 5000))];
    for (command, expected) in [
        (declare("old", 5000), true),
        (declare("new", 901), false),
        (declare("new", 900), true),
        (update("new", 900, 901), false),
        (update("old", 5000, 4000), true),
        (update("old", 4000, 6000), false),
        (policy(false, 901), false),
        (policy(false, 900), true),
        (policy(true, 5000), true),
        (Command::Import { definitions }, true),
    ] {
        assert_eq!(
            is_accepted(&mut world, command.clone()),
            expected,
            "{command:?}"
        );
    }
    assert!(world.table.queue("/", "restored").is_some());
}

#[test]
fn policy_for_all_queues_is_refused_where_it_bounds_a_stream() {
    let mut world = world_before_upgrade();
    upgrade(&mut world);
    let unbounded = |name| {
        let arguments = args([("x-queue-type", text("stream"))]);
        Command::DeclareQueue(DeclareQueue {
            arguments,
            ..stream(name, 0)
        })
    };
    let policy = |apply_to, pattern: &str, bound| {
        Command::PutPolicy(Policy {
            vhost: "/".into(),
            operator: false,
            name: "cap".into(),
            pattern: pattern.into(),
            apply_to,
            priority: 0,
            definition: args([("max-length-bytes", OwnedValue::I64(bound))]),
        })
    };
    for (command, expected) in [
        (unbounded("log"), true),
        (policy(ApplyTo::Queues, "^log", 901), false),
        (policy(ApplyTo::All, "", 901), false),
        (policy(ApplyTo::All, "^log", 900), true),
        (policy(ApplyTo::ClassicQueues, "", 901), true),
        (policy(ApplyTo::All, "^(old|later)", 4000), true),
        (unbounded("later"), false),
        (Command::DeclareQueue(queue("later")), true),
    ] {
        let is_accepted = is_accepted(&mut world, command.clone());
        assert_eq!(is_accepted, expected, "{command:?}");
    }
}
