//! Releases the clients and the peers of a node that has stopped routing while the others continue,
//! because its disk hangs or it lags behind the metadata log.
//!
//! The cluster marks such a node down. The node cannot learn that, because it does not apply the
//! entry. Its consumers would keep their connections, even those of a deleted user. With a hung disk,
//! its alarms would also block the publishers of all other nodes.

use super::Node;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::HeartbeatSchedule;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time without a lease after which the cluster marks a node down. If the disk responds
/// earlier, the node keeps its connections and their exclusive queues.
const MARKED_DOWN_AFTER: Duration = Duration::from_millis(1500);
/// The same for a node that may only lack its link to the leader, which then waits twice as long.
const LEFT_BEHIND_AFTER: Duration = Duration::from_millis(4500);
const DISK_REASON: &str = "the node's disk is not responding; reconnect to another node";
const LAG_REASON: &str = "the cluster is running without this node; reconnect to another node";

/// Runs until the node is dropped. Must run on a thread that never waits for the disk.
pub(super) async fn follow_withdrawal(node: Weak<Node>, schedule: Arc<HeartbeatSchedule>) {
    let (mut hung_since, mut behind_since, mut last_reason) = (None, None, None);
    let mut hid_alarms = false;
    loop {
        schedule.sleep_to_tick(POLL_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let (metadata, round_trip_max) = (node.metadata(), node.cluster.settings().round_trip_max);
        let has_lasted = |since: &mut Option<Instant>, holds: bool, delay| {
            *since = holds.then(|| since.unwrap_or_else(Instant::now));
            since.is_some_and(|since| since.elapsed() >= round_trip_max.scale_node_timer(delay))
        };
        let is_hung = metadata.should_withdraw() && !metadata.may_route();
        let is_withdrawn = has_lasted(&mut hung_since, is_hung, MARKED_DOWN_AFTER);
        let is_behind = !is_hung && node.health().is_behind_peers();
        let is_left_behind = has_lasted(&mut behind_since, is_behind, LEFT_BEHIND_AFTER);
        node.placement.inbox.set_left_behind(is_left_behind);
        let reason = (is_withdrawn.then_some(DISK_REASON)).or(is_left_behind.then_some(LAG_REASON));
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
