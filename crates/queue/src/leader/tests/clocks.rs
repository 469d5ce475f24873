//! Tests of timers that continue across leader changes.

use super::harness::{GETTER, QUEUE, Rig, SESSION};
use crate::protocol::{QueueRequest, QueueRequestKind, ToSession, UnackedAge};
use crate::testing::plain;
use warren_model::QueueSettings;

fn expiring() -> Rig {
    Rig::replicated(QueueSettings {
        expires_ms: Some(10_000),
        ..QueueSettings::default()
    })
}

fn time_until_deletion_ms(rig: &mut Rig) -> u64 {
    let passed = (0..20_000).step_by(100).find(|_| {
        rig.advance(100);
        !rig.out.deletions.is_empty()
    });
    passed.unwrap()
}

#[test]
fn idle_time_survives_leader_changes_and_excludes_outages() {
    let mut rig = expiring();
    for _ in 0..3 {
        rig.advance(3060);
        rig.now.wall_ms += 3_600_000;
        rig.elect();
        rig.finish_recovery();
    }
    assert_eq!(time_until_deletion_ms(&mut rig), 1000);
}

#[test]
fn response_waits_until_idle_reset_is_applied() {
    let mut rig = expiring();
    rig.advance(9500);
    rig.is_stalled = true;
    assert!(rig.request(QueueRequestKind::Count).is_none());
    rig.commit();
    assert_eq!(rig.responses.len(), 1);
    rig.elect();
    rig.finish_recovery();
    assert_eq!(time_until_deletion_ms(&mut rig), 10_000);
}

#[test]
fn consumer_timeout_uses_reported_unacked_age() {
    let mut rig = Rig::replicated(QueueSettings {
        consumer_timeout_ms: Some(1000),
        ..QueueSettings::default()
    });
    rig.consume(1, 0, 0);
    rig.publish([plain(1), plain(2)]);
    rig.elect();
    rig.reattach(1, Some(0), &[1, 2]);
    let ages = [(1, 700), (2, 100), (3, 5000)].map(|(position, unacked_ms)| UnackedAge {
        position,
        unacked_ms,
    });
    rig.request(QueueRequestKind::UnackedAges {
        consumer: 1,
        ages: ages.into(),
    });
    rig.finish_recovery();
    rig.advance(300);
    assert!(rig.other_events.is_empty());
    rig.advance(1);
    assert!(
        matches!(&rig.other_events[..], [ToSession::TimedOut { positions, .. }] if *positions == [1])
    );
}

#[test]
fn get_does_not_wait_for_deadline_scan() {
    let mut rig = Rig::replicated(QueueSettings {
        exact_expiry: true,
        ..QueueSettings::default()
    });
    rig.publish((0..10_000).map(|number| plain(number).with_ttl(60_000)));
    rig.publish([plain(10_000).with_ttl(50)]);
    rig.get();
    rig.env.is_warm = true;
    rig.elect();
    let kind = QueueRequestKind::Get {
        consumer: GETTER,
        no_ack: false,
    };
    rig.step(|leader, step| {
        leader.node_reattached(SESSION.node, step);
        leader.handle_request(
            QueueRequest {
                session: SESSION,
                id: 0,
                queue: QUEUE,
                kind,
            },
            step,
        );
    });
    assert_eq!(rig.delivered(), [(GETTER, 0)]);
    rig.advance(51);
    assert_eq!(rig.stats().0.ready, 9999);
}

#[test]
fn idle_time_excludes_time_without_quorum() {
    let mut rig = expiring();
    rig.advance(3000);
    rig.act(|leader, step| leader.set_lease_valid(false, step));
    rig.advance(60_000);
    rig.act(|leader, step| leader.set_lease_valid(true, step));
    assert_eq!(time_until_deletion_ms(&mut rig), 7000);
}

#[test]
fn request_during_expiry_deletion_gets_not_found() {
    let mut rig = expiring();
    time_until_deletion_ms(&mut rig);
    assert!(rig.request(QueueRequestKind::Count).is_none());
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    assert!(matches!(
        rig.responses[..],
        [crate::protocol::QueueResponse::Refused { code: 404, .. }]
    ));
}
