//! Tests the replicated state of shovels and upstreams, and the `x-federation-upstream` type.

use crate::world::{TableFixture, args, exchange, node_down, node_up, queue, text};
use warren_amqp091::{OwnedTable, OwnedValue};
use warren_model::author::{
    Author, Authored, AuthoredChange, ExternalAuthor, ExternalRights, ImportedAuthor, policy_key,
};
use warren_model::command::{ApplyTo, DeclareQueue, ParameterKey, Policy};
use warren_model::link::{
    Halt, LinkAction, LinkChange, ProgressChange, RequeueCause, RestoredLink, SourceFailures,
    StreamPosition,
};
use warren_model::mqtt::queues::EXPIRY_REQUESTED_ARGUMENT;
use warren_model::{Command, Definition, FeatureLevel, NodeId};
use warren_routing::{FEDERATION_UPSTREAM, LinkState};

fn key(name: &str) -> ParameterKey {
    ParameterKey {
        vhost: "/".into(),
        component: "shovel".into(),
        name: name.into(),
    }
}

fn put(name: &str, value: &str) -> Command {
    Command::PutParameter {
        parameter: key(name),
        value: value.into(),
    }
}

fn change(name: &str, action: LinkAction) -> Command {
    Command::ChangeLink(Box::new(LinkChange {
        parameter: key(name),
        action,
    }))
}

fn start(world: &mut TableFixture, name: &str) -> LinkState {
    world.run_ok(put(name, "1"));
    world.run_ok(change(name, LinkAction::Start { value: "1".into() }));
    world.table.link_state(&key(name)).unwrap()
}

#[test]
fn only_the_value_that_was_started_has_a_state() {
    let mut world = TableFixture::new();
    let empty = world.table.digest();
    world.run_ok(put("s", "1"));
    assert_eq!(world.table.link_state(&key("s")), None);
    assert!(!start(&mut world, "s").paused);
    world.run_ok(put("s", "2"));
    assert_eq!(world.table.link_state(&key("s")), None);
    let stale = change("s", LinkAction::Resume { value: "1".into() });
    assert_eq!(world.run_refused(stale).code, 406);
    world.assert_consistent();
    world.run_ok(Command::DeleteParameter(key("s")));
    assert_eq!(world.table.digest(), empty);
}

fn authored(author: &Author, change: AuthoredChange) -> Command {
    let author = author.clone();
    Command::Authored(Box::new(Authored { author, change }))
}

fn policy(vhost: &str, pattern: &str) -> Policy {
    Policy {
        vhost: vhost.into(),
        operator: false,
        name: "p".into(),
        pattern: pattern.into(),
        apply_to: ApplyTo::All,
        priority: 0,
        definition: Vec::new(),
    }
}

#[test]
fn every_kind_of_author_is_stored_with_the_value_that_it_started() {
    let external = |rights| {
        Author::External(Box::new(ExternalAuthor {
            name: "u".into(),
            backend: "ldap".into(),
            address: "::1".into(),
            tags: vec!["policymaker".into(), String::new()],
            rights,
        }))
    };
    let start = |value: &str| {
        AuthoredChange::Link(LinkChange {
            parameter: key("s"),
            action: LinkAction::Start {
                value: value.into(),
            },
        })
    };
    let mut world = TableFixture::new();
    let empty = world.table.digest();
    world.run_ok(put("s", "1"));
    for author in [
        Author::Internal("u".into()),
        external(ExternalRights::Remote),
        external(ExternalRights::LookedUp),
        external(ExternalRights::Scopes(vec!["read:*/*".into(); 2])),
    ] {
        world.run_ok(authored(&author, start("1")));
        world.run_refused(authored(&Author::Administrator, start("2")));
        assert_eq!(world.table.parameter_author(&key("s")), Some(&author));
        world.assert_consistent();
    }
    world.run_ok(put("s", "2"));
    assert_eq!(world.table.parameter_author(&key("s")), None);
    world.run_ok(Command::DeleteParameter(key("s")));
    assert_eq!(world.table.digest(), empty);
}

#[test]
fn deletion_of_an_author_is_remembered_until_the_value_changes() {
    let set = |value: &str| {
        let change = AuthoredChange::Parameter(key("s"), value.into());
        authored(&Author::Internal("u".into()), change)
    };
    let mut world = TableFixture::new();
    world.run_ok(set("1"));
    for level in [FeatureLevel::OLDEST_SERVED, FeatureLevel::SAFE_DEFAULTS] {
        assert!(!world.table.is_author_deleted(&key("s")));
        world.run_ok(Command::RaiseLevel { level: level.0 });
        world.run_ok(Command::DeleteUser { name: "u".into() });
    }
    for (value, is_deleted) in [("1", true), ("2", false)] {
        world.run_ok(set(value));
        assert_eq!(world.table.is_author_deleted(&key("s")), is_deleted);
        world.assert_consistent();
    }
}

#[test]
fn policy_author_survives_a_refused_import_and_goes_with_its_vhost() {
    let mut world = TableFixture::new();
    let (empty, author) = (world.table.digest(), Author::Internal("u".into()));
    world.run_ok(Command::PutVhost { name: "v".into() });
    world.run_ok(authored(&author, AuthoredChange::Policy(policy("v", "a"))));
    let definitions = [policy("v", "b"), policy("missing", "b")].map(Definition::Policy);
    world.run_refused(Command::Import {
        definitions: definitions.into(),
    });
    world.run_ok(Command::DeletePolicy {
        vhost: "v".into(),
        operator: true,
        name: "p".into(),
    });
    assert_eq!(world.table.policy_author("v", "p"), Some(&author));
    world.assert_consistent();
    world.run_ok(Command::DeleteVhost { name: "v".into() });
    assert_eq!(world.table.digest(), empty);
}

#[test]
fn import_records_authors_atomically() {
    let mut world = TableFixture::new();
    let [old, new] = ["old", "new"].map(|name| Author::Internal(name.into()));
    world.run_ok(Command::PutVhost { name: "v".into() });
    world.run_ok(authored(&old, AuthoredChange::Policy(policy("v", "a"))));
    let imported = ImportedAuthor {
        key: policy_key("v", "p"),
        author: new.clone(),
    };
    let mut definitions = vec![
        Definition::Policy(policy("v", "b")),
        Definition::Author(Box::new(imported)),
        Definition::Policy(policy("missing", "b")),
    ];
    world.run_refused(Command::Import {
        definitions: definitions.clone(),
    });
    assert_eq!(world.table.policy_author("v", "p"), Some(&old));
    world.assert_consistent();
    definitions.pop();
    let import = Command::Import { definitions };
    world.run_ok(import);
    assert_eq!(world.table.policy_author("v", "p"), Some(&new));
    world.assert_consistent();
}

#[test]
fn value_that_returns_without_its_author_stays_paused() {
    let mut world = TableFixture::new();
    let started = start(&mut world, "s");
    let imported = ImportedAuthor {
        key: key("s"),
        author: Author::Internal("u".into()),
    };
    let mut definitions = vec![
        Definition::try_from(put("s", "2")).unwrap(),
        Definition::Author(Box::new(imported)),
        Definition::Policy(policy("missing", "b")),
    ];
    world.run_refused(Command::Import {
        definitions: definitions.clone(),
    });
    assert_eq!(world.table.link_state(&key("s")), Some(started));
    definitions.pop();
    world.run_ok(Command::Import { definitions });
    world.run_ok(put("s", "1"));
    assert!(world.table.link_state(&key("s")).unwrap().paused);
    world.assert_consistent();
}

#[test]
fn progress_survives_a_pause_and_is_bound_to_its_revision() {
    let mut world = TableFixture::new();
    let revision = start(&mut world, "s").revision;
    let progress = |remaining| {
        change(
            "s",
            LinkAction::Progress {
                revision,
                remaining,
            },
        )
    };
    for command in [
        progress(7),
        change("s", LinkAction::Pause),
        progress(5),
        progress(6),
    ] {
        world.run_ok(command);
    }
    world.assert_consistent();
    assert!(world.table.link_state(&key("s")).unwrap().paused);
    world.run_ok(change("s", LinkAction::Resume { value: "1".into() }));
    let state = world.table.link_state(&key("s")).unwrap();
    assert_eq!((state.paused, state.remaining), (false, Some(5)));

    let next = start(&mut world, "s").revision;
    world.run_ok(progress(1));
    world.run_ok(change("s", LinkAction::Finish { revision }));
    assert_eq!(world.table.link_state(&key("s")).unwrap().remaining, None);
    world.run_ok(change("s", LinkAction::Finish { revision: next }));
    assert_eq!(world.table.parameter(&key("s")), None);
}

fn store(world: &mut TableFixture, revision: u64, progress: ProgressChange) {
    let action = LinkAction::Store {
        revision,
        change: progress.into(),
    };
    world.run_ok(change("s", action));
    world.assert_consistent();
}

fn raise_level(world: &mut TableFixture) {
    let level = FeatureLevel::OLDEST_SERVED.0;
    world.run_ok(Command::RaiseLevel { level });
}

#[test]
fn position_and_name_survive_an_edit_but_not_a_deletion() {
    let mut world = TableFixture::new();
    raise_level(&mut world);
    let empty = world.table.digest();
    let position = StreamPosition {
        source: [1, 2],
        offset: Some(7),
    };
    let first = start(&mut world, "s").revision;
    let edited = start(&mut world, "s").revision;
    // The task of the earlier revision stores its position when it stops.
    store(&mut world, first, ProgressChange::Position(position));
    for name in ["a", "b"] {
        let name = ProgressChange::DownstreamName(name.into());
        store(&mut world, edited, name);
    }
    let progress = world.table.link_progress(&key("s")).unwrap();
    assert_eq!(progress.first_revision, Some(first));
    assert_eq!(progress.position, Some(position));
    assert_eq!(progress.downstream_name.as_deref(), Some("a"));

    world.run_ok(Command::DeleteParameter(key("s")));
    store(&mut world, edited, ProgressChange::Position(position));
    assert_eq!(world.table.digest(), empty);
    start(&mut world, "s");
    store(&mut world, edited, ProgressChange::Position(position));
    assert_eq!(world.table.link_progress(&key("s")).unwrap().position, None);
}

#[test]
fn link_of_an_earlier_level_never_gets_a_first_revision() {
    let mut world = TableFixture::new();
    start(&mut world, "s");
    raise_level(&mut world);
    start(&mut world, "s");
    assert_eq!(world.table.link_progress(&key("s")), None);
}

#[test]
fn halts_are_bounded_and_end_with_a_resume() {
    let mut world = TableFixture::new();
    raise_level(&mut world);
    let halt = |link| ProgressChange::Halt {
        link,
        halt: Halt {
            is_at_source: true,
            reason: "too large".into(),
        },
    };
    let halts = |world: &TableFixture| world.table.link_progress(&key("s")).unwrap().halts.len();
    let stale = start(&mut world, "s").revision;
    let revision = start(&mut world, "s").revision;
    store(&mut world, stale, halt(0));
    assert_eq!(halts(&world), 0);
    for link in 0..110 {
        store(&mut world, revision, halt(link));
    }
    store(&mut world, revision, ProgressChange::ClearHalt { link: 3 });
    assert_eq!(halts(&world), 99);
    world.run_ok(change("s", LinkAction::Resume { value: "1".into() }));
    assert_eq!(halts(&world), 0);
}

#[test]
fn failures_are_bounded_and_survive_an_edit() {
    let mut world = TableFixture::new();
    raise_level(&mut world);
    let revision = start(&mut world, "s").revision;
    let failures = SourceFailures {
        count: 3,
        streak: 2,
        cause: Some(RequeueCause::Lost),
    };
    for link in 0..1001 {
        store(
            &mut world,
            revision,
            ProgressChange::Failures { link, failures },
        );
    }
    start(&mut world, "s");
    let clear = ProgressChange::Failures {
        link: 0,
        failures: SourceFailures::default(),
    };
    store(&mut world, revision, clear);
    let stored = &world.table.link_progress(&key("s")).unwrap().failures;
    assert_eq!((stored.len(), stored[&1]), (999, failures));
}

#[test]
fn owners_are_spread_and_change_only_when_their_node_is_down() {
    let mut world = TableFixture::new();
    for node in 1..=3 {
        world.run_ok(node_up(node, 1));
    }
    let names = ["a", "b", "c"];
    let owners = |world: &TableFixture| {
        names.map(|name| {
            world
                .table
                .link_state(&key(name))
                .unwrap()
                .owner
                .map(|NodeId(id)| id)
        })
    };
    for name in names {
        start(&mut world, name);
    }
    assert_eq!(owners(&world), [1, 2, 3].map(Some));
    world.run_ok(node_down(1, 1));
    world.run_ok(node_up(1, 2));
    assert_eq!(owners(&world), [2, 2, 3].map(Some));
    for (node, incarnation) in [(1, 2), (2, 1), (3, 1)] {
        world.run_ok(node_down(node, incarnation));
    }
    assert_eq!(owners(&world), [None; 3]);
    world.run_ok(node_up(3, 2));
    assert_eq!(owners(&world), [Some(3); 3]);
    world.assert_consistent();
}

#[test]
fn federation_gate_drops_loops_and_messages_at_the_hop_limit() {
    let mut world = TableFixture::new();
    let gate = |max_hops| {
        let mut declare = exchange("gate", FEDERATION_UPSTREAM);
        declare.arguments = args([
            ("x-max-hops", max_hops),
            ("x-downstream-name", text("blue")),
            ("x-downstream-id", text("1")),
            ("x-downstream-vhost", text("/")),
        ]);
        Command::DeclareExchange(declare)
    };
    assert!(
        world
            .run_refused(gate(OwnedValue::I64(2)))
            .text
            .contains("unknown exchange type")
    );
    raise_level(&mut world);
    assert!(
        world
            .run_refused(gate(OwnedValue::I32(2)))
            .text
            .contains("of type long")
    );
    world.run_ok(gate(OwnedValue::I64(2)));
    world.queue("q").bind("gate", "", "q");
    let hop = |cluster: &str, vhost: &str| {
        OwnedValue::from(OwnedTable::from_iter([
            ("cluster-name", cluster),
            ("vhost", vhost),
        ]))
    };
    let namesake = |id| {
        let keys = [("cluster-name", "blue"), ("vhost", "/"), ("cluster-id", id)];
        OwnedValue::from(OwnedTable::from_iter(keys))
    };
    for (received_from, crosses) in [
        (vec![namesake("1")].into(), false),
        (vec![namesake("2")].into(), true),
        (text("forged"), true),
        (vec![OwnedValue::Void].into(), true),
        (vec![hop("blue", "other")].into(), true),
        (vec![hop("blue", "/")].into(), false),
        (vec![hop("red", "/"), hop("grey", "/")].into(), false),
    ] {
        let headers = args([("x-received-from", received_from.clone())]);
        let queues = world.route_headers("gate", &headers);
        assert_eq!(queues == ["q"], crosses, "{received_from:?}");
    }
    assert!(!world.cacheable("gate"));
}

#[test]
fn restored_link_is_paused_and_never_replaces_live_progress() {
    let mut world = TableFixture::new();
    raise_level(&mut world);
    let at = |source, offset| {
        Some(StreamPosition {
            source: [source; 2],
            offset: Some(offset),
        })
    };
    for (value, saved, expected) in [
        ("1", at(1, 10), at(1, 10)),
        ("1", at(2, 5), at(1, 10)),
        ("2", at(1, 5), at(1, 10)),
        ("3", at(2, 5), at(2, 5)),
    ] {
        let restored = RestoredLink {
            value: value.into(),
            remaining: Some(7),
            position: saved,
            downstream_name: Some(value.into()),
        };
        world.run_ok(put("s", value));
        world.run_ok(change("s", LinkAction::Restore(restored.into())));
        let state = world.table.link_state(&key("s")).unwrap();
        let progress = world.table.link_progress(&key("s")).unwrap();
        assert_eq!((state.paused, state.remaining), (true, Some(7)));
        assert_eq!(
            (progress.position, progress.downstream_name.as_deref()),
            (expected, Some("1"))
        );
    }
}

#[test]
fn former_default_expiry_is_ignored_but_a_requested_one_applies() {
    const DAY_MS: i64 = 86_400_000;
    let expiry = |level: FeatureLevel, name: &str, arguments: Vec<u8>, of_policy: Option<i64>| {
        let mut world = TableFixture::new();
        world.run_ok(Command::RaiseLevel { level: level.0 });
        if let Some(ms) = of_policy {
            world.run_ok(Command::PutPolicy(Policy {
                definition: args([("expires", OwnedValue::I64(ms))]),
                ..policy("/", ".")
            }));
        }
        world.run(Command::DeclareQueue(DeclareQueue {
            arguments,
            ..queue(name)
        }));
        let (table, view) = (&world.table, world.table.queue("/", name).unwrap());
        let expires_ms = table.queue_settings(&view).expires_ms;
        let proposed = table.propose_policies("/");
        let ([previewed, _], _) = proposed.compare_queue(&table.copy_queue(&view), None);
        assert_eq!(previewed.expires_ms, expires_ms);
        expires_ms.map(|ms| ms.cast_signed() / DAY_MS)
    };
    let days = |days| ("x-expires", OwnedValue::I64(days * DAY_MS));
    let (old, new) = (FeatureLevel::OLDEST_SERVED, FeatureLevel::SAFE_DEFAULTS);
    let session = "mqtt-subscription-cqos1";
    let of_shovel = args([days(7), ("x-internal-purpose", text("shovel"))]);
    for (name, arguments, former) in [("shovel: s 0", of_shovel, 7), (session, args([days(1)]), 1)]
    {
        assert_eq!(expiry(old, name, arguments.clone(), None), Some(former));
        assert_eq!(expiry(new, name, arguments.clone(), None), None);
        assert_eq!(expiry(new, name, arguments, Some(30 * DAY_MS)), Some(30));
    }
    let requested = args([days(1), (EXPIRY_REQUESTED_ARGUMENT, OwnedValue::Bool(true))]);
    assert_eq!(expiry(new, session, requested, None), Some(1));
    assert_eq!(expiry(new, session, args([days(2)]), None), Some(2));
    assert_eq!(expiry(new, "q", args([days(7)]), None), Some(7));
}
