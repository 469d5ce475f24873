//! Tests of listing and cancelling delayed messages.

use super::harness::Rig;
use crate::protocol::{MessageSet, QueueOperation, QueueResponse};
use crate::testing::plain;
use warren_model::QueueSettings;

fn listed(rig: &mut Rig) -> Vec<u64> {
    let all = rig.browse(MessageSet::Delayed);
    all.iter().map(|found| found.cursor.position).collect()
}

fn cancel(rig: &mut Rig, positions: Vec<u64>) -> u64 {
    let set = MessageSet::Delayed;
    let response = rig.operate(QueueOperation::Remove { set, positions });
    let Some(QueueResponse::MessageCount(count)) = response else {
        panic!("expected a count")
    };
    count
}

#[test]
fn cancellation_removes_only_delayed_messages_and_survives_failover() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        let delayed = [(1, 9000), (2, 8000), (3, 100), (4, 7000)];
        rig.publish(delayed.map(|(n, ms)| plain(n).with_header("x-delay", ms)));
        rig.publish([plain(5)]);
        assert_eq!(listed(&mut rig), [3, 4, 2, 1]);
        rig.advance(200);
        assert_eq!(cancel(&mut rig, vec![2, 2, 3, 5, 6]), 1);
        rig.fail_over();
        assert_eq!(listed(&mut rig), [4, 1]);
        rig.advance(9000);
        assert_eq!(rig.ready(), [3, 4, 1, 5]);
    }
}
