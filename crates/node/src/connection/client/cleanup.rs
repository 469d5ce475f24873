//! Delays the redeclare of a queue or exchange that may be about to disappear with a failed node.
//!
//! A client whose node dies repeats its declarations on another node within milliseconds. Its old
//! auto-delete exchanges and queues still exist then, so redeclaring them would change nothing, and
//! they would be deleted between its next methods, when the node is marked down. Such a redeclare
//! therefore first asks the nodes on which the object depends whether they are serving. If one is
//! not, it waits until that node's objects have been deleted, and then creates a new object.
//!
//! Cost: one round trip to those nodes, in parallel. Other declares do not wait.

use super::Client;
use crate::cluster::Cluster;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::rpc::AdminRequest;
use crate::connection::ConnectionHandles;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_model::command::Destination;
use warren_model::{FeatureLevel, Incarnation, NodeId};
use warren_routing::Dependencies;
use warren_session::HostReply;

/// How long after a node is marked down the queues that lost their consumers may be deleted.
const AUTO_DELETE_DELAY: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A peer's failed check is forgotten if no other follows within this time.
const SUSPICION_LIFETIME: Duration = Duration::from_secs(60);

/// The peers that have failed their recent checks, with the times of the first and last failure.
///
/// A peer may stay up although this node cannot reach it. Remembering that keeps every further
/// redeclare from waiting in vain.
#[derive(Default)]
pub(crate) struct SuspectedPeers(Mutex<BTreeMap<(NodeId, Incarnation), (Instant, Instant)>>);

impl SuspectedPeers {
    /// Records a failed check, and returns for how long the peer's checks have been failing.
    fn record_failure(&self, peer: (NodeId, Incarnation), now: Instant) -> Duration {
        let mut all = self.0.lock();
        all.retain(|_, (_, last)| now.duration_since(*last) < SUSPICION_LIFETIME);
        let (first, last) = all.entry(peer).or_insert((now, now));
        *last = now;
        now.duration_since(*first)
    }
}

impl Client {
    pub(super) fn dependencies(&self, object: &Destination) -> Dependencies {
        dependencies(&self.handles.cluster, &self.vhost, object)
    }

    /// Replies to the session once no failure that has already happened can delete the object.
    pub(super) fn await_cleanup(&self, channel: u16, id: u64, object: Destination) {
        let (handles, inbox) = (self.handles.clone(), self.inbox.clone());
        let vhost = self.vhost.clone();
        tokio::spawn(async move {
            wait_for_cleanup(&handles, &vhost, &object).await;
            let reply = HostReply::Done;
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
        });
    }
}

/// Returns a time that exceeds an election plus the time to mark an unresponsive node down.
pub(super) fn mark_down_timeout(cluster: &Cluster) -> Duration {
    (cluster.settings().round_trip_max).scale_node_timer(Duration::from_secs(6))
}

fn dependencies(cluster: &Cluster, vhost: &str, object: &Destination) -> Dependencies {
    let table = cluster.metadata().table().read();
    table.dependencies(vhost, object, cluster.id())
}

/// Waits until each node on which the object depends is serving or has been cleaned up after.
pub(super) async fn wait_for_cleanup(
    handles: &ConnectionHandles,
    vhost: &str,
    object: &Destination,
) {
    let current = || dependencies(&handles.cluster, vhost, object);
    let waits = (current().nodes.into_iter()).map(|peer| wait_for_peer(handles, peer));
    if !join_all(waits).await.contains(&PeerState::Ended) {
        return;
    }
    let round_trip_max = handles.cluster.settings().round_trip_max;
    let until = Instant::now() + round_trip_max.scale_node_timer(AUTO_DELETE_DELAY);
    while current().on_consumers && Instant::now() < until {
        sleep(POLL_INTERVAL).await;
    }
}

/// The result of waiting for a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PeerState {
    Serving,
    /// Its incarnation has ended, which deleted its exclusive and in-memory queues.
    Ended,
    /// It does not serve, but has not been marked down in time.
    Unknown,
}

async fn wait_for_peer(handles: &ConnectionHandles, peer: NodeId) -> PeerState {
    let cluster = &handles.cluster;
    let running = || {
        let table = cluster.metadata().table().read();
        let record = table.node(peer).filter(|record| record.up);
        record.map(|record| record.incarnation)
    };
    let Some(incarnation) = running() else {
        return PeerState::Ended;
    };
    let (suspects, started) = (&handles.suspected_peers, Instant::now());
    loop {
        let is_serving = is_serving(cluster, peer, incarnation).await;
        if running() != Some(incarnation) {
            return PeerState::Ended;
        }
        if is_serving {
            suspects.0.lock().remove(&(peer, incarnation));
            return PeerState::Serving;
        }
        let failing = suspects.record_failure((peer, incarnation), Instant::now());
        if failing.max(started.elapsed()) >= mark_down_timeout(cluster) {
            return PeerState::Unknown;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Asks a peer whether this incarnation holds its lease and is not shutting down.
async fn is_serving(cluster: &Cluster, peer: NodeId, incarnation: Incarnation) -> bool {
    let links = cluster.transport().map(|transport| transport.links());
    let link = (links.into_iter().flatten()).find(|link| link.hello.node == peer);
    // A link to a later incarnation means that the peer has restarted.
    let Some(link) = link.filter(|link| link.hello.incarnation <= incarnation) else {
        return false;
    };
    let until = Instant::now() + REQUEST_TIMEOUT;
    if link.hello.level >= FeatureLevel::SERVING_CHECKS {
        let response = cluster.admin_request::<bool>(peer, &AdminRequest::IsServing, until);
        return response.await == Some(true);
    }
    // An older release shows only that it is alive.
    let response = cluster.admin_request::<IgnoredAny>(peer, &AdminRequest::Digest, until);
    response.await.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_accumulate_per_incarnation_and_are_forgotten() {
        let (suspects, start) = (SuspectedPeers::default(), Instant::now());
        let fail = |incarnation, seconds| {
            let now = start + Duration::from_secs(seconds);
            let failing = suspects.record_failure((NodeId(1), Incarnation(incarnation)), now);
            failing.as_secs()
        };
        let failing = [fail(1, 0), fail(1, 7), fail(2, 8), fail(1, 100)];
        assert_eq!(failing, [0, 7, 0, 0]);
    }
}
