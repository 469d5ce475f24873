//! The setting for message groups: its validation, its sources, and values from earlier releases.

use crate::world::*;
use warren_amqp091::OwnedValue;
use warren_model::command::{ApplyTo, DeclareQueue, Policy};
use warren_model::{Command, FeatureLevel};

const UPGRADE: Command = Command::RaiseLevel {
    level: FeatureLevel::OLDEST_SERVED.0,
};

fn old_cluster() -> TableFixture {
    let mut world = TableFixture::new();
    world.run_ok(Command::RaiseLevel { level: 8 });
    world
}

fn declare(arguments: Vec<u8>) -> DeclareQueue {
    DeclareQueue {
        arguments,
        durable: true,
        ..queue("q")
    }
}

fn by(value: &str) -> (&'static str, OwnedValue) {
    ("x-group-by", text(value))
}

fn policy() -> Policy {
    Policy {
        vhost: "/".into(),
        operator: false,
        name: "p".into(),
        pattern: "q".into(),
        apply_to: ApplyTo::Queues,
        priority: 0,
        definition: args([("group-by", text("property:type"))]),
    }
}

fn setting(world: &TableFixture) -> Option<String> {
    let settings = world
        .table
        .queue_settings(&world.table.queue("/", "q").unwrap());
    settings.group_by.map(|group_by| group_by.to_string())
}

#[test]
fn invalid_argument_is_refused_unless_an_earlier_release_stored_it() {
    const ACCEPTED: &str = "routing-key, header:NAME or property:NAME (message_id, ";
    for (arguments, reason) in [
        (args([by("account")]), ACCEPTED),
        (args([by("header:")]), ACCEPTED),
        (args([by(&format!("header:{}", "h".repeat(256)))]), ACCEPTED),
        (args([by("property:priority")]), ACCEPTED),
        (args([("x-group-by", OwnedValue::I32(1))]), ACCEPTED),
        (
            args([by("routing-key"), ("x-max-priority", OwnedValue::I32(3))]),
            "x-max-priority",
        ),
        (
            args([by("routing-key"), ("x-queue-type", text("stream"))]),
            "streams",
        ),
    ] {
        let (mut world, sent) = (old_cluster(), declare(arguments));
        let refusal = world.table.check_supported_values(&sent).unwrap_err();
        assert!(
            refusal.code == 406 && refusal.text.contains(reason),
            "{refusal:?}"
        );
        world.run(Command::DeclareQueue(sent.clone()));
        world.run_ok(UPGRADE);
        assert_eq!(world.table.check_supported_values(&sent), Ok(()));
        assert_eq!(setting(&world), None);
        world.run_ok(Command::PutPolicy(policy()));
        assert_eq!(
            setting(&world).as_deref(),
            (reason != "streams").then_some("property:type")
        );
        world.assert_consistent();
    }
}

#[test]
fn stored_argument_takes_effect_after_an_upgrade_and_overrides_a_policy() {
    let mut world = old_cluster();
    world.run(Command::DeclareQueue(declare(args([by("header:a")]))));
    world.run_ok(UPGRADE);
    world.run_ok(Command::PutPolicy(policy()));
    assert_eq!(setting(&world).unwrap(), "header:a");
    for arguments in [args([by("header:b")]), Vec::new()] {
        let refusal = world.run_refused(Command::DeclareQueue(declare(arguments)));
        assert!(refusal.text.contains("inequivalent arg 'x-group-by'"));
    }
}
