//! Tests of the single active consumer groups of streams.

use crate::world::{TableFixture, delete_queue, node_down, node_up, session};
use warren_model::consumer_group::{GroupAction, GroupChange, GroupMember};
use warren_model::{Command, QueueId};
use warren_routing::TableEvent;

fn fixture() -> (TableFixture, QueueId) {
    let mut world = TableFixture::new();
    world.run_ok(node_up(2, 1));
    let stream = world.queue("s").table.queue("/", "s").unwrap().id;
    (world, stream)
}

fn change(stream: QueueId, node: u64, action: GroupAction) -> Command {
    Command::ChangeConsumerGroup(Box::new(GroupChange {
        stream,
        name: "g".into(),
        member: GroupMember {
            session: session(node, 1),
            subscription: 3,
            serial: 4,
        },
        action,
    }))
}

fn join(stream: QueueId, node: u64, partition: Option<u32>) -> Command {
    change(stream, node, GroupAction::Join { partition })
}

/// Returns the nodes of the active and the preferred member.
fn turn(world: &TableFixture) -> Option<(u64, u64)> {
    world.assert_consistent();
    let group = world.table.consumer_groups().next()?;
    Some((
        group.active?.session.node.0,
        group.preferred()?.session.node.0,
    ))
}

#[test]
fn partition_moves_only_when_its_active_member_steps_down() {
    let (mut world, stream) = fixture();
    for node in [1, 2, 2] {
        world.run_ok(join(stream, node, Some(3)));
    }
    world.run_ok(change(stream, 2, GroupAction::StepDown));
    assert_eq!(turn(&world), Some((1, 2)));
    world.run_ok(change(stream, 1, GroupAction::StepDown));
    assert_eq!(turn(&world), Some((2, 2)));
    let active = session(2, 1);
    assert_eq!(world.events, [TableEvent::ConsumerGroupChanged { active }]);
    world.run_ok(change(stream, 2, GroupAction::Leave));
    assert_eq!(turn(&world), Some((1, 1)));
    world.run_ok(change(stream, 1, GroupAction::Leave));
    assert_eq!(world.table.consumer_groups().count(), 0);
}

#[test]
fn members_end_with_their_node_and_groups_with_their_stream() {
    let (mut world, stream) = fixture();
    world.run_ok(join(stream, 2, None));
    assert_eq!(world.run_refused(join(stream, 1, Some(0))).code, 406);
    world.run_ok(join(stream, 1, None));
    assert_eq!(turn(&world), Some((2, 2)));
    world.run_ok(node_down(2, 1));
    assert_eq!(turn(&world), Some((1, 1)));
    assert_eq!(world.run_refused(join(stream, 2, None)).code, 406);
    world.run(delete_queue("s"));
    assert_eq!(turn(&world), None);
    assert_eq!(world.run_refused(join(stream, 1, None)).code, 404);
}

#[test]
fn record_format_is_stable() {
    let (mut world, stream) = fixture();
    world.run_ok(join(stream, 2, Some(7)));
    let numbers = [2, 1, 1, 4].map(u64::to_be_bytes).concat();
    let key = [&[45][..], &stream.0.to_be_bytes(), b"g\0\0"].concat();
    let value = [&[1, 1, 0, 0, 0, 7][..], &numbers, &[3, 1]].concat();
    assert_eq!(world.mirror[&key], value);
}
