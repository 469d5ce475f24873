use super::*;
use std::ops::Range;

const ONE: Cost = Cost {
    messages: 1,
    bytes: 100,
};

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn rate(messages: u64, bytes: u64) -> PublishRate {
    PublishRate {
        messages: NonZeroU64::new(messages),
        bytes: NonZeroU64::new(bytes),
    }
}

fn wait(quota: &mut RateQuota, cost: Cost, at_ms: u64) -> Duration {
    quota
        .reserve(cost, ms(at_ms), Duration::MAX)
        .expect("no wait is too long")
}

/// Saturates linked nodes for 30 s at 1,000 publishes per second, and returns how many each has admitted
/// after `counted_from_ms`. The last node does nothing during `frozen_ms`.
fn saturate(nodes: usize, frozen_ms: Range<u64>, counted_from_ms: u64) -> Vec<u64> {
    let mut quotas = Vec::from_iter((0..nodes).map(|_| RateQuota::new(rate(1000, 0), ms(0))));
    let (mut due, mut admitted) = (vec![ms(0); nodes], vec![0; nodes]);
    let mut inboxes = vec![Vec::new(); nodes];
    for at in 0..30_000 {
        let running = nodes - usize::from(frozen_ms.contains(&at));
        for (node, quota) in quotas.iter_mut().enumerate().take(running) {
            while due[node] <= ms(at) {
                admitted[node] += u64::from(at >= counted_from_ms);
                due[node] = ms(at) + wait(quota, ONE, at);
            }
            for (peer, report) in std::mem::take(&mut inboxes[node]) {
                quota.apply_report(peer, report, ms(at));
            }
            if at % 100 == node as u64 * 17 && quota.has_unreported() {
                let report = (NodeId(node as u64), quota.take_report(ms(at)));
                let peers = (0..nodes).filter(|peer| *peer != node);
                peers.for_each(|peer| inboxes[peer].push(report));
            }
        }
    }
    admitted
}

#[test]
fn saturated_nodes_share_the_rate() {
    for nodes in 1..=5 {
        let total: u64 = saturate(nodes, 0..0, 0).iter().sum();
        assert!(total.abs_diff(30_000) < 1000, "{nodes} nodes: {total}");
    }
}

#[test]
fn node_gets_a_share_again_after_a_freeze() {
    let admitted = saturate(3, 3000..7000, 15_000);
    assert!(admitted[2] > 1000, "{admitted:?}");
    assert!(admitted.iter().sum::<u64>() < 16_000, "{admitted:?}");
}

#[test]
fn publishes_wait_in_order_for_the_slower_rate() {
    let quota = &mut RateQuota::new(rate(1, 1000), ms(0));
    let waits = [ONE, ONE, Cost::of_message(5050)].map(|cost| wait(quota, cost, 0));
    assert_eq!(waits, [ms(0), ms(1000), ms(5000)]);
    assert_eq!(quota.throttled_time(ms(1500)), ms(1500));
    assert_eq!(quota.throttled_time(ms(9000)), ms(5000));
}

#[test]
fn wait_beyond_the_maximum_is_not_charged() {
    let quota = &mut RateQuota::new(rate(0, 1000), ms(0));
    assert_eq!(quota.reserve(Cost::of_message(9000), ms(0), ms(5000)), None);
    assert!(!quota.has_unreported());
    assert_eq!(wait(quota, ONE, 0), ms(0));
}

#[test]
fn new_rate_clears_the_debt_and_keeps_the_time_waited() {
    let quota = &mut RateQuota::new(rate(0, 1), ms(0));
    assert!(wait(quota, Cost::of_message(u64::MAX), 0) > ms(1 << 40));
    quota.set_rate(rate(u64::MAX, u64::MAX), ms(700));
    assert_eq!(wait(quota, ONE, 1 << 40), ms(0));
    assert_eq!(quota.throttled_time(ms(1 << 40)), ms(700));
}

#[test]
fn publishes_that_do_not_wait_cause_bounded_debt() {
    let quota = &mut RateQuota::new(rate(10, 0), ms(0));
    (0..10_000).for_each(|_| quota.charge(ONE, ms(0)));
    assert_eq!(wait(quota, ONE, 0).as_secs(), FORCED_DEBT_MAX.as_secs());
}

#[test]
fn short_connections_stay_within_the_rate() {
    for publishes in [1, 10, 100] {
        let (quota, mut now) = (&mut RateQuota::new(rate(50, 0), ms(0)), ms(0));
        for _ in 0..3000 / publishes {
            now += ms(1) + quota.handshake_wait(now);
            (0..publishes).for_each(|_| quota.charge(ONE, now));
        }
        assert!((57..60).contains(&now.as_secs()), "{publishes}: {now:?}");
    }
}

#[test]
fn handshake_waits_only_for_deep_debt_and_not_for_long() {
    let quota = &mut RateQuota::new(rate(0, 1000), ms(0));
    let waits = [500, 1000, 50_000].map(|bytes| {
        quota.charge(Cost::of_message(bytes), ms(0));
        quota.handshake_wait(ms(0))
    });
    assert_eq!(waits, [ms(0), ms(1000), HANDSHAKE_WAIT_MAX]);
}

#[test]
fn publishes_that_wait_delay_no_handshake() {
    let quota = &mut RateQuota::new(rate(0, 1000), ms(0));
    quota.charge(ONE, ms(0));
    assert!(wait(quota, Cost::of_message(50_000), 60_000) > HANDSHAKE_WAIT_MAX);
    assert_eq!(quota.handshake_wait(ms(60_000)), ms(0));
}
