//! The start of a node whose data may be a copy, and the other nodes' part in it.
//!
//! Such a node waits for every other one, however long that takes, and asks each how far it has
//! come. It keeps to the floors that follow from that ([`crate::editions::floors`]), and asks again
//! now and then, until it has come as far itself. From there on its data is like any other.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use warren_model::{Level, NodeId, ShardId};
use warren_transport::Hello;

use crate::editions::Standing;
use crate::editions::floors::{Floors, Reach};
use crate::log::{self, Log, METADATA};
use crate::metadata::Core;
use crate::wire::{Members, Reply, Request};

/// Between two rounds of questions while the node waits for answers, and while it catches up.
const ASK_SOON: Duration = Duration::from_millis(50);
const ASK_LATER: Duration = Duration::from_secs(1);
const ASK_DEADLINE: Duration = Duration::from_secs(5);

impl Core {
    /// Ends when this node has all that it may have promised, or its data has turned out older.
    pub(crate) async fn ask_for_floors(&self) {
        let nodes = self.editions.awaited();
        tracing::warn!(
            ?nodes,
            "this node's data may be a copy: it takes part once all other nodes have been heard"
        );
        loop {
            // The log may know more than what was applied before a loss of power.
            let own = self.members();
            self.editions
                .tell_floors(|floors| self.hear_of(own, floors));
            let peers: Vec<Hello> = self.links.lock().values().cloned().collect();
            join_all(peers.iter().map(|peer| self.ask_for_reaches(peer))).await;
            match self.editions.standing() {
                Standing::Older { .. } => return,
                Standing::Open => tokio::time::sleep(ASK_SOON).await,
                Standing::TakesPart => match self.has_reached_floors().await {
                    Ok(true) => return self.editions.drop_floors(),
                    Ok(false) => tokio::time::sleep(ASK_LATER).await,
                    Err(error) => {
                        tracing::debug!(%error, "how far this node has come is not known");
                        tokio::time::sleep(ASK_LATER).await;
                    }
                },
            }
        }
    }

    async fn ask_for_reaches(&self, peer: &Hello) {
        if peer.level < Level::REACHES {
            // It cannot say, and this node must be able to upgrade before it.
            let nothing = |floors: &mut Floors| floors.hear(&peer.name, Vec::new());
            return self.editions.tell_floors(nothing);
        }
        let reply = self.ask(peer.node, &Request::Reaches, ASK_DEADLINE).await;
        if let Some(Reply::Reaches(reaches, members)) = reply {
            self.editions.tell_floors(|floors| {
                floors.hear(&peer.name, reaches);
                self.hear_of(members, floors);
            });
        }
    }

    fn hear_of(&self, members: Members, floors: &mut Floors) {
        let is_other =
            |(node, name): &(NodeId, String)| *node != self.me() && *name != self.config.name;
        let others = members.names.into_iter().filter(is_other);
        let others = others.map(|(_, name)| name).collect();
        floors.hear_of(others, members.as_of.map(Into::into));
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
    async fn has_reached_floors(&self) -> io::Result<bool> {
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
            let Some(floor) = self.editions.floor(group) else {
                continue;
            };
            let log = self.log_of(group)?;
            let own = log.reach()?;
            if own.last.is_none() && !placed.contains(&group) {
                continue;
            }
            if !own.covers(floor) {
                return Ok(false);
            }
            log.sync().await?;
        }
        Ok(true)
    }

    /// How far this node has come in the groups that it may be elected in.
    pub(crate) async fn reaches(&self) -> io::Result<Vec<(u64, Reach)>> {
        let mut reaches = Vec::new();
        if let Standing::Older { .. } = self.editions.standing() {
            return Ok(reaches);
        }
        let store = self.editions.storage().log();
        let was_written = |group: &u64| store.bounds(*group).map_or(true, |log| log.last > 0);
        for group in self.groups().filter(was_written) {
            match self.log_of(group).and_then(|log| log.reach()) {
                Ok(reach) if reach.last.is_some() && self.may_lead(group) => {
                    reaches.push((group, reach));
                }
                Err(error) if !self.is_damaged() => return Err(error),
                Ok(_) | Err(_) => {}
            }
            // Heartbeats share the thread.
            tokio::task::yield_now().await;
        }
        Ok(reaches)
    }

    /// True as well of a group that does not run yet.
    fn may_lead(&self, group: u64) -> bool {
        self.editions.metrics(group).is_none_or(|metrics| {
            let now = metrics.borrow_watched();
            if now.running_state.is_err() && self.is_damaged() {
                return false;
            }
            let mut voters = now.membership_config.voter_ids().peekable();
            voters.peek().is_none() || voters.any(|voter| voter == self.me())
        })
    }

    /// What is damaged is lost, and this node is restored only when the others go on without it.
    fn is_damaged(&self) -> bool {
        self.editions.storage().damage().is_some()
    }

    /// The numbers of all groups that there may be. A node that has started may not have applied
    /// the cluster's founding again yet, and have shards all the same.
    fn groups(&self) -> impl Iterator<Item = u64> + use<> {
        let cluster = self.machine.table().read().cluster();
        let shards = (0..cluster.map_or(u16::MAX, |(_, shards)| shards)).map(ShardId);
        std::iter::once(METADATA).chain(shards.map(log::group_of))
    }

    fn log_of(&self, group: u64) -> io::Result<Log> {
        let store = self.editions.storage().log();
        Log::to_look_at(store, group, Arc::clone(&self.following))
    }
}
