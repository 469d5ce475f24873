//! The random operator, which performs one random [`Operation`] after another while clients work
//! and faults strike.
//!
//! It follows the manual, and calls the same guards as the HTTP API. It checks these invariants:
//!
//! - `operations-finish`: every operation completes once the faults have ended.
//! - `guards`: a destructive command is refused while the data that it would destroy is intact.
//! - `strays-refused`: a node that the operator starts with a wrong identity displaces no member.
//! - `advice`: the recommended recovery loses no more than another.

mod advice;
mod disasters;
mod inspection;
mod membership;
mod mistakes;
mod ring;
mod scattered_damage;

pub(crate) use advice::ADVICE;
pub(crate) use disasters::GUARDS;
pub(crate) use mistakes::STRAYS_REFUSED;
pub(crate) use scattered_damage::{DAMAGE_HEALS, SCRUB_INTERVAL};

use crate::cluster::Cluster;
use crate::cluster::node_task::run_on_within;
use crate::coverage::Subject;
use crate::faults::{Fault, FaultKind};
use crate::options::{Options, node_name, pick};
use crate::oracle::{Oracle, Phase};
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_model::FeatureLevel;
use warren_node::Node;

/// The operator's name in the timeline.
const HOST: &str = "admin";
/// The invariant that every operation completes.
pub(crate) const OPERATIONS_FINISH: &str = "operations-finish";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time without a fault within which each step of an operation must complete.
const STEP_TIMEOUT: Duration = Duration::from_secs(40);
/// The timeout of one command, as for the HTTP API.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);

/// A procedure from the manual, or a fault that needs a healthy cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Operation {
    /// Adds an empty node, or a forgotten one with its old data.
    Join,
    /// Starts a drain. In half of the cases it also waits for it, and revives the node.
    Drain,
    /// Revives a drained node.
    Revive,
    /// Drains, stops and forgets a node.
    Remove,
    /// Forgets a node that has died.
    ForgetDead,
    /// Replaces a node by an empty one.
    Replace,
    /// Corrupts a node's log, removes part of its state store, or restores a backup of its disk.
    Damage,
    /// Restarts a node, on the newest release.
    Restart,
    /// Restarts a node with a new address.
    ChangeAddress,
    /// Restarts a node in another zone.
    ChangeZone,
    /// Changes the default replica count.
    SetReplicas,
    /// Pins a shard's leader, or removes its pin.
    Pin,
    /// Adds one or two shards.
    AddShards,
    /// Transfers a shard's leadership.
    TransferLeader,
    /// Tries to retire or recover an intact shard, or to force a new cluster beside a running one.
    Misuse,
    /// Loses a majority of a shard's disks, and recovers or retires it.
    LoseShard,
    /// Loses all nodes but one, and forces a new cluster.
    ForceNewCluster,
    /// Damages different log entries and chunks on all nodes, and waits for their repair.
    ScatterDamage,
    /// Starts a member's disk under a new name.
    Rename,
    /// Starts two members on each other's disks.
    SwapVolumes,
    /// Runs copies of some members beside the cluster, and restarts an original meanwhile.
    Clone,
    /// Restarts a member with a wrong peer list.
    WrongPeers,
    /// Adds a node that is configured for another cluster.
    WrongClusterName,
    /// Starts all nodes but one on older snapshots, and then on their current disks.
    StaleVolumes,
    /// Starts all nodes but one on older snapshots, and forces a new cluster from all disks.
    LoseVolumes,
}

impl Operation {
    /// All operations.
    pub const ALL: [Self; 25] = [
        Self::Join,
        Self::Drain,
        Self::Revive,
        Self::Remove,
        Self::ForgetDead,
        Self::Replace,
        Self::Damage,
        Self::Restart,
        Self::ChangeAddress,
        Self::ChangeZone,
        Self::SetReplicas,
        Self::Pin,
        Self::AddShards,
        Self::TransferLeader,
        Self::Misuse,
        Self::LoseShard,
        Self::ForceNewCluster,
        Self::ScatterDamage,
        Self::Rename,
        Self::SwapVolumes,
        Self::Clone,
        Self::WrongPeers,
        Self::WrongClusterName,
        Self::StaleVolumes,
        Self::LoseVolumes,
    ];

    /// Returns the name used in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Join => "join",
            Self::Drain => "drain",
            Self::Revive => "revive",
            Self::Remove => "remove",
            Self::ForgetDead => "forget-dead",
            Self::Replace => "replace",
            Self::Damage => "damage",
            Self::Restart => "restart",
            Self::ChangeAddress => "change-address",
            Self::ChangeZone => "change-zone",
            Self::SetReplicas => "set-replicas",
            Self::Pin => "pin",
            Self::AddShards => "add-shards",
            Self::TransferLeader => "transfer-leader",
            Self::Misuse => "misuse",
            Self::LoseShard => "lose-shard",
            Self::ForceNewCluster => "force-new-cluster",
            Self::ScatterDamage => "scatter-damage",
            Self::Rename => "rename",
            Self::SwapVolumes => "swap-volumes",
            Self::Clone => "clone",
            Self::WrongPeers => "wrong-peers",
            Self::WrongClusterName => "wrong-cluster-name",
            Self::StaleVolumes => "stale-volumes",
            Self::LoseVolumes => "lose-volumes",
        }
    }

    /// Returns the faults with which the operation may destroy one node's data.
    pub(crate) fn destructive_faults(self) -> &'static [FaultKind] {
        use FaultKind::{Corruption, LostState, OlderDisk, Wipe};
        if self == Self::Damage {
            &[Corruption, OlderDisk, LostState, LostState, LostState]
        } else if self == Self::Replace {
            &[Wipe]
        } else {
            &[]
        }
    }

    /// Returns whether the operation may lose confirmed messages.
    pub(crate) fn is_lossy(self) -> bool {
        matches!(
            self,
            Self::LoseShard | Self::ForceNewCluster | Self::LoseVolumes
        )
    }
}

/// The parameters of a run's operator.
#[derive(Clone, Debug)]
pub(crate) struct OperatorPlan {
    /// The number of hosts, including those that may join.
    pub(crate) hosts: usize,
    /// The operations from which the operator picks.
    pub(crate) operations: Vec<Operation>,
    /// The operation with which the operator begins, so that every seed reaches it.
    pub(crate) first: Option<Operation>,
    /// Whether the nodes of a lost shard keep their disks, and return after its recovery.
    pub(crate) lost_nodes_return: bool,
    /// The probability that the operator lets a change complete before it starts the next.
    pub(crate) wait_probability: f64,
    /// Faults that wait, from their start time, for a replica's membership to change.
    pub(crate) triggered_faults: Vec<Fault>,
}

/// The state of the operator.
struct Operator {
    cluster: Cluster,
    oracle: Oracle,
    rng: StdRng,
    plan: OperatorPlan,
}

/// Operates the cluster for the run's working time, and then leaves every member undrained and on
/// the newest release.
pub(crate) async fn run(options: Options, cluster: Cluster, oracle: Oracle) {
    let Some(plan) = options.operator.clone() else {
        return;
    };
    let mut operator = Operator {
        cluster,
        oracle,
        rng: options.draws().stream("operator's choices"),
        plan,
    };
    while operator.oracle.phase() < Phase::Working {
        sleep(POLL_INTERVAL).await;
    }
    let end = operator.oracle.now() + options.work;
    // The cluster first gets data that it could lose.
    sleep(operator.pause(1000..5000)).await;
    while operator.oracle.now() < end {
        let operation = operator.next_operation();
        if operator.perform(operation).await.is_none() {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        operator.oracle.state().performed.push(operation);
        operator.oracle.cover(Subject::Operation(operation));
        if operator.rng.random_bool(operator.plan.wait_probability) {
            operator.await_ready().await;
        }
        sleep(operator.pause(0..1000)).await;
    }
    operator.finish().await;
    operator.cluster.finish_operating();
}

impl Operator {
    /// Picks the next operation. A small cluster tends to grow, because most operations need peers.
    fn next_operation(&mut self) -> Operation {
        if let Some(first) = self.plan.first.take() {
            return first;
        }
        let is_small = self.cluster.members().len() < 3;
        if self.plan.operations.is_empty() || (is_small && self.rng.random_bool(0.3)) {
            return Operation::Join;
        }
        *pick(&mut self.rng, &self.plan.operations)
    }

    /// Performs an operation. Returns `None` if it does not apply to the cluster, or was refused.
    async fn perform(&mut self, operation: Operation) -> Option<()> {
        // The first node has been in the most memberships, so it is picked more often.
        let node = match self.rng.random_bool(0.25) {
            true => *self.cluster.members().first()?,
            false => self.any_member(),
        };
        match operation {
            Operation::Join => self.join().await,
            Operation::Drain if self.rng.random() => self.drain_and_revive(node).await,
            Operation::Drain => self.drain(node).await,
            Operation::Revive => {
                let drained = self.drained_members();
                self.revive(*drained.first()?).await
            }
            Operation::Remove => self.remove(node).await,
            Operation::ForgetDead => self.forget_dead(node).await,
            Operation::Replace => self.replace(node).await,
            Operation::Damage => self.damage(node).await,
            Operation::Restart => self.restart(node, "restarts").await,
            Operation::ChangeAddress => {
                self.cluster.roster().change_address(node);
                // A possible copy that lists no current address of a peer counts as a rehearsal.
                if self.cluster.awaits_all() {
                    self.cluster.roster().prepare_join(node);
                }
                self.restart(node, "changes the address of").await
            }
            Operation::ChangeZone => self.change_zone(node).await,
            Operation::SetReplicas => self.set_replicas().await,
            Operation::Pin => self.pin(node).await,
            Operation::AddShards => self.add_shards().await,
            Operation::TransferLeader => self.transfer_leader(node),
            Operation::Misuse => self.try_destructive_command(node).await,
            Operation::LoseShard if self.plan.lost_nodes_return => self.supersede_replicas().await,
            Operation::LoseShard => self.lose_shard().await,
            Operation::ForceNewCluster => self.force_new_cluster(node).await,
            Operation::ScatterDamage => self.scatter_damage().await,
            Operation::WrongPeers => self.use_wrong_peers(node).await,
            Operation::Rename
            | Operation::SwapVolumes
            | Operation::Clone
            | Operation::WrongClusterName
            | Operation::StaleVolumes
            | Operation::LoseVolumes => self.make_mistake(operation, node).await,
        }
    }

    async fn finish(&mut self) {
        for node in self.cluster.members() {
            if self.cluster.roster().nodes[node].level < FeatureLevel::NEWEST {
                self.restart(node, "upgrades").await;
            }
        }
        // A drain whose response was lost may still take effect before this.
        self.await_ready().await;
        let began = self.oracle.now();
        while let Some(node) = self.drained_members().pop() {
            self.revive(node).await;
            self.keep_waiting("the drained nodes to be revived", began)
                .await;
        }
        self.await_ready().await;
    }

    fn any_member(&mut self) -> usize {
        *pick(&mut self.rng, &self.cluster.members())
    }

    fn pause(&mut self, milliseconds: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(milliseconds))
    }

    /// Records an action, which counts as a disturbance.
    fn announce(&self, action: impl std::fmt::Display) {
        self.oracle.record(HOST, &action);
        self.oracle
            .record_disturbance(format_args!("the operator {action}"));
    }

    /// Runs a command on a random node that routes. Returns `None` if it is refused or has no result.
    async fn command<T, F>(
        &mut self,
        command: impl Fn(Arc<Node>) -> F + Send + Sync + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, String>> + Send + 'static,
    {
        let mut nodes = self.cluster.members();
        nodes.retain(|node| self.oracle.routes(*node));
        let node = *pick(&mut self.rng, nodes.first().map(|_| &nodes)?);
        let task = move |node| {
            let result = command(node);
            async move { Some(result.await) }
        };
        let result = run_on_within(&self.cluster, node, COMMAND_TIMEOUT, task).await;
        let result = result.unwrap_or_else(|| Err("no response".to_owned()));
        let record = |error: &String| {
            let text = format_args!("{} responds: {error}", node_name(node));
            self.oracle.record(HOST, text);
        };
        result.inspect_err(record).ok()
    }

    /// Starts no further faults until [`Cluster::hold_faults`] allows it, and waits for a ready
    /// cluster without any.
    async fn suspend_faults(&mut self) {
        self.cluster.hold_faults(true);
        while self.oracle.state().conditions.has_faults {
            sleep(POLL_INTERVAL).await;
        }
        self.await_ready().await;
    }

    /// Injects a fault and waits for its end.
    async fn inject(&mut self, kind: FaultKind, node: usize, duration: Duration) {
        self.request_fault(kind, node, duration);
        sleep(duration + POLL_INTERVAL).await;
    }

    fn request_fault(&mut self, kind: FaultKind, node: usize, duration: Duration) {
        let members = self.cluster.members();
        let next = members
            .iter()
            .find(|other| **other > node)
            .or(members.first());
        self.cluster.request_fault(Fault {
            at: Duration::ZERO,
            duration,
            kind,
            node,
            other: next.copied().unwrap_or(node),
            parameter: self.rng.random(),
        });
    }

    /// Sleeps for one poll interval of a wait that started at `began`, and reports a wait that has
    /// taken too long.
    async fn keep_waiting(&self, awaited: impl std::fmt::Display, began: Duration) {
        let conditions = self.oracle.state().conditions.clone();
        let waited = self
            .oracle
            .now()
            .saturating_sub(began.max(conditions.since));
        if !conditions.has_faults && waited > STEP_TIMEOUT {
            let description = format_args!("waited {waited:?} without a fault for {awaited}");
            self.oracle.report_violation(OPERATIONS_FINISH, description);
        }
        sleep(POLL_INTERVAL).await;
    }
}
