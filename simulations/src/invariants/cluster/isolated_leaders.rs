//! Invariant: once its lease has ended, an isolated leader neither delivers from a replicated queue nor
//! reports it as empty.
//!
//! The invariants on messages rarely see such a leader, because it steps down soon afterwards. Only
//! `basic.get` is checked: a consumer may read a delivery long after it was sent.

use crate::oracle::Oracle;
use std::time::Duration;
use warren_model::command::QueueLocation;
use warren_node::Node;
use warren_transport::Timing;

/// Checks the node of a `partition` fault.
pub(crate) struct IsolatedLeaders;

impl IsolatedLeaders {
    pub(crate) const NAME: &str = "isolation-ends-deliveries";

    /// Checks a `basic.get` that was sent at `sent_at`, and that `host` has just answered.
    pub(crate) fn check_get(
        oracle: &Oracle,
        host: usize,
        queue: &str,
        sent_at: Duration,
    ) -> Result<(), String> {
        let Some(since) = oracle.state().conditions.isolated_since(host) else {
            return Ok(());
        };
        let Some((_, node)) = oracle.running().into_iter().find(|(n, _)| *n == host) else {
            return Ok(());
        };
        let lease = Timing::new(node.settings().round_trip_max).shard_lease;
        if sent_at > since + lease && needs_peers(&node, queue) {
            return Err(format!(
                "{} answered a basic.get on '{queue}' from {sent_at:?}, although it has been isolated since {since:?}",
                node.name()
            ));
        }
        Ok(())
    }
}

fn needs_peers(node: &Node, queue: &str) -> bool {
    let location = node
        .metadata()
        .table()
        .read()
        .queue("/", queue)
        .map(|queue| queue.place);
    let Some(QueueLocation::Shard(shard)) = location else {
        return false;
    };
    node.shard_status(shard)
        .is_some_and(|status| status.voters.len() > 1)
}
