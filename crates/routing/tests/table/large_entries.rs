//! Tests of what large log entries need of the table: clones, predicted sizes and minimal imports.

use crate::world::{ME, TableFixture, binding, delete_exchange, delete_queue, exchange, queue};
use warren_model::command::{DeclareExchange, DeclareQueue};
use warren_model::{Command, Definition};
use warren_routing::{ApplyOutput, ImportFilter};

/// Returns a table in which the queue `q` has `count` bindings from the topic exchange `x`.
fn with_bindings(count: usize) -> TableFixture {
    let mut world = TableFixture::new();
    world.exchange("x", "topic").queue("q");
    let bind = |number| Definition::Binding(binding("x", &format!("key.{number}"), "q"));
    let definitions = (0..count).map(bind).collect();
    world.run_ok(Command::Import { definitions });
    world
}

#[test]
fn change_of_a_clone_leaves_the_table_as_it_was() {
    // So many bindings fill several pages, and split the hash tables.
    let world = with_bindings(15_000);
    let mut clone = world.table.clone();
    let commands = [
        delete_exchange("x"),
        Command::DeclareExchange(exchange("x", "direct")),
        Command::Bind(binding("x", "other", "q")),
    ];
    clone.apply(clone.index() + 1, &commands, &mut ApplyOutput::default());
    assert_eq!((clone.binding_count(), world.binding_count()), (1, 15_000));
    assert_eq!(world.route("x", "key.14999"), ["q"]);
    assert_eq!(world.route("x", "other"), [""; 0]);
    world.assert_consistent();
}

#[test]
fn deletion_is_large_by_what_it_removes() {
    let mut world = with_bindings(100);
    world.queue("small").bind("x", "key", "small");
    let is_large = |world: &TableFixture, command| world.table.is_large_entry(&[command], 50);
    assert!(is_large(&world, delete_exchange("x")));
    assert!(is_large(&world, delete_queue("q")));
    assert!(is_large(&world, Command::DeleteVhost { name: "/".into() }));
    assert!(!is_large(&world, delete_queue("small")));
    assert!(!is_large(
        &world,
        Command::Unbind(binding("x", "key", "small"))
    ));
    assert!(!is_large(&world, Command::SessionClosed { session: ME }));
    for number in 0..60 {
        let private = DeclareQueue {
            exclusive: true,
            ..queue(&format!("private{number}"))
        };
        world.run(Command::DeclareQueue(private));
    }
    assert!(is_large(&world, Command::SessionClosed { session: ME }));
}

#[test]
fn unbind_is_large_if_it_deletes_an_exchange_with_many_bindings() {
    let mut world = with_bindings(0);
    let inner = DeclareExchange {
        auto_delete: true,
        ..exchange("inner", "fanout")
    };
    world.run_ok(Command::DeclareExchange(inner));
    world.bind("inner", "", "q");
    for number in 0..100 {
        world.bind_exchange("x", &number.to_string(), "inner");
    }
    assert!(
        world
            .table
            .is_large_entry(&[Command::Unbind(binding("inner", "", "q"))], 50)
    );
}

#[test]
fn import_keeps_only_what_has_an_effect() {
    let mut world = with_bindings(1);
    let global = |value: &str| Definition::GlobalParameter {
        name: "g".into(),
        value: value.into(),
    };
    world.run_ok(Command::Import {
        definitions: vec![global("1")],
    });
    let listed = [
        (Definition::Exchange(exchange("x", "topic")), false),
        (Definition::Queue(queue("q")), false),
        (Definition::Queue(queue("new")), true),
        (Definition::Binding(binding("x", "key.0", "q")), false),
        (Definition::Binding(binding("x", "key.0", "new")), true),
        (global("1"), false),
        (global("2"), true),
        // It equals the table's value, but reverts the one before it.
        (global("1"), true),
    ];
    let mut filter = ImportFilter::default();
    for (definition, is_kept) in listed {
        assert_eq!(
            filter.keeps(&world.table, &definition),
            is_kept,
            "{definition}"
        );
    }
}
