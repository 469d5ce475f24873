//! The exchange types that pick one destination: `x-random`, `x-local-random` and `x-modulus-hash`.

use crate::world::*;
use std::collections::BTreeMap;
use warren_model::command::{DeclareExchange, DeclareQueue, QueueLocation};
use warren_model::{Command, FeatureLevel, ShardId};
use warren_routing::{Locality, Publish, Route};

const PUBLISH: Publish<'static> = Publish {
    vhost: "/",
    exchange: b"x",
    routing_keys: &[b"k"],
    mqtt_topic: None,
    properties: &[],
};

fn fixture(kind: &str) -> TableFixture {
    let mut world = TableFixture::new();

    world.run_ok(Command::RaiseLevel {
        level: FeatureLevel::NEWEST.0,
    });
    world.exchange("x", kind).queues(&["a", "b", "c"]);
    world
}

/// Routes 12,000 messages and returns each queue's count, rounded to thousands.
fn thousands(world: &TableFixture, mut route: Route) -> Vec<(&str, u32)> {
    let mut counts = BTreeMap::new();
    for _ in 0..12_000 {
        world.table.route(&PUBLISH, &mut route).unwrap();
        assert!(!route.cacheable);
        for target in &route.queues {
            let name = world.table.queue_by_id(target.id).unwrap().name;
            *counts.entry(name).or_insert(500) += 1;
        }
    }
    counts
        .into_iter()
        .map(|(name, n)| (name, n / 1000))
        .collect()
}

#[test]
fn random_exchange_gives_each_binding_one_share() {
    let mut world = fixture("x-random");
    world
        .bind("x", "9", "a")
        .bind("x", "", "b")
        .bind("x", "1", "c")
        .bind("x", "2", "c");
    let seeded = || Route::from_origin(Locality::default(), 1);
    assert_eq!(thousands(&world, seeded()), [("a", 3), ("b", 3), ("c", 6)]);
    world.run(delete_queue("a"));
    world.run_ok(Command::Unbind(binding("x", "2", "c")));
    assert_eq!(thousands(&world, seeded()), [("b", 6), ("c", 6)]);
    assert_eq!(
        thousands(&world, Route::of_all_candidates()),
        [("b", 12), ("c", 12)]
    );
    world.assert_consistent();
}

#[test]
fn route_that_passes_through_a_random_exchange_is_not_cacheable() {
    let mut world = fixture("fanout");
    world
        .exchange("dice", "x-random")
        .bind_exchange("x", "", "dice");
    world
        .bind("dice", "", "a")
        .bind("dice", "", "b")
        .bind("x", "", "c");
    assert_eq!(
        thousands(&world, Route::default()),
        [("a", 6), ("b", 6), ("c", 12)]
    );
    let explanation = world.table.explain(&PUBLISH);
    let random: Vec<bool> = explanation
        .steps
        .iter()
        .map(|step| step.is_random)
        .collect();
    assert_eq!((random, explanation.queues.len()), (vec![false, true], 3));
}

#[test]
fn local_random_exchange_ignores_queues_on_other_nodes() {
    let mut world = fixture("x-local-random");
    let location = QueueLocation::Shard(ShardId(1));
    world.run(Command::DeclareQueue(DeclareQueue {
        location,
        ..queue("far")
    }));
    world
        .bind("x", "", "a")
        .bind("x", "", "far")
        .bind("x", "", "b");
    let here = Locality::new(move |other| other != location);
    assert_eq!(
        thousands(&world, Route::from_origin(here.clone(), 2)),
        [("a", 6), ("b", 6)]
    );
    assert_eq!(world.table.explain_from(&PUBLISH, &here).queues.len(), 2);
    assert_eq!(
        thousands(&world, Route::from_origin(Locality::new(|_| false), 2)),
        []
    );
    let refusal = world.run_refused(Command::Bind(binding("x", "k", "c")));
    assert_eq!(refusal.text, "Non empty binding 'k' key not permitted");
}

#[test]
fn modulus_hash_depends_only_on_the_set_of_bindings() {
    let assignment = |world: &TableFixture| -> String {
        let keys = 0..300;
        keys.flat_map(|key| world.route("x", &key.to_string()))
            .collect()
    };
    let (mut one, mut other) = (fixture("x-modulus-hash"), fixture("x-modulus-hash"));
    assert_eq!(assignment(&one), "");
    one.bind("x", "", "a").bind("x", "", "b").bind("x", "", "c");
    other.run(delete_queue("a"));
    other.queues(&["z", "a"]);
    other
        .bind("x", "1", "c")
        .bind("x", "2", "z")
        .bind("x", "3", "a")
        .bind("x", "4", "b");
    assert_ne!(assignment(&one), assignment(&other));
    other.run(delete_queue("z"));
    let assigned = assignment(&one);
    assert_eq!((assigned.len(), &assigned), (300, &assignment(&other)));
    assert!(
        ["a", "b", "c"]
            .iter()
            .all(|q| assigned.matches(q).count() > 70)
    );
    assert!(one.cacheable("x"));
}

#[test]
fn types_are_refused_until_all_nodes_support_them() {
    let mut world = TableFixture::new();

    world.run_ok(Command::RaiseLevel { level: 7 });
    for kind in ["x-random", "x-local-random", "x-modulus-hash"] {
        let delayed = DeclareExchange {
            arguments: args([("x-delayed-type", text(kind))]),
            ..exchange("x", "x-delayed-message")
        };
        for declare in [exchange("x", kind), delayed] {
            let refusal = world.run_refused(Command::DeclareExchange(declare));
            assert!(
                refusal.text.contains("unknown exchange type"),
                "{refusal:?}"
            );
        }
    }
}
