//! Tests of publishes that meet the deletion of their queue.

use super::harness::{QUEUE, Rig};
use crate::protocol::{DELETED_QUEUE_FLAG, QueueRequestKind};
use crate::testing::plain;
use warren_model::QueueSettings;

fn publish_during_deletion(rig: &mut Rig) {
    rig.request(QueueRequestKind::Delete {
        if_unused: false,
        if_empty: false,
        user: String::new(),
        peer: String::new(),
    });
    assert_eq!(rig.publish([plain(1)]), None);
}

#[test]
fn refusal_is_flagged_once_the_queue_is_deleted() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        publish_during_deletion(&mut rig);
        rig.env.is_deleted = true;
        rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
        assert_eq!(rig.deleted_items, [DELETED_QUEUE_FLAG]);
        assert_eq!(rig.send(1), Some(vec![0]));
        assert_eq!(rig.deleted_items, [DELETED_QUEUE_FLAG]);
    }
}
