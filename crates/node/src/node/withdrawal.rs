//! Releases the clients and the peers of a node that has stopped routing while the others continue,
//! because its disk hangs or it lags behind the metadata log.
//!
//! Such a node applies no entry in time, so its table shows neither that it is marked down nor that a
//! user was deleted. With a hung disk, it hides its alarms, which would block the publishers of all nodes,
//! and closes its connections when its grace period is over. A lagging node asks its peers instead, and
//! closes its connections only if none confirms that it is alive.

use super::Node;
use crate::admin::nodes::standing::{Login, StandingCheck};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use warren_consensus::HeartbeatSchedule;
use warren_node_core::cluster::messaging::LAG_REASON;
use warren_node_core::health::detect::lag::LagWatch;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest interval between two requests for the standing of a lagging node.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
const DISK_REASON: &str = "the node's disk is not responding; reconnect to another node";

/// Runs until the node is dropped. Must run on a thread that never waits for the disk.
pub(super) async fn follow_withdrawal(node: Weak<Node>, schedule: Arc<HeartbeatSchedule>) {
    let (mut hung_since, mut lag, mut last_reason) = (None, None::<Lag>, None);
    let mut hid_alarms = false;
    loop {
        schedule.sleep_to_tick(POLL_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let metadata = node.metadata();
        let is_hung = metadata.should_withdraw() && !metadata.may_route();
        hung_since = is_hung.then(|| hung_since.unwrap_or_else(Instant::now));
        let has_hung_for = |time| hung_since.is_some_and(|since| since.elapsed() >= time);
        let is_withdrawn = has_hung_for(node.cluster.timing().node_down_after);
        // If the disk responds earlier, the node keeps its connections and its queues.
        let is_down = is_withdrawn && has_hung_for(grace_after_lease(&node));

        let is_behind = !is_hung && node.health().is_behind_peers();
        lag = is_behind.then(|| lag.unwrap_or_else(|| Lag::new(&node)));
        let watch = lag.as_mut().map(|lag| lag.poll(&node));
        node.cluster.standing.set(
            watch.is_some_and(LagWatch::is_left_behind),
            is_withdrawn,
            watch.is_some_and(LagWatch::is_catching_up),
        );

        let is_cut_off = watch.is_some_and(LagWatch::must_close_clients);
        let reason = is_down
            .then_some(DISK_REASON)
            .or(is_cut_off.then_some(LAG_REASON));
        if std::mem::replace(&mut last_reason, reason) != reason {
            node.messenger.set_withdrawn(reason);
        }
        // A replica that its shard needs still stores messages, so the disk alarm must hold.
        let hides_alarms = is_withdrawn && node.shards.have_all_withdrawn();
        if std::mem::replace(&mut hid_alarms, hides_alarms) != hides_alarms {
            node.alarms.set_withdrawn(hides_alarms);
        }
    }
}

/// Returns the part of the grace period that follows the end of this node's lease.
fn grace_after_lease(node: &Node) -> Duration {
    node.cluster
        .settings()
        .grace_period
        .saturating_sub(node.cluster.timing().routing_lease)
}

/// Drives a [`LagWatch`] with the clock and the responses of peers.
struct Lag {
    watch: LagWatch,
    polled_at: Instant,
    next_request_at: Instant,
    /// Has at most one task.
    request: JoinSet<Option<StandingCheck>>,
    /// Where the next request continues. Only a response advances it, so that no login is skipped.
    next_login: Option<Login>,
}

impl Lag {
    fn new(node: &Node) -> Self {
        Self {
            watch: LagWatch::new(node.cluster.timing(), grace_after_lease(node)),
            polled_at: Instant::now(),
            next_request_at: Instant::now(),
            request: JoinSet::new(),
            next_login: None,
        }
    }

    fn poll(&mut self, node: &Node) -> &LagWatch {
        let now = Instant::now();
        // No response can arrive while a large entry occupies this thread, so that time does not count.
        let elapsed = now - std::mem::replace(&mut self.polled_at, now);
        self.watch.advance(elapsed.min(POLL_INTERVAL * 2));
        if let Some(Ok(Some(check))) = self.request.try_join_next() {
            self.watch.record_response(check.is_up);
            self.next_login = check.next;
        }
        if self.watch.should_ask() && self.request.is_empty() && now >= self.next_request_at {
            self.next_request_at = now + ASK_INTERVAL;
            let (admin, peers) = (node.admin.clone(), node.health().routing_peers());
            let first = self.next_login.clone();
            let until = now + node.cluster.timing().left_behind_after;
            let check = async move { admin.check_standing(&peers, first, until).await };
            // Its cost grows with the connections, and would delay the heartbeats on this thread.
            self.request.spawn_on(check, &node.cluster.local.runtime);
        }
        &self.watch
    }
}
