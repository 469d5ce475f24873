//! Startup of a node whose data may be a restored backup (`Config::may_be_restored`), and the
//! peers' side of that exchange.
//!
//! Such a node may have forgotten votes and acknowledged entries. It waits, without a timeout, for
//! every other node to report its Raft position in each group. The reports give it a lower bound
//! per group ([`VoteLowerBounds`]), below which it refuses candidates and leaders. It polls the
//! peers until its own vote and log have reached every bound, and then drops the bounds and runs
//! like any other node.
//!
//! A node that no connected peer saw stop suspects a snapshot, and waits only for the reports of
//! the missing voters. It uses the same request to learn who the members are by now.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::timeout;
use warren_model::ring::SHARDS_MAX;
use warren_model::{NodeId, ShardId};
use warren_transport::Hello;

use super::MetadataCore;
use crate::raft::LogId;
use crate::raft::log::{self, METADATA, RaftLog};
use crate::raft::messages::{Members, Reply, Request};
use crate::raft::position::RaftPosition;
use crate::recovery::RollbackStatus;
use crate::recovery::vote_bound::VoteLowerBounds;

/// Polling intervals: the first applies while reports are missing, the second while the node
/// catches up.
const WAITING_POLL_INTERVAL: Duration = Duration::from_millis(50);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Polling interval while voters are awaited. Nodes that start together have linked by then, so
/// they log no warning.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl MetadataCore {
    /// Polls the peers for their Raft positions until this node has reached all lower bounds or a
    /// rollback is detected.
    pub(crate) async fn catch_up_to_lower_bounds(&self) {
        let nodes = self.generations.awaited_peers();
        tracing::warn!(
            ?nodes,
            "this node's data may be a copy (restored backup?); waiting for all other nodes before participating in Raft"
        );
        loop {
            // After a power loss, the log may hold a newer membership than the applied state.
            let own = self.members();
            self.generations
                .update_lower_bounds(|bounds| self.record_members(own, bounds));
            let peers: Vec<Hello> = self.links.lock().values().cloned().collect();
            join_all(peers.iter().map(|peer| self.request_positions(peer))).await;
            match self.generations.rollback_status() {
                RollbackStatus::RolledBack { .. } => return,
                RollbackStatus::Pending => tokio::time::sleep(WAITING_POLL_INTERVAL).await,
                RollbackStatus::Participating => match self.has_reached_lower_bounds().await {
                    Ok(true) => return self.generations.clear_lower_bounds().await,
                    Ok(false) => tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await,
                    Err(error) => {
                        tracing::debug!(%error, "failed to read this node's Raft positions");
                        tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
                    }
                },
            }
        }
    }

    /// Logs the voters that the rollback check awaits, and keeps it from awaiting former members.
    /// Returns when the check has ended.
    pub(crate) async fn watch_awaited_voters(&self) {
        let (mut as_of, mut logged) = (None::<LogId>, Vec::new());
        let decided = || timeout(MEMBERS_POLL_INTERVAL, self.generations.wait_participating());
        while decided().await.is_err() {
            if self.generations.awaited_voters().is_empty() {
                continue;
            }
            as_of = as_of.max(self.members().as_of.map(Into::into));
            let peers: Vec<NodeId> = self.links.lock().keys().copied().collect();
            let request = Request::Positions;
            let ask = |peer| self.send_request(peer, &request, REQUEST_TIMEOUT);
            for reply in join_all(peers.into_iter().map(ask)).await {
                if let Some(Reply::Positions(_, members)) = reply
                    && members.as_of.map(LogId::from) > as_of
                {
                    as_of = members.as_of.map(Into::into);
                    self.generations.adopt_members(self.other_names(members));
                }
            }
            let awaited = self.generations.awaited_voters();
            if !awaited.is_empty() && awaited != logged {
                tracing::warn!(
                    nodes = awaited.join(","),
                    "no running peer saw this node stop, so its data may be an old snapshot; waiting for the nodes that can tell; start them, or an empty node with the name of a lost one"
                );
                logged = awaited;
            }
        }
    }

    async fn request_positions(&self, peer: &Hello) {
        let reply = self
            .send_request(peer.node, &Request::Positions, REQUEST_TIMEOUT)
            .await;
        if let Some(Reply::Positions(positions, members)) = reply {
            self.generations.update_lower_bounds(|bounds| {
                bounds.record_positions(&peer.name, positions);
                self.record_members(members, bounds);
            });
        }
    }

    fn record_members(&self, members: Members, bounds: &mut VoteLowerBounds) {
        let as_of = members.as_of.map(Into::into);
        bounds.record_members(self.other_names(members), as_of);
    }

    fn other_names(&self, members: Members) -> BTreeSet<String> {
        let is_other =
            |(node, name): &(NodeId, String)| *node != self.me() && *name != self.config.name;
        let others = members.names.into_iter().filter(is_other);
        others.map(|(_, name)| name).collect()
    }

    pub(crate) fn members(&self) -> Members {
        let metrics = self.raft.metrics();
        let membership = metrics.borrow_watched().membership_config.clone();
        let table = self.machine.table().read();
        // The first node may have been renamed while it was alone.
        let names = membership.nodes().map(|(node, member)| {
            let name = table
                .node(*node)
                .map_or(&member.name, |record| &record.name);
            (*node, name.clone())
        });
        Members {
            as_of: membership.log_id().map(Into::into),
            names: names.collect(),
        }
    }

    /// Whether this node has durably reached the lower bound of every group for which it has
    /// entries or is assigned a replica.
    async fn has_reached_lower_bounds(&self) -> io::Result<bool> {
        // Without a lease, the table may be too stale to list those groups.
        if !self.lease.is_valid() {
            return Ok(false);
        }
        let placed: Vec<u64> = {
            let table = self.machine.table().read();
            let shards = table.placed_on(self.me());
            shards.map(|(shard, _)| log::group_of(shard)).collect()
        };
        for group in Self::groups() {
            let Some(bound) = self.generations.lower_bound(group) else {
                continue;
            };
            let log = self.log_of(group)?;
            let own = log.position()?;
            if own.last.is_none() && !placed.contains(&group) {
                continue;
            }
            if !own.covers(bound) {
                return Ok(false);
            }
            log.sync().await?;
        }
        Ok(true)
    }

    /// Returns this node's Raft position in each group in which it could be elected.
    pub(crate) async fn raft_positions(&self) -> io::Result<Vec<(u64, RaftPosition)>> {
        let mut positions = Vec::new();
        if let RollbackStatus::RolledBack { .. } = self.generations.rollback_status() {
            return Ok(positions);
        }
        let store = self.generations.storage().log();
        let was_written = |group: &u64| store.bounds(*group).map_or(true, |log| log.last > 0);
        for group in Self::groups().filter(was_written) {
            match self.log_of(group).and_then(|log| log.intact_position()) {
                Ok(position) if position.last.is_some() && self.may_lead(group) => {
                    positions.push((group, position));
                }
                Err(error) if !self.is_damaged() => return Err(error),
                Ok(_) | Err(_) => {}
            }
            // Yield so that heartbeats on this thread are not delayed.
            tokio::task::yield_now().await;
        }
        Ok(positions)
    }

    /// Whether this node could be elected in `group`. Also true if the group is not running yet.
    fn may_lead(&self, group: u64) -> bool {
        self.generations.metrics(group).is_none_or(|metrics| {
            let latest = metrics.borrow_watched();
            if latest.running_state.is_err() && self.is_damaged() {
                return false;
            }
            let mut voters = latest.membership_config.voter_ids().peekable();
            voters.peek().is_none() || voters.any(|voter| voter == self.me())
        })
    }

    /// Whether the storage is corrupt. Corrupt data counts as lost, and this node is resynced only
    /// once the others can proceed without it.
    fn is_damaged(&self) -> bool {
        self.generations.storage().corruption().is_some()
    }

    /// Returns the log numbers of all groups that may exist. Just after a start, a node can have
    /// shard logs before it has reapplied the entry that adds those shards.
    fn groups() -> impl Iterator<Item = u64> {
        let shards = (0..SHARDS_MAX).map(ShardId);
        std::iter::once(METADATA).chain(shards.map(log::group_of))
    }

    fn log_of(&self, group: u64) -> io::Result<RaftLog> {
        let store = self.generations.storage().log();
        RaftLog::open_read_only(
            store,
            group,
            Arc::clone(&self.heartbeat_acker),
            self.config.blocking,
        )
    }
}
