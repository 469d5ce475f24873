//! Tests that no client can use a queue while its conditional deletion may still commit.

use super::harness::{QUEUE, Rig, SESSION};
use crate::leader::DeletionWaiter;
use crate::protocol::{QueueRequestKind, QueueResponse};
use crate::testing::plain;
use warren_model::QueueSettings;

const DELETIONS: [fn(&mut Rig); 3] = [expire, release_last_consumer, delete_if_unused];

fn expire(rig: &mut Rig) {
    rig.set_settings(QueueSettings {
        expires_ms: Some(100),
        ..QueueSettings::default()
    });
    rig.advance(150);
}

fn release_last_consumer(rig: &mut Rig) {
    rig.env.auto_delete = true;
    rig.consume(1, 0, 0);
    rig.release(1);
}

fn delete_if_unused(rig: &mut Rig) {
    rig.request(QueueRequestKind::Delete {
        if_unused: true,
        if_empty: false,
        user: String::new(),
        peer: String::new(),
    });
}

#[test]
fn declare_and_publish_after_a_failover_wait_for_the_deletion() {
    for delete in DELETIONS {
        for mut rig in Rig::each_kind(&QueueSettings::default()) {
            delete(&mut rig);
            rig.fail_over();
            assert_eq!(rig.out.deletions.len(), 1);
            assert_eq!(rig.publish([plain(1)]), None);
            assert!(rig.request(QueueRequestKind::Count).is_none());

            rig.env.is_deleted = true;
            rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
            assert_eq!(rig.outcomes[&1], [0]);
            assert!(matches!(
                rig.responses[..],
                [QueueResponse::Refused { code: 404, .. }]
            ));
            assert!(rig.state.queue(QUEUE).is_none());
        }
    }
}

#[test]
fn deletion_is_proposed_only_once_its_seal_has_committed() {
    for delete in DELETIONS {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.is_stalled = true;
        delete(&mut rig);
        assert!(rig.out.deletions.is_empty());
        rig.commit_all();
        assert_eq!(rig.out.deletions.len(), 1);
    }
}

#[test]
fn closing_channel_waits_for_an_uncommitted_seal() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.is_stalled = true;
    release_last_consumer(&mut rig);
    assert_eq!(
        rig.out.deletion_waiters,
        [(QUEUE, DeletionWaiter::Fence(SESSION))]
    );
}
