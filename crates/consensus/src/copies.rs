//! The start of a node whose data may be a copy, and the other nodes' part in it.
//!
//! Such a node waits for every other one, however long that takes, and asks each how far it has
//! come. It keeps to the floors that follow from that ([`crate::generations::lower_bounds`]), and asks again
//! now and then, until it has come as far itself. From there on its data is like any other.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use warren_model::{FeatureLevel, NodeId, ShardId};
use warren_transport::Hello;

use crate::editions::RollbackStatus;
use crate::editions::floors::{RaftPosition, VoteLowerBounds};
use crate::log::{self, METADATA, RaftLog};
use crate::metadata::MetadataCore;
use crate::wire::{Members, Reply, Request};

/// Between two rounds of questions while the node waits for answers, and while it catches up.
const WAITING_POLL_INTERVAL: Duration = Duration::from_millis(50);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

impl MetadataCore {
    /// Ends when this node has all that it may have promised, or its data has turned out older.
    pub(crate) async fn catch_up_to_lower_bounds(&self) {
        let nodes = self.generations.awaited_peers();
        tracing::warn!(
            ?nodes,
            "this node's data may be a copy: it takes part once all other nodes have been heard"
        );
        loop {
            // The log may know more than what was applied before a loss of power.
            let own = self.members();
            self.generations
                .update_lower_bounds(|bounds| self.record_members(own, bounds));
            let peers: Vec<Hello> = self.links.lock().values().cloned().collect();
            join_all(peers.iter().map(|peer| self.request_positions(peer))).await;
            match self.generations.rollback_status() {
                RollbackStatus::RolledBack { .. } => return,
                RollbackStatus::Pending => tokio::time::sleep(WAITING_POLL_INTERVAL).await,
                RollbackStatus::Participating => match self.has_reached_lower_bounds().await {
                    Ok(true) => return self.generations.clear_lower_bounds(),
                    Ok(false) => tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await,
                    Err(error) => {
                        tracing::debug!(%error, "how far this node has come is not known");
                        tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
                    }
                },
            }
        }
    }

    async fn request_positions(&self, peer: &Hello) {
        if peer.level < FeatureLevel::RAFT_POSITIONS {
            // It cannot say, and this node must be able to upgrade before it.
            let record_empty =
                |bounds: &mut VoteLowerBounds| bounds.record_positions(&peer.name, Vec::new());
            return self.generations.update_lower_bounds(record_empty);
        }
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
        let is_other =
            |(node, name): &(NodeId, String)| *node != self.me() && *name != self.config.name;
        let others = members.names.into_iter().filter(is_other);
        let others = others.map(|(_, name)| name).collect();
        bounds.record_members(others, members.as_of.map(Into::into));
    }

    pub(crate) fn members(&self) -> Members {
        let metrics = self.raft.metrics();
        let membership = &metrics.borrow_watched().membership_config;
        let names = membership
            .nodes()
            .map(|(node, member)| (*node, member.name.clone()));
        Members {
            as_of: membership.log_id().map(Into::into),
            names: names.collect(),
        }
    }

    /// Whether it is so on the disk, in each group that this node has entries of or is to be in.
    async fn has_reached_lower_bounds(&self) -> io::Result<bool> {
        // Else the table may be too old to say which those are.
        if !self.lease.is_valid() {
            return Ok(false);
        }
        let placed: Vec<u64> = {
            let table = self.machine.table().read();
            let shards = table.placed_on(self.me());
            shards.map(|(shard, _)| log::group_of(shard)).collect()
        };
        for group in self.groups() {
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

    /// How far this node has come in the groups that it may be elected in.
    pub(crate) async fn raft_positions(&self) -> io::Result<Vec<(u64, RaftPosition)>> {
        let mut positions = Vec::new();
        if let RollbackStatus::RolledBack { .. } = self.generations.rollback_status() {
            return Ok(positions);
        }
        let store = self.generations.storage().log();
        let was_written = |group: &u64| store.bounds(*group).map_or(true, |log| log.last > 0);
        for group in self.groups().filter(was_written) {
            match self.log_of(group).and_then(|log| log.position()) {
                Ok(position) if position.last.is_some() && self.may_lead(group) => {
                    positions.push((group, position));
                }
                Err(error) if !self.is_damaged() => return Err(error),
                Ok(_) | Err(_) => {}
            }
            // Heartbeats share the thread.
            tokio::task::yield_now().await;
        }
        Ok(positions)
    }

    /// True as well of a group that does not run yet.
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

    /// What is damaged is lost, and this node is restored only when the others go on without it.
    fn is_damaged(&self) -> bool {
        self.generations.storage().corruption().is_some()
    }

    /// The numbers of all groups that there may be. A node that has started may not have applied
    /// the cluster's founding again yet, and have shards all the same.
    fn groups(&self) -> impl Iterator<Item = u64> + use<> {
        let cluster = self.machine.table().read().cluster();
        let shards = (0..cluster.map_or(u16::MAX, |(_, shards)| shards)).map(ShardId);
        std::iter::once(METADATA).chain(shards.map(log::group_of))
    }

    fn log_of(&self, group: u64) -> io::Result<RaftLog> {
        let store = self.generations.storage().log();
        RaftLog::open_read_only(store, group, Arc::clone(&self.heartbeat_acker))
    }
}
