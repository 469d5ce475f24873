//! Tests of the queue limit, and of storing and deleting user and virtual host limits.

use crate::world::{TableFixture, delete_queue, queue};
use warren_model::command::{PasswordHashing, User, UserLimit, VhostLimit};
use warren_model::{Command, CommandOutcome};
use warren_routing::{Table, TableEvent};

fn vhost_limit(limit: VhostLimit, value: Option<i64>) -> Command {
    Command::SetVhostLimit {
        vhost: "/".into(),
        limit,
        value,
    }
}

fn user_limit(user: &str, limit: UserLimit, value: Option<i64>) -> Command {
    Command::SetUserLimit {
        user: user.into(),
        limit,
        value,
    }
}

fn user() -> Command {
    Command::PutUser(User {
        name: "u".into(),
        password_hash: vec![],
        hashing: PasswordHashing::SaltedSha256,
        tags: vec![],
    })
}

fn declare(name: &str) -> Command {
    Command::DeclareQueue(queue(name))
}

#[test]
fn queue_limit_refuses_new_queue_but_allows_redeclare() {
    let mut world = TableFixture::new();
    world.run_ok(vhost_limit(VhostLimit::MaxQueues, Some(2)));
    world.queues(&["a", "b"]);
    let refusal = world.run_refused(declare("c"));
    assert_eq!(refusal.code, 406);
    assert_eq!(
        refusal.text,
        "cannot declare queue 'c': queue limit in vhost '/' (2) is reached"
    );
    let again = world.run(declare("a"));
    assert!(matches!(
        again,
        CommandOutcome::Queue { created: false, .. }
    ));
    world.run(delete_queue("a"));
    world.queue("c");
    world.run_refused(declare("a"));
    // Lowering the limit deletes no queues. A negative or absent limit means unlimited.
    world.run_ok(vhost_limit(VhostLimit::MaxQueues, Some(0)));
    assert_eq!(world.table.queue_count_of("/"), 2);
    assert!(
        world
            .run_refused(declare("d"))
            .text
            .contains("(0) is reached")
    );
    world.run_ok(vhost_limit(VhostLimit::MaxQueues, Some(-1)));
    world.queue("d");
    world.run_ok(vhost_limit(VhostLimit::MaxQueues, Some(1)));
    world.run_refused(declare("e"));
    world.run_ok(vhost_limit(VhostLimit::MaxQueues, None));
    world.queue("e");
}

#[test]
fn limits_are_persisted_and_deleted_with_user_or_vhost() {
    let mut world = TableFixture::new();
    let empty = world.table.digest();
    world.run_ok(vhost_limit(VhostLimit::MaxConnections, Some(5)));
    assert!(world.events.contains(&TableEvent::LimitsChanged));
    world.run_ok(vhost_limit(VhostLimit::MaxQueues, Some(7)));
    world.run_ok(user());
    let without = world.table.digest();
    world.run_ok(user_limit("u", UserLimit::MaxChannels, Some(3)));
    world.run_ok(user_limit("u", UserLimit::MaxConnections, Some(-1)));
    let table = &world.table;
    assert_eq!(
        table.effective_vhost_limit("/", VhostLimit::MaxConnections),
        Some(5)
    );
    assert_eq!(
        table.effective_user_limit("u", UserLimit::MaxChannels),
        Some(3)
    );
    assert_eq!(
        table.effective_user_limit("u", UserLimit::MaxConnections),
        None
    );
    assert_eq!(table.user_limits("u").unwrap().len(), 2);
    assert_eq!(
        table.effective_vhost_limit("none", VhostLimit::MaxQueues),
        None
    );
    let restored = Table::restore(table.records(), table.index()).unwrap();
    assert_eq!(restored.digest(), table.digest());
    assert_eq!(restored.vhost_limits("/"), table.vhost_limits("/"));
    assert_eq!(restored.user_limits("u"), table.user_limits("u"));

    for limit in [UserLimit::MaxChannels, UserLimit::MaxConnections] {
        world.run_ok(user_limit("u", limit, None));
    }
    assert_eq!(world.table.user_limits("u"), None);
    assert_eq!(
        world.table.digest(),
        without,
        "cleared limits leave no record"
    );
    world.run_ok(user_limit("u", UserLimit::MaxChannels, Some(3)));
    world.run_ok(Command::DeleteUser { name: "u".into() });
    world.run_ok(user());
    assert_eq!(world.table.user_limits("u"), None);
    world.run_ok(Command::DeleteUser { name: "u".into() });
    world.run_ok(Command::DeleteVhost { name: "/".into() });
    world.run_ok(Command::PutVhost { name: "/".into() });
    assert_eq!(world.table.vhost_limits("/"), None);
    assert_eq!(world.table.digest(), empty);
    assert!(
        world
            .run_refused(user_limit("u", UserLimit::MaxChannels, Some(1)))
            .text
            .contains("no user 'u'")
    );
}
