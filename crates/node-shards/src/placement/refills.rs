//! Discards the damaged part of one local replica, so that its leader sends it again, or so that a
//! sole replica continues without it. Also extends a replica so that a damaged peer can do that. The
//! placer acts on request of the node's `recovery`, because it alone opens and closes replicas.
//!
//! Invariant: the conditions are checked after the replica has stopped, so it acknowledges nothing
//! that they do not cover.

use crate::placement::PlacementView;
use crate::worker::{MissingEntries, ReplayMode, ShardMessage, load_replica};
use std::io;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_storage::StorageError;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The data to discard or add.
#[derive(Debug)]
pub enum Refill {
    /// The log from the first of the `missing` entries that is not applied. Without a successor the
    /// replica only stops, so that another one can lead.
    Tail {
        missing: Vec<Range<u64>>,
        successor: Option<NodeId>,
    },
    /// The whole replica, which corrupt data keeps from running.
    Replica,
    /// Just these entries, if they keep the shard's only replica from opening.
    LostEntries(MissingEntries),
    /// Adds the entries by which this peer's damaged log is ahead.
    EntriesOf(NodeId),
}

impl PlacementView {
    /// Carries out a request if it still applies. The replica may be left detached.
    pub(super) async fn refill(&self, shard: ShardId, refill: Refill) -> io::Result<()> {
        match refill {
            Refill::Tail { missing, successor } => {
                self.discard_tail(shard, &missing, successor).await
            }
            Refill::Replica => self.discard_replica(shard).await,
            Refill::LostEntries(missing) => self.quarantine_entries(shard, missing).await,
            Refill::EntriesOf(peer) => self.adopt_entries(shard, peer).await,
        }
    }

    async fn adopt_entries(&self, shard: ShardId, peer: NodeId) -> io::Result<()> {
        let was_open = self.shards.is_open(shard);
        if let Some(report) = self.local_report(Some(shard)).replicas.remove(&shard.0) {
            self.inbox.adopting.lock().insert(shard, report);
        }
        let adopted = self.shards.adopt_entries(shard, peer).await;
        if was_open && !self.shards.is_open(shard) {
            self.workers.send_to_shard(shard, ShardMessage::Closed);
        }
        if let entries @ 1.. = adopted? {
            tracing::warn!(
                shard = shard.0,
                entries,
                %peer,
                "copied the last log entries of a damaged replica, so that it can be refilled from this one"
            );
        }
        Ok(())
    }

    async fn discard_tail(
        &self,
        shard: ShardId,
        missing: &[Range<u64>],
        successor: Option<NodeId>,
    ) -> io::Result<()> {
        let applied = self.shards.status(shard).and_then(|status| status.applied);
        if applied.is_some_and(|applied| missing.iter().all(|run| run.end <= applied + 1)) {
            return Ok(());
        }
        self.detach(shard).await;
        let Some(successor) = successor else {
            return Ok(());
        };
        let position = load_replica(&self.workers, shard).await;
        let position = position.map_err(io::Error::other)?;
        let discarded =
            self.shards
                .discard_damaged_tail(shard, position.as_deref(), missing, successor);
        if let Some(index) = discarded.await? {
            tracing::warn!(
                shard = shard.0,
                index,
                "no peer has the damaged log entry any more; discarded the log from there on, and catching up from the leader"
            );
        }
        Ok(())
    }

    async fn discard_replica(&self, shard: ShardId) -> io::Result<()> {
        if !self.corrupt_replicas().contains(&shard) {
            return Ok(());
        }
        self.detach(shard).await;
        let has_lost_vote = self.shards.stored_epoch(shard).is_err();
        let copies = self.intact_copies().await;
        let Some(leader) = copies.covering_leader(shard, has_lost_vote) else {
            return Ok(());
        };
        let delete_state = async {
            let (done, deleted) = oneshot::channel();
            self.workers
                .send_to_shard(shard, ShardMessage::DeleteReplica(done));
            self.workers.send_to_shard(shard, ShardMessage::Closed);
            deleted.await.unwrap_or(Err(StorageError::Closed))
        };
        if self
            .shards
            .discard_replica(shard, leader, delete_state)
            .await?
        {
            self.inbox.open_failures.clear(shard);
            tracing::warn!(
                shard = shard.0,
                "discarded a corrupt shard replica, because another node needs a resync too; refilling it from the leader"
            );
        }
        Ok(())
    }

    async fn quarantine_entries(&self, shard: ShardId, missing: MissingEntries) -> io::Result<()> {
        let (cluster, metadata) = (&*self.cluster, self.cluster.metadata());
        if !self.inbox.open_failures.has_damaged_entry(shard) || !metadata.may_route() {
            return Ok(());
        }
        let members = Vec::from_iter(metadata.table().read().nodes().map(|node| node.id));
        if !self.intact_copies().await.is_only_copy(shard, &members) {
            return Ok(());
        }
        // Check first, or clients would be disconnected for every replay that fails.
        let checked = self
            .workers
            .replay_without(shard, missing.clone(), ReplayMode::Check);
        checked.await?;
        let request = AdminRequest::EndSessions { shard: shard.0 };
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let end_sessions = |node| cluster.admin_request::<()>(node, &request, until);
        let ended = cluster.request_all_and(&members, end_sessions).await;
        if let Some(node) = ended.unresponsive.first() {
            return Err(io::Error::other(format!("node {node} does not respond")));
        }
        let stored = self
            .workers
            .replay_without(shard, missing, ReplayMode::Store);
        stored.await?;
        // Otherwise a repeated request would close the sessions again.
        self.inbox.open_failures.clear(shard);
        Ok(())
    }

    async fn detach(&self, shard: ShardId) {
        self.shards.detach(shard).await;
        self.workers.send_to_shard(shard, ShardMessage::Closed);
    }
}
