//! Tests of the list of unacked messages.

use crate::leader::tests::harness::{GETTER, Rig};
use crate::protocol::{QueueOperation, QueueRequestKind, QueueResponse, UnackedAge};
use crate::testing::plain;
use warren_model::QueueSettings;

/// Returns the consumer, age and delivery count of each listed message.
fn list(rig: &mut Rig, count: u32) -> Vec<(u32, u64, u32)> {
    let Some(QueueResponse::Unacked(rows)) = rig.operate(QueueOperation::Unacked { count }) else {
        panic!("expected a list of unacked messages")
    };
    let rows = rows.iter();
    rows.map(|row| (row.consumer.number, row.age_ms, row.delivery_count))
        .collect()
}

#[test]
fn oldest_deliveries_of_all_holders_come_first() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish((0..3).map(plain));
        rig.consume(1, 1, 0);
        rig.advance(10);
        rig.get();
        rig.advance(10);
        rig.consume(2, 2, 0);
        rig.advance(10);
        assert_eq!(list(&mut rig, 9), [(1, 30, 1), (GETTER, 20, 1), (2, 10, 1)]);
        rig.release(1);
        assert_eq!(list(&mut rig, 9), [(GETTER, 20, 1), (2, 10, 1), (2, 0, 2)]);
        assert_eq!(list(&mut rig, 1), [(GETTER, 20, 1)]);
    }
}

#[test]
fn new_leader_orders_by_the_reported_ages() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((0..3).map(plain));
    rig.consume(1, 0, 0);
    let positions: Vec<u64> = rig.received.iter().map(|got| got.position).collect();
    rig.elect();
    rig.reattach(1, Some(0), &positions);
    let ages = positions.iter().zip([20, 10, 30]);
    let ages = ages.map(|(&position, unacked_ms)| UnackedAge {
        position,
        unacked_ms,
    });
    rig.request(QueueRequestKind::UnackedAges {
        consumer: 1,
        ages: ages.collect(),
    });
    rig.finish_recovery();
    assert_eq!(list(&mut rig, 1), [(1, 30, 1)]);
}

#[test]
fn list_has_at_most_1000_messages() {
    let mut rig = Rig::in_memory(QueueSettings::default());
    rig.consume(1, 0, 0);
    rig.publish((0..1001).map(plain));
    assert_eq!(
        (rig.received.len(), list(&mut rig, u32::MAX).len()),
        (1001, 1000)
    );
}
