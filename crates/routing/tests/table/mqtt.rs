//! The table's part in MQTT: matching by level, the settings of sessions' queues, and the stores.

use crate::world::{TableFixture, args, binding, exchange, queue, session, text};
use proptest::prelude::*;
use std::collections::BTreeSet;
use warren_amqp091::OwnedValue;
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, QueueLocation};
use warren_model::mqtt::queues::{ENDS_WITH_MEMBERS_ARGUMENT, PUBLISH_ID_HEADER, QueueKind};
use warren_model::mqtt::{CreateStore, Store, topic};
use warren_model::queue_settings::Overflow;
use warren_model::ring::{RingCommand, RingSettings};
use warren_model::sweep::SweepCommand;
use warren_model::{Command, CommandOutcome, Definition, FeatureLevel, QueueSettings};
use warren_routing::{Publish, Route, Table, TableEvent};

fn at_level(level: FeatureLevel) -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel { level: level.0 });
    world
}

fn key_of(name: &str) -> String {
    String::from_utf8(topic::to_key(name.as_bytes()).collect()).unwrap()
}

/// Returns the binding with which a session subscribes.
fn subscription(source: &str, filter: &str, queue: &str) -> Binding {
    let is_ambiguous = topic::is_ambiguous(filter.as_bytes());
    let arguments = is_ambiguous.then(|| args([(topic::FILTER_ARGUMENT, text(filter))]));
    Binding {
        arguments: arguments.unwrap_or_default(),
        ..binding(source, &key_of(filter), queue)
    }
}

/// Returns the queues of a message from MQTT, and asserts that `explain` agrees.
fn route(table: &Table, exchange: &str, name: &str) -> BTreeSet<String> {
    let (key, mut route) = (key_of(name), Route::default());
    let stated = Some(name.as_bytes()).filter(|name| topic::is_ambiguous(name));
    let publish = Publish {
        vhost: "/",
        exchange: exchange.as_bytes(),
        routing_keys: &[key.as_bytes()],
        mqtt_topic: Some(stated.unwrap_or_default()),
        properties: &[],
    };
    table.route(&publish, &mut route).unwrap();
    let (targets, names): (Vec<_>, _) = table.explain(&publish).queues.into_iter().unzip();
    assert_eq!(targets, route.queues, "{name}");
    assert_eq!(table.matched_bindings(&route).len(), route.queues.len());
    names
}

fn levels(choices: &'static [&'static str]) -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(choices), 1..4).prop_map(|levels| levels.join("/"))
}

fn topics() -> impl Strategy<Value = String> {
    levels(&["a", "a", "b", "", "a.b", ".", "*", "a.*", "$a"])
        .prop_filter("empty", |t| !t.is_empty())
}

fn filters() -> impl Strategy<Value = String> {
    let plain = levels(&["a", "b", "", "+", "+", "#", "$a"]);
    let ambiguous = levels(&["a", "+", "#", "a.b", ".", "*", "a.*"]);
    prop_oneof![3 => plain, 1 => ambiguous].prop_filter("invalid", |f| topic::is_valid_filter(f))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn subscriptions_match_by_level_and_other_bindings_by_key(
        filters in prop::collection::vec((filters(), prop::bool::weighted(0.8)), 1..10),
        topics in prop::collection::vec(topics(), 24),
    ) {
        let (mut world, mut subscribed) = (at_level(FeatureLevel::NEWEST), Vec::new());
        for (n, (filter, stays)) in filters.iter().enumerate() {
            let (own, other) = (QueueKind::Qos1.name(&n.to_string()), format!("amqp{n}"));
            world.queues(&[&own, &other]).bind("amq.topic", &key_of(filter), &other);
            world.run_ok(Command::Bind(subscription("amq.topic", filter, &own)));
            match stays {
                true => subscribed.push((filter, own)),
                false => world.run_ok(Command::Unbind(subscription("amq.topic", filter, &own))),
            }
        }
        let restored = Table::restore(world.table.records(), world.table.index()).unwrap();
        for name in &topics {
            let by_key = world.route("amq.topic", &key_of(name));
            let mut expected = BTreeSet::from_iter(by_key.into_iter().filter(|q| q.starts_with("amqp")));
            let matching = subscribed.iter().filter(|(filter, _)| topic::matches(filter.as_bytes(), name.as_bytes()));
            expected.extend(matching.map(|(_, queue)| queue.clone()));
            prop_assert_eq!(&route(&world.table, "amq.topic", name), &expected, "{}", name);
            prop_assert_eq!(&route(&restored, "amq.topic", name), &expected, "{}", name);
        }
    }
}

#[test]
fn topic_that_matches_only_by_key_goes_to_the_alternate_exchange() {
    let (mut world, own) = (at_level(FeatureLevel::NEWEST), QueueKind::Qos0.name("c"));
    world.run_ok(Command::DeclareExchange(DeclareExchange {
        arguments: args([("alternate-exchange", text("amq.fanout"))]),
        ..exchange("x", "topic")
    }));
    world.queues(&[&own, "rest"]).bind("amq.fanout", "", "rest");
    world.run_ok(Command::Bind(subscription("x", "+/b", &own)));
    for (name, queue) in [("a.c/b", &*own), ("a.b", "rest"), ("$a/b", "rest")] {
        assert_eq!(route(&world.table, "x", name), [queue.to_owned()].into());
    }
    assert_eq!(world.route("x", "$a.b"), [own]);
}

#[test]
fn overlapping_subscriptions_get_one_copy() {
    let [low, high] = [QueueKind::Qos0, QueueKind::Qos1].map(|kind| kind.name("c"));
    let other = QueueKind::Qos0.name("d");
    for level in [FeatureLevel::OLDEST_SERVED, FeatureLevel::SAFE_DEFAULTS] {
        let mut world = at_level(level);
        world.queues(&[&low, &high, &other]);
        for (filter, queue) in [("#", &low), ("a/b", &high), ("#", &other)] {
            world.run_ok(Command::Bind(subscription("amq.topic", filter, queue)));
        }
        let queues = |key| BTreeSet::from_iter(world.route("amq.topic", key));
        let mut expected = BTreeSet::from([high.clone(), other.clone()]);
        expected.extend((level < FeatureLevel::SAFE_DEFAULTS).then(|| low.clone()));
        assert_eq!(queues("a.b"), expected);
        assert_eq!(queues("a.c"), [low.clone(), other.clone()].into());
    }
}

fn settings_of(level: FeatureLevel, declare: DeclareQueue) -> QueueSettings {
    let mut world = at_level(level);
    world.run(Command::DeclareQueue(declare.clone()));
    let view = world.table.queue("/", &declare.name).unwrap();
    let settings = world.table.queue_settings(&view);
    assert_eq!(view.arguments, declare.arguments);
    assert_eq!(
        world.table.has_single_active_consumer(view.id),
        settings.single_active_consumer
    );
    settings
}

#[test]
fn session_queues_have_implicit_settings() {
    let (level, plain) = (
        FeatureLevel::OLDEST_SERVED,
        queue(&QueueKind::Qos1.name("c")),
    );
    let with = |arguments| DeclareQueue {
        arguments,
        ..plain.clone()
    };
    let summary = |settings: QueueSettings| {
        let ttl_ms = settings.deduplication.map(|rule| rule.ttl_ms);
        (
            settings.single_active_consumer,
            ttl_ms,
            settings.deduplication_header,
        )
    };
    let (ttl_ms, header) = (Some(Some(600_000)), Some(PUBLISH_ID_HEADER.into()));
    let exclusive = DeclareQueue {
        exclusive: true,
        session: session(1, 9),
        ..plain.clone()
    };
    let own_keys = with(args([("x-message-deduplication", OwnedValue::Bool(true))]));
    let stream = with(args([("x-queue-type", text("stream"))]));
    for (declare, expected) in [
        (plain.clone(), (true, ttl_ms, header.clone())),
        (exclusive, (false, ttl_ms, header)),
        (own_keys, (true, Some(None), None)),
        (stream, (false, None, None)),
        (queue(&QueueKind::Shared.name("g/t")), (false, None, None)),
    ] {
        assert_eq!(summary(settings_of(level, declare)), expected);
    }
}

#[test]
fn qos_0_queue_is_bounded_and_drops_its_oldest_messages() {
    let limits = |level, kind: QueueKind, arguments| {
        let declare = DeclareQueue {
            arguments,
            ..queue(&kind.name("c"))
        };
        let settings = settings_of(level, declare);
        (settings.length_max, settings.bytes_max, settings.overflow)
    };
    let rejecting = args([
        ("x-max-length", OwnedValue::I64(100_000)),
        ("x-overflow", text("reject-publish")),
    ]);
    let (old, new) = (FeatureLevel::OLDEST_SERVED, FeatureLevel::SAFE_DEFAULTS);
    let (drop, reject) = (Overflow::DropHead, Overflow::RejectPublish);
    for (level, kind, arguments, expected) in [
        (
            new,
            QueueKind::Qos0,
            Vec::new(),
            (Some(65_536), Some(32 << 20), drop),
        ),
        (
            new,
            QueueKind::Qos0,
            rejecting.clone(),
            (Some(100_000), None, drop),
        ),
        (new, QueueKind::Qos1, Vec::new(), (None, None, drop)),
        (
            new,
            QueueKind::Qos1,
            rejecting,
            (Some(100_000), None, reject),
        ),
        (old, QueueKind::Qos0, Vec::new(), (None, None, drop)),
    ] {
        assert_eq!(limits(level, kind, arguments), expected);
    }
}

#[test]
fn mqtt_queues_have_only_a_configured_delivery_limit() {
    for kind in [QueueKind::Qos1, QueueKind::Shared] {
        let limit = |level, configured: Option<i64>| {
            let quorum = ("x-queue-type", text("quorum"));
            let arguments = match configured {
                Some(limit) => args([("x-delivery-limit", OwnedValue::I64(limit)), quorum]),
                None => args([quorum]),
            };
            let declare = DeclareQueue {
                arguments,
                ..queue(&kind.name("c"))
            };
            settings_of(level, declare).delivery_limit
        };
        assert_eq!(limit(FeatureLevel::SAFE_DEFAULTS, None), None);
        assert_eq!(limit(FeatureLevel::SAFE_DEFAULTS, Some(20)), Some(20));
        assert_eq!(limit(FeatureLevel::OLDEST_SERVED, None), Some(20));
    }
}

#[test]
fn group_expires_once_no_session_is_a_member() {
    let (filter, group) = ("$share/g/a.b", QueueKind::Shared.name("g/a.b"));
    let [first, second] = ["1", "2"].map(|id| QueueKind::Qos1.name(id));
    let of_operator = QueueKind::Shared.name("g/a/b");
    let mut world = at_level(FeatureLevel::NEWEST);
    world.queues(&[&first, &second, &of_operator]);
    world.run(Command::DeclareQueue(DeclareQueue {
        arguments: args([(ENDS_WITH_MEMBERS_ARGUMENT, OwnedValue::Bool(true))]),
        ..queue(&group)
    }));
    let expiry = |table: &Table, name: &str| {
        table
            .queue_settings(&table.queue("/", name).unwrap())
            .expires_ms
    };
    assert_eq!(expiry(&world.table, &of_operator), None);
    let member = |queue: &str| subscription("amq.topic", filter, queue);
    let delete_second = Command::DeleteQueue {
        vhost: "/".into(),
        name: second.clone(),
        only: None,
        session: session(1, 9),
    };
    let sibling = subscription("amq.topic", "$share/g/a/b", &first);
    for (command, reported, expected) in [
        (Command::Bind(member(&first)), Some(&group), None),
        (Command::Bind(member(&second)), None, None),
        (Command::Unbind(member(&first)), None, None),
        (delete_second, Some(&group), Some(30_000)),
        (Command::Bind(sibling), Some(&of_operator), Some(30_000)),
    ] {
        assert!(!matches!(world.run(command), CommandOutcome::Refused(_)));
        assert_eq!(
            crate::policies::reconfigured(&world).first().copied(),
            reported.map(String::as_str)
        );
        let restored = Table::restore(world.table.records(), world.table.index()).unwrap();
        assert_eq!(expiry(&world.table, &group), expected);
        assert_eq!(expiry(&restored, &group), expected);
    }
}

#[test]
fn update_changes_the_expiry_of_mqtt_queues() {
    for kind in [QueueKind::Qos0, QueueKind::Qos1, QueueKind::Shared] {
        for queue_type in ["classic", "quorum"] {
            let expiring = |ms| DeclareQueue {
                arguments: args([
                    ("x-expires", OwnedValue::I64(ms)),
                    ("x-queue-type", text(queue_type)),
                ]),
                ..queue(&kind.name("c"))
            };
            let mut world = at_level(FeatureLevel::NEWEST);
            world.run(Command::DeclareQueue(expiring(1000)));
            let update = world
                .table
                .plan_update(&Definition::Queue(expiring(3_600_000)));
            world.run_ok(Command::UpdateArguments(update.unwrap().unwrap().into()));
            let view = world.table.queue("/", &kind.name("c")).unwrap();
            assert_eq!(
                world.table.queue_settings(&view).expires_ms,
                Some(3_600_000)
            );
        }
    }
}

fn create(vhost: &str, store: Store) -> Command {
    let vhost = vhost.to_owned();
    Command::CreateStore(Box::new(CreateStore { vhost, store }))
}

#[test]
fn store_is_hidden_and_ends_with_its_virtual_host() {
    // With a step of 2, the virtual host is hidden and swept later.
    for step in [2, 1000] {
        let mut world = at_level(FeatureLevel::NEWEST);
        world.run_ok(Command::Sweep(SweepCommand::SetStep(step).into()));
        assert_eq!(world.run_refused(create("v", Store::Retained)).code, 530);
        world.run_ok(Command::PutVhost { name: "v".into() });
        for store in [Store::Retained, Store::PacketIds, Store::Retained] {
            world.run_ok(create("v", store));
        }
        world.assert_consistent();
        let table = &world.table;
        let ids = Store::ALL.map(|store| table.store_queue("v", store).unwrap().id);
        assert!(ids[0] < ids[1] && ids.iter().all(|id| table.is_history(*id)));
        assert!(table.queue("v", Store::Retained.name()).is_none());
        assert_eq!((table.queue_count(), table.queues("v").count()), (0, 0));
        let settings = table.queue_settings(&table.queue_by_id(ids[0]).unwrap());
        assert_eq!(settings.store, Some(Store::Retained.limits()));
        world.run_ok(Command::DeleteVhost { name: "v".into() });
        for id in ids {
            assert!(world.events.contains(&TableEvent::HistoryDeleted { id }));
            assert!(world.table.queue_by_id(id).is_none());
        }
        world.assert_consistent();
    }
}

#[test]
fn retired_shard_takes_its_store_with_it() {
    let mut world = at_level(FeatureLevel::NEWEST);
    let settings = RingSettings {
        replicas: 1,
        shards_per_node: 2,
        initial_shards: 8,
    };
    world.run_ok(Command::Ring(RingCommand::Initialize(settings).into()));
    world.run_ok(create("/", Store::Retained));
    let place = |table: &Table| Some(table.store_queue("/", Store::Retained)?.place);
    let Some(QueueLocation::Shard(shard)) = place(&world.table) else {
        panic!("a store is replicated")
    };
    world.run_ok(Command::Ring(RingCommand::Retire(shard).into()));
    assert_eq!(place(&world.table), None);
    world.run_ok(create("/", Store::Retained));
    assert!(place(&world.table).is_some_and(|new| new != QueueLocation::Shard(shard)));
    world.assert_consistent();
}

#[test]
fn store_record_has_a_fixed_format() {
    let mut world = at_level(FeatureLevel::NEWEST);
    for store in Store::ALL {
        world.run_ok(create("/", store));
    }
    let records = world.table.records().filter(|(key, _)| key[0] == 44);
    let records = records.map(|(key, value)| format!("{} {value:?}", key.escape_ascii()));
    let expected = [
        r",/\x00\x00mqtt-packet-ids\x00\x00 [1, 0, 0, 0, 0, 0, 5, 0, 0, 0, 3]",
        r",/\x00\x00mqtt-retained\x00\x00 [1, 0, 0, 0, 0, 0, 4, 0, 0, 0, 5]",
    ];
    assert_eq!(Vec::from_iter(records), expected);
}

#[test]
fn group_with_the_former_default_keeps_its_day_while_no_session_is_a_member() {
    let (group, member) = (QueueKind::Shared.name("g/a"), QueueKind::Qos1.name("1"));
    let mut world = at_level(FeatureLevel::NEWEST);
    world.queues(&[&member]);
    world.run(Command::DeclareQueue(DeclareQueue {
        arguments: args([("x-expires", OwnedValue::I64(86_400_000))]),
        ..queue(&group)
    }));
    let expiry = |table: &Table| {
        table
            .queue_settings(&table.queue("/", &group).unwrap())
            .expires_ms
    };
    assert_eq!(expiry(&world.table), Some(86_400_000));
    world.run(Command::Bind(subscription(
        "amq.topic",
        "$share/g/a",
        &member,
    )));
    assert_eq!(expiry(&world.table), None);
}
