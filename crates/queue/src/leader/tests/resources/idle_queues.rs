//! Tests of closing idle queues, and of their totals. The other tests also close their queue as often
//! as possible; see [`Rig::keeps_active`].

use crate::leader::activity::closed::ClosedQueue;
use crate::leader::tests::harness::{GETTER, QUEUE, Rig};
use crate::protocol::{QueueOperation, QueueRequestKind};
use crate::stats::{FlowStats, QueueSelection, QueueSums};
use crate::testing::plain;
use warren_model::queue_settings::Deduplication;
use warren_model::{QueueSettings, Settlement};

const IDLE_MS: u64 = 15_000;

fn rigs(settings: &QueueSettings) -> [Rig; 2] {
    Rig::unpaged(settings).map(|mut rig| {
        rig.keeps_active = true;
        rig
    })
}

fn is_closed(rig: &Rig) -> bool {
    rig.leader.closed.contains_key(&QUEUE)
}

fn idle_sums(rig: &Rig) -> QueueSums {
    let summary = rig.leader.idle_summary(0, rig.now.wall_ms);
    summary.vhosts.get("/").copied().unwrap_or_default()
}

fn flow_stats(rig: &mut Rig) -> FlowStats {
    let stats = rig.act(|leader, step| leader.queue_stats(QUEUE, step));
    stats.unwrap().1
}

#[test]
fn closed_queue_is_small() {
    assert!(size_of::<ClosedQueue>() <= 384);
}

#[test]
fn idle_queue_closes_and_needs_no_further_iteration() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.publish([1, 2, 3].map(plain));
        let first = rig.get().unwrap();
        rig.settle(&first, Settlement::Accept);
        assert_eq!(rig.leader.select_queues(QueueSelection::Active), [QUEUE]);
        assert_eq!(idle_sums(&rig), QueueSums::default());
        let before = flow_stats(&mut rig);
        rig.advance(IDLE_MS);
        assert!(is_closed(&rig) && rig.wake.is_none());
        assert_eq!(rig.leader.select_queues(QueueSelection::Active), []);
        let summary = rig.leader.idle_summary(1, rig.now.wall_ms);
        assert_eq!(summary.maxima.oldest_age_ms, IDLE_MS);
        assert_eq!(summary.longest[0].1.ready, 2);
        assert_eq!(idle_sums(&rig).flow, before.total);

        let after = flow_stats(&mut rig);
        assert_eq!((after.total, after.recent.publish), (before.total, 0));
        assert_eq!(after.details.active_ms, before.details.active_ms);
        assert!(is_closed(&rig));
        assert_eq!(rig.ready(), [2, 3]);
    }
}

#[test]
fn queue_of_an_mqtt_session_closes_once_its_keys_have_expired() {
    let settings = QueueSettings {
        single_active_consumer: true,
        deduplication: Some(Deduplication {
            ttl_ms: Some(600_000),
            keys_max: 10,
        }),
        ..QueueSettings::default()
    };
    for mut rig in rigs(&settings) {
        rig.consume(1, 1, 0);
        rig.release(1);
        rig.advance(IDLE_MS);
        assert!(is_closed(&rig));
        rig.publish([plain(1).with_header(Deduplication::HEADER, 7)]);
        rig.advance(IDLE_MS);
        assert!(!is_closed(&rig));
        rig.advance(600_000 + IDLE_MS);
        assert!(is_closed(&rig));
        assert_eq!(rig.ready(), [1]);
    }
}

#[test]
fn rate_after_a_long_pause_covers_only_recent_time() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.publish([plain(1)]);
        rig.advance(3_600_000);
        rig.publish([2, 3].map(plain));
        let stats = flow_stats(&mut rig);
        assert_eq!((stats.recent.publish, stats.over_ms), (2, 5000));
        assert_eq!((stats.total.publish, stats.when_idle), (3, [1, 0, 0, 0]));
    }
}

#[test]
fn queue_with_a_consumer_becomes_idle_but_stays_open() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.consume(1, 1, 0);
        rig.publish([1, 2].map(plain));
        rig.advance(IDLE_MS);
        let sums = idle_sums(&rig);
        assert_eq!((sums.ready, sums.unacked, sums.consumers), (1, 1, 1));
        assert!(!is_closed(&rig));
        assert_eq!(rig.leader.select_queues(QueueSelection::Active), []);
        rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
        assert_eq!(rig.leader.idle_totals, Default::default());
    }
}

#[test]
fn consumer_capacity_is_the_share_of_time_without_a_backlog() {
    let capacity = |rig: &mut Rig| flow_stats(rig).details.capacity_permille;
    for mut rig in rigs(&QueueSettings::default()) {
        rig.consume(1, 1, 0);
        rig.advance(3_600_000);
        assert_eq!(capacity(&mut rig), Some(1000));
        rig.publish([1, 2].map(plain));
        rig.advance(3000);
        assert_eq!(capacity(&mut rig), Some(625), "5 of the last 8 seconds");
        rig.advance(3_600_000);
        assert_eq!(capacity(&mut rig), Some(0));
    }
}

#[test]
fn message_in_a_closed_queue_expires_on_time() {
    for mut rig in rigs(&QueueSettings::default()) {
        rig.publish([plain(1).with_ttl(60_000)]);
        rig.advance(59_999);
        assert!(is_closed(&rig));
        assert_eq!(idle_sums(&rig).ready, 1);
        rig.advance(1 + IDLE_MS);
        assert_eq!((idle_sums(&rig).ready, idle_sums(&rig).flow.drop), (0, 1));
    }
}

#[test]
fn closed_queue_uses_new_settings_before_it_is_refreshed() {
    let with_ttl = QueueSettings {
        message_ttl_ms: Some(60_000),
        ..QueueSettings::default()
    };
    for mut rig in rigs(&with_ttl) {
        rig.publish([plain(1)]);
        rig.advance(IDLE_MS);
        assert!(is_closed(&rig));
        rig.env.settings = QueueSettings::default();
        rig.leader.invalidate_settings();
        rig.advance(60_000);
        assert_eq!(rig.ready(), [1]);
    }
}

#[test]
fn suspension_does_not_count_towards_the_expiry_of_a_closed_queue() {
    let mut rig = Rig::replicated(QueueSettings {
        expires_ms: Some(1_600_000),
        ..QueueSettings::default()
    });
    rig.advance(IDLE_MS);
    assert!(is_closed(&rig));
    rig.act(|leader, step| leader.set_lease_valid(false, step));
    rig.advance(2000);
    rig.act(|leader, step| leader.set_lease_valid(true, step));
    rig.advance(1_600_000 - IDLE_MS);
    assert!(rig.out.deletions.is_empty());
    rig.advance(1);
    assert_eq!(rig.out.deletions.len(), 1);
}

#[test]
fn new_leader_closes_a_queue_at_once_and_resumes_its_timers() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1).with_ttl(100), plain(2)]);
    rig.keeps_active = true;
    rig.elect();
    assert!(is_closed(&rig));
    rig.advance(200);
    assert_eq!(idle_sums(&rig).ready, 2);
    rig.finish_recovery();
    rig.advance(IDLE_MS);
    assert_eq!(idle_sums(&rig).ready, 1);
}

#[test]
fn handover_logs_how_far_a_closed_queue_has_delivered() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([1, 2].map(plain));
    let first = rig.get().unwrap();
    rig.settle(&first, Settlement::Accept);
    rig.release(GETTER);
    rig.advance(IDLE_MS);
    assert!(is_closed(&rig));
    rig.act(|leader, step| leader.hand_over(step));
    rig.fail_over();
    assert!(!rig.get().unwrap().redelivered);
}

#[test]
fn selections_find_idle_queues_that_need_attention() {
    for mut rig in rigs(&QueueSettings::default()) {
        let notable = |rig: &mut Rig| {
            rig.advance(IDLE_MS);
            rig.leader.select_queues(QueueSelection::Notable).len()
        };
        rig.publish((1..QueueSelection::BACKLOG_MIN).map(plain));
        assert_eq!(notable(&mut rig), 0);
        rig.publish([plain(0)]);
        assert_eq!(notable(&mut rig), 1);
        rig.request(QueueRequestKind::Purge);
        assert_eq!(notable(&mut rig), 0);
        rig.operate(QueueOperation::Pause(true));
        assert_eq!(notable(&mut rig), 1);
    }
}
