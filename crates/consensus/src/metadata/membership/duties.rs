//! The metadata leader's background task. It runs on every node but acts only while the node leads.
//!
//! Each pass gives a new cluster its identity, raises the cluster's feature level once all nodes support
//! a higher one, marks nodes as lagging, silent or down, and reconciles the Raft membership with the
//! routing table's nodes. It also starts the sweep of large deletions.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;
use warren_model::change::Origin;
use warren_model::{Command, FeatureLevel, NodeId, mutant};

use crate::metadata::membership::voters::{Candidate, select_voters};
use crate::metadata::{DUTIES, MetadataCore};
use crate::raft::entry::Proposal;

/// A learner has caught up when it lags by at most this many entries.
const CAUGHT_UP_LAG_MAX: u64 = 200;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

impl MetadataCore {
    /// Performs the leader's duties whenever this node leads. Runs until the node shuts down.
    pub(crate) async fn run_leader_duties(self: Arc<Self>) {
        let mut listening_since = Instant::now();
        while !self.leaving.load(Ordering::Acquire) {
            // After a stall of this node or a loss of its quorum, all peers look silent.
            let pass = self.perform_duties_and_pause(listening_since);
            let is_cut_off = || self.quorum_ack().is_none() || self.has_lost_quorum();
            let resumed_at = last_outage_during(pass, self.config.lease, is_cut_off).await;
            listening_since = resumed_at.unwrap_or(listening_since);
        }
    }

    async fn perform_duties_and_pause(&self, listening_since: Instant) {
        if self.lease_table.with(|ledger| ledger.leading()).is_some() {
            self.propose_cluster_identity().await;
            self.raise_level().await;
            // The other duties propose commands that must not be applied under old rules.
            if self.machine.table().has_served_level() {
                self.update_marks(listening_since).await;
                self.reconcile_membership(listening_since).await;
                self.wake_sweeper().await;
            }
        }
        self.wait_for_wakeup(DUTIES).await;
    }

    /// If the cluster has no id yet, proposes one together with the initial commands, in a single
    /// entry.
    async fn propose_cluster_identity(&self) {
        // The table is up to date: a leader has applied everything before the first entry of its
        // term.
        if self.machine.table().read().cluster().is_some() {
            return;
        }
        let random = StdRng::seed_from_u64(self.config.seed ^ self.me().0.rotate_left(32)).random();
        let cluster = warren_transport::new_cluster(random);
        let bootstrap = Command::BootstrapCluster {
            cluster,
            shards: self.config.shards,
        };
        let level = self.common_level().0;
        let commands = [bootstrap, Command::RaiseLevel { level }]
            .into_iter()
            .chain(self.config.first_commands.iter().cloned())
            .chain([self.set_sweep_step()]);
        for result in self.proposer.propose(commands, COMMIT_TIMEOUT) {
            match result.await {
                Ok(Ok(proposed)) => self.wait_applied(proposed.index).await,
                Ok(Err(error)) => {
                    tracing::warn!(%error, "failed to commit the new cluster's initial commands")
                }
                Err(_) => return,
            }
        }
        self.wake_all_tasks();
    }

    /// Raises the cluster's feature level once all nodes support a higher one.
    async fn raise_level(&self) {
        let level = self.machine.table().level();
        if level >= self.config.max_level {
            return;
        }
        let common = self.common_level();
        if common > level {
            tracing::info!(level = %common, "raising the cluster feature level");
            self.propose_while_leading(Command::RaiseLevel { level: common.0 })
                .await;
        }
    }

    /// Returns the highest feature level supported by all Raft members and all nodes in the table.
    ///
    /// A disconnected node is assumed to support [`FeatureLevel::OLDEST_SERVED`], because it cannot
    /// connect otherwise. A dead member therefore never keeps old data from being served.
    fn common_level(&self) -> FeatureLevel {
        if mutant!(LevelRaisedEarly) {
            return self.config.max_level;
        }
        let mut nodes: BTreeSet<NodeId> = {
            let metrics = self.raft.metrics();
            let latest = metrics.borrow_watched();
            latest
                .membership_config
                .nodes()
                .map(|(node, _)| *node)
                .collect()
        };
        nodes.extend(self.machine.table().read().nodes().map(|record| record.id));
        nodes.remove(&self.me());
        let links = self.links.lock();
        let others = nodes.iter().map(|node| {
            links
                .get(node)
                .map_or(FeatureLevel::OLDEST_SERVED, |peer| peer.level)
        });
        others.fold(self.config.max_level, FeatureLevel::min)
    }

    pub(crate) async fn propose_while_leading(&self, command: Command) {
        self.propose_while_leading_then(command, || {}).await;
    }

    /// Calls `on_result` when the proposal is acknowledged or has failed. That may be after this
    /// function has timed out.
    pub(super) async fn propose_while_leading_then(
        &self,
        command: Command,
        on_result: impl FnOnce() + Send + 'static,
    ) {
        let proposal = Proposal {
            node: self.me(),
            incarnation: self.config.incarnation,
            sequence: 0,
            completed_below: 0,
            command: self.attribute_to(&Origin::default())(command),
        };
        let (result_tx, result_rx) = tokio::sync::oneshot::channel();
        self.send_proposals(
            self.me(),
            vec![proposal],
            Box::new(move |result| {
                on_result();
                drop(result_tx.send(result));
            }),
        );
        if tokio::time::timeout(COMMIT_TIMEOUT, result_rx)
            .await
            .is_err()
        {
            tracing::warn!("timed out waiting for the leader's own proposal to commit");
        }
    }

    /// Takes one step towards the voters that [`select_voters`] wants, and towards removing the
    /// members that were replaced or forgotten in the table.
    async fn reconcile_membership(&self, listening_since: Instant) {
        let (change, keeps_learners) = match self.next_membership_change(listening_since) {
            None => return,
            Some(MembershipChange::HandOver(to)) => {
                return self.hand_over(|node| to.contains(&node)).await;
            }
            Some(MembershipChange::Voters(voters)) => {
                tracing::info!(?voters, "changing the metadata group's membership");
                (ChangeMembers::ReplaceAllVoters(voters), true)
            }
            Some(MembershipChange::Remove(removed)) => {
                tracing::info!(?removed, "changing the metadata group's membership");
                (ChangeMembers::RemoveNodes(removed), false)
            }
        };
        let changed = self.raft.change_membership(change, keeps_learners);
        let result = tokio::time::timeout(COMMIT_TIMEOUT, changed).await;
        match result {
            Ok(Ok(_)) => {}
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                tracing::info!(
                    "membership change postponed: this node lost its leadership or quorum"
                )
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "failed to change the metadata group's membership")
            }
            Err(_) => tracing::warn!("timed out waiting for the membership change to commit"),
        }
    }

    fn next_membership_change(&self, listening_since: Instant) -> Option<MembershipChange> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched().clone();
        if metrics.membership_config.log_id() != metrics.committed_membership_config.log_id() {
            return None;
        }
        let membership = metrics.membership_config.membership();
        if membership.get_joint_config().len() > 1 {
            // An earlier leader left a joint configuration. Proposing its second voter set
            // completes the change.
            let voters = membership.get_joint_config().last().cloned();
            return voters.map(MembershipChange::Voters);
        }
        let now = Instant::now();
        let down_timeout = self.config.lease + self.config.node_down_after;
        let table = self.machine.table().read();
        let is_gone = |node: NodeId, name: &str| {
            let unresponsive = self.silence_of(node, listening_since) > down_timeout;
            let replaced = table
                .nodes()
                .any(|record| record.name == name && record.id != node && record.up);
            table.node(node).is_none() && (unresponsive || replaced)
        };
        let gone = membership
            .nodes()
            .filter(|(node, member)| **node != self.me() && is_gone(**node, &member.name))
            .map(|(node, _)| *node);
        // Stop granting leases to a departing node, and remove it only after its last lease has
        // expired.
        let remove: BTreeSet<NodeId> = gone
            .filter(|node| self.lease_table.with(|ledger| ledger.revoke(*node, now)))
            .collect();
        let current: BTreeSet<NodeId> = membership.voter_ids().collect();
        let replicated = metrics.replication.unwrap_or_default();
        let is_ready = |node: NodeId| {
            let index = replicated.get(&node).copied().flatten().map(|id| id.index);
            let last = metrics.last_log_index.unwrap_or(0);
            let seen = self.lease_table.with(|ledger| ledger.last_seen(node));
            node == self.me()
                || index.is_some_and(|index| index + CAUGHT_UP_LAG_MAX >= last)
                    && !self.config.health.is_peer_disk_hung(node)
                    && seen.is_some_and(|at| now.saturating_duration_since(at) < self.config.lease)
        };
        let candidates: Vec<Candidate<'_>> = membership
            .nodes()
            .filter(|(node, _)| !remove.contains(node))
            .map(|(&node, _)| Candidate {
                node,
                zone: table
                    .node_profile(node)
                    .and_then(|profile| profile.zone.as_deref()),
                is_draining: table.is_draining(node),
                is_up: table.node(node).is_some_and(|record| record.up),
                is_voter: current.contains(&node),
                is_leader: node == self.me(),
            })
            .filter(|member| member.is_voter || member.is_up && is_ready(member.node))
            .collect();
        let mut voters = select_voters(&candidates);
        // A change to voters that cannot form a quorum would never commit, and could not be undone.
        if voters.iter().filter(|node| is_ready(**node)).count() * 2 <= voters.len() {
            voters = &current - &remove;
        }
        // A leader that removed its own vote would leave the group without a leader until the next
        // election, so its successor makes that change.
        if !voters.contains(&self.me()) {
            if voters.intersection(&current).any(|node| is_ready(*node)) {
                return Some(MembershipChange::HandOver(voters));
            }
            voters.insert(self.me());
        }
        if voters != current {
            return Some(MembershipChange::Voters(voters));
        }
        (!remove.is_empty()).then_some(MembershipChange::Remove(remove))
    }

    /// Returns the voters, unless a membership change is in flight.
    pub(crate) fn settled_voters(&self) -> Option<BTreeSet<NodeId>> {
        let metrics = self.raft.metrics();
        let latest = metrics.borrow_watched();
        let effective = &latest.membership_config;
        let is_settled = effective.log_id() == latest.committed_membership_config.log_id()
            && effective.membership().get_joint_config().len() == 1;
        is_settled.then(|| effective.voter_ids().collect())
    }
}

/// One step of a membership change.
enum MembershipChange {
    /// Replace the voters. Former voters become learners.
    Voters(BTreeSet<NodeId>),
    /// Remove these learners.
    Remove(BTreeSet<NodeId>),
    /// Transfer leadership to one of these nodes.
    HandOver(BTreeSet<NodeId>),
}

/// Runs `work`, and returns when this node was last cut off, or last resumed from a stall of about
/// `limit` or longer.
async fn last_outage_during(
    work: impl Future<Output = ()>,
    limit: Duration,
    is_cut_off: impl Fn() -> bool,
) -> Option<Instant> {
    let (mut work, mut resumed_at) = (std::pin::pin!(work), None);
    loop {
        let started = Instant::now();
        let is_done = tokio::time::timeout(limit / 5, &mut work).await.is_ok();
        if started.elapsed() > limit || is_cut_off() {
            resumed_at = Some(Instant::now());
        }
        if is_done {
            return resumed_at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{advance, sleep};

    #[tokio::test(start_paused = true)]
    async fn stall_during_a_duty_is_distinguished_from_a_long_wait() {
        let limit = Duration::from_secs(1);
        assert_eq!(
            last_outage_during(sleep(limit * 5), limit, || false).await,
            None
        );
        let resumed_at = Instant::now() + limit * 2;
        let duty = async {
            advance(limit * 2).await;
            sleep(limit * 5).await;
        };
        assert_eq!(
            last_outage_during(duty, limit, || false).await,
            Some(resumed_at)
        );
    }
}
