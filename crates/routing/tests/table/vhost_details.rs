//! Tests of virtual host metadata and the default queue type.

use crate::world::{self, TableFixture, args, queue, text};
use warren_model::command::{ApplyTo, DeclareQueue, Policy, VhostDetails};
use warren_model::{Command, CommandOutcome, QueueId};
use warren_routing::{CheckResult, Locator, Table};

fn set(details: VhostDetails) -> Command {
    Command::SetVhostDetails {
        vhost: "/".into(),
        details,
    }
}

fn default_type(kind: Option<&str>) -> Command {
    set(VhostDetails {
        default_queue_type: kind.map(Into::into),
        ..VhostDetails::default()
    })
}

fn kind(world: &TableFixture, name: &str) -> &'static str {
    world.table.queue("/", name).unwrap().kind
}

#[test]
fn server_named_quorum_queue_is_refused() {
    let mut world = TableFixture::new();
    let typed = |kind| args([("x-queue-type", text(kind))]);
    let check = |world: &TableFixture, durable, arguments| {
        let declare = DeclareQueue {
            durable,
            server_named: true,
            arguments,
            ..queue("amq.gen-1")
        };
        let refusal = world.table.check_server_named(&declare).err();
        refusal.map(|refusal| (refusal.code, refusal.text))
    };
    let refused = Some((
        406,
        "Cannot declare a server-named queue for type rabbit_quorum_queue".to_owned(),
    ));
    assert_eq!(check(&world, true, typed("quorum")), refused);
    assert_eq!(check(&world, true, Vec::new()), None);
    world.run_ok(default_type(Some("quorum")));
    assert_eq!(check(&world, true, Vec::new()), refused);
    assert_eq!(check(&world, false, Vec::new()), None, "it is classic");
    assert_eq!(check(&world, true, typed("classic")), None);
    let named = DeclareQueue {
        arguments: typed("quorum"),
        ..queue("q")
    };
    assert_eq!(world.table.check_server_named(&named), Ok(()));
}

#[test]
fn untyped_queue_gets_default_type() {
    let mut world = TableFixture::new();
    world.queue("old");
    world.run_ok(default_type(Some("quorum")));
    world.queue("new");
    assert_eq!(kind(&world, "new"), "quorum");
    let typed = args([("x-queue-type", text("quorum"))]);
    assert_eq!(world.table.queue("/", "new").unwrap().arguments, typed);
    // A queue whose flags do not allow the default type is classic.
    for (name, durable, exclusive, auto_delete) in [
        ("transient", false, false, false),
        ("exclusive", true, true, false),
        ("passing", true, false, true),
    ] {
        let declare = DeclareQueue {
            durable,
            exclusive,
            auto_delete,
            ..queue(name)
        };
        let outcome = world.run(Command::DeclareQueue(declare));
        assert!(matches!(
            outcome,
            CommandOutcome::Queue { created: true, .. }
        ));
        assert_eq!(kind(&world, name), "classic");
    }
    let named = DeclareQueue {
        arguments: args([
            ("x-queue-type", text("classic")),
            ("x-max-length", 5.into()),
        ]),
        ..queue("named")
    };
    world.run(Command::DeclareQueue(named));
    assert_eq!(kind(&world, "named"), "classic");
    // Arguments are validated against the default type.
    let priorities = DeclareQueue {
        arguments: args([("x-max-priority", 5.into())]),
        ..queue("priorities")
    };
    let refusal = world.run_refused(Command::DeclareQueue(priorities));
    assert!(
        refusal.text.contains("rabbit_quorum_queue"),
        "{}",
        refusal.text
    );
}

#[test]
fn redeclare_is_compared_with_current_default_type() {
    let mut world = TableFixture::new();
    world.queue("old");
    world.run_ok(default_type(Some("quorum")));
    let refusal = world.run_refused(Command::DeclareQueue(queue("old")));
    assert_eq!(
        refusal.text,
        "inequivalent arg 'x-queue-type' for queue 'old' in vhost '/': received the value 'quorum' of type 'longstr' but current is none"
    );
    assert_eq!(
        world.table.check_queue(&queue("old")),
        CheckResult::Refused(refusal)
    );
    world.queue("new");
    let again = world.run(Command::DeclareQueue(queue("new")));
    assert!(matches!(
        again,
        CommandOutcome::Queue { created: false, .. }
    ));
    // The exported arguments allow the queue to be redeclared.
    let view = world.table.queue("/", "old").unwrap();
    let arguments = world.table.redeclarable_arguments(&view).into_owned();
    assert_eq!(arguments, args([("x-queue-type", text("classic"))]));
    let old = DeclareQueue {
        arguments,
        ..queue("old")
    };
    let again = world.run(Command::DeclareQueue(old));
    assert!(matches!(
        again,
        CommandOutcome::Queue { created: false, .. }
    ));
    world.run_ok(default_type(Some("classic")));
    let view = world.table.queue("/", "old").unwrap();
    assert!(world.table.redeclarable_arguments(&view).is_empty());
}

#[test]
fn details_are_persisted_and_deleted_with_vhost() {
    let mut world = TableFixture::new();
    let empty = world.table.digest();
    let details = VhostDetails {
        description: "Orders".into(),
        tags: vec!["a".into(), "b".into()],
        default_queue_type: Some("quorum".into()),
    };
    world.run_ok(set(details.clone()));
    let table = &world.table;
    assert_eq!(table.vhost_details("/"), Some(&details));
    let restored = Table::restore(table.records(), table.index()).unwrap();
    assert_eq!(restored.vhost_details("/"), Some(&details));
    assert_eq!(restored.digest(), table.digest());
    let refusal = world.run_refused(default_type(Some("ring")));
    assert!(refusal.text.contains("'ring'"), "{}", refusal.text);
    world.run_ok(set(VhostDetails::default()));
    assert_eq!(world.table.digest(), empty);
    world.run_ok(set(details));
    world.run_ok(Command::DeleteVhost { name: "/".into() });
    world.run_ok(Command::PutVhost { name: "/".into() });
    assert_eq!(world.table.digest(), empty);
    assert_eq!(
        world.table.vhost_details("/"),
        Some(&VhostDetails::default())
    );
}

#[test]
fn locator_uses_policy_of_default_queue_type() {
    let mut w = TableFixture::new();
    w.run_ok(Command::PutPolicy(Policy {
        vhost: "/".into(),
        operator: false,
        name: "p".into(),
        pattern: ".*".into(),
        apply_to: ApplyTo::QuorumQueues,
        priority: 0,
        definition: args([("queue-leader-locator", text("client-local"))]),
    }));
    assert_eq!(w.table.locator(&queue("q")), None);
    w.run_ok(default_type(Some("quorum")));
    let locator = w.table.locator(&queue("q"));
    assert_eq!(locator, Some(Locator::ClientLocal));
}

#[test]
fn recreated_vhost_is_not_that_of_earlier_queues() {
    for level in [8, 9] {
        let mut world = TableFixture::new();
        world.run_ok(Command::RaiseLevel { level });
        let declare = |world: &mut TableFixture| -> QueueId {
            let id = world.queue("q").table.queue("/", "q").unwrap().id;
            world.run(world::delete_queue("q"));
            world.run_ok(Command::PutVhost { name: "/".into() });
            assert!(world.table.has_vhost_of("/", id));
            id
        };
        let old = declare(&mut world);
        world.run_ok(Command::DeleteVhost { name: "/".into() });
        assert!(!world.table.has_vhost_of("/", old));
        world.run_ok(Command::PutVhost { name: "/".into() });
        let new = declare(&mut world);
        assert!(!world.table.has_vhost_of("/", old));
        world.assert_consistent();

        let stored = world.mirror.get(&b"\x21/\0\0"[..]).cloned();
        assert_eq!(
            stored,
            (level == 9).then(|| vec![1, 0, 0, 0, 0, 0, 0, 0, 8])
        );
        let restored = Table::restore(world.table.records(), world.table.index()).unwrap();
        assert!(restored.has_vhost_of("/", new));
        assert_eq!(restored.has_vhost_of("/", old), stored.is_none());
        world.run_ok(Command::DeleteVhost { name: "/".into() });
        world.assert_consistent();
    }
}
