//! Tests the records of the users who have declared a binding.

use crate::world::{TableFixture, binding, delete_exchange, delete_queue, exchange_binding};
use warren_model::command::{Destination, PasswordHashing, User};
use warren_model::sweep::SweepCommand;
use warren_model::{Command, Definition, FeatureLevel};
use warren_routing::ForbiddenRoutes;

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

/// Returns the keys of the user's bindings that lead to the queue `q`.
fn keys(world: &TableFixture, user: &str) -> Vec<&'static str> {
    let all = [
        "a", "b", "c", "cycle", "given", "indirect", "k", "refused", "shared",
    ];
    let leads_to_queue = |key: &&str| {
        let mut routes = ForbiddenRoutes::default();
        routes.update(&world.table, (user, "/"), |binding, _| {
            binding.key == key.as_bytes()
        });
        is_reached(world, &routes)
    };
    all.into_iter().filter(leads_to_queue).collect()
}

fn is_reached(world: &TableFixture, routes: &ForbiddenRoutes) -> bool {
    let queue = Destination::Queue("q".into());
    routes.leading_to(&world.table, "/", &queue).is_some()
}

#[test]
fn update_judges_each_declaration_once_and_reports_new_routes() {
    let mut world = world_at(FeatureLevel::SAFE_DEFAULTS);
    let (mut routes, mut judged) = (ForbiddenRoutes::default(), 0);
    let mut apply = |user, command| {
        world.run_as(user, command);
        let has_grown = routes.update(&world.table, ("ann", "/"), |binding, _| {
            judged += 1;
            binding.key == b"secret"
        });
        (has_grown, is_reached(&world, &routes), judged)
    };
    let (secret, behind) = (exchange_binding("x", "secret", "y"), binding("y", "", "q"));
    assert_eq!(
        apply("ann", Command::Bind(binding("x", "open", "q"))),
        (false, false, 1)
    );
    assert_eq!(
        apply("ann", Command::Bind(secret.clone())),
        (true, false, 2)
    );
    assert_eq!(apply("bob", Command::Bind(behind)), (true, true, 2));
    assert_eq!(
        apply("bob", Command::Bind(binding("x", "k", "q"))),
        (false, true, 2)
    );
    assert_eq!(apply("root", Command::Bind(secret)), (false, false, 2));
}

#[test]
fn external_user_is_not_taken_for_the_internal_user_of_that_name() {
    let mut world = world_at(FeatureLevel::CHANGE_OWNERS);
    let bind = |key| Command::Bind(binding("x", key, "q"));
    world.run_via("ann", "amqp+internal", bind("a"));
    world.run_via("ann", "amqp+ldap", bind("b"));
    world.run_via("root", "amqp+ldap", bind("a"));
    assert_eq!(keys(&world, "ann"), ["a"]);
}

#[test]
fn walk_of_too_many_routes_reaches_everything() {
    let mut world = world_at(FeatureLevel::SAFE_DEFAULTS);
    world.queue("other");
    world.run_as("ann", Command::Bind(exchange_binding("x", "k", "y")));
    let bind = |n: u32| Definition::Binding(binding("y", &n.to_string(), "other"));
    for (numbers, expected) in [(0..9_999, &[][..]), (9_999..10_000, &["k"])] {
        let definitions = numbers.map(bind).collect();
        world.run_as("root", Command::Import { definitions });
        assert_eq!(keys(&world, "ann"), expected);
    }
}

#[test]
fn import_records_its_user_and_an_administrators_import_erases_it() {
    let mut world = world_at(FeatureLevel::SAFE_DEFAULTS);
    for (user, expected) in [("ann", &["k"][..]), ("bob", &["k"]), ("root", &[])] {
        let definitions = vec![Definition::Binding(binding("x", "k", "q"))];
        world.run_as(user, Command::Import { definitions });
        assert_eq!(keys(&world, "ann"), expected);
        world.assert_consistent();
    }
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
            .changes_declarers(&binding("y", "given", "q"), "ann", "amqp")
    );
    assert!(
        !world
            .table
            .changes_declarers(&binding("x", "shared", "q"), "ann", "amqp")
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
    assert!(world.table.changes_declarers(&repeated, "root", "amqp"));
    world.run_as("root", Command::Bind(repeated.clone()));
    assert!(!world.table.changes_declarers(&repeated, "root", "amqp"));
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

/// Returns a table in which `q` holds messages of `ann`'s binding with the key `k`, whose route has ended.
fn world_with_exposure() -> TableFixture {
    let mut world = world_at(FeatureLevel::SAFE_DEFAULTS);
    world.bind("y", "a", "q").bind("y", "b", "q");
    world.run_as("ann", Command::Bind(exchange_binding("x", "k", "y")));
    let mut routes = ForbiddenRoutes::default();
    routes.update(&world.table, ("ann", "/"), |_, _| true);
    for _ in 0..2 {
        world.run_ok(Command::RecordExposures(routes.unrecorded().to_vec()));
    }
    routes.update(&world.table, ("ann", "/"), |_, _| true);
    assert_eq!(routes.unrecorded(), []);
    world.run_as("ann", Command::Unbind(exchange_binding("x", "k", "y")));
    world.assert_consistent();
    world
}

fn exposure_keys(world: &TableFixture) -> Vec<Vec<u8>> {
    let keys = world.table.records().map(|(key, _)| key);
    keys.filter(|key| key[0] == 51).collect()
}

#[test]
fn exposure_outlives_its_route_and_has_a_fixed_format() {
    let mut world = world_with_exposure();
    world.run_as("root", Command::Bind(exchange_binding("x", "other", "y")));
    world.queue("other");
    world.run_as("root", Command::Bind(binding("x", "k", "other")));
    assert_eq!(keys(&world, "ann"), ["k"]);
    let id = world.table.queue("/", "q").unwrap().id.0.to_be_bytes();
    let expected = [&b"\x33ann\0\0/\0\0x\0\0y\0\0k\0\0\x01"[..], &id, &[0]].concat();
    assert_eq!(exposure_keys(&world), [expected]);
}

#[test]
fn exposure_goes_with_its_objects_and_yields_to_an_administrator() {
    for step in [1, 1000] {
        for command in [
            delete_queue("q"),
            Command::DeleteUser { name: "ann".into() },
            Command::DeleteVhost { name: "/".into() },
            Command::Bind(exchange_binding("x", "k", "y")),
            Command::Unbind(exchange_binding("x", "k", "y")),
            Command::Bind(binding("x", "k", "q")),
        ] {
            let mut world = world_with_exposure();
            world.run_ok(Command::Sweep(SweepCommand::SetStep(step).into()));
            world.run_as("root", command.clone());
            assert!(exposure_keys(&world).is_empty(), "{command:?}");
            world.assert_consistent();
        }
    }
}

#[test]
fn declarers_need_their_feature_level() {
    let mut world = world_at(FeatureLevel::OLDEST_SERVED);
    world.run_as("ann", Command::Bind(binding("x", "k", "q")));
    assert_eq!(keys(&world, "ann"), [""; 0]);
}

#[test]
fn late_exposure_does_not_undo_a_remedy() {
    for remedy in [Command::Bind, Command::Unbind] {
        let mut world = world_at(FeatureLevel::NEWEST);
        world.run_as("ann", Command::Bind(binding("x", "k", "q")));
        let mut routes = ForbiddenRoutes::default();
        routes.update(&world.table, ("ann", "/"), |_, _| true);
        assert_eq!(routes.unrecorded().len(), 1);
        world.run_as("root", remedy(binding("x", "k", "q")));
        world.run_ok(Command::RecordExposures(routes.unrecorded().to_vec()));
        assert_eq!(exposure_keys(&world), [[0; 0]; 0]);
    }
}

#[test]
fn bindings_with_the_same_ends_share_their_routes_up_to_a_limit() {
    let mut world = world_at(FeatureLevel::NEWEST);
    world.queue("unrelated");
    let mut routes = ForbiddenRoutes::default();
    for (keys, expected) in [(0..25_001, [true, false]), (25_001..25_002, [true, true])] {
        for key in keys {
            world.run_as("ann", Command::Bind(binding("x", &key.to_string(), "q")));
        }
        routes.update(&world.table, ("ann", "/"), |_, _| true);
        let is_barred = |name: &str| {
            let end = Destination::Queue(name.into());
            routes.leading_to(&world.table, "/", &end).is_some()
        };
        assert_eq!(["q", "unrelated"].map(is_barred), expected);
    }
}

#[test]
fn binding_with_arguments_gets_its_exposure() {
    let mut world = world_at(FeatureLevel::NEWEST);
    let mut with_arguments = binding("x", "k", "q");
    let mut arguments = warren_amqp091::TableBuilder::new();
    arguments.put_value(b"a", &warren_amqp091::Value::LongStr(b"b"));
    with_arguments.arguments = arguments.into_bytes();
    world.run_as("ann", Command::Bind(with_arguments));
    let mut routes = ForbiddenRoutes::default();
    routes.update(&world.table, ("ann", "/"), |_, _| true);
    world.run_ok(Command::RecordExposures(routes.unrecorded().to_vec()));
    assert_eq!(exposure_keys(&world).len(), 1);
}

#[test]
fn late_exposure_ignores_a_hidden_binding() {
    for step in [1, 1000] {
        let mut world = world_at(FeatureLevel::NEWEST);
        world.run_ok(Command::Sweep(SweepCommand::SetStep(step).into()));
        for key in ["a", "b", "c"] {
            world.run_as("ann", Command::Bind(binding("x", key, "q")));
        }
        let mut routes = ForbiddenRoutes::default();
        routes.update(&world.table, ("ann", "/"), |_, _| true);
        assert_eq!(routes.unrecorded().len(), 3);
        world.run_ok(delete_exchange("x"));
        world.run_ok(Command::RecordExposures(routes.unrecorded().to_vec()));
        assert_eq!(exposure_keys(&world).len(), 0, "step {step}");
    }
}
