//! Tests the records of the users who have declared a binding.

use crate::world::{TableFixture, binding, delete_queue, exchange_binding};
use warren_model::command::{PasswordHashing, User};
use warren_model::sweep::SweepCommand;
use warren_model::{Command, FeatureLevel};

fn world_at(level: FeatureLevel) -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel { level: level.0 });
    world
        .exchange("x", "topic")
        .exchange("y", "fanout")
        .queue("q");
    for (name, tag) in [
        ("ann", "management"),
        ("bob", "monitoring"),
        ("root", "administrator"),
    ] {
        world.run_ok(Command::PutUser(User {
            name: name.into(),
            password_hash: Vec::new(),
            hashing: PasswordHashing::SaltedSha256,
            tags: vec![tag.into()],
        }));
    }
    world
}

fn keys(world: &TableFixture, user: &str) -> Vec<String> {
    let declared = world.table.bindings_declared_by(user, "/", "q");
    let mut keys = Vec::from_iter(declared.iter().map(|b| b.key.escape_ascii().to_string()));
    keys.sort();
    keys
}

#[test]
fn declarers_are_found_through_exchanges_and_go_with_their_binding() {
    let mut world = world_at(FeatureLevel::SAFE_DEFAULTS);
    world.bind("y", "given", "q");
    for (user, declared) in [
        ("bob", binding("x", "shared", "q")),
        ("ann", binding("x", "shared", "q")),
        ("ann", binding("x", "shared", "q")),
        ("ann", binding("missing", "refused", "q")),
        ("ann", exchange_binding("x", "indirect", "y")),
        ("bob", exchange_binding("y", "cycle", "x")),
    ] {
        world.run_as(user, Command::Bind(declared));
    }
    assert_eq!(keys(&world, "ann"), ["indirect", "shared"]);
    assert_eq!(keys(&world, "bob"), ["cycle", "shared"]);
    assert!(
        world
            .table
            .changes_declarers(&binding("y", "given", "q"), "ann")
    );
    assert!(
        !world
            .table
            .changes_declarers(&binding("x", "shared", "q"), "ann")
    );
    world.assert_consistent();

    world.run_ok(Command::Unbind(binding("x", "shared", "q")));
    world.bind("x", "shared", "q");
    assert_eq!(keys(&world, "ann"), ["indirect"]);
    world.assert_consistent();
}

#[test]
fn declarers_go_with_their_user_and_yield_to_an_administrator() {
    let mut world = world_at(FeatureLevel::SAFE_DEFAULTS);
    for user in ["ann", "bob", "external"] {
        for key in ["a", "b"] {
            world.run_as(user, Command::Bind(binding("x", key, "q")));
        }
    }
    assert_eq!(keys(&world, "external"), [""; 0]);
    world.run_ok(Command::DeleteUser { name: "ann".into() });
    assert_eq!(keys(&world, "ann"), [""; 0]);

    let repeated = binding("x", "a", "q");
    assert!(world.table.changes_declarers(&repeated, "root"));
    world.run_as("root", Command::Bind(repeated.clone()));
    assert!(!world.table.changes_declarers(&repeated, "root"));
    assert_eq!(keys(&world, "bob"), ["b"]);
    world.assert_consistent();
}

#[test]
fn declarers_of_hidden_bindings_are_restored() {
    let mut world = world_at(FeatureLevel::SAFE_DEFAULTS);
    world.run_ok(Command::Sweep(SweepCommand::SetStep(1).into()));
    for key in ["a", "b", "c"] {
        world.run_as("ann", Command::Bind(binding("x", key, "q")));
    }
    for deletion in [delete_queue("q"), Command::DeleteVhost { name: "/".into() }] {
        world.run(deletion);
        assert_eq!(keys(&world, "ann"), [""; 0]);
        world.assert_consistent();
    }
}

#[test]
fn declarers_need_their_feature_level() {
    let mut world = world_at(FeatureLevel::MQTT_AND_STOMP);
    world.run_as("ann", Command::Bind(binding("x", "k", "q")));
    assert_eq!(keys(&world, "ann"), [""; 0]);
}
