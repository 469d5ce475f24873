//! Releases the clients and the peers of a node that has stopped routing because its disk hangs.
//!
//! The cluster marks such a node down. The node cannot learn that while its log hangs, because it
//! stores no entries. Its consumers would keep their connections and never receive a message, and
//! its alarms would block the publishers of all other nodes.

use super::Node;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::HeartbeatSchedule;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The time without a lease after which the cluster marks a node down. If the disk responds
/// earlier, the node keeps its connections and their exclusive queues.
const MARKED_DOWN_AFTER: Duration = Duration::from_millis(1500);

/// Runs until the node is dropped. Must run on a thread that never waits for the disk.
pub(super) async fn follow_withdrawal(node: Weak<Node>, schedule: Arc<HeartbeatSchedule>) {
    let (mut since, mut was_withdrawn, mut hid_alarms) = (None, false, false);
    loop {
        schedule.sleep_to_tick(POLL_INTERVAL).await;
        let Some(node) = node.upgrade() else { return };
        let metadata = node.metadata();
        let is_withdrawing = metadata.should_withdraw() && !metadata.may_route();
        since = is_withdrawing.then(|| since.unwrap_or_else(Instant::now));
        let delay = (node.cluster.settings().round_trip_max).scale_node_timer(MARKED_DOWN_AFTER);
        let is_withdrawn = since.is_some_and(|since| since.elapsed() >= delay);
        if std::mem::replace(&mut was_withdrawn, is_withdrawn) != is_withdrawn {
            node.messenger.set_withdrawn(is_withdrawn);
        }
        // A replica that its shard needs still stores messages, so the disk alarm must hold.
        let hides_alarms = is_withdrawn && node.shards.have_all_withdrawn();
        if std::mem::replace(&mut hid_alarms, hides_alarms) != hides_alarms {
            node.alarms.set_withdrawn(hides_alarms);
        }
    }
}
