//! The operations on a shard that has lost a majority of its replicas for good: recovering it from a
//! survivor, and retiring it.
//!
//! Both may destroy messages, so both first ask all reachable nodes, and proceed only if the
//! [status model](warren_node_shards::placement::status) shows the shard as lost throughout [`LOST_FOR`].

use super::Node;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{LogPosition, ProposeError};
use warren_model::ring::{RecoveryEpoch, RingCommand};
use warren_model::{Command, NodeId, Refusal, ShardId};
use warren_node_core::audit::Actor;
use warren_node_core::cluster::directory::leaders;
use warren_node_shards::placement::status::loss::{NotLost, Remains};
use warren_node_shards::placement::status::shard::ShardHealth;

/// How long a shard must stay lost. The reports of one survey are not simultaneous, and an election
/// takes less than this.
const LOST_FOR: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(5);

/// The plan for recovering a lost shard, including the possible data loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveryPlan {
    /// The shard.
    pub shard: ShardId,
    /// The node with the most up-to-date replica, from which the shard continues.
    pub survivor: NodeId,
    /// The last entry of that replica. Any later entries are lost.
    pub log_end: LogPosition,
    /// Whether the survivor is certain to have every confirmed message.
    pub is_complete: bool,
    /// The voters that have no intact replica.
    pub lost_voters: Vec<NodeId>,
    /// The other survivors, whose replicas are replaced.
    pub superseded: Vec<NodeId>,
    epoch: RecoveryEpoch,
}

/// Why a shard was not recovered or retired.
#[derive(Debug, thiserror::Error)]
pub enum LostShardError {
    /// The shard does not exist, or is retired.
    #[error("no shard '{}'; `warrenctl ring show` lists the shards", .0.0)]
    NoSuchShard(ShardId),
    /// The shard is not known to be lost.
    #[error("shard {} {explanation}", shard.0)]
    NotLost {
        /// The shard.
        shard: ShardId,
        /// The obstacle.
        reason: NotLost,
        /// The obstacle with the names of its nodes, and the remedy.
        explanation: String,
    },
    /// No replica remains.
    #[error("shard {} has no surviving replica; `warrenctl ring retire` replaces it", .0.0)]
    NoSurvivor(ShardId),
    /// The routing table refused the change.
    #[error("{}", .0.text)]
    Refused(Refusal),
    /// The metadata group has no quorum. The change may still take effect if it was proposed.
    #[error(transparent)]
    Unavailable(#[from] ProposeError),
}

impl From<Refusal> for LostShardError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl Node {
    /// Returns the plan that [`Node::recover_shard`] would follow now, and changes nothing.
    ///
    /// # Errors
    /// Fails unless the shard is lost and has a surviving replica.
    pub async fn plan_shard_recovery(
        &self,
        shard: ShardId,
    ) -> Result<RecoveryPlan, LostShardError> {
        self.plan_recovery(shard, Duration::ZERO).await
    }

    /// Restarts a lost shard from its most up-to-date replica, and keeps its queues. Returns once
    /// the decision is recorded. The shard then elects that replica and restores its replica count.
    ///
    /// # Errors
    /// Fails unless the shard is lost and has a surviving replica.
    pub async fn recover_shard(
        &self,
        actor: &Actor,
        shard: ShardId,
    ) -> Result<RecoveryPlan, LostShardError> {
        let plan = self.plan_recovery(shard, LOST_FOR).await?;
        let command = RingCommand::BeginRecovery {
            shard,
            epoch: plan.epoch,
            survivor: plan.survivor,
        };
        self.change_ring(actor, command).await?;
        Ok(plan)
    }

    /// Replaces a lost shard by a new one, and deletes its queues.
    ///
    /// # Errors
    /// Fails unless the shard is lost, or its only replica is on a node that is marked down.
    pub async fn retire_shard(&self, actor: &Actor, shard: ShardId) -> Result<(), LostShardError> {
        // A shard with one replica has no redundancy that a returning node could restore, so the
        // operator's word is enough.
        let accepts = |loss: &Result<Remains, NotLost>| {
            matches!(loss, Ok(_) | Err(NotLost::SoleReplicaDown(_)))
        };
        self.await_loss(shard, LOST_FOR, accepts).await?;
        self.change_ring(actor, RingCommand::Retire(shard)).await
    }

    /// Makes the leader directory ignore leaders that a recovery has superseded. Called before this
    /// node reports the table's changes as applied.
    pub(super) fn follow_recoveries(&self) {
        let recoveries: Vec<_> = self.metadata().table().read().recoveries().collect();
        for (shard, recovery) in recoveries {
            leaders::enter_epoch(&self.messenger, shard, recovery.epoch);
        }
    }

    async fn plan_recovery(
        &self,
        shard: ShardId,
        lost_for: Duration,
    ) -> Result<RecoveryPlan, LostShardError> {
        // Read first, so that a recovery during the check makes the routing table refuse this one.
        let epoch = self.metadata().table().read().recovery(shard).epoch.next();
        let health = self.await_loss(shard, lost_for, Result::is_ok).await?;
        let remains = health.loss.map_err(|reason| self.not_lost(shard, reason))?;
        let Some((&(survivor, log_end), others)) = remains.survivors.split_first() else {
            return Err(LostShardError::NoSurvivor(shard));
        };
        let voters = health.replicas.iter().filter(|replica| replica.is_voter);
        let is_lost = |node: &NodeId| remains.survivors.iter().all(|(other, _)| other != node);
        Ok(RecoveryPlan {
            shard,
            survivor,
            log_end,
            is_complete: remains.is_complete,
            lost_voters: voters.map(|voter| voter.node).filter(is_lost).collect(),
            superseded: others.iter().map(|(node, _)| *node).collect(),
            epoch,
        })
    }

    /// Surveys a shard until `accepts` has held for `lost_for`, and returns the last result.
    async fn await_loss(
        &self,
        shard: ShardId,
        lost_for: Duration,
        accepts: impl Fn(&Result<Remains, NotLost>) -> bool,
    ) -> Result<ShardHealth, LostShardError> {
        self.metadata().barrier(BARRIER_TIMEOUT).await?;
        // This covers an election, and the time until a node that has just failed is marked silent.
        let until = Instant::now() + self.cluster.timing().mark_down_wait;
        let mut lost_since = None;
        loop {
            let health = self.placement.survey_shard(shard).await;
            let health = health.ok_or(LostShardError::NoSuchShard(shard))?;
            if accepts(&health.loss) {
                if lost_since.get_or_insert_with(Instant::now).elapsed() >= lost_for {
                    return Ok(health);
                }
            } else if let Err(reason) = health.loss {
                let may_settle = matches!(reason, NotLost::CanElect | NotLost::Unreported(_));
                if !may_settle || Instant::now() >= until {
                    return Err(self.not_lost(shard, reason));
                }
                lost_since = None;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn not_lost(&self, shard: ShardId, reason: NotLost) -> LostShardError {
        let table = self.metadata().table().read();
        let names = |nodes: &[NodeId]| {
            let mut names: Vec<String> = nodes.iter().map(|id| table.name_or_id(*id)).collect();
            names.sort_unstable();
            names.join(", ")
        };
        let down = |nodes: &[NodeId]| {
            format!(
                "may have intact replicas on nodes that are down ({}); start them, or replace or forget them if their data is lost",
                names(nodes)
            )
        };
        let explanation = match &reason {
            NotLost::HasLeader(leader) => format!(
                "has a leader, on {}; only a shard that has lost a majority of its replicas can be recovered or retired",
                names(&[*leader])
            ),
            NotLost::CanElect => {
                "has enough replicas to elect a leader; if it does not, read the logs of their nodes".to_owned()
            }
            NotLost::Unreported(nodes) => format!(
                "may have replicas on nodes that are starting or unreachable from {} ({}); retry later or on another node",
                self.name(),
                names(nodes)
            ),
            NotLost::Down(nodes) => down(nodes),
            NotLost::SoleReplicaDown(node) => down(&[*node]),
            NotLost::Failed(nodes) => format!(
                "has replicas that have stopped but may be intact (on {}); restart or replace those nodes",
                names(nodes)
            ),
            NotLost::RolledBack(nodes) => format!(
                "may have its newest messages on nodes whose data was rolled back ({}); follow `warrenctl doctor`, or replace those nodes to give up their data",
                names(nodes)
            ),
        };
        LostShardError::NotLost {
            shard,
            reason,
            explanation,
        }
    }

    async fn change_ring(&self, actor: &Actor, command: RingCommand) -> Result<(), LostShardError> {
        let command = Command::Ring(Box::new(command));
        self.admin().commit_change(actor, command).await
    }
}
