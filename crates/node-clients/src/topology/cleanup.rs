//! Delays the redeclare of a queue or exchange that may be about to disappear with a failed node.
//!
//! A client whose node dies repeats its declarations on another node within milliseconds. Its old
//! auto-delete exchanges and queues still exist then, so redeclaring them would change nothing, and
//! they would be deleted between its next methods, when the node is marked down. Such a redeclare
//! therefore first asks the nodes on which the object depends whether they are serving. If one is
//! not, it waits until that node's objects have been deleted, and then creates a new object. The 405 for
//! an exclusive queue of another node waits likewise, because many clients treat it as fatal.
//!
//! That takes the node's grace period, unless the declare *takes over* one of the node's exclusive or
//! auto-delete queues. Its client has probably moved, so that one queue is deleted once the node is silent.
//!
//! Cost: one round trip to those nodes, in parallel. Other declares do not wait. A node that fails
//! the check is asked again periodically, until it serves or is marked down.

use crate::ConnectionHandles;
use crate::identity::ClientIdentity;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_model::command::Destination;
use warren_model::{Incarnation, NodeId, QueueId};
use warren_node_core::auth::permissions::Access;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_core::tasks;
use warren_routing::{Dependencies, Table};
use warren_session_host::HostReply;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The interval between the background checks of a suspected peer.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The peers that are failing their checks, with the time of the first failure.
///
/// A peer may stay up although this node cannot reach it. Remembering that keeps every further
/// redeclare from waiting needlessly. Each entry has one task, which removes it even if no redeclare
/// runs, so that the peer's next failure is waited for in full.
#[derive(Default)]
pub struct SuspectedPeers(Arc<Mutex<FirstFailures>>);

type FirstFailures = BTreeMap<(NodeId, Incarnation), Instant>;

impl SuspectedPeers {
    /// Records a failed check, and returns for how long the peer's checks have been failing. A new
    /// suspicion lasts until `resolved` completes.
    fn record_failure(
        &self,
        peer: (NodeId, Incarnation),
        resolved: impl Future<Output = ()> + Send + 'static,
    ) -> Duration {
        let mut all = self.0.lock();
        if let Some(first) = all.get(&peer) {
            return first.elapsed();
        }
        all.insert(peer, Instant::now());
        drop(all);
        let suspects = Arc::clone(&self.0);
        tasks::spawn(async move {
            resolved.await;
            suspects.lock().remove(&peer);
        });
        Duration::ZERO
    }
}

impl ClientIdentity {
    pub(super) fn dependencies(&self, object: &Destination) -> Dependencies {
        dependencies(&self.handles.cluster, self.vhost(), object)
    }

    /// Replies to the session once no failure that has already happened can delete the object.
    pub(crate) fn await_cleanup(&self, channel: u16, id: u64, object: Destination) {
        let (handles, inbox) = (self.handles.clone(), self.inbox.clone());
        let vhost = self.vhost().to_owned();
        // Attaching to an existing queue needs no permission to declare it.
        let may_take_over = matches!(&object, Destination::Queue(name) if self.may(Access::Configure, "queue", name).is_ok());
        tasks::spawn(async move {
            wait_for_cleanup(&handles, &vhost, &object, may_take_over).await;
            let reply = HostReply::Done;
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
        });
    }
}

fn dependencies(cluster: &Cluster, vhost: &str, object: &Destination) -> Dependencies {
    let table = cluster.metadata().table().read();
    table.dependencies(vhost, object, cluster.id())
}

/// Waits until each node on which the object depends is serving or has been cleaned up after.
async fn wait_for_cleanup(
    handles: &ConnectionHandles,
    vhost: &str,
    object: &Destination,
    may_take_over: bool,
) {
    let takeover = match object {
        Destination::Queue(name) if may_take_over => {
            let table = handles.cluster.metadata().table().read();
            let id = table.queue(vhost, name).map(|queue| queue.id);
            table.temporary_queue_node(vhost, name).zip(id)
        }
        Destination::Queue(_) | Destination::Exchange(_) => None,
    };
    let wait = |peer| {
        let wanted = takeover.filter(|(from, _)| *from == peer);
        wait_for_peer(handles, peer, wanted.map(|(_, queue)| queue))
    };
    let cluster = &handles.cluster;
    let waits = dependencies(cluster, vhost, object)
        .nodes
        .into_iter()
        .map(wait);
    if !join_all(waits).await.contains(&PeerState::Ended) {
        return;
    }
    let is_settled = |table: &Table| !table.dependencies(vhost, object, cluster.id()).on_consumers;
    let wait_max = cluster.timing().auto_delete_wait;
    cluster.metadata().wait_until(wait_max, is_settled).await;
}

/// The result of waiting for a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PeerState {
    Serving,
    /// The wanted queue is deleted, or the peer's incarnation has ended, which deleted all its exclusive
    /// and in-memory queues.
    Ended,
    /// It does not serve, but has not been marked silent in time.
    Unknown,
}

/// Waits for a peer, and takes the `wanted` queue over from it if it is silent.
async fn wait_for_peer(
    handles: &ConnectionHandles,
    peer: NodeId,
    wanted: Option<QueueId>,
) -> PeerState {
    let cluster = &handles.cluster;
    let Some(incarnation) = running_incarnation(cluster, peer) else {
        return PeerState::Ended;
    };
    let (suspects, started) = (&handles.suspected_peers, Instant::now());
    loop {
        let is_serving = is_serving(cluster, peer, incarnation).await;
        if running_incarnation(cluster, peer) != Some(incarnation) {
            return PeerState::Ended;
        }
        if is_serving {
            return PeerState::Serving;
        }
        let resolved = recheck(Arc::downgrade(cluster), peer, incarnation);
        let failing = suspects.record_failure((peer, incarnation), resolved);
        if cluster.is_in_grace_period(peer) {
            if let Some(queue) = wanted {
                cluster.take_over_queue(peer, queue).await;
                let table = cluster.metadata().table().read();
                if table.queue_by_id(queue).is_none() {
                    return PeerState::Ended;
                }
            }
        } else if failing.max(started.elapsed()) >= cluster.timing().mark_down_wait {
            return PeerState::Unknown;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks a suspected peer until it serves, its incarnation ends or this node stops.
async fn recheck(cluster: Weak<Cluster>, peer: NodeId, incarnation: Incarnation) {
    while let Some(cluster) = cluster.upgrade() {
        if cluster.local.is_stopping()
            || running_incarnation(&cluster, peer) != Some(incarnation)
            || is_serving(&cluster, peer, incarnation).await
        {
            return;
        }
        drop(cluster);
        sleep(RECHECK_INTERVAL).await;
    }
}

fn running_incarnation(cluster: &Cluster, peer: NodeId) -> Option<Incarnation> {
    cluster.metadata().table().read().live_incarnation(peer)
}

/// Asks a peer whether this incarnation holds its lease and is not shutting down. A peer that is
/// marked as lagging needs no lease, because it keeps its clients and queues without one.
async fn is_serving(cluster: &Cluster, peer: NodeId, incarnation: Incarnation) -> bool {
    let link = cluster
        .links()
        .into_iter()
        .find(|link| link.hello.node == peer);
    // A link to a later incarnation means that the peer has restarted.
    if link.is_none_or(|link| link.hello.incarnation > incarnation) {
        return false;
    }
    let until = Instant::now() + REQUEST_TIMEOUT;
    let is_lagging = cluster.metadata().table().read().is_lagging(peer);
    if is_lagging {
        let response = cluster.admin_request::<bool>(peer, &AdminRequest::IsStopping, until);
        return response.await == Some(false);
    }
    let response = cluster.admin_request::<bool>(peer, &AdminRequest::IsServing, until);
    response.await == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failures_accumulate_per_incarnation_until_the_peer_recovers() {
        let suspects = SuspectedPeers::default();
        let fail = |incarnation| {
            let recovered = sleep(Duration::from_secs(10));
            let failing = suspects.record_failure((NodeId(1), Incarnation(incarnation)), recovered);
            failing.as_secs()
        };
        assert_eq!(fail(1), 0);
        sleep(Duration::from_secs(7)).await;
        assert_eq!([fail(1), fail(2)], [7, 0]);
        sleep(Duration::from_secs(4)).await;
        assert_eq!([fail(1), fail(2)], [0, 4]);
    }
}
