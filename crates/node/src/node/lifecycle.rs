//! Ends a node's incarnation: at shutdown, or when the cluster has marked the node down.

use super::Node;
use crate::recovery::fence::FenceCause;
use crate::recovery::{RecoveryAction, fence};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{RwLockWriteGuard, oneshot};
use tokio::time::Instant;
use warren_model::{Command, Incarnation};
use warren_node_clients::CLOSE_TIMEOUT;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::messaging::CUT_OFF_REASON;
use warren_node_core::events::Report;
use warren_node_core::local::store_incarnation;
use warren_node_core::tasks::SpawnBoxed as _;
use warren_node_shards::placement::hand_over::transfer_all_shards;
use warren_node_shards::worker::WorkerMessage;
use warren_queue::discard::DiscardReason;
use warren_routing::Table;
use warren_storage::StorageError;
use warren_transport::MemberClaim;

/// How long a shutdown or reset waits for sessions to end. It outlasts a client that ignores the close.
const SHUTDOWN_TIMEOUT: Duration = CLOSE_TIMEOUT.saturating_add(Duration::from_millis(500));
/// How long a shutdown waits for its last events.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Shuts down gracefully: hands over shard leadership, closes client connections and syncs
    /// storage.
    pub fn shutdown(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        self.unboxed_shutdown().boxed()
    }

    async fn unboxed_shutdown(self: &Arc<Self>) {
        self.health.announce_stop();
        // Links need the queues and the lease to finish their confirms.
        self.admin.links.shutdown().await;
        self.cluster.local.begin_shutdown();
        self.placement.inbox.wake();
        self.follow_limits();
        self.placement.drain_before_stop().await;
        transfer_all_shards(&self.placement).await;
        self.messenger.broadcast_to_sessions(|| {
            InboxMessage::Close("broker forced connection closure with reason 'shutdown'".into())
        });
        self.wait_for_sessions().await;
        let _no_deletions = self.publish_last_events().await;
        // This also marks the node down in the routing table.
        self.metadata().shutdown().await;
        self.shards.shutdown().await;
        if let Some(transport) = self.cluster.transport() {
            transport.shutdown().await;
        }
        if let Err(error) = self.storage.close() {
            tracing::error!(%error, "failed to close storage cleanly");
        }
        tracing::info!(node = %self.id(), "node stopped");
    }

    /// Fences this node because a forced recovery has replaced its cluster by that of `peer`.
    pub(super) fn on_superseded(self: Arc<Self>, peer: &str) {
        self.raise_fence(FenceCause::Superseded { peer });
    }

    /// Fences this node if its cluster was bootstrapped by mistake, by nodes that should have
    /// replaced members of the cluster of `peer`.
    ///
    /// A peer without a quorum may be the remnant of a cluster that was rebuilt on purpose, and a
    /// forgotten node may have been kept on purpose. Such claims stop only a node that no other has
    /// ever joined.
    pub(super) fn on_claimed(self: Arc<Self>, peer: &str, claim: &MemberClaim) {
        let members = self.metadata().status().members;
        let are_all_claimed = {
            let table = self.metadata().table().read();
            let mut records = members.iter().map(|member| table.node(member.node));
            !members.is_empty()
                && records.all(|record| record.is_some_and(|r| claim.includes(&r.name, &r.address)))
        };
        if claim.is_current && are_all_claimed || self.metadata().has_always_been_alone() {
            self.raise_fence(FenceCause::SecondCluster { peer });
        }
    }

    /// Sets and persists the fence. The restart closes the client connections and ends any lease.
    fn raise_fence(self: Arc<Self>, cause: FenceCause<'_>) {
        let Some(reason) = self.fence.raise(cause) else {
            return;
        };
        if let Some(transport) = self.cluster.transport() {
            for linked in self.cluster.linked_peers() {
                transport.close_link(linked, "the node is fenced");
            }
        }
        let (node, scope) = (self.clone(), cause.scope(self.config()));
        self.cluster.local.spawn_blocking(move || {
            match fence::store(&*node.storage, Some(reason), scope) {
                Ok(()) => drop(node.recovery_action.set(RecoveryAction::Restart)),
                Err(error) => tracing::error!(%error, "failed to persist the fence; empty the data directory before this node restarts"),
            }
        });
    }

    /// Publishes the events about the closed connections and their exclusive queues.
    /// The returned guard prevents further deletions of such queues, whose events would be lost.
    async fn publish_last_events(&self) -> Option<RwLockWriteGuard<'_, ()>> {
        if !self.events().is_wanted() {
            return None;
        }
        let deletions = self.connections.exclusive_deletions.write();
        let guard = tokio::time::timeout(FLUSH_TIMEOUT, deletions).await.ok();
        // The barrier follows all other changes. Without a quorum, they have no events to wait for.
        if self.metadata().may_route() {
            let _ = self
                .metadata()
                .propose(Command::Barrier, FLUSH_TIMEOUT)
                .await;
            self.events().flush(FLUSH_TIMEOUT).await;
        }
        guard
    }

    pub(super) fn name_members_in_log(&self, table: &Table) {
        for member in table.nodes() {
            self.cluster.local.name_in_log(member.id, &member.name);
        }
    }

    pub(super) fn on_members_changed(self: &Arc<Self>) {
        if let Some(roster) = self.access.roster.get() {
            self.access.audit_membership(roster);
        }
        let table = self.metadata().table().read();
        self.name_members_in_log(&table);
        self.counters
            .routing
            .ages
            .lock()
            .follow_members(&table, tokio::time::Instant::now());
        let endings = self.incarnations.lock().update(table.nodes());
        self.messenger.follow_incarnations(&table);
        let lost = self.messenger.retained.take_lost_messages();
        self.counters.count_discarded(DiscardReason::NodeLost, lost);
        self.detach_silent_peers(&table);
        drop(table);
        for (node, ended) in endings {
            if node != self.id() {
                self.workers
                    .broadcast(|| WorkerMessage::PeerGone(node, Some(ended)));
            }
        }
        self.events().report(Report::MembersChanged);
        self.placement.inbox.wake();
        self.messenger
            .broadcast_to_sessions(|| InboxMessage::MembersChanged);
        if self.metadata().is_marked_down()
            && !self.is_stopping()
            && !self.messenger.resetting.swap(true, Ordering::AcqRel)
        {
            self.cluster.local.runtime.spawn_boxed(self.clone().reset());
        }
    }

    /// Requeues the messages of consumers on the peers that are silent and have no link. They reattach
    /// over the next link. The consumers of a linked peer still work, like those of a lagging one.
    pub(super) fn detach_silent_peers(&self, table: &Table) {
        // The lock orders the message before any request on a new link.
        let linked = self.cluster.linked_peers.read();
        for peer in table.nodes().filter(|record| record.is_silent) {
            if peer.id != self.id() && !linked.contains(&peer.id) {
                self.workers
                    .broadcast(|| WorkerMessage::PeerSilent(peer.id));
            }
        }
    }

    /// Starts a new incarnation after the cluster marked this node down while it was unreachable.
    /// All sessions and in-memory queues of the old incarnation are discarded.
    async fn reset(self: Arc<Self>) {
        tracing::warn!(node = %self.id(), "this node was marked down while unreachable; closing its connections and rejoining as a new incarnation");
        self.messenger
            .broadcast_to_sessions(|| InboxMessage::Close(CUT_OFF_REASON.into()));
        self.wait_for_sessions().await;
        self.workers
            .broadcast(|| WorkerMessage::Reset(self.cluster.incarnation()));
        // The routing table may record a later incarnation, if this node's data was rolled back and
        // no peer was available to detect it.
        let recorded = {
            let table = self.metadata().table().read();
            table.node(self.id()).map(|record| record.incarnation)
        };
        let next = Incarnation(
            self.cluster
                .incarnation()
                .max(recorded.unwrap_or(Incarnation(0)))
                .0
                + 1,
        );
        // The node may have been marked down because its disk hangs.
        let ((done, stored), storage) = (oneshot::channel(), self.storage.clone());
        let store = move || drop(done.send(store_incarnation(&*storage, next)));
        self.cluster.local.spawn_blocking(store);
        match stored.await.unwrap_or(Err(StorageError::Closed)) {
            Ok(()) => {
                self.cluster.local.set_incarnation(next);
                self.metadata().renew_incarnation(next);
            }
            Err(error) => {
                tracing::error!(%error, "failed to persist the new incarnation; node stays down; fix the disk and restart")
            }
        }
        self.messenger.resetting.store(false, Ordering::Release);
    }

    async fn wait_for_sessions(&self) {
        let until = Instant::now() + SHUTDOWN_TIMEOUT;
        while self.session_count() > 0 && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
