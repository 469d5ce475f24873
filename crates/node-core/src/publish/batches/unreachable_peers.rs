//! Decides when batches wait for a peer, and bounds their memory and their time.
//!
//! The task polls only while batches are retained, or a peer that is not down lacks a link. It counts polls
//! instead of reading a clock, so a pause of this node does not count against a peer.

use crate::cluster::Cluster;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::retained::allowance;
use crate::publish::{PublishHandles, outcome_timeout};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_memory::Pool;
use warren_model::NodeId;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const OVERFLOW: &str = "too many messages wait for its queues";

/// The time for which a peer has been unreachable without being in its grace period.
#[derive(Clone, Copy, Default)]
struct Wait {
    /// Since this node last lacked a lease. Only the link between the two nodes may be broken.
    with_lease: Duration,
    /// Since this node last had a lease. It may be cut off itself.
    without_lease: Duration,
}

impl Wait {
    fn after_poll(self, has_lease: bool) -> Self {
        let add_if = |applies, time| {
            if applies {
                time + POLL_INTERVAL
            } else {
                Duration::ZERO
            }
        };
        Self {
            with_lease: add_if(has_lease, self.with_lease),
            without_lease: add_if(!has_lease, self.without_lease),
        }
    }

    fn is_overdue(self, cluster: &Cluster) -> bool {
        self.with_lease >= cluster.timing().mark_down_wait
            || self.without_lease >= outcome_timeout(cluster.settings())
    }
}

/// Runs for as long as the node.
pub async fn watch_unreachable_peers(handles: Arc<PublishHandles>) {
    let (cluster, retained) = (&handles.cluster, &handles.messenger.retained);
    let (mut memory, mut waits) = (
        handles.alarms.memory.charge(Pool::SilentNodes),
        BTreeMap::new(),
    );
    loop {
        let (before, mut used) = (std::mem::take(&mut waits), 0);
        let mut has_batches = false;
        let allowance = allowance(&cluster.local, before.len());
        for peer in retained.peers() {
            has_batches |= check_response(&handles, peer);
            let is_silent = cluster.is_in_grace_period(peer);
            let wait: Option<&Wait> = before.get(&peer).filter(|_| !is_silent);
            let wait = wait
                .copied()
                .unwrap_or_default()
                .after_poll(cluster.metadata().may_route());
            let (incarnation, overflows, stranded) = {
                let batches = retained.of(peer);
                let mut batches = batches.lock();
                batches.allowance = allowance;
                let Some(incarnation) = batches.awaited() else {
                    continue;
                };
                used += batches.bytes();
                let stranded = batches.set_overdue(wait.is_overdue(cluster));
                (incarnation, batches.exceeds_allowance(), stranded)
            };
            waits.insert(peer, wait);
            handles
                .messenger
                .report_batches(stranded, InboxMessage::BatchStranded);
            if is_silent && overflows {
                cluster.end_grace_period(peer, incarnation, OVERFLOW).await;
            }
        }
        memory.set(used);
        tokio::time::sleep(POLL_INTERVAL).await;
        if waits.is_empty() && !has_batches {
            retained.changed.notified().await;
        }
    }
}

/// Lets the batches for a peer wait once it has missed a keep-alive. Returns whether it has any batches.
fn check_response(handles: &PublishHandles, peer: NodeId) -> bool {
    let silence = handles.cluster.silent_for(peer).unwrap_or_default();
    let limit = handles.cluster.timing().keep_alive_overdue;
    let batches = handles.messenger.retained.of(peer);
    let waiting = batches.lock().check_response(POLL_INTERVAL, silence, limit);
    handles
        .messenger
        .report_batches(waiting, InboxMessage::BatchWaiting);
    batches.lock().bytes() > 0
}
