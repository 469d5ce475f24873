//! Tests of incremental binding scans, including scans of a table that changes.

use crate::world::{TableFixture, args, binding, text};
use warren_model::Command;
use warren_model::command::Destination;
use warren_routing::{BindingCopy, BindingFilter, BindingScan, BindingView, Table};

/// Returns a table with bindings from two exchanges to two queues and an exchange.
fn world() -> TableFixture {
    let mut world = TableFixture::new();
    world.queues(&["a", "b"]).exchange("x", "topic");
    for number in 0..40 {
        let source = ["x", "amq.direct"][number % 2];
        let queue = ["a", "b"][number / 2 % 2];
        world.bind(source, &format!("stays{}", number * 7 % 40), queue);
    }
    world.bind_exchange("amq.direct", "stays", "x");
    world.bind_with("x", "stays", "a", args([("n", text("v"))]));
    world
}

fn copies(table: &Table, filter: BindingFilter<'_>, batch_size: usize) -> Vec<BindingCopy> {
    let mut scan = BindingScan::new("/", filter);
    while table.copy_bindings(&mut scan, batch_size) {}
    sorted_bindings(scan)
}

fn sorted_bindings(scan: BindingScan<'_>) -> Vec<BindingCopy> {
    let mut copies = scan.into_bindings();
    copies.sort();
    copies
}

fn copy(view: BindingView<'_>) -> BindingCopy {
    let to_exchange = matches!(view.destination, Destination::Exchange(_));
    let (Destination::Queue(name) | Destination::Exchange(name)) = view.destination;
    BindingCopy {
        vhost: view.vhost.into(),
        source: view.source.into(),
        to_exchange,
        destination: name.into(),
        key: view.key.into(),
        arguments: view.arguments.into(),
    }
}

#[test]
fn sorted_scan_equals_table_listing() {
    let world = world();
    let table = &world.table;
    let (queue, exchange) = (
        Destination::Queue("a".into()),
        Destination::Exchange("x".into()),
    );
    for batch_size in [1, 3, 1000] {
        let all: Vec<_> = table.bindings("/").map(copy).collect();
        assert_eq!(copies(table, BindingFilter::All, batch_size), all);
        assert_eq!(all.len(), 42);
        let of_source: Vec<_> = table.bindings_of_source("/", "x").map(copy).collect();
        assert_eq!(
            copies(table, BindingFilter::From("x"), batch_size),
            of_source
        );
        for end in [&queue, &exchange] {
            let to: Vec<_> = table.bindings_of_destination("/", end).map(copy).collect();
            assert_eq!(copies(table, BindingFilter::To(end), batch_size), to);
        }
        assert!(copies(table, BindingFilter::From("none"), batch_size).is_empty());
    }
}

#[test]
fn stable_binding_is_copied_once_despite_changes() {
    let mut world = world();
    let stays: Vec<_> = world.table.bindings("/").map(copy).collect();
    for number in 0..20 {
        world.bind("x", &format!("goes{number}"), "b");
    }
    let (mut scan, mut round) = (BindingScan::new("/", BindingFilter::All), 0);
    while world.table.copy_bindings(&mut scan, 3) {
        let gone = binding("x", &format!("goes{}", 19 - round % 20), "b");
        world.run_ok(Command::Unbind(gone));
        world.bind("amq.direct", &format!("comes{round}"), "a");
        round += 1;
    }
    assert!(round >= 20, "{round} steps");
    let mut copies = sorted_bindings(scan);
    copies.retain(|copy| copy.key.starts_with(b"stays"));
    assert_eq!(copies, stays);
}

#[test]
fn scan_restarts_when_table_is_replaced() {
    let world = world();
    let restored = Table::restore(world.table.records(), world.table.index()).unwrap();
    let mut scan = BindingScan::new("/", BindingFilter::All);
    for _ in 0..5 {
        assert!(world.table.copy_bindings(&mut scan, 3));
    }
    while restored.copy_bindings(&mut scan, 3) {}
    let all: Vec<_> = restored.bindings("/").map(copy).collect();
    assert_eq!(sorted_bindings(scan), all);
}

#[test]
fn binding_lookup_ignores_argument_order() {
    let mut world = world();
    let arguments = |names: [&str; 2]| args(names.map(|name| (name, text(name))));
    world.bind_with("x", "k", "a", arguments(["m", "n"]));
    let mut query = binding("x", "k", "a");
    assert_eq!(world.table.binding(&query), None);
    query.arguments = arguments(["n", "m"]);
    let found = world.table.binding(&query).unwrap();
    assert_eq!(&*found.arguments, arguments(["m", "n"]));
}
