//! The routing history: what it records and keeps, its queries, and undo.

use crate::recorded::RecordedTable;
use crate::world::{
    ME, TableFixture, args, binding, delete_exchange, delete_queue, exchange, queue, text,
};
use warren_model::author::{Author, Authored, AuthoredChange};
use warren_model::change::Cause;
use warren_model::command::{
    ApplyTo, DeclareExchange, DeclareQueue, ParameterKey, PasswordHashing, Permission, Policy,
    TopicPermission, User, VhostDetails, VhostLimit,
};
use warren_model::ring::{RingCommand, RingSettings};
use warren_model::{Command, CommandOutcome, FeatureLevel, ShardId};
use warren_routing::changes::{
    ChangeFilter, ChangeLog, ChangePage, LogLimits, ObjectChange, Paging, RangeEnd,
};

const ALL: Paging = Paging {
    before: u64::MAX,
    limit: usize::MAX,
    offset: 0,
};

fn limited(limits: LogLimits) -> RecordedTable {
    let mut world = RecordedTable::new(TableFixture::new().table, limits);
    world.run(&[Command::RaiseLevel {
        level: FeatureLevel::NEWEST.0,
    }]);
    world
}

pub fn empty() -> RecordedTable {
    limited(LogLimits::default())
}

/// Makes changes 1 to 3: the auto-delete exchange `x`, the queue `q`, and a binding between them.
fn bound(mut world: RecordedTable) -> RecordedTable {
    let exchange = DeclareExchange {
        auto_delete: true,
        ..exchange("x", "direct")
    };
    world.run(&[
        Command::DeclareExchange(exchange),
        Command::DeclareQueue(queue("q")),
        bind("k"),
    ]);
    world
}

fn bind(key: &str) -> Command {
    Command::Bind(binding("x", key, "q"))
}

fn temporary_queue(name: &str) -> Command {
    Command::DeclareQueue(DeclareQueue {
        auto_delete: true,
        ..queue(name)
    })
}

fn skipped(world: &RecordedTable, id: u64) -> Vec<String> {
    let skipped = world.plan(id).unwrap().skipped.into_iter();
    skipped
        .map(|(object, reason)| format!("{} {reason:?}", names(&[object])))
        .collect()
}

fn put_user(hash: &str) -> Command {
    Command::PutUser(User {
        name: "u".into(),
        password_hash: hash.into(),
        hashing: PasswordHashing::SaltedSha256,
        tags: Vec::new(),
    })
}

fn authored(user: &str, change: AuthoredChange) -> Command {
    let author = Author::Internal(user.into());
    Command::Authored(Box::new(Authored { author, change }))
}

fn policy(key: &str, value: &str) -> Policy {
    Policy {
        vhost: "/".into(),
        operator: false,
        name: "p".into(),
        pattern: "^x".into(),
        apply_to: ApplyTo::Exchanges,
        priority: 0,
        definition: args([(key, text(value))]),
    }
}

fn names(objects: &[ObjectChange<'_>]) -> String {
    let name = |object: &ObjectChange<'_>| object.describe(|_| ().into()).unwrap().name;
    Vec::from_iter(objects.iter().map(name)).join(", ")
}

fn lines(world: &RecordedTable) -> Vec<String> {
    let page = world.read(|reader| {
        reader.list(&ChangeFilter::default(), ALL, |id, change, page| {
            format!(
                "{id} {}({}) {}",
                change.header.action,
                change.header.cause,
                names(page.objects)
            )
        })
    });
    page.unwrap().changes
}

fn ids(world: &RecordedTable, adjust: impl Fn(&mut ChangeFilter)) -> ChangePage<u64> {
    let mut filter = ChangeFilter::default();
    adjust(&mut filter);
    world
        .read(|reader| reader.list(&filter, ALL, |id, _, _| id))
        .unwrap()
}

#[track_caller]
fn assert_conflict(world: &mut RecordedTable, id: u64, reason: &str) {
    let text = world.undo(id).unwrap_err();
    assert!(text.contains(reason), "{text}");
}

#[test]
fn cascade_is_one_change_and_commands_without_effect_are_none() {
    let mut world = bound(empty());
    world.run(&[
        bind("k"),
        delete_queue("none"),
        delete_queue("q"),
        bind("refused"),
    ]);
    assert_eq!(lines(&world)[0], "4 queue.delete() x, q, x -> q [k]");
    let objects = world.difference_since(4).objects;
    assert!(
        objects
            .iter()
            .map(|object| object.is_auto_deleted)
            .eq([true, false, false])
    );
    assert_eq!(world.difference_since(1).objects, []);
}

#[test]
fn temporary_queues_are_omitted_even_if_the_entry_reuses_their_name() {
    let mut world = empty();
    let exclusive = Command::DeclareQueue(DeclareQueue {
        exclusive: true,
        ..queue("q")
    });
    let bind = |key, queue| Command::Bind(binding("amq.direct", key, queue));
    world.run(&[
        Command::DeclareQueue(DeclareQueue {
            server_named: true,
            ..queue("amq.gen-1")
        }),
        bind("a", "amq.gen-1"),
        delete_queue("amq.gen-1"),
        exclusive.clone(),
        bind("b", "q"),
        Command::SessionClosed { session: ME },
        Command::DeclareQueue(queue("q")),
        bind("c", "q"),
        delete_queue("q"),
        exclusive,
        bind("d", "q"),
    ]);
    assert_eq!(
        lines(&world),
        [
            "3 queue.delete() q, amq.direct -> q [c]",
            "2 binding.declare() amq.direct -> q [c]",
            "1 queue.declare() q"
        ]
    );
}

#[test]
fn queues_of_a_retired_shard_can_be_restored_elsewhere() {
    let mut world = bound(empty());
    let settings = RingSettings {
        replicas: 1,
        shards_per_node: 2,
        initial_shards: 8,
    };
    let steps = [
        RingCommand::Initialize(settings),
        RingCommand::Retire(ShardId(0)),
    ];
    world.run(&steps.map(|step| Command::Ring(step.into())));
    assert_eq!(
        lines(&world)[0],
        "4 shard.retire(shard-retired) x, q, x -> q [k]"
    );
    world.undo(4).unwrap();
    assert_eq!(world.table.binding_count(), 1);
}

#[test]
fn secrets_and_their_hashes_are_not_stored() {
    let mut world = empty();
    let parameter = ParameterKey {
        vhost: "/".into(),
        component: "c".into(),
        name: "n".into(),
    };
    let values = ["\"SECRET1\"", "\"SECRET2\""];
    for value in values {
        world.run(&[
            put_user(value),
            authored(
                "u",
                AuthoredChange::Parameter(parameter.clone(), value.into()),
            ),
            Command::PutGlobalParameter {
                name: "g".into(),
                value: value.into(),
            },
        ]);
    }
    assert_eq!(names(&world.difference_since(4).objects), "u, g, n");
    assert_conflict(&mut world, 4, "user 'u' is not a binding");
    world.run(&[Command::DeleteVhost { name: "/".into() }]);
    world.flush();
    let has = |part: &[u8]| {
        world.store[&1]
            .windows(part.len())
            .any(|found| found == part)
    };
    assert!(has(b"vhost.delete") && !has(b"SECRET"));
    assert!(
        !values
            .iter()
            .any(|value| has(blake3::hash(value.as_bytes()).as_bytes()))
    );
}

#[test]
fn filters_select_by_object_user_and_range() {
    let mut world = bound(empty());
    world.origin.user = "bob".into();
    world.run(&[Command::PutVhost { name: "v".into() }]);
    let now = Some(RangeEnd::TimeMs(world.table.index() * 1000));
    assert_eq!(ids(&world, |f| f.queue = Some("q".into())).changes, [3, 2]);
    assert_eq!(
        ids(&world, |f| f.exchange = Some("x".into())).changes,
        [3, 1]
    );
    assert_eq!(ids(&world, |f| f.vhost = Some("v".into())).changes, [4]);
    assert_eq!(
        ids(&world, |f| f.user = Some("ann".into())).changes,
        [3, 2, 1]
    );
    assert_eq!(
        ids(&world, |f| f.until = Some(RangeEnd::Id(2))).changes,
        [2, 1]
    );
    assert_eq!(
        ids(&world, |f| (f.since, f.until) = (now, now)).changes,
        [4]
    );
}

#[test]
fn oldest_changes_are_trimmed_and_queries_say_so() {
    let mut world = bound(limited(LogLimits {
        changes: 10,
        block_bytes: 300,
        ..LogLimits::default()
    }));
    for key in 4..=50 {
        world.run(&[bind(&key.to_string())]);
        world.flush();
    }
    assert!(world.store.len() <= 5);
    let page = ids(&world, |_| {});
    assert!(page.is_truncated && page.changes.into_iter().eq((41..=50).rev()));
    let is_truncated = |since| ids(&world, |f| f.since = Some(since)).is_truncated;
    assert!(is_truncated(RangeEnd::Id(40)) && !is_truncated(RangeEnd::Id(41)));
    assert!(
        is_truncated(RangeEnd::TimeMs(0))
            && !is_truncated(RangeEnd::TimeMs(world.table.index() * 1000))
    );
}

#[test]
fn large_change_keeps_only_a_summary() {
    let mut world = bound(limited(LogLimits {
        change_bytes: 100,
        ..LogLimits::default()
    }));
    world.run(&[bind("a"), bind("b"), delete_queue("q")]);
    assert_eq!(world.difference_since(6).summaries, 1);
    assert_eq!(ids(&world, |f| f.queue = Some("any".into())).changes, [6]);
    assert!(
        ids(&world, |f| f.vhost = Some("other".into()))
            .changes
            .is_empty()
    );
    assert_conflict(&mut world, 6, "only a summary");
}

#[test]
fn stored_format_is_stable_and_a_batch_of_deletions_is_one_summary() {
    let mut world = bound(empty());
    world.undo(3).unwrap();
    world.origin.cause = Some(Cause::VhostDeleted);
    world.run(&[delete_queue("q"), delete_exchange("x")]);
    assert_eq!(lines(&world)[0], "5 vhost.delete(vhost-deleted) ");
    world.flush();
    let block = &world.store[&1];
    assert_eq!(
        block.escape_ascii().to_string(),
        include_str!("changes.golden").trim_end()
    );
    let loads = |end: &usize| ChangeLog::default().restore(1, &block[..*end]).is_ok();
    assert_eq!(
        (0..=block.len()).filter(loads).count(),
        5,
        "a block ends only after a change"
    );
}

#[test]
fn undo_neither_cascades_nor_deletes_a_queue() {
    let mut world = bound(empty());
    assert_conflict(
        &mut world,
        1,
        "exchange 'x' in vhost '/' has gained bindings",
    );
    assert_conflict(&mut world, 2, "never deletes a queue");
    world.undo(3).unwrap();
    assert!(world.table.exchange("/", "x").is_some());
    assert_conflict(&mut world, 3, "has been deleted since");
    world.undo(1).unwrap();
    assert_conflict(&mut world, 4, "no exchange 'x'");
}

#[test]
fn undo_binds_no_stream_to_a_delayed_exchange() {
    let delayed = Command::DeclareExchange(DeclareExchange {
        arguments: args([("x-delayed-type", text("direct"))]),
        ..exchange("x", "x-delayed-message")
    });
    let stream = Command::DeclareQueue(DeclareQueue {
        arguments: args([("x-queue-type", text("stream"))]),
        ..queue("q")
    });
    let direct = Command::DeclareExchange(exchange("x", "direct"));
    let classic = Command::DeclareQueue(queue("q"));
    let (bind, no_x, no_q) = (bind("k"), delete_exchange("x"), delete_queue("q"));
    for commands in [
        [&delayed, &classic, &bind, &no_x, &no_q, &stream],
        [&direct, &stream, &bind, &no_q, &no_x, &delayed],
    ] {
        let mut world = empty();
        world.run(&commands.map(Command::clone));
        assert_conflict(&mut world, 4, "streams cannot delay messages");
    }
}

#[test]
fn undo_respects_the_queue_limit() {
    let mut world = bound(empty());
    let limit = Command::SetVhostLimit {
        vhost: "/".into(),
        limit: VhostLimit::MaxQueues,
        value: Some(0),
    };
    world.run(&[delete_queue("q"), limit]);
    assert_conflict(&mut world, 4, "limit");
}

#[test]
fn conflict_that_arises_after_planning_changes_nothing() {
    let mut world = bound(empty());
    world.run(&[delete_queue("q")]);
    let undo = Command::Undo(world.plan(4).unwrap().undo.into());
    world.run(&[temporary_queue("q")]);
    let digest = world.table.digest();
    assert!(
        matches!(&world.run(&[undo])[0], CommandOutcome::Refused(refusal) if refusal.code == 409)
    );
    assert_eq!((world.table.digest(), world.log.newest()), (digest, 5));
}

#[test]
fn undo_accepts_objects_that_are_declared_again_before_or_after_planning() {
    let mut world = bound(empty());
    world.run(&[delete_queue("q")]);
    let undo = [Command::Undo(world.plan(4).unwrap().undo.into())];
    world.run(&[Command::DeclareQueue(queue("q"))]);
    let id = world.table.queue("/", "q").unwrap().id;
    assert_eq!(skipped(&world, 4), ["q Exists"]);
    assert_eq!(world.run(&undo), [CommandOutcome::Done]);
    assert_eq!(
        (
            world.table.queue("/", "q").unwrap().id,
            world.table.binding_count()
        ),
        (id, 1)
    );
    assert!(matches!(world.run(&undo)[0], CommandOutcome::Refused(_)));
    assert_eq!(world.plan(4).unwrap().undo.records, []);
}

#[test]
fn undo_skips_the_bindings_of_temporary_queues_only() {
    let durable = Command::DeclareQueue(DeclareQueue {
        durable: true,
        ..queue("t")
    });
    for (declare, cause, is_temporary) in [
        (temporary_queue("t"), None, true),
        (durable.clone(), Some(Cause::Expired), true),
        (durable, None, false),
    ] {
        let mut world = bound(empty());
        world.run(&[
            declare,
            Command::Bind(binding("x", "k", "t")),
            delete_exchange("x"),
        ]);
        world.origin.cause = cause;
        world.run(&[delete_queue("t")]);
        if is_temporary {
            assert_eq!(skipped(&world, 6), ["x -> t [k] Gone"]);
            world.undo(6).unwrap();
            assert_eq!(world.table.binding_count(), 1);
        } else {
            assert_conflict(&mut world, 6, "no queue 't'");
        }
    }
}

#[test]
fn queue_returns_with_a_new_id_and_its_old_type() {
    let mut world = bound(empty());
    let old = world.table.queue("/", "q").unwrap().id;
    let details = VhostDetails {
        default_queue_type: Some("stream".into()),
        ..VhostDetails::default()
    };
    world.run(&[
        delete_queue("q"),
        Command::SetVhostDetails {
            vhost: "/".into(),
            details,
        },
    ]);
    world.undo(4).unwrap();
    let queue = world.table.queue("/", "q").unwrap();
    assert_ne!(queue.id, old);
    assert_eq!((queue.kind, world.table.binding_count()), ("classic", 1));
}

#[test]
fn permissions_are_undone_from_the_newest_backwards() {
    let mut world = empty();
    world.run(&[put_user("")]);
    let digest = world.table.digest();
    for pattern in ["a", "b"] {
        let [user, vhost, write, read] =
            ["u", "/", pattern, pattern].map(|text| move || text.to_owned());
        world.run(&[
            Command::SetPermission(Permission {
                user: user(),
                vhost: vhost(),
                configure: write(),
                write: write(),
                read: read(),
            }),
            Command::SetTopicPermission(TopicPermission {
                user: user(),
                vhost: vhost(),
                exchange: "x".into(),
                write: write(),
                read: read(),
            }),
        ]);
    }
    assert_conflict(&mut world, 2, "has been changed since");
    (2..=5).rev().for_each(|id| world.undo(id).unwrap());
    assert_eq!(world.table.digest(), digest);
    world.run(&[Command::DeleteUser { name: "u".into() }]);
    assert_conflict(&mut world, 9, "no user 'u'");
}

#[test]
fn federation_policy_never_returns_without_its_author() {
    let mut world = empty();
    let federate = |user| {
        authored(
            user,
            AuthoredChange::Policy(policy("federation-upstream", user)),
        )
    };
    let plain = Command::PutPolicy(policy("alternate-exchange", "a"));
    let delete = Command::DeletePolicy {
        vhost: "/".into(),
        operator: false,
        name: "p".into(),
    };
    world.run(&[federate("tenant")]);
    for command in [delete, federate("other"), plain.clone()] {
        world.run(&[command]);
        world.undo(world.log.newest()).unwrap();
        assert_eq!(
            world.table.policy_author("/", "p"),
            Some(&Author::Internal("tenant".into()))
        );
    }
    world.run(&[plain.clone(), federate("other"), plain]);
    assert_conflict(&mut world, 8, "its author is not known");
}
