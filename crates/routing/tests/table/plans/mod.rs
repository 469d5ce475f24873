//! Plans of topologies: pruning, outdated plans, and the undo of an apply.

mod replays;

use crate::changes::empty;
use crate::recorded::RecordedTable;
use crate::world::{
    args, binding, delete_exchange, delete_queue, exchange, exchange_binding, queue, text,
};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use std::collections::BTreeSet;
use warren_amqp091::OwnedValue;
use warren_model::command::{
    ApplyTo, Binding, DeclareExchange, DeclareQueue, Destination, Policy, VhostLimit,
};
use warren_model::topology::TopologyChange;
use warren_model::{Command, CommandOutcome, Definition};
use warren_routing::Pattern;
use warren_routing::plan::{
    KeepReason, PlanError, Prune, Purpose, STALE_PLAN, TopologyPlan, plan_topology,
};

fn plan(world: &RecordedTable, file: &[Definition], prune: Option<&Prune>) -> TopologyPlan {
    plan_topology(|| &world.table, "/", file, prune).unwrap()
}

fn imported(definitions: Vec<Definition>) -> RecordedTable {
    let mut world = empty();
    assert_eq!(
        world.run(&[Command::Import { definitions }]),
        [CommandOutcome::Done]
    );
    world
}

fn apply(world: &mut RecordedTable, change: &TopologyChange) -> CommandOutcome {
    world
        .run(&[Command::Apply(change.clone().into())])
        .remove(0)
}

fn queue_names(definitions: &[Definition]) -> Vec<String> {
    let ends = definitions.iter().filter_map(Definition::as_destination);
    let names = ends.filter_map(|end| match end {
        Destination::Queue(name) => Some(name),
        Destination::Exchange(_) => None,
    });
    names.collect()
}

fn described(definitions: &[Definition]) -> BTreeSet<String> {
    definitions.iter().map(ToString::to_string).collect()
}

fn q(name: &str) -> Definition {
    Definition::Queue(queue(name))
}

fn x(name: &str) -> Definition {
    Definition::Exchange(exchange(name, "topic"))
}

fn b(source: &str, queue: &str) -> Definition {
    Definition::Binding(binding(source, "#", queue))
}

fn policy(name: &str, key: &str, value: &str) -> Policy {
    Policy {
        vhost: "/".into(),
        operator: false,
        name: name.into(),
        pattern: String::new(),
        apply_to: ApplyTo::All,
        priority: 0,
        definition: args([(key, text(value))]),
    }
}

fn matching(pattern: &str) -> Prune {
    Prune {
        pattern: Some(Pattern::new(pattern).unwrap()),
        ..Prune::default()
    }
}

/// Generates a valid file. Each of four names of a kind is absent, or has one of three variants.
fn any_file() -> impl Strategy<Value = Vec<Definition>> {
    let variants = || prop::collection::btree_map(0..4usize, 0..3u8, 0..=4);
    let bindings = prop::collection::vec((0..4usize, 0..4usize, any::<bool>(), 0..2u8), 0..30);
    (variants(), variants(), variants(), bindings).prop_map(
        |(exchanges, queues, policies, bindings)| {
            let naming = |key: &str, variant: u8| match variant {
                0 => Vec::new(),
                _ => args([(key, text(&format!("x{variant}")))]),
            };
            let mut file = Vec::new();
            for (&n, &variant) in &exchanges {
                file.push(Definition::Exchange(DeclareExchange {
                    auto_delete: n % 2 == 1,
                    arguments: naming("alternate-exchange", variant),
                    ..exchange(
                        &format!("x{n}"),
                        ["topic", "direct", "headers", "x-consistent-hash"][n],
                    )
                }));
            }
            for (&n, &variant) in &queues {
                file.push(Definition::Queue(DeclareQueue {
                    auto_delete: n == 3,
                    durable: n != 2,
                    arguments: naming("x-dead-letter-exchange", variant),
                    ..queue(&format!("q{n}"))
                }));
            }
            for (n, variant) in policies {
                file.push(Definition::Policy(policy(
                    &format!("p{n}"),
                    "alternate-exchange",
                    &format!("x{variant}"),
                )));
            }
            for (from, to, to_queue, key) in bindings {
                let (source, key) = (format!("x{from}"), (key + 1).to_string());
                let (ends, new) = match to_queue {
                    true => (&queues, binding(&source, &key, &format!("q{to}"))),
                    false => (
                        &exchanges,
                        exchange_binding(&source, &key, &format!("x{to}")),
                    ),
                };
                if exchanges.contains_key(&from) && ends.contains_key(&to) {
                    file.push(Definition::Binding(new));
                }
            }
            file
        },
    )
}

/// Lists everything that routes, without the planner's help.
fn routing(world: &RecordedTable) -> String {
    let table = &world.table;
    let exchanges = table
        .exchanges("/")
        .map(|view| (view, table.alternate_name("/", view.name)));
    let queues = table
        .queues("/")
        .map(|view| (view.name, view.auto_delete, view.arguments));
    format!(
        "{:?}\n{:?}\n{:?}\n{:?}",
        Vec::from_iter(exchanges),
        Vec::from_iter(queues),
        Vec::from_iter(table.bindings("/")),
        Vec::from_iter(table.policies("/", false))
    )
}

#[test]
fn plan_is_empty_after_its_apply_and_undo_restores_the_routing() {
    let config = Config {
        cases: 500,
        failure_persistence: None,
        ..Config::default()
    };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha));
    let scopes = [None, Some(Prune::default()), Some(matching("[01]"))];
    let cases = (any_file(), any_file(), 0..3usize, any::<bool>());
    let result = runner.run(&cases, |(old, new, scope, undoes_early)| {
        let (mut world, prune) = (imported(old), scopes[scope].as_ref());
        let (before, planned) = (routing(&world), plan(&world, &new, prune));
        let reversed = Vec::from_iter(new.iter().rev().cloned());
        prop_assert_eq!(&plan(&world, &reversed, prune).id, &planned.id);
        let is_exact = scope == 1 && world.table.queue("/", "q3").is_none();

        prop_assert_eq!(apply(&mut world, &planned.change), CommandOutcome::Done);
        let (id, before_deletions) = (world.log.newest(), world.clone());
        for name in queue_names(&planned.change.remove) {
            world.run(&[delete_queue(&name)]);
        }
        prop_assert!(plan(&world, &new, prune).change.is_empty());
        if is_exact {
            prop_assert_eq!(routing(&world), routing(&imported(new)));
        }

        if undoes_early {
            world = before_deletions;
        }
        world.restart();
        if !planned.change.is_empty() {
            prop_assert_eq!(world.undo(id), Ok(()));
        }
        for name in queue_names(&planned.change.put) {
            let added = world.table.queue("/", &name).unwrap().id;
            prop_assert_eq!(world.table.queue_binding_count(added), 0);
            world.run(&[delete_queue(&name)]);
        }
        prop_assert_eq!(routing(&world), before);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn entry_is_refused_only_if_its_objects_have_changed() {
    let with = |name: &str, value: &str| policy(name, "alternate-exchange", value);
    let p = |name: &str, value: &str| Definition::Policy(with(name, value));
    let start = imported(vec![
        x("x"),
        x("old"),
        q("old"),
        b("x", "old"),
        p("p", "1"),
        p("old", "1"),
    ]);
    let file = [x("x"), q("new"), b("x", "new"), p("p", "2"), p("new", "1")];
    let change = plan(&start, &file, Some(&Prune::default())).change;
    let bind = |source: &str| Command::Bind(binding(source, "#", "old"));
    let declare = |name: &str| Command::DeclareQueue(queue(name));
    for interference in [
        vec![declare("new")],
        vec![bind("amq.topic")],
        vec![Command::Bind(exchange_binding("old", "", "x"))],
        vec![Command::Unbind(binding("x", "#", "old"))],
        vec![delete_queue("old"), declare("old"), bind("x")],
        vec![
            delete_exchange("x"),
            Command::DeclareExchange(exchange("x", "direct")),
            bind("x"),
        ],
        vec![Command::PutPolicy(with("p", "3"))],
        vec![Command::PutPolicy(with("old", "3"))],
        vec![Command::PutPolicy(with("new", "3"))],
    ] {
        let mut world = start.clone();
        world.run(&interference);
        let (digest, newest) = (world.table.digest(), world.log.newest());
        let outcome = apply(&mut world, &change);
        assert!(
            matches!(&outcome, CommandOutcome::Refused(refusal) if refusal.code == STALE_PLAN),
            "{interference:?}: {outcome:?}"
        );
        assert_eq!((world.table.digest(), world.log.newest()), (digest, newest));
    }
    let mut world = start;
    world.run(&[declare("other"), Command::Bind(binding("x", "#", "other"))]);
    assert_eq!(apply(&mut world, &change), CommandOutcome::Done);
}

#[test]
fn pruning_spares_temporary_queues_links_and_other_teams() {
    let with = |name: &str, key: &str, value| DeclareQueue {
        arguments: args([(key, value)]),
        ..queue(name)
    };
    let spared = [
        DeclareQueue {
            exclusive: true,
            ..queue("a.exclusive")
        },
        DeclareQueue {
            auto_delete: true,
            ..queue("a.auto")
        },
        DeclareQueue {
            server_named: true,
            ..queue("amq.gen-1")
        },
        with("a.expiring", "x-expires", OwnedValue::I32(1000)),
        with("a.upstream", "x-internal-purpose", text("federation")),
        queue("a.shovelled"),
        queue("b.other"),
    ];
    let federation = Definition::Policy(policy("a.federate", "federation-upstream-set", "all"));
    let mut existing = vec![
        x("a.x"),
        x("b.x"),
        q("a.old"),
        b("b.x", "a.old"),
        federation,
    ];
    for queue in spared {
        let bound = b("a.x", &queue.name);
        existing.extend([Definition::Queue(queue), bound]);
    }
    let mut prune = matching("^a");
    prune
        .link_ends
        .insert(Destination::Queue("a.shovelled".into()));
    let planned = plan(&imported(existing), &[], Some(&prune));
    assert_eq!(
        Vec::from_iter(planned.change.remove.iter().map(ToString::to_string)),
        [q("a.old").to_string(), b("b.x", "a.old").to_string()]
    );
    assert_eq!(
        planned
            .kept
            .into_iter()
            .map(|(_, reason)| reason)
            .collect::<Vec<_>>(),
        [
            KeepReason::Client,
            KeepReason::Client,
            KeepReason::Expires,
            KeepReason::Purpose(Purpose::Shovel),
            KeepReason::Purpose(Purpose::Federation),
            KeepReason::Client,
            KeepReason::SparedBinding("a.auto".into()),
            KeepReason::Purpose(Purpose::Federation)
        ]
    );
}

#[test]
fn pruning_spares_the_auto_delete_exchanges_in_front_of_a_temporary_queue() {
    let own = |name: &str| {
        Definition::Exchange(DeclareExchange {
            auto_delete: true,
            ..exchange(name, "topic")
        })
    };
    let link =
        |source, destination| Definition::Binding(exchange_binding(source, "#", destination));
    let subscriber = Definition::Queue(DeclareQueue {
        auto_delete: true,
        ..queue("subscriber")
    });
    let retired = [
        q("old"),
        own("x.old"),
        b("x.old", "old"),
        link("x", "x.old"),
    ];
    let mut existing = vec![x("x"), own("x.1"), own("x.2"), subscriber];
    existing.extend([link("x", "x.1"), link("x.1", "x.2"), b("x.2", "subscriber")]);
    existing.extend(retired.clone());
    let world = imported(existing);
    for prune in [Prune::default(), matching("^x|old")] {
        let removed = plan(&world, &[x("x")], Some(&prune)).change.remove;
        assert_eq!(described(&removed), described(&retired));
    }
}

#[test]
fn keep_pattern_spares_objects_and_the_bindings_at_either_end() {
    let file = [x("x"), q("listed"), q("f.listed")];
    let retired = [b("x", "listed"), b("x", "needed")];
    let mut existing = file.to_vec();
    existing.extend([x("f.x"), x("source"), q("f.q"), q("needed")]);
    existing.extend([b("f.x", "listed"), b("f.x", "needed"), b("source", "f.q")]);
    existing.extend([
        b("x", "f.listed"),
        Definition::Policy(policy("f.p", "k", "v")),
    ]);
    existing.extend(retired.clone());
    let prune = Prune {
        keep: vec![Pattern::new("^none").unwrap(), Pattern::new("^f").unwrap()],
        ..Prune::default()
    };
    let mut world = imported(existing);
    let planned = plan(&world, &file, Some(&prune));
    assert_eq!(described(&planned.change.remove), described(&retired));
    assert_eq!(planned.kept.len(), 8, "{:?}", planned.kept);
    assert_eq!(apply(&mut world, &planned.change), CommandOutcome::Done);
}

#[test]
fn queue_without_a_name_is_pruned_and_cannot_be_planned() {
    let removed = plan(&imported(vec![q("")]), &[], Some(&Prune::default()))
        .change
        .remove;
    assert_eq!(queue_names(&removed), [""]);
    let world = empty();
    assert!(plan_topology(|| &world.table, "/", &[q("")], None).is_err());
}

#[test]
fn undo_skips_the_objects_that_a_repair_has_removed() {
    let mut world = imported(vec![x("x"), q("q"), b("x", "q")]);
    let before = routing(&world);
    let added = Definition::Policy(policy("p", "alternate-exchange", "y"));
    let file = [x("x"), x("y"), q("q"), q("typo"), b("x", "typo"), added];
    let change = plan(&world, &file, Some(&Prune::default())).change;
    assert_eq!(apply(&mut world, &change), CommandOutcome::Done);
    let id = world.log.newest();
    let delete_policy = Command::DeletePolicy {
        vhost: "/".into(),
        operator: false,
        name: "p".into(),
    };
    world.run(&[delete_exchange("y"), delete_policy]);
    world.run(&[Command::Unbind(binding("x", "#", "typo"))]);
    assert_eq!(world.undo(id), Ok(()));
    world.run(&[delete_queue("typo")]);
    assert_eq!(routing(&world), before);
}

#[test]
fn width_and_order_of_arguments_are_no_drift() {
    let file = |arguments: Vec<u8>| {
        let bound = Binding {
            arguments: arguments.clone(),
            ..binding("amq.headers", "", "q")
        };
        vec![
            Definition::Queue(DeclareQueue {
                arguments,
                ..queue("q")
            }),
            Definition::Binding(bound),
        ]
    };
    let world = imported(file(args([
        ("a", OwnedValue::I32(1)),
        ("c", OwnedValue::Array(vec![OwnedValue::I32(1)])),
        ("b", text("2")),
    ])));
    let wanted = file(args([
        ("b", text("2")),
        ("a", OwnedValue::I64(1)),
        ("c", OwnedValue::Array(vec![OwnedValue::I64(1)])),
    ]));
    assert!(
        plan(&world, &wanted, Some(&Prune::default()))
            .change
            .is_empty()
    );
}

#[test]
fn refusals_name_their_entries() {
    let mut world = imported(vec![x("x")]);
    world.run(&[Command::SetVhostLimit {
        vhost: "/".into(),
        limit: VhostLimit::MaxQueues,
        value: Some(1),
    }]);
    let typed = |name: &str, kind: &str| Definition::Exchange(exchange(name, kind));
    for (file, index) in [
        (vec![q("q"), b("missing", "q")], 1),
        (vec![typed("x", "direct")], 0),
        (vec![x("y"), typed("y", "direct")], 1),
        (vec![q("q"), typed("y", "topik"), b("y", "q")], 1),
        (
            vec![q("q"), typed("y", "x-consistent-hash"), b("y", "q")],
            2,
        ),
        (vec![q("a"), q("b")], 1),
    ] {
        let Err(PlanError::Refused(refused)) = plan_topology(|| &world.table, "/", &file, None)
        else {
            panic!("{file:?} was accepted");
        };
        assert_eq!(
            Vec::from_iter(refused.iter().map(|(index, _)| *index)),
            [index],
            "{refused:?}"
        );
    }
}
