//! Property tests with random commands. They compare routing with a naive matcher, digests with
//! those of restored tables, and replicas with each other.

#![allow(clippy::wildcard_enum_match_arm)]

use crate::recorded::RecordedTable;
use crate::world::{self, args, exchange, headers, node_down, node_up, queue, session, text};
use proptest::prelude::*;
use std::collections::BTreeSet;
use warren_amqp091::{OwnedTable, OwnedValue, Table as FieldTable};
use warren_model::command::{
    ApplyTo, Binding, DeclareExchange, DeclareQueue, Destination, ParameterKey, PasswordHashing,
    Policy, QueueLocation, User, UserLimit, VhostDetails, VhostLimit,
};
use warren_model::{Command, Incarnation, NodeId, ShardId};
use warren_routing::changes::LogLimits;
use warren_routing::{ApplyOutput, BindingView, Publish, Route, Table};

const KINDS: [&str; 5] = ["direct", "fanout", "topic", "headers", "x-consistent-hash"];

fn exchange_name() -> impl Strategy<Value = String> {
    (0..6u8).prop_map(|i| format!("x{i}"))
}

fn queue_name() -> impl Strategy<Value = String> {
    (0..6u8).prop_map(|i| format!("q{i}"))
}

/// Generates keys that serve as weights, patterns or plain words. The alphabet is small so that
/// keys often match.
fn key() -> impl Strategy<Value = String> {
    let word = prop_oneof![3 => Just("a"), 3 => Just("b"), 2 => Just("#"), 2 => Just("*"), 1 => Just("1"), 1 => Just("")];
    prop_oneof![5 => prop::collection::vec(word, 0..4).prop_map(|words| words.join(".")), 2 => Just("2".to_owned())]
}

fn header_table() -> impl Strategy<Value = Vec<u8>> {
    let value = prop_oneof![
        (0..2i32).prop_map(OwnedValue::I32),
        (0..2i64).prop_map(OwnedValue::I64),
        Just(text("s")),
        Just(OwnedValue::Void),
        Just(OwnedValue::Bool(true))
    ];
    let name = prop_oneof![Just("h"), Just("i"), Just("x-j")];
    prop::collection::vec((name, value), 0..3)
        .prop_map(|entries| entries.into_iter().collect::<OwnedTable>().to_bytes())
}

fn arguments() -> impl Strategy<Value = Vec<u8>> {
    let mode = prop_oneof![
        Just("all"),
        Just("any"),
        Just("all-with-x"),
        Just("any-with-x"),
        Just("bad")
    ];
    prop_oneof![
        4 => Just(Vec::new()),
        4 => (mode, header_table()).prop_map(|(mode, mut table)| {
            table.extend(args([("x-match", text(mode))]));
            table
        })
    ]
}

fn binding() -> impl Strategy<Value = Binding> {
    let destination = prop_oneof![3 => queue_name().prop_map(Destination::Queue), 2 => exchange_name().prop_map(Destination::Exchange)];
    (
        exchange_name(),
        destination,
        key(),
        arguments(),
        1..3u64,
        1..3u64,
    )
        .prop_map(
            |(source, destination, key, arguments, node, number)| Binding {
                vhost: "/".into(),
                source,
                destination,
                key: key.into_bytes(),
                arguments,
                session: session(node, number),
            },
        )
}

fn declare_exchange() -> impl Strategy<Value = Command> {
    (
        exchange_name(),
        prop::sample::select(&KINDS[..]),
        any::<[bool; 2]>(),
        prop::option::of(exchange_name()),
    )
        .prop_map(|(name, kind, flags, alternate)| {
            let arguments =
                alternate.map_or_else(Vec::new, |name| args([("alternate-exchange", text(&name))]));
            Command::DeclareExchange(DeclareExchange {
                durable: flags[0],
                auto_delete: flags[1],
                arguments,
                ..exchange(&name, kind)
            })
        })
}

/// Generates policies that set a replica count, and others that can override them.
fn policy() -> impl Strategy<Value = Command> {
    let size = prop::option::of(1..6i64).prop_map(|size| match size {
        Some(size) => args([("target-group-size", OwnedValue::I64(size))]),
        None => args([("max-length", OwnedValue::I64(1))]),
    });
    let pattern = prop::sample::select(&["", "^q[0-2]", "[24]$"][..]);
    (
        0..3u8,
        any::<bool>(),
        pattern,
        0..2i64,
        prop::option::of(size),
    )
        .prop_map(|(name, operator, pattern, priority, definition)| {
            let (vhost, name) = ("/".to_owned(), name.to_string());
            match definition {
                None => Command::DeletePolicy {
                    vhost,
                    operator,
                    name,
                },
                Some(definition) => Command::PutPolicy(Policy {
                    vhost,
                    operator,
                    name,
                    pattern: pattern.into(),
                    apply_to: ApplyTo::All,
                    priority,
                    definition,
                }),
            }
        })
}

fn group_sizes(table: &Table) -> Vec<u32> {
    (0..4)
        .map(|shard| table.group_size(ShardId(shard)))
        .collect()
}

fn declare_queue() -> impl Strategy<Value = Command> {
    let place = prop_oneof![
        (0..4u16).prop_map(|shard| QueueLocation::Shard(ShardId(shard))),
        (1..3u64, 1..3u64).prop_map(|(node, i)| QueueLocation::Node(NodeId(node), Incarnation(i)))
    ];
    (queue_name(), any::<bool>(), 1..3u64, 1..3u64, place).prop_map(
        |(name, exclusive, node, number, place)| {
            let is_quorum = !exclusive && ["q0", "q1", "q2"].contains(&name.as_str());
            let kind = is_quorum.then(|| args([("x-queue-type", text("quorum"))]));
            Command::DeclareQueue(DeclareQueue {
                exclusive,
                arguments: kind.unwrap_or_default(),
                session: session(node, number),
                location: place,
                ..queue(&name)
            })
        },
    )
}

/// Generates constructors of commands that set a limit.
fn limit_command() -> impl Strategy<Value = fn(Option<i64>) -> Command> {
    fn queues(value: Option<i64>) -> Command {
        Command::SetVhostLimit {
            vhost: "/".into(),
            limit: VhostLimit::MaxQueues,
            value,
        }
    }
    fn connections(value: Option<i64>) -> Command {
        Command::SetVhostLimit {
            vhost: "/".into(),
            limit: VhostLimit::MaxConnections,
            value,
        }
    }
    fn channels(value: Option<i64>) -> Command {
        Command::SetUserLimit {
            user: "u".into(),
            limit: UserLimit::MaxChannels,
            value,
        }
    }
    prop::sample::select(vec![
        queues as fn(Option<i64>) -> Command,
        connections,
        channels,
    ])
}

fn single_command() -> impl Strategy<Value = Command> {
    prop_oneof![
        8 => declare_exchange(),
        8 => declare_queue(),
        24 => binding().prop_map(Command::Bind),
        8 => binding().prop_map(Command::Unbind),
        2 => (exchange_name(), any::<bool>()).prop_map(|(name, if_unused)| Command::DeleteExchange { vhost: "/".into(), name, if_unused }),
        2 => (queue_name(), 1..3u64).prop_map(|(name, number)| Command::DeleteQueue { vhost: "/".into(), name, only: None, session: session(1, number) }),
        1 => (1..3u64, 1..3u64).prop_map(|(node, number)| Command::SessionClosed { session: session(node, number) }),
        2 => (1..4u64, 1..4u64).prop_map(|(node, incarnation)| node_up(node, incarnation)),
        1 => (1..4u64, 1..4u64).prop_map(|(node, incarnation)| node_down(node, incarnation)),
        1 => (1..4u64).prop_map(|node| Command::NodeForgotten { node: NodeId(node) }),
        1 => (1..4u64, any::<bool>()).prop_map(|(node, draining)| Command::DrainNode { node: NodeId(node), draining }),
        1 => (0..5u16, 1..4u64).prop_map(|(shard, node)| Command::MoveShard { shard: ShardId(shard), to: NodeId(node) }),
        1 => (0..5u16, proptest::collection::vec((1..4u64).prop_map(NodeId), 1..4)).prop_map(|(shard, replicas)| Command::PlaceShards {
            placements: vec![warren_model::command::Placement { shard: ShardId(shard), replicas }]
        }),
        2 => (limit_command(), prop::option::of(-1..5i64)).prop_map(|(limit, value)| limit(value)),
        1 => Just(Command::PutUser(User { name: "u".into(), password_hash: vec![], hashing: PasswordHashing::SaltedSha256, tags: vec![] })),
        1 => Just(Command::DeleteUser { name: "u".into() }),
        1 => prop_oneof![Just(None), Just(Some("quorum")), Just(Some("classic")), Just(Some("none"))].prop_map(|kind| Command::SetVhostDetails {
            vhost: "/".into(),
            details: VhostDetails { default_queue_type: kind.map(Into::into), ..VhostDetails::default() }
        }),
        1 => (0..3u8, prop::option::of(0..3u8)).prop_map(|(name, value)| {
            let parameter = ParameterKey { vhost: "/".into(), component: "c".into(), name: name.to_string() };
            match value {
                Some(value) => Command::PutParameter { parameter, value: value.to_string() },
                None => Command::DeleteParameter(parameter),
            }
        }),
        1 => Just(Command::DeleteVhost { name: "/".into() }),
        2 => Just(Command::PutVhost { name: "/".into() }),
        4 => policy(),
        1 => (1..4u8).prop_map(|level| Command::RaiseLevel { level }),
    ]
}

/// Generates single commands and imports. Most of the imports are refused partway through.
pub fn command() -> impl Strategy<Value = Command> {
    let definitions =
        prop::collection::vec(single_command(), 1..12).prop_map(|commands| Command::Import {
            definitions: commands
                .into_iter()
                .filter_map(|command| command.try_into().ok())
                .collect(),
        });
    prop_oneof![12 => single_command(), 1 => definitions]
}

pub fn bootstrapped_table() -> Table {
    let mut table = Table::new();
    let bootstrap = Command::BootstrapCluster {
        cluster: 1,
        shards: 4,
    };
    table.apply(
        1,
        &[bootstrap, node_up(1, 1), node_up(2, 1)],
        &mut ApplyOutput::default(),
    );
    table
}

/// A reference implementation of routing that uses only the table's listings.
mod naive {
    use super::*;

    pub fn topic(pattern: &[&str], key: &[&str]) -> bool {
        match (pattern, key) {
            ([], []) => true,
            (["#", rest @ ..], key) => (0..=key.len()).any(|skip| topic(rest, &key[skip..])),
            (["*", rest @ ..], [_, key @ ..]) => topic(rest, key),
            ([word, rest @ ..], [first, key @ ..]) => word == first && topic(rest, key),
            (_, _) => false,
        }
    }

    fn words(key: &[u8]) -> Vec<&str> {
        let key = std::str::from_utf8(key).unwrap();
        if key.is_empty() {
            Vec::new()
        } else {
            key.split('.').collect()
        }
    }

    fn header_holds(key: &str, wanted: &OwnedValue, message: &FieldTable<'_>) -> bool {
        let Some(value) = message.get(key) else {
            return false;
        };
        if *wanted == OwnedValue::Void {
            return true;
        }
        let integer = |value: &OwnedValue| match value {
            OwnedValue::I32(value) => Some(i64::from(*value)),
            OwnedValue::I64(value) => Some(*value),
            _ => None,
        };
        let value = value.to_owned_value();
        integer(&value).map_or(value == *wanted, |value| integer(wanted) == Some(value))
    }

    fn headers(arguments: &[u8], message: &FieldTable<'_>) -> bool {
        let arguments = FieldTable::parse(arguments).unwrap().to_owned_table();
        let mode = match arguments.get("x-match") {
            Some(OwnedValue::LongStr(mode)) => std::str::from_utf8(mode).unwrap(),
            _ => "all",
        };
        let mut conditions = arguments
            .entries
            .iter()
            .map(|(key, value)| (std::str::from_utf8(key).unwrap(), value))
            .filter(|(key, _)| {
                *key != "x-match" && (mode.ends_with("with-x") || !key.starts_with("x-"))
            });
        if mode.starts_with("any") {
            conditions.any(|(key, value)| header_holds(key, value, message))
        } else {
            conditions.all(|(key, value)| header_holds(key, value, message))
        }
    }

    fn binding_matches(
        kind: &str,
        binding: &BindingView<'_>,
        key: &[u8],
        message: &FieldTable<'_>,
    ) -> bool {
        match kind {
            "direct" => binding.key == key,
            "fanout" => true,
            "topic" => topic(&words(binding.key), &words(key)),
            "headers" => headers(binding.arguments, message),
            kind => panic!("{kind}"),
        }
    }

    /// Returns the names of the destination queues. For consistent-hash exchanges it uses the
    /// table's own choice, which has separate tests.
    pub fn route(
        table: &Table,
        exchange: &str,
        key: &[u8],
        message: &FieldTable<'_>,
    ) -> BTreeSet<String> {
        let (mut queues, mut visited, mut pending) = (
            BTreeSet::new(),
            BTreeSet::from([exchange.to_owned()]),
            vec![exchange.to_owned()],
        );
        while let Some(name) = pending.pop() {
            let Some(view) = table.exchange("/", &name) else {
                continue;
            };
            let bindings: Vec<_> = table
                .bindings("/")
                .filter(|binding| binding.source == name)
                .collect();
            let mut found = Vec::new();
            if view.kind == "x-consistent-hash" {
                found.extend(hash_destination(table, &name, key, &bindings));
            } else {
                found.extend(
                    bindings
                        .iter()
                        .filter(|binding| binding_matches(view.kind, binding, key, message))
                        .map(|binding| binding.destination.clone()),
                );
            }
            if found.is_empty()
                && let Some(OwnedValue::LongStr(alternate)) = FieldTable::parse(view.arguments)
                    .unwrap()
                    .to_owned_table()
                    .get("alternate-exchange")
            {
                found.push(Destination::Exchange(
                    String::from_utf8(alternate.clone()).unwrap(),
                ));
            }
            for destination in found {
                match destination {
                    Destination::Queue(name) => {
                        queues.insert(name);
                    }
                    Destination::Exchange(name) => {
                        // A missing alternate is also marked as visited, which is harmless because
                        // it is skipped anyway.
                        if visited.insert(name.clone()) {
                            pending.push(name);
                        }
                    }
                }
            }
        }
        queues
    }

    /// Returns the destination that a consistent-hash exchange chooses, according to `explain`.
    fn hash_destination(
        table: &Table,
        exchange: &str,
        key: &[u8],
        bindings: &[BindingView<'_>],
    ) -> Option<Destination> {
        let explanation = table.explain(&Publish {
            vhost: "/",
            exchange: exchange.as_bytes(),
            routing_keys: &[key],
            mqtt_topic: None,
            properties: &[],
        });
        let matched: BTreeSet<_> = explanation.steps[0]
            .bindings
            .iter()
            .filter(|binding| binding.matched)
            .map(|binding| binding.destination.clone())
            .collect();
        assert_eq!(
            matched.len(),
            usize::from(!bindings.is_empty()),
            "exactly one destination"
        );
        matched.into_iter().next()
    }
}

fn routed(table: &Table, publish: &Publish<'_>) -> BTreeSet<String> {
    let mut route = Route::default();
    table.route(publish, &mut route).unwrap();
    assert!(
        route.queues.windows(2).all(|pair| pair[0].id < pair[1].id),
        "queues are unique and sorted by id"
    );
    route
        .queues
        .iter()
        .map(|target| table.queue_by_id(target.id).unwrap().name.to_owned())
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 192, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn history_is_bounded_and_independent_of_restarts(
        entries in prop::collection::vec((prop::collection::vec(command(), 1..6), any::<bool>()), 1..60),
        changes in 1..40u64,
    ) {
        let limits = LogLimits { changes, bytes: 2000, change_bytes: 300, block_bytes: 400 };
        let mut steady = RecordedTable::new(bootstrapped_table(), limits);
        let mut restarted = steady.clone();
        for (commands, restarts) in &entries {
            steady.run(commands);
            restarted.run(commands);
            if *restarts {
                restarted.restart();
            }
            prop_assert!(restarted.store.values().map(|block| block.len()).sum::<usize>() <= limits.bytes);
        }
        steady.flush();
        restarted.flush();
        prop_assert_eq!(steady.store, restarted.store);
    }

    #[test]
    fn undo_is_refused_or_is_the_inverse_without_its_skipped_objects(
        steps in prop::collection::vec((command(), prop::option::weighted(0.3, 0..4u64)), 1..150),
    ) {
        let mut world = RecordedTable::new(bootstrapped_table(), LogLimits::default());
        for (command, age) in steps {
            // Under a new default type, a returning queue gains an argument.
            if !format!("{command:?}").contains("VhostDetails") {
                world.run(&[command]);
            }
            let newest = world.log.newest();
            let Some(id) = age.filter(|age| *age < newest).map(|age| newest - age) else { continue };
            let skipped = world.plan(id).map(|plan| plan.skipped).unwrap_or_default();
            if world.undo(id).is_ok() {
                let states = |id| world.read(|reader| reader.find_map(id..id + 1, |_, change| {
                    let objects = change.objects.iter().filter_map(|object| object.describe(|raw| raw.into()));
                    Some(objects.map(|object| (object.before, object.after)).unzip::<_, _, Vec<_>, Vec<_>>())
                }));
                let (before, after) = states(id).unwrap().unwrap();
                let mut inverse = Vec::from_iter(after.into_iter().zip(before));
                let (before, after) = states(newest + 1).unwrap().unwrap_or_default();
                let skipped = skipped.iter().filter_map(|(object, _)| object.describe(|raw| raw.into()));
                let mut covered = Vec::from_iter(before.into_iter().zip(after));
                covered.extend(skipped.map(|object| (object.before, object.after)));
                for objects in [&mut inverse, &mut covered] {
                    objects.sort_by_cached_key(|object| format!("{object:?}"));
                }
                prop_assert_eq!(covered, inverse);
            }
        }
        let digest = world.table.digest();
        world.restart();
        prop_assert_eq!(world.table.digest(), digest);
    }

    #[test]
    fn routing_agrees_with_naive_matcher(
        commands in prop::collection::vec(command(), 1..120),
        publishes in prop::collection::vec((exchange_name(), key(), header_table()), 12),
    ) {
        let mut table = bootstrapped_table();
        for (at, command) in commands.iter().enumerate() {
            table.apply(2 + at as u64, std::slice::from_ref(command), &mut ApplyOutput::default());
        }
        for (exchange, key, message) in &publishes {
            if table.exchange("/", exchange).is_none() {
                continue;
            }
            let properties = headers(message);
            let publish = Publish { vhost: "/", exchange: exchange.as_bytes(), mqtt_topic: None, routing_keys: &[key.as_bytes()], properties: &properties };
            let expected = naive::route(&table, exchange, key.as_bytes(), &FieldTable::parse(message).unwrap());
            prop_assert_eq!(&routed(&table, &publish), &expected);
            let explained: BTreeSet<String> = table.explain(&publish).queues.into_iter().map(|(_, name)| name).collect();
            prop_assert_eq!(&explained, &expected);
        }
    }

    #[test]
    fn replicas_and_restored_tables_stay_equal(
        commands in prop::collection::vec(command(), 2..120),
        cut in any::<prop::sample::Index>(),
        entry in 1..5usize,
    ) {
        let (mut one, mut other) = (bootstrapped_table(), bootstrapped_table());
        let entries: Vec<&[Command]> = commands.chunks(entry).collect();
        let cut = cut.index(entries.len());
        let mut mirror: std::collections::BTreeMap<Vec<u8>, Vec<u8>> = one.records().collect();
        for (at, commands) in entries.into_iter().enumerate() {
            if at == cut {
                // From here on, `other` is a restored table.
                other = Table::restore(other.records(), other.index()).unwrap();
            }
            let (mut left, mut right) = (ApplyOutput::default(), ApplyOutput::default());
            let outcomes = one.apply(2 + at as u64, commands, &mut left);
            prop_assert_eq!(&outcomes, &other.apply(2 + at as u64, commands, &mut right));
            prop_assert_eq!(&left.events, &right.events);
            for change in left.changes {
                match change.value {
                    Some(value) => mirror.insert(change.key, value),
                    None => mirror.remove(&change.key),
                };
            }
            prop_assert_eq!(one.digest(), other.digest());
        }
        let records: Vec<_> = one.records().collect();
        prop_assert_eq!(&records, &other.records().collect::<Vec<_>>());
        prop_assert_eq!(&records, &mirror.into_iter().collect::<Vec<_>>());
        let restored = Table::restore(records.into_iter(), one.index()).unwrap();
        prop_assert_eq!(restored.digest(), one.digest());
        prop_assert_eq!(restored.backup_digest(), one.backup_digest());
        // Incrementally updated policy caches must equal those computed from scratch.
        prop_assert_eq!(group_sizes(&restored), group_sizes(&one));
        prop_assert_eq!(group_sizes(&other), group_sizes(&one));
    }

    #[test]
    fn entry_is_large_if_it_changes_more_objects_than_its_limit(commands in prop::collection::vec(command(), 1..120)) {
        let mut table = bootstrapped_table();
        for (at, command) in commands.chunks(1).enumerate() {
            let (before, mut applied) = (table.clone(), ApplyOutput::default());
            table.apply(2 + at as u64, command, &mut applied);
            // These are the kinds of exchanges, queues and bindings.
            let removed = applied.changes.iter().filter(|change| (8..=10).contains(&change.key[0]) && change.value.is_none());
            if let Some(limit) = removed.count().checked_sub(1) {
                prop_assert!(before.is_large_entry(command, limit), "{command:?} removes more than {limit}");
            }
            prop_assert!(!before.is_large_entry(command, 2048));
        }
    }

    #[test]
    fn check_predicts_apply_outcome(commands in prop::collection::vec(command(), 1..80)) {
        use warren_model::CommandOutcome;
        use warren_routing::CheckResult;
        let mut table = bootstrapped_table();
        for (at, command) in commands.iter().enumerate() {
            let check = match command {
                Command::DeclareExchange(declare) => Some(table.check_exchange(declare)),
                Command::DeclareQueue(declare) => Some(table.check_queue(declare)),
                Command::Bind(binding) => Some(table.check_bind(binding)),
                Command::Unbind(binding) => Some(table.check_unbind(binding)),
                _ => None,
            };
            let before = table.digest();
            let outcome = table.apply(2 + at as u64, std::slice::from_ref(command), &mut ApplyOutput::default()).remove(0);
            match check {
                None => {}
                Some(CheckResult::Equivalent(expected)) => {
                    prop_assert_eq!(&outcome, &expected);
                    prop_assert_eq!(table.digest(), before);
                }
                Some(CheckResult::Refused(refusal)) => {
                    prop_assert_eq!(&outcome, &CommandOutcome::Refused(refusal));
                    prop_assert_eq!(table.digest(), before);
                }
                Some(CheckResult::New) => prop_assert!(outcome == CommandOutcome::Retry || table.digest() != before),
            }
        }
    }

    #[test]
    fn topics_agree_on_long_patterns(
        patterns in prop::collection::vec(prop::collection::vec(prop::sample::select(&["a", "b", "#", "*", ""][..]), 0..7), 1..12),
        keys in prop::collection::vec(prop::collection::vec(prop::sample::select(&["a", "b", "c", ""][..]), 0..8), 8),
    ) {
        let mut world = world::TableFixture::new();
        world.exchange("t", "topic");
        let patterns: BTreeSet<String> = patterns.iter().map(|words| words.join(".")).collect();
        for pattern in &patterns {
            let queue = format!("[{pattern}]");
            world.queue(&queue).bind("t", pattern, &queue);
        }
        for key in &keys {
            let key = key.join(".");
            let words = |text: &str| if text.is_empty() { Vec::new() } else { text.split('.').map(str::to_owned).collect::<Vec<_>>() };
            let matches = |pattern: &&String| {
                let (pattern, key) = (words(pattern), words(&key));
                naive::topic(&pattern.iter().map(String::as_str).collect::<Vec<_>>(), &key.iter().map(String::as_str).collect::<Vec<_>>())
            };
            let mut expected: Vec<String> = patterns.iter().filter(matches).map(|pattern| format!("[{pattern}]")).collect();
            expected.sort();
            prop_assert_eq!(world.route("t", &key), expected);
        }
        for pattern in &patterns {
            world.run_ok(Command::Unbind(world::binding("t", pattern, &format!("[{pattern}]"))));
        }
        world.assert_consistent();
    }
}
