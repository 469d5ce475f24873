//! Stale volumes on a majority of the nodes, and the doctor's advice for shards without a quorum.
//!
//! The operator checks the advice against the replicas themselves, and then follows it. The message
//! invariants tolerate only the loss that every choice would have had.

use super::{COMMAND_TIMEOUT, Operator, POLL_INTERVAL};
use crate::cluster::node_task::run_on_within;
use crate::faults::{FaultKind, MIN_BACKUP_AGE};
use crate::options::node_name;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_node::{Node, RollbackStatus};

/// The invariant that the recommended recovery loses no more than another.
pub(crate) const ADVICE: &str = "advice";
/// The time between the starts of two stale nodes. Together they could serve before a witness reaches
/// them, which the manual states as a limit.
const START_INTERVAL: Duration = Duration::from_secs(2);

impl Operator {
    /// Starts all nodes but `witness` on older snapshots. As the doctor advises, it then attaches their
    /// current volumes or, if those `are_lost`, forces a new cluster from the data of all nodes.
    pub(super) async fn attach_stale_volumes(
        &mut self,
        witness: usize,
        are_lost: bool,
    ) -> Option<()> {
        self.survives_disk_loss().then_some(())?;
        let mut stale = self.cluster.members();
        stale.retain(|node| *node != witness);
        let in_snapshots = self.begin_disaster().await;
        let snapshots = self.take_snapshots(&stale);
        sleep(MIN_BACKUP_AGE).await;
        let on_witness = self.begin_disaster().await;
        snapshots
            .iter()
            .all(|snapshot| self.is_outdated(snapshot))
            .then_some(())?;
        if are_lost {
            self.tolerate_losses_by(|shard| {
                match shard.is_some_and(|shard| self.replicas_of(shard).contains(&witness)) {
                    true => on_witness,
                    false => in_snapshots,
                }
            });
        }
        self.announce(format_args!("attaches stale volumes to {stale:?}"));
        for (node, turn) in stale.iter().zip(1..) {
            self.request_fault(FaultKind::Kill, *node, START_INTERVAL * turn);
        }
        sleep(POLL_INTERVAL).await;
        let current: Vec<_> = snapshots
            .into_iter()
            .map(|snapshot| self.cluster.attach_disk(snapshot.node, snapshot.disk, true))
            .collect();
        self.await_rollback_of(stale.len()).await;
        self.check_advice(witness).await;
        self.mark_all_faulted();
        if are_lost {
            let founder = self.any_member();
            return self.force_from(founder, true).await;
        }
        self.announce("attaches the current volumes");
        for node in &stale {
            self.request_fault(FaultKind::Kill, *node, POLL_INTERVAL * 2);
        }
        sleep(POLL_INTERVAL).await;
        for (node, disk) in stale.into_iter().zip(current) {
            self.cluster.attach_disk(node, disk, false);
        }
        Some(())
    }

    async fn await_rollback_of(&self, nodes: usize) {
        let began = self.oracle.now();
        let is_detected = |(_, node): &(usize, Arc<Node>)| {
            node.metadata().rollback_status() == RollbackStatus::RolledBack { late: false }
        };
        while self
            .oracle
            .running()
            .into_iter()
            .filter(is_detected)
            .count()
            < nodes
        {
            self.mark_all_faulted();
            self.keep_waiting("the rollbacks to be detected", began)
                .await;
        }
    }

    /// Checks that `observer` recommends no recovery or retirement that discards a committed entry which
    /// some running node has.
    pub(super) async fn check_advice(&self, observer: usize) {
        let survey = |node: Arc<Node>| async move { Some(node.placement().survey().await) };
        // Read first, because a recovery in progress commits further entries.
        let running = self.oracle.running();
        let applied_in = |shard| {
            let applied = |(number, node): &(usize, Arc<Node>)| {
                Some((node.shard_status(shard)?.applied?, *number))
            };
            Some((shard, running.iter().filter_map(applied).max()?))
        };
        let applied = Vec::from_iter(self.active_shards().into_iter().filter_map(applied_in));
        let survey = run_on_within(&self.cluster, observer, COMMAND_TIMEOUT, survey)
            .await
            .unwrap_or_default();
        for (shard, (index, holder)) in applied {
            let Some(Ok(remains)) = survey.shard(shard).map(|health| &health.loss) else {
                continue;
            };
            let kept = remains.survivors.first().map_or(0, |(_, end)| end.index);
            if kept < index {
                let (shard, holder) = (shard.0, node_name(holder));
                let description = format_args!(
                    "the advice for shard {shard} keeps {kept} entries, but {holder} has {index}"
                );
                self.oracle.report_violation(ADVICE, description);
            }
        }
    }
}
