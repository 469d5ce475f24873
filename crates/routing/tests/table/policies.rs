//! Tests of policy selection, merging with operator policies, cached policy values and queue
//! settings.

use crate::world::{self, TableFixture, args, delete_exchange, text};
use warren_amqp091::{OwnedValue, Table as FieldTable};
use warren_model::command::{ApplyTo, DeclareQueue, Policy};
use warren_model::queue_settings::Overflow;
use warren_model::{Command, FeatureLevel, QueueSettings, ShardId};
use warren_routing::{ApplyOutput, SettingSource, Table, TableEvent};

fn policy(name: &str, pattern: &str, priority: i64, definition: Vec<u8>) -> Policy {
    Policy {
        vhost: "/".into(),
        operator: false,
        name: name.into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::All,
        priority,
        definition,
    }
}

fn alternate(name: &str, pattern: &str, priority: i64, exchange: &str) -> Command {
    let definition = args([("alternate-exchange", text(exchange))]);
    Command::PutPolicy(policy(name, pattern, priority, definition))
}

fn delete(name: &str, operator: bool) -> Command {
    Command::DeletePolicy {
        vhost: "/".into(),
        operator,
        name: name.into(),
    }
}

fn restored(world: &TableFixture) -> Table {
    Table::restore(world.table.records(), world.table.index()).unwrap()
}

/// Returns the queues whose settings the last entry has reported as changed.
pub fn reconfigured(world: &TableFixture) -> Vec<&str> {
    let mut names = Vec::new();
    for event in &world.events {
        if let TableEvent::QueueSettingsChanged { queues } = event {
            let queues = queues
                .iter()
                .filter_map(|(id, _)| world.table.queue_by_id(*id));
            names.extend(queues.map(|queue| queue.name));
        }
    }
    names.sort_unstable();
    names
}

#[test]
fn policy_change_reports_only_the_queues_of_its_old_and_new_pattern() {
    let mut w = TableFixture::new();
    w.queues(&["a.1", "a.2", "ab", "b.1", "c"]);
    w.run_ok(Command::PutVhost {
        name: "other".into(),
    });
    let limit = |pattern| policy("p", pattern, 0, args([("max-length", OwnedValue::I32(1))]));
    let elsewhere = Policy {
        vhost: "other".into(),
        ..limit("")
    };
    let for_exchanges = Policy {
        apply_to: ApplyTo::Exchanges,
        ..limit("")
    };
    for (command, expected) in [
        (Command::PutPolicy(elsewhere), &[][..]),
        (Command::PutPolicy(for_exchanges), &[]),
        (Command::PutPolicy(limit(r"^a\.")), &["a.1", "a.2"]),
        (Command::PutPolicy(limit(r"^a\.")), &[]),
        (Command::PutPolicy(limit("1$")), &["a.1", "a.2", "b.1"]),
        (delete("p", false), &["a.1", "b.1"]),
    ] {
        w.run_ok(command);
        assert_eq!(reconfigured(&w), expected);
    }
}

#[test]
fn import_of_many_policies_reports_each_queue_once() {
    let mut w = TableFixture::new();
    w.queues(&["a", "b"]);
    let definitions = (0..10).map(|n| policy(&format!("p{n}"), "a", 0, Vec::new()));
    let definitions = definitions.map(warren_model::Definition::Policy).collect();
    w.run(Command::Import { definitions });
    assert_eq!(reconfigured(&w), ["a", "b"]);
}

#[test]
fn policy_is_large_by_the_names_that_it_may_match() {
    let mut w = TableFixture::new();
    for number in 0..60 {
        w.queue(&format!("q{number}"));
    }
    let put = |pattern| Command::PutPolicy(policy("p", pattern, 0, Vec::new()));
    assert!(!w.table.is_large_entry(&[put("^q1")], 50));
    assert!(w.table.is_large_entry(&[put("q1")], 50));
    w.run_ok(put("q1"));
    assert!(w.table.is_large_entry(&[put("^q1")], 50));
    assert!(w.table.is_large_entry(&[delete("p", false)], 50));
}

#[test]
fn policy_alternate_exchange_takes_effect_immediately() {
    let mut w = TableFixture::new();
    w.exchange("x", "direct")
        .exchange("lost", "fanout")
        .queue("q");
    w.bind("lost", "", "q");
    assert!(w.route("x", "k").is_empty());
    w.run_ok(alternate("p", "^x", 0, "lost"));
    assert_eq!(w.route("x", "k"), ["q"]);
    w.exchange("x2", "direct");
    assert_eq!(
        w.route("x2", "k"),
        ["q"],
        "the policy applies to exchanges declared later"
    );
    assert!(
        w.route("amq.direct", "k").is_empty(),
        "its name does not match"
    );

    w.run_ok(alternate("p", "^y", 0, "lost"));
    assert!(w.route("x", "k").is_empty(), "another pattern");
    w.run_ok(alternate("p", "^x", 0, "missing"));
    assert!(
        w.route("x", "k").is_empty(),
        "a missing alternate is skipped"
    );
    w.exchange("missing", "fanout").bind("missing", "", "q");
    assert_eq!(w.route("x", "k"), ["q"], "as soon as it exists");
    w.run_ok(delete("p", false));
    assert!(w.route("x", "k").is_empty());
    w.run_ok(delete("p", false));
    w.assert_consistent();
}

#[test]
fn alternate_argument_overrides_policy() {
    let mut w = TableFixture::new();
    w.exchange("a", "fanout")
        .exchange("b", "fanout")
        .queues(&["qa", "qb"]);
    w.bind("a", "", "qa").bind("b", "", "qb");
    let mut own = world::exchange("x", "direct");
    own.arguments = args([("alternate-exchange", text("a"))]);
    w.run_ok(Command::DeclareExchange(own));
    w.run_ok(alternate("p", ".*", 9, "b"));
    assert_eq!(w.route("x", "k"), ["qa"]);
    w.run_ok(delete_exchange("x"));
    w.exchange("x", "direct");
    assert_eq!(w.route("x", "k"), ["qb"]);
}

#[test]
fn policy_is_selected_by_priority_then_name() {
    let mut w = TableFixture::new();
    let number = |key| args([(key, OwnedValue::I64(1))]);
    w.run_ok(Command::PutPolicy(policy("c", "q", 1, number("expires"))));
    w.run_ok(Command::PutPolicy(policy(
        "b",
        "q",
        1,
        number("max-length"),
    )));
    w.run_ok(Command::PutPolicy(policy(
        "a",
        "q",
        0,
        number("message-ttl"),
    )));
    let of = |w: &TableFixture, queue: &str| {
        let found = w.table.policy_of_queue("/", queue, "classic");
        (found.policy.map(str::to_owned), found.definition)
    };
    assert_eq!(of(&w, "q"), (Some("b".into()), number("max-length")));
    assert_eq!(of(&w, "other"), (None, vec![]));
    w.run_ok(delete("b", false));
    assert_eq!(of(&w, "q").0.as_deref(), Some("c"));
    w.run_ok(delete("c", false));
    assert_eq!(of(&w, "q").0.as_deref(), Some("a"));
}

#[test]
fn policy_respects_apply_to() {
    let mut w = TableFixture::new();
    let applies = |w: &mut TableFixture, apply_to| {
        w.run_ok(Command::PutPolicy(Policy {
            apply_to,
            ..policy("p", ".*", 0, args([("alternate-exchange", text("a"))]))
        }));
        let queue = |kind| w.table.policy_of_queue("/", "n", kind).policy.is_some();
        [
            w.table.policy_of_exchange("/", "n").policy.is_some(),
            queue("classic"),
            queue("quorum"),
            queue("stream"),
        ]
    };
    for (apply_to, expected) in [
        (ApplyTo::All, [true; 4]),
        (ApplyTo::Exchanges, [true, false, false, false]),
        (ApplyTo::Queues, [false, true, true, true]),
        (ApplyTo::ClassicQueues, [false, true, false, false]),
        (ApplyTo::QuorumQueues, [false, false, true, false]),
        (ApplyTo::Streams, [false, false, false, true]),
    ] {
        assert_eq!(applies(&mut w, apply_to), expected, "{apply_to:?}");
    }
    assert_eq!(w.table.policy_of_exchange("/", "").policy, None);
}

#[test]
fn operator_policy_limits_policy_values() {
    let mut w = TableFixture::new();
    let i = OwnedValue::I64;
    w.run_ok(Command::PutPolicy(policy(
        "p",
        ".*",
        0,
        args([
            ("max-length", i(10)),
            ("expires", i(500)),
            ("target-group-size", i(5)),
            // No limit.
            ("delivery-limit", i(-1)),
            ("overflow", text("drop-head")),
            ("dead-letter-exchange", text("d")),
        ]),
    )));
    w.run_ok(Command::PutPolicy(Policy {
        operator: true,
        ..policy(
            "o",
            ".*",
            0,
            args([
                ("max-length", i(100)),
                ("expires", i(50)),
                ("target-group-size", i(3)),
                ("overflow", text("reject-publish")),
                ("delivery-limit", i(3)),
            ]),
        )
    }));
    let found = w.table.policy_of_queue("/", "q", "quorum");
    assert_eq!(
        (found.policy, found.operator_policy),
        (Some("p"), Some("o"))
    );
    let merged = args([
        ("dead-letter-exchange", text("d")),
        ("delivery-limit", i(3)),
        ("expires", i(50)),
        ("max-length", i(10)),
        ("overflow", text("reject-publish")),
        ("target-group-size", i(5)),
    ]);
    assert_eq!(
        FieldTable::parse(&found.definition)
            .unwrap()
            .to_owned_table(),
        FieldTable::parse(&merged).unwrap().to_owned_table()
    );
}

/// All queues in this test are in shard 0, so its group size reflects their policies.
#[test]
fn policy_group_size_takes_effect_immediately() {
    let mut w = TableFixture::new();
    let size = |w: &TableFixture| {
        w.assert_consistent();
        w.table.group_size(ShardId(0))
    };
    let sized = |name: &str, pattern: &str, priority, size| {
        let definition = args([("target-group-size", OwnedValue::I64(size))]);
        Command::PutPolicy(policy(name, pattern, priority, definition))
    };
    let declare = |name: &str, kind: &str| {
        Command::DeclareQueue(DeclareQueue {
            arguments: args([("x-queue-type", text(kind))]),
            ..world::queue(name)
        })
    };
    w.run(declare("q1", "quorum"));
    w.run(declare("c1", "classic"));
    w.run_ok(sized("p", "^c", 0, 9));
    assert_eq!(
        size(&w),
        0,
        "the key applies only to quorum queues, as in RabbitMQ"
    );
    w.run_ok(sized("p", "^q", 0, 5));
    assert_eq!(size(&w), 5);
    w.run(declare("q2", "quorum"));
    w.run(world::delete_queue("q1"));
    assert_eq!(size(&w), 5, "the policy applies to queues declared later");
    w.run(Command::DeclareQueue(DeclareQueue {
        arguments: args([
            ("x-queue-type", text("quorum")),
            ("x-quorum-initial-group-size", OwnedValue::I64(7)),
        ]),
        ..world::queue("q3")
    }));
    assert_eq!(size(&w), 7, "the larger argument wins");
    w.run(world::delete_queue("q3"));
    let other = args([("max-length", OwnedValue::I64(1))]);
    w.run_ok(Command::PutPolicy(policy("o", "2$", 1, other.clone())));
    assert_eq!(size(&w), 0, "another policy applies instead");
    w.run_ok(delete("o", false));
    assert_eq!(size(&w), 5);
    w.run_ok(Command::PutPolicy(policy("p", "^q", 0, other)));
    assert_eq!(size(&w), 0);
}

#[test]
fn policies_are_persisted_and_deleted_with_vhost() {
    let mut w = TableFixture::new();
    let empty = w.table.digest();
    w.run_ok(Command::PutVhost { name: "v".into() });
    for operator in [false, true] {
        w.run_ok(Command::PutPolicy(Policy {
            vhost: "v".into(),
            operator,
            priority: -5,
            apply_to: ApplyTo::Exchanges,
            ..policy("p", "^amq", 0, args([("alternate-exchange", text("a"))]))
        }));
    }
    w.run_ok(Command::PutGlobalParameter {
        name: "g".into(),
        value: "{\"a\":1}".into(),
    });
    let again = restored(&w);
    assert_eq!(again.digest(), w.table.digest());
    assert_eq!(again.policy("v", true, "p"), w.table.policy("v", true, "p"));
    assert_eq!(again.policies("v", false).count(), 1);
    assert_eq!(
        again.global_parameters().collect::<Vec<_>>(),
        [("g", "{\"a\":1}")]
    );
    w.assert_consistent();
    w.run_ok(Command::DeleteVhost { name: "v".into() });
    w.run_ok(Command::DeleteGlobalParameter { name: "g".into() });
    assert_eq!(w.table.digest(), empty, "nothing is left");
    w.assert_consistent();
}

#[test]
fn topic_permissions_are_persisted_and_deleted_with_user_or_vhost() {
    use warren_model::command::{PasswordHashing, TopicPermission, User};
    let mut w = TableFixture::new();
    let user = |name: &str| {
        Command::PutUser(User {
            name: name.into(),
            password_hash: vec![],
            hashing: PasswordHashing::SaltedSha256,
            tags: vec![],
        })
    };
    let permission = |user: &str, vhost: &str, exchange: &str| {
        Command::SetTopicPermission(TopicPermission {
            user: user.into(),
            vhost: vhost.into(),
            exchange: exchange.into(),
            write: "w".into(),
            read: "r".into(),
        })
    };
    let clear = |exchange: Option<&str>| Command::ClearTopicPermissions {
        user: "u".into(),
        vhost: "/".into(),
        exchange: exchange.map(str::to_owned),
    };
    assert_eq!(w.run_refused(permission("u", "/", "x")).code, 404);
    w.run_ok(user("u"));
    w.run_ok(user("o"));
    assert_eq!(w.run_refused(permission("u", "none", "x")).code, 530);
    let empty = w.table.digest();
    w.run_ok(Command::PutVhost { name: "v".into() });
    for (user, vhost, exchange) in [
        ("u", "/", "x"),
        ("u", "/", "y"),
        ("u", "v", "x"),
        ("o", "/", "x"),
    ] {
        w.run_ok(permission(user, vhost, exchange));
    }
    let again = restored(&w);
    assert_eq!(again.digest(), w.table.digest());
    assert_eq!(again.topic_permissions().count(), 4);
    w.assert_consistent();
    w.run_ok(clear(Some("y")));
    assert!(w.table.topic_permission("u", "/", "y").is_none());
    assert_eq!(w.table.topic_permission("u", "/", "x").unwrap().write, "w");
    w.run_ok(clear(None));
    assert_eq!(w.table.topic_permissions().count(), 2);
    w.run_ok(Command::DeleteVhost { name: "v".into() });
    assert_eq!(w.table.topic_permissions().count(), 1);
    w.run_ok(Command::DeleteUser { name: "o".into() });
    w.run_ok(user("o"));
    assert_eq!(w.table.digest(), empty, "nothing is left");
    w.assert_consistent();
}

/// Restoring a table must rebuild the cached alternate exchanges.
#[test]
fn restored_table_routes_by_policy() {
    let mut w = TableFixture::new();
    w.exchange("x", "direct")
        .exchange("lost", "fanout")
        .queue("q");
    w.bind("lost", "", "q")
        .run_ok(alternate("p", "^x$", 0, "lost"));
    let mut again = TableFixture {
        table: restored(&w),
        ..w
    };
    assert_eq!(again.route("x", "k"), ["q"]);
    again.run_ok(delete("p", false));
    assert!(again.route("x", "k").is_empty());
}

#[test]
fn invalid_or_repeated_policy_changes_nothing() {
    let mut w = TableFixture::new();
    let before = w.table.digest();
    let refused = w.run_refused(alternate("p", "(", 0, "a"));
    assert!(refused.text.contains("regular expression"), "{refused:?}");
    let elsewhere = Policy {
        vhost: "none".into(),
        ..policy("p", ".*", 0, vec![])
    };
    assert_eq!(w.run_refused(Command::PutPolicy(elsewhere)).code, 530);
    assert_eq!(w.table.digest(), before);
    // Setting an identical policy again changes no records.
    w.run_ok(alternate("p", ".*", 0, "a"));
    let mut applied = ApplyOutput::default();
    let index = w.table.index() + 1;
    w.table
        .apply(index, &[alternate("p", ".*", 0, "a")], &mut applied);
    assert!(applied.changes.is_empty());
}

#[test]
fn policy_with_unsupported_key_skips_queue() {
    let mut w = TableFixture::new();
    let keys = ["max-length", "target-group-size", "max-age", "ha-params"];
    for (priority, key) in (0..).zip(keys) {
        let definition = args([(key, OwnedValue::I64(5)), ("expires", OwnedValue::I64(9))]);
        w.run_ok(Command::PutPolicy(policy(key, "", priority, definition)));
    }
    w.run_ok(Command::PutPolicy(Policy {
        operator: true,
        ..policy("o", "", 0, args([("delivery-limit", OwnedValue::I64(1))]))
    }));
    w.run(Command::DeclareQueue(DeclareQueue {
        arguments: args([("x-queue-type", text("quorum"))]),
        ..world::queue("q")
    }));
    let applying = |w: &TableFixture, kind| {
        let found = w.table.policy_of_queue("/", "q", kind);
        let names = found.policy.into_iter().chain(found.operator_policy);
        names.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(
        w.table.group_size(ShardId(0)),
        0,
        "old entries ignore the keys"
    );

    w.run_ok(Command::RaiseLevel {
        level: FeatureLevel::OLDEST_SERVED.0,
    });
    assert_eq!(applying(&w, "quorum"), ["target-group-size", "o"]);
    assert_eq!(w.table.group_size(ShardId(0)), 5);
    assert_eq!(restored(&w).group_size(ShardId(0)), 5);
    assert_eq!(applying(&w, "classic"), ["ha-params"]);
    w.run_ok(delete("ha-params", false));
    assert_eq!(applying(&w, "classic"), ["max-length"]);
    let of_exchange = w.table.policy_of_exchange("/", "amq.topic");
    assert_eq!(of_exchange.policy, Some("max-age"));
}

#[test]
fn skipped_policy_supplies_only_dead_letter_keys_that_nothing_else_sets() {
    let mixed = args([
        ("dead-letter-exchange", text("dead")),
        ("dead-letter-routing-key", text("k")),
        ("delivery-limit", OwnedValue::I64(5)),
        ("max-length", OwnedValue::I64(5)),
    ]);
    let world = |arguments| {
        let mut w = world_with_settings(arguments);
        w.run_ok(Command::PutPolicy(policy("mixed", "", 1, mixed.clone())));
        w
    };
    let upgrade = |w: &mut TableFixture| {
        let level = FeatureLevel::SAFE_DEFAULTS.0;
        w.run_ok(Command::RaiseLevel { level });
    };
    let route = |w: &TableFixture| {
        let target = queue_settings(w).dead_letters;
        target.map(|target| (target.exchange, target.routing_key))
    };
    let skipped = |w: &TableFixture| {
        let all = w.table.skipped_policies(&w.table.queue("/", "q").unwrap());
        Vec::from_iter(all.iter().map(ToString::to_string))
    };

    let mut w = world(Vec::new());
    assert_eq!(route(&w), None, "older nodes would not apply it");
    upgrade(&mut w);
    assert_eq!(route(&w), Some((b"dead".to_vec(), Some(b"k".to_vec()))));
    assert_eq!(queue_settings(&w).length_max, None);
    assert_eq!(
        skipped(&w),
        ["policy 'mixed', because classic queues do not support delivery-limit"]
    );
    let own = args([("dead-letter-exchange", text("own"))]);
    w.run_ok(Command::PutPolicy(policy("next", "", 0, own)));
    assert_eq!(route(&w), Some((b"own".to_vec(), None)));
    let ttl = args([("message-ttl", OwnedValue::I64(5))]);
    w.run_ok(Command::PutPolicy(policy("next", "", 2, ttl)));
    assert_eq!((route(&w), skipped(&w).len()), (None, 0), "it is outranked");

    let mut w = world(args([("x-dead-letter-exchange", text("own"))]));
    upgrade(&mut w);
    assert_eq!(route(&w), Some((b"own".to_vec(), None)));
}

/// Returns a cluster with the queue `q`.
fn world_with_settings(arguments: Vec<u8>) -> TableFixture {
    let mut w = TableFixture::new();
    w.run(Command::DeclareQueue(DeclareQueue {
        arguments,
        ..world::queue("q")
    }));
    w.run_ok(Command::RaiseLevel {
        level: FeatureLevel::OLDEST_SERVED.0,
    });
    w
}

fn queue_settings(world: &TableFixture) -> QueueSettings {
    world
        .table
        .queue_settings(&world.table.queue("/", "q").unwrap())
}

#[test]
fn lowest_limit_wins_and_source_is_reported() {
    let number = OwnedValue::I32;
    let mut w = world_with_settings(args([
        ("x-message-ttl", number(5)),
        ("x-max-length", number(50)),
    ]));
    let own = args([
        ("message-ttl", number(9)),
        ("max-length", number(40)),
        ("expires", number(700)),
    ]);
    w.run_ok(Command::PutPolicy(policy("p", "q", 0, own)));
    let bound = policy("o", "q", 0, args([("expires", number(600))]));
    w.run_ok(Command::PutPolicy(Policy {
        operator: true,
        ..bound
    }));
    assert_eq!(reconfigured(&w), ["q"]);
    let merged = queue_settings(&w);
    assert_eq!(
        [merged.message_ttl_ms, merged.length_max, merged.expires_ms],
        [5, 40, 600].map(Some)
    );
    let sources = w.table.setting_sources(&w.table.queue("/", "q").unwrap());
    let sources: Vec<_> = sources
        .iter()
        .map(|(key, _, source)| (*key, *source))
        .collect();
    assert_eq!(
        sources,
        [
            ("message-ttl", SettingSource::Argument),
            ("expires", SettingSource::OperatorPolicy),
            ("max-length", SettingSource::Policy)
        ]
    );
    w.run_ok(delete("p", false));
    assert_eq!(reconfigured(&w), ["q"]);
    assert_eq!(queue_settings(&w).length_max, Some(50));
}

#[test]
fn migrating_queue_does_not_expire() {
    let mut w = world_with_settings(args([("x-expires", OwnedValue::I32(700))]));
    let parameter = warren_model::command::ParameterKey {
        vhost: "/".into(),
        component: warren_routing::MIGRATING_QUEUE.into(),
        name: "q".into(),
    };
    let put = Command::PutParameter {
        parameter: parameter.clone(),
        value: "{}".into(),
    };
    for (command, expires_ms) in [
        (put, None),
        (Command::DeleteParameter(parameter), Some(700)),
    ] {
        w.run_ok(command);
        assert_eq!(reconfigured(&w), ["q"]);
        assert_eq!(queue_settings(&w).expires_ms, expires_ms);
    }
}

#[test]
fn overflow_and_delivery_limit_depend_on_queue_type() {
    for (kind, overflow, delivery_limit) in [
        ("classic", Overflow::DropHead, None),
        ("quorum", Overflow::RejectPublish, Some(20)),
    ] {
        let mut w = world_with_settings(args([
            ("x-queue-type", text(kind)),
            ("x-overflow", text("drop-head")),
        ]));
        let rejecting = args([("overflow", text("reject-publish"))]);
        w.run_ok(Command::PutPolicy(policy("p", "q", 0, rejecting)));
        let merged = queue_settings(&w);
        assert_eq!(
            (merged.overflow, merged.delivery_limit),
            (overflow, delivery_limit)
        );
    }
}

#[test]
fn pattern_syntax_follows_feature_level() {
    let mut w = TableFixture::new();
    w.run_ok(Command::RaiseLevel { level: 3 });
    w.exchange("grüße", "direct")
        .exchange("lost", "fanout")
        .queue("q");
    w.bind("lost", "", "q");
    let quoted = || alternate("quoted", r"^\Qa.b\E$", 0, "lost");
    assert!(w.run_refused(quoted()).text.contains("not a valid regular"));
    w.run_ok(alternate("words", r"^\w+$", 0, "lost"));
    for (level, routed) in [(3, 1), (4, 0)] {
        w.run_ok(Command::RaiseLevel { level });
        assert_eq!(w.route("grüße", "k").len(), routed);
        w.table = restored(&w);
        assert_eq!(w.route("grüße", "k").len(), routed, "after a restart");
    }
    w.run_ok(quoted());
    w.table = restored(&w);
}

#[test]
fn retry_delay_defaults_to_one_second_capped_by_maximum() {
    let kind = || ("x-delayed-retry-type", OwnedValue::from("all"));
    let pauses = |arguments| {
        queue_settings(&world_with_settings(arguments))
            .retry
            .map(|r| [r.min_ms, r.max_ms])
    };
    assert_eq!(pauses(args([kind()])), Some([1000, 1000]));
    for (max, expected) in [(300, [300, 300]), (9000, [1000, 9000])] {
        let max = ("x-delayed-retry-max", OwnedValue::I32(max));
        assert_eq!(pauses(args([kind(), max])), Some(expected));
    }
}

#[test]
fn lazy_mode_and_memory_limits_become_settings() {
    let memory = |w: &TableFixture| {
        [
            queue_settings(w).memory_length_max,
            queue_settings(w).memory_bytes_max,
        ]
    };
    let mode = |mode: &str| world_with_settings(args([("x-queue-mode", OwnedValue::from(mode))]));
    assert_eq!(memory(&mode("lazy")), [Some(0), None]);
    assert_eq!(memory(&mode("default")), [None, None]);
    let mut w = world_with_settings(args([
        ("x-queue-type", OwnedValue::from("quorum")),
        ("x-max-in-memory-length", OwnedValue::I32(7)),
    ]));
    let bytes = args([("max-in-memory-bytes", OwnedValue::I32(900))]);
    w.run_ok(Command::PutPolicy(policy("p", "q", 0, bytes)));
    assert_eq!(memory(&w), [Some(7), Some(900)]);
}
