//! Changing the arguments of queues and exchanges in place.

use crate::recorded::RecordedTable;
use crate::world::{TableFixture, args, binding, delete_exchange, delete_queue, queue, text};
use warren_amqp091::OwnedValue;
use warren_model::command::{DeclareQueue, Destination};
use warren_model::update::ArgumentUpdate;
use warren_model::{Command, Definition, FeatureLevel, Refusal, ShardId};
use warren_routing::changes::LogLimits;
use warren_routing::{CheckResult, Table};

/// Has the queue `q` and the exchange `x`.
fn fixture() -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel {
        level: FeatureLevel::NEWEST.0,
    });
    world.queue("q").exchange("x", "direct");
    world
}

fn length(max: i32) -> Vec<u8> {
    args([("x-max-length", OwnedValue::I32(max))])
}

fn declaration(arguments: Vec<u8>) -> DeclareQueue {
    DeclareQueue {
        arguments,
        ..queue("q")
    }
}

fn plan(table: &Table, arguments: Vec<u8>) -> Result<Option<ArgumentUpdate>, Refusal> {
    table.plan_update(&Definition::Queue(declaration(arguments)))
}

fn update(table: &Table, arguments: Vec<u8>) -> Command {
    Command::UpdateArguments(plan(table, arguments).unwrap().unwrap().into())
}

fn accepted_lengths(table: &Table) -> Vec<i32> {
    let is_accepted = |max: &i32| {
        matches!(
            table.check_queue(&declaration(length(*max))),
            CheckResult::Equivalent(_)
        )
    };
    (1..5).filter(is_accepted).collect()
}

#[test]
fn previous_arguments_are_equivalent_until_the_next_update() {
    let mut world = fixture();
    for (max, accepted) in [(1, &[1][..]), (2, &[1, 2]), (3, &[2, 3])] {
        world.run_ok(update(&world.table, length(max)));
        assert_eq!(crate::policies::reconfigured(&world), ["q"]);
        world.assert_consistent();
        let restored = Table::restore(world.table.records(), world.table.index()).unwrap();
        assert_eq!(accepted_lengths(&restored), accepted);
    }
    let same = args([
        ("x-queue-type", text("classic")),
        ("x-max-length", OwnedValue::I64(3)),
    ]);
    assert_eq!(plan(&world.table, same), Ok(None));
    world.run(delete_queue("q"));
    world.queue("q").assert_consistent();
    assert!(accepted_lengths(&world.table).is_empty());
}

#[test]
fn previous_arguments_have_a_fixed_encoding() {
    let mut world = fixture();
    for max in [1, 2] {
        world.run_ok(update(&world.table, length(max)));
    }
    let record = (
        b"\x22\x09/\0\0q\0\0".to_vec(),
        b"\x01\x0cx-max-lengthI\0\0\0\x01".to_vec(),
    );
    assert!(world.table.records().any(|stored| stored == record));
}

#[test]
fn update_can_be_repeated_but_overwrites_no_other() {
    let mut world = fixture();
    let [first, second] = [1, 2].map(|max| update(&world.table, length(max)));
    world.run_ok(first.clone());
    world.run_ok(first);
    assert_eq!(world.run_refused(second).code, ArgumentUpdate::CONFLICT);
}

#[test]
fn refused_import_rolls_an_update_back() {
    let mut world = fixture();
    world.run_ok(update(&world.table, length(1)));
    let arguments = args([
        ("x-queue-type", text("quorum")),
        ("x-quorum-initial-group-size", OwnedValue::I32(5)),
    ]);
    let grow = update(&world.table, arguments);
    let definitions = vec![
        grow.clone().try_into().unwrap(),
        Definition::Binding(binding("missing", "", "q")),
    ];
    world.run_refused(Command::Import { definitions });
    world.assert_consistent();
    world.run_ok(grow);
    assert_eq!(world.table.group_size(ShardId(0)), 5);
}

#[test]
fn default_type_of_a_node_also_selects_the_previous_type() {
    let mut world = fixture();
    let quorum = [length(2), args([("x-queue-type", text("quorum"))])].concat();
    world.run_ok(update(&world.table, length(1)));
    for (previous, arguments) in [(1, quorum), (2, length(3))] {
        world.run_ok(update(&world.table, arguments));
        let mut declare = declaration(length(previous));
        world.table.add_node_default_type(&mut declare, "quorum");
        assert!(matches!(
            world.table.check_queue(&declare),
            CheckResult::Equivalent(_)
        ));
    }
}

#[test]
fn alternate_exchange_changes_under_either_spelling() {
    let mut world = fixture();
    world.bind("amq.fanout", "", "q");
    let alias = |name| args([("x-alternate-exchange", text(name))]);
    for (set, remove, queues) in [
        (alias("amq.fanout"), vec![], 1),
        (alias("amq.direct"), vec![], 0),
        (alias("amq.fanout"), vec![], 1),
        (vec![], vec!["alternate-exchange".to_owned()], 0),
    ] {
        let wanted =
            world
                .table
                .edited_definition("/", &Destination::Exchange("x".into()), &set, &remove);
        let update = world.table.plan_update(&wanted.unwrap()).unwrap().unwrap();
        world.run_ok(Command::UpdateArguments(update.into()));
        assert_eq!(world.route("x", "k").len(), queues);
        world.assert_consistent();
    }
    world.run_ok(delete_exchange("x"));
    world.assert_consistent();
}

#[test]
fn undo_restores_current_and_previous_arguments() {
    let mut world = RecordedTable::new(fixture().table, LogLimits::default());
    for max in [1, 2, 3] {
        world.run(&[update(&world.table, length(max))]);
    }
    assert!(
        world
            .undo(2)
            .unwrap_err()
            .contains("has been changed since")
    );
    world.undo(3).unwrap();
    assert_eq!(world.table.queue("/", "q").unwrap().arguments, length(2));
    world.run(&[delete_queue("q")]);
    assert!(
        world
            .undo(2)
            .unwrap_err()
            .contains("has been deleted since")
    );
    world.restart();
    world.undo(5).unwrap();
    assert_eq!(accepted_lengths(&world.table), [2, 3]);
    assert!(world.plan(5).unwrap().undo.records.is_empty());
}
