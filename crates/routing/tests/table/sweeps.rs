//! Tests of large deletions, which hide their objects and leave the records to the sweep.

use crate::properties::{bootstrapped_table, command};
use crate::recorded::RecordedTable;
use crate::world::{
    OTHER, TableFixture, args, binding, delete_exchange, delete_queue, exchange, node_down,
    node_up, queue, session, text,
};
use proptest::prelude::*;
use warren_amqp091::OwnedValue;
use warren_model::command::{
    ApplyTo, Binding, DeclareExchange, DeclareQueue, Destination, Policy, QueueLocation,
};
use warren_model::sweep::SweepCommand;
use warren_model::{Command, CommandOutcome, Definition, FeatureLevel, NodeId, ShardId};
use warren_routing::changes::LogLimits;
use warren_routing::{ApplyOutput, Publish, Route, Table, TableEvent, is_record_in_scope};

const SWEEP_STEP: u8 = 48;

fn set_step(step: u32) -> Command {
    Command::Sweep(SweepCommand::SetStep(step).into())
}

fn next_step(table: &Table) -> Option<Command> {
    Some(Command::Sweep(table.next_sweep()?.into()))
}

/// Returns all that a client or an operator can find out about a table's topology.
fn observe(table: &Table) -> Vec<String> {
    let mut ids = 0;
    table.visit_binding_ids(None, (0, u32::MAX), |_| ids += 1);
    let counts = [
        table.queue_count(),
        table.binding_count(),
        ids,
        table.binding_count_of("/"),
    ];
    let mut seen = vec![format!("{:?} {counts:?}", Vec::from_iter(table.vhosts()))];
    seen.extend(table.bindings("/").map(|binding| format!("{binding:?}")));
    for queue in table.queues("/") {
        let end = Destination::Queue(queue.name.into());
        let bindings = Vec::from_iter(table.bindings_of_destination("/", &end));
        seen.push(format!(
            "{queue:?} {} {bindings:?}",
            table.queue_binding_count(queue.id)
        ));
    }
    for exchange in table.exchanges("/") {
        seen.push(format!(
            "{exchange:?} {}",
            table.source_binding_count("/", exchange.name)
        ));
        for key in ["", "a", "a.b", "2", "q0", "q4"] {
            let publish = Publish {
                vhost: "/",
                exchange: exchange.name.as_bytes(),
                routing_keys: &[key.as_bytes()],
                mqtt_topic: None,
                properties: &[],
            };
            let mut route = Route::default();
            let result = table.route(&publish, &mut route);
            seen.push(format!(
                "{result:?} {:?} {:?}",
                route.queues,
                table.explain(&publish).queues
            ));
        }
    }
    seen
}

/// Returns a densely bound topology, so that most random deletions are large.
fn topology() -> Vec<Command> {
    let mut commands = Vec::new();
    let kinds = [
        "direct",
        "fanout",
        "topic",
        "headers",
        "x-consistent-hash",
        "fanout",
    ];
    for (number, kind) in kinds.into_iter().enumerate() {
        commands.push(Command::DeclareExchange(DeclareExchange {
            auto_delete: number % 2 == 1,
            ..exchange(&format!("x{number}"), kind)
        }));
    }
    for number in 0..6 {
        let (name, session) = (format!("q{number}"), session(1 + number % 2, 1));
        commands.push(Command::DeclareQueue(DeclareQueue {
            exclusive: number >= 3,
            session,
            ..queue(&name)
        }));
        for source in [number, number + 1, number + 3].map(|source| format!("x{}", source % 6)) {
            commands.push(Command::Bind(Binding {
                session,
                ..binding(&source, "2", &name)
            }));
        }
    }
    commands
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn hiding_and_sweeping_equals_immediate_deletion(
        entries in prop::collection::vec((prop::collection::vec(command(), 1..5), 0..8u8), 1..40),
        step in 1..6u32,
        change_bytes in prop::sample::select(&[200, 1 << 20][..]),
    ) {
        let limits = LogLimits { change_bytes, ..LogLimits::default() };
        let mut immediate = RecordedTable::new(bootstrapped_table(), limits);
        immediate.run(&topology());
        let (mut swept, mut outdated) = (immediate.clone(), None);
        swept.run(&[set_step(step)]);
        immediate.run(&[Command::Barrier]);
        for (commands, action) in entries {
            prop_assert_eq!(swept.run(&commands), immediate.run(&commands));
            // A step may be planned long before it is applied.
            let planned = match action {
                0 => next_step(&swept.table),
                1 => std::mem::replace(&mut outdated, next_step(&swept.table)),
                _ => None,
            };
            swept.run(planned.as_slice());
            immediate.run(&[]);
            if action == 2 {
                let digest = swept.table.digest();
                prop_assert!(swept.table.records().is_sorted());
                swept.restart();
                prop_assert_eq!(swept.table.digest(), digest);
            }
            prop_assert_eq!(observe(&swept.table), observe(&immediate.table));
        }
        while let Some(command) = next_step(&swept.table) {
            let (mut applied, before) = (ApplyOutput::default(), swept.table.digest());
            swept.table.apply(swept.table.index() + 1, &[command], &mut applied);
            // Each object may have a mark.
            prop_assert!(swept.table.digest() != before && applied.changes.len() <= 2 * step as usize);
        }
        let records = swept.table.records().filter(|(key, _)| key[0] != SWEEP_STEP);
        prop_assert_eq!(Vec::from_iter(records), Vec::from_iter(immediate.table.records()));
        swept.flush();
        immediate.flush();
        prop_assert_eq!(swept.store, immediate.store);
    }
}

/// Returns a table with a step of 4, in which `source` has a binding to each of the queues `q0` to `q9`.
fn with_ten_queues(source: &str, kind: &str) -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel {
        level: FeatureLevel::NEWEST.0,
    });
    world.run_ok(set_step(4));
    world.exchange(source, kind);
    for name in (0..10).map(|number| format!("q{number}")) {
        world.queue(&name).bind(source, "1", &name);
    }
    world
}

fn sweep(world: &mut TableFixture) {
    assert!(world.table.has_hidden_objects());
    while let Some(step) = next_step(&world.table) {
        world.assert_consistent();
        world.run_ok(step);
    }
    assert!(!world.table.has_hidden_objects());
    world.assert_consistent();
}

#[test]
fn exchange_that_picks_one_destination_never_picks_a_hidden_queue() {
    for kind in ["x-consistent-hash", "x-modulus-hash", "x-random"] {
        let mut world = with_ten_queues("x", kind);
        for key in ["a", "b", "c", "d"] {
            world.bind("amq.direct", key, "q0");
        }
        world.run(delete_queue("q0"));
        let mut route = Route::default();
        for key in (0..200).map(|number| number.to_string()) {
            let publish = Publish {
                vhost: "/",
                exchange: b"x",
                routing_keys: &[key.as_bytes()],
                mqtt_topic: None,
                properties: &[],
            };
            world.table.route(&publish, &mut route).unwrap();
            assert_eq!(route.queues.len(), 1, "{kind}");
        }
        sweep(&mut world);
    }
}

#[test]
fn history_ends_when_its_exchange_or_vhost_is_hidden() {
    for deletion in [
        delete_exchange("x"),
        Command::DeleteVhost { name: "/".into() },
    ] {
        let mut world = with_ten_queues("x", "x-recent-history");
        world.run_ok(deletion);
        assert_eq!(world.table.history_queues().count(), 0);
        assert_eq!(world.table.pending_replays().count(), 0);
        sweep(&mut world);
    }
}

#[test]
fn pending_binding_of_an_exchange_to_itself_leaves_no_other_binding_visible() {
    let mut world = with_ten_queues("x", "x-recent-history");
    world.bind_exchange("amq.direct", "", "x");
    world.bind_exchange("x", "", "x");
    world.run_ok(delete_exchange("x"));
    assert_eq!(world.binding_count(), 0);
    sweep(&mut world);
}

#[test]
fn deletion_is_large_by_the_hidden_bindings_that_a_redeclare_would_remove() {
    let mut world = with_ten_queues("x", "direct");
    world.run_ok(Command::DeclareExchange(DeclareExchange {
        auto_delete: true,
        ..exchange("auto", "direct")
    }));
    world.bind("auto", "", "q1").exchange("gone", "direct");
    for key in (0..100).map(|number| number.to_string()) {
        world.bind("auto", &key, "q0").bind("gone", &key, "q2");
    }
    world.run(delete_queue("q0"));
    world.run_ok(delete_exchange("gone"));
    for deletion in [
        delete_exchange("auto"),
        Command::Unbind(binding("auto", "", "q1")),
        delete_queue("q1"),
        delete_queue("q2"),
        Command::DeleteVhost { name: "/".into() },
    ] {
        let is_large = world
            .table
            .is_large_entry(std::slice::from_ref(&deletion), 90);
        assert!(is_large, "{deletion:?}");
    }
    assert!(!world.table.is_large_entry(&[delete_queue("q3")], 90));
}

#[test]
fn policies_of_a_hidden_vhost_request_no_replicas() {
    let mut world = with_ten_queues("x", "direct");
    world.run(Command::DeclareQueue(DeclareQueue {
        arguments: args([("x-queue-type", text("quorum"))]),
        ..queue("quorum")
    }));
    world.run_ok(Command::PutPolicy(Policy {
        vhost: "/".into(),
        operator: false,
        name: "five".into(),
        pattern: ".*".into(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: args([("target-group-size", OwnedValue::I64(5))]),
    }));
    assert_eq!(world.table.group_size(ShardId(0)), 5);
    world.run_ok(Command::DeleteVhost { name: "/".into() });
    assert_eq!(world.table.group_size(ShardId(0)), 0);
    sweep(&mut world);
}

/// Returns a table whose hidden virtual host has an auto-delete exchange and an exclusive queue of node 2.
fn with_hidden_vhost() -> TableFixture {
    let (mut world, session) = (with_ten_queues("x", "direct"), session(2, 1));
    world.run_ok(node_up(2, 1));
    world.run_ok(Command::DeclareExchange(DeclareExchange {
        auto_delete: true,
        durable: false,
        ..exchange("auto", "direct")
    }));
    world.run(Command::DeclareQueue(DeclareQueue {
        exclusive: true,
        session,
        ..queue("private")
    }));
    world.run_ok(Command::Bind(Binding {
        session,
        ..binding("auto", "", "private")
    }));
    world.run_ok(Command::DeleteVhost { name: "/".into() });
    world
}

#[test]
fn end_of_a_session_or_node_deletes_nothing_in_a_hidden_vhost() {
    let session = session(2, 1);
    for end in [Command::SessionClosed { session }, node_down(2, 1)] {
        let mut world = with_hidden_vhost();
        let mut recorded = RecordedTable::new(world.table.clone(), LogLimits::default());
        recorded.run(std::slice::from_ref(&end));
        assert_eq!(recorded.log.newest(), 0, "{end:?}");
        world.run_ok(end);
        let is_loss = |event: &TableEvent| matches!(event, TableEvent::QueueLost { .. });
        assert!(!world.events.iter().any(is_loss));
        sweep(&mut world);
    }
}

#[test]
fn no_shard_or_node_lists_the_queues_of_a_hidden_vhost() {
    let table = with_hidden_vhost().table;
    assert_eq!(table.queues_at(QueueLocation::Shard(ShardId(0))).count(), 0);
    assert_eq!(table.count_node_local_queues(NodeId(2)), (0, 0));
    assert!(!table.has_replicated_transients());
}

#[test]
fn queue_of_a_dead_node_is_declared_again_without_the_whole_sweep() {
    let mut world = with_ten_queues("x", "topic");
    world.run_ok(node_up(2, 1));
    let private = |name: &str, session| {
        Command::DeclareQueue(DeclareQueue {
            exclusive: true,
            session,
            ..queue(name)
        })
    };
    for name in ["a", "b", "c"] {
        let session = session(2, 1);
        world.run(private(name, session));
        world.run_ok(Command::Bind(Binding {
            session,
            ..binding("x", "key", name)
        }));
    }
    world.run_ok(node_down(2, 1));
    let again = private("b", OTHER);
    assert!(!world.table.awaits_sweep(&again));
    assert!(matches!(
        world.run(again),
        CommandOutcome::Queue { created: true, .. }
    ));
    assert_eq!(world.route("x", "key"), [""; 0]);
    sweep(&mut world);
}

#[test]
fn undo_during_the_sweep_restores_an_exchange_with_its_bindings() {
    let mut world = RecordedTable::new(with_ten_queues("x", "direct").table, LogLimits::default());
    let digest = world.table.digest();
    world.run(&[delete_exchange("x")]);
    world.run(next_step(&world.table).as_slice());
    assert!(
        world
            .table
            .awaits_sweep(&Command::DeclareExchange(exchange("x", "topic")))
    );
    assert_eq!(world.log.newest(), 1);
    world.undo(1).unwrap();
    assert_eq!(world.table.digest(), digest);
}

#[test]
fn queue_of_a_hidden_vhost_can_expire_before_its_step() {
    let mut world = with_ten_queues("x", "direct");
    let id = world.table.queue("/", "q9").unwrap().id;
    world.run_ok(Command::DeleteVhost { name: "/".into() });
    assert!(world.table.queue_by_id(id).is_some());
    world.run(Command::DeleteQueue {
        vhost: "/".into(),
        name: "q9".into(),
        only: Some(id),
        session: OTHER,
    });
    assert_eq!(world.table.queue_by_id(id), None);
    sweep(&mut world);
}

#[test]
fn refused_import_of_a_vhost_leaves_nothing_hidden() {
    let mut world = with_ten_queues("x", "direct");
    let definitions = vec![
        Definition::Vhost { name: "new".into() },
        Definition::Binding(binding("missing", "", "q0")),
    ];
    world.run_refused(Command::Import { definitions });
    world.assert_consistent();
}

#[test]
fn backup_of_one_queue_omits_hidden_objects() {
    let mut world = with_ten_queues("x", "direct");
    world.run_ok(delete_exchange("x"));
    world.run(delete_queue("q1"));
    for (name, exists) in [("q0", true), ("q1", false)] {
        let records = world.table.records();
        let records =
            records.filter(|(key, value)| is_record_in_scope(key, value, "/", Some(name)));
        let copy = Table::restore(records, world.table.index()).unwrap();
        assert_eq!(
            (copy.queue("/", name).is_some(), copy.binding_count()),
            (exists, 0)
        );
    }
}
