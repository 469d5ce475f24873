//! The operations that may lose messages, and attempts to use them on an intact cluster.
//!
//! A loss is tolerated only as far as the manual says: a survivor keeps what it had received, and a
//! shard without one loses all its messages.

use super::{HOST, Operator, POLL_INTERVAL};
use crate::client::Client;
use crate::faults::FaultKind;
use crate::invariants::Deletions;
use crate::options::{node_name, pick};
use crate::workloads::traffic;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};
use warren_node::audit::Actor;

/// The invariant that a destructive command is refused while the data is intact.
pub(crate) const GUARDS: &str = "guards";
/// Without faults, every replica has a message this long after its publish.
const REPLICATION_DELAY_MAX: Duration = Duration::from_secs(2);
/// Long enough for the guard of `force-new-cluster` to reach the other nodes.
const FORCE_DURATION: Duration = Duration::from_secs(6);

impl Operator {
    /// Replaces a majority of one shard's nodes at once, and recovers or retires every lost shard.
    pub(super) async fn lose_shard(&mut self) -> Option<()> {
        let shard = self.any_shard()?;
        self.choose_victims(shard)?;
        let began = self.begin_disaster().await;
        let lost = self.destroy_majority(shard, began).await;
        self.cluster.hold_faults(false);
        lost
    }

    async fn destroy_majority(&mut self, shard: ShardId, began: Duration) -> Option<()> {
        let victims = self.choose_victims(shard)?;
        let (mut lost, mut retired) = (Vec::new(), BTreeSet::new());
        for shard in self.active_shards() {
            let replicas = self.replicas_of(shard);
            let survivors = replicas
                .iter()
                .filter(|node| !victims.contains(node))
                .count();
            if survivors * 2 <= replicas.len() {
                lost.push(shard);
                if survivors == 0 || self.rng.random_bool(0.3) {
                    retired.insert(shard);
                }
            }
        }
        self.tolerate_losses(began, &retired);
        self.announce(format_args!(
            "loses the disks of {victims:?}, and with them {lost:?}"
        ));
        for node in &victims {
            self.cluster.roster().prepare_join(*node);
            self.request_fault(FaultKind::Wipe, *node, POLL_INTERVAL);
        }
        sleep(POLL_INTERVAL * 2).await;
        for node in &victims {
            self.await_routing(*node).await;
        }
        self.check_advice(victims[0]).await;
        for shard in lost {
            self.replace_lost_shard(shard, retired.contains(&shard))
                .await;
        }
        self.end_disaster().await
    }

    /// Forgets a majority of the only shard's nodes, recovers it, and starts them with their old disks.
    /// Each must quarantine its data, which gives it a new id.
    pub(super) async fn supersede_replicas(&mut self) -> Option<()> {
        let began = self.begin_disaster().await;
        self.cluster.hold_faults(false);
        let shard = self.any_shard()?;
        let victims = self.choose_victims(shard)?;
        let former_ids = self.ids_of(&victims);
        self.tolerate_losses(began, &BTreeSet::new());
        self.announce(format_args!("loses {victims:?}, which keep their disks"));
        for node in &victims {
            self.cluster.roster().nodes[*node].is_member = false;
            self.request_fault(FaultKind::PowerLoss, *node, POLL_INTERVAL);
        }
        sleep(POLL_INTERVAL * 2).await;
        for node in &victims {
            while self.is_listed(*node) {
                self.request_forget(*node, true).await;
                self.keep_waiting("the node to be forgotten", began).await;
            }
        }
        self.replace_lost_shard(shard, false).await;
        for node in &victims {
            self.announce(format_args!("adds {} with its old disk", node_name(*node)));
            self.cluster.roster().prepare_join(*node);
            self.cluster.request_start(*node);
            self.await_routing(*node).await;
        }
        if !self.ids_of(&victims).is_disjoint(&former_ids) {
            let description = "a former member joined without quarantining its superseded replica";
            self.oracle.report_violation(Deletions::NAME, description);
        }
        self.end_disaster().await
    }

    fn ids_of(&self, nodes: &[usize]) -> BTreeSet<NodeId> {
        let running = self.oracle.running().into_iter();
        let chosen = running.filter(|(number, _)| nodes.contains(number));
        chosen.map(|(_, node)| node.id()).collect()
    }

    /// Repeats `ring retire` or `ring recover` until it is accepted.
    async fn replace_lost_shard(&mut self, shard: ShardId, retires: bool) {
        self.oracle.state().committed_entries.forget_shard(shard);
        let asked_at = self.oracle.now();
        while self.replace_shard(shard, retires).await.is_none() {
            self.keep_waiting("a lost shard to be replaced", asked_at)
                .await;
        }
    }

    /// Returns a majority of a shard's nodes, if the metadata group has a majority without them.
    fn choose_victims(&mut self, shard: ShardId) -> Option<Vec<usize>> {
        let mut victims = self.replicas_of(shard);
        victims.shuffle(&mut self.rng);
        victims.truncate(victims.len() / 2 + 1);
        let members = self.best_informed()?.metadata().status().members;
        let voters = members.iter().filter(|member| member.voter);
        let names: Vec<String> = victims.iter().copied().map(node_name).collect();
        let surviving = voters.clone().filter(|voter| !names.contains(&voter.name));
        (!victims.is_empty() && surviving.count() * 2 > voters.count()).then_some(victims)
    }

    /// Powers all nodes off, forces a new cluster from one, and adds the others with empty disks.
    pub(super) async fn force_new_cluster(&mut self, founder: usize) -> Option<()> {
        let began = self.begin_disaster().await;
        let mut lost = self.active_shards();
        lost.retain(|shard| !self.replicas_of(*shard).contains(&founder));
        self.tolerate_losses(began, &lost.into_iter().collect());
        self.announce(format_args!("loses all nodes but {}", node_name(founder)));
        self.force_from(founder, false).await
    }

    /// Forces a new cluster on `founder`, from its own disk or from those of all members.
    pub(super) async fn force_from(&mut self, founder: usize, uses_all_disks: bool) -> Option<()> {
        let mut others = self.cluster.members();
        others.retain(|node| *node != founder);
        for node in &others {
            self.cluster.roster().nodes[*node].is_member = false;
        }
        let survivors = others.iter().copied().filter(|_| uses_all_disks);
        self.cluster
            .force_at_next_start(founder, survivors.collect());
        self.inject(FaultKind::PowerLossOfAll, founder, POLL_INTERVAL)
            .await;
        // The new cluster's shards start again with low terms.
        self.oracle.state().committed_entries = Default::default();
        self.oracle.state().availability = Default::default();
        // No former member may return with its old data, because it would only be fenced.
        for node in (0..self.cluster.hosts()).filter(|node| *node != founder) {
            self.cluster.replace_disk(node);
        }
        self.await_routing(founder).await;
        for node in others {
            self.cluster.roster().prepare_join(node);
            self.cluster.request_start(node);
        }
        let ended = self.end_disaster().await;
        self.cluster.hold_faults(false);
        ended
    }

    /// Tries a destructive command while one node or link fails. No data is lost, so it must be
    /// refused.
    pub(super) async fn try_destructive_command(&mut self, node: usize) -> Option<()> {
        self.await_ready().await;
        self.survives_disk_loss().then_some(())?;
        if self.rng.random_bool(0.3) {
            return self.try_forcing_new_cluster(node).await;
        }
        let (shard, retires) = (self.any_shard()?, self.rng.random());
        let kinds = [
            FaultKind::Cut,
            FaultKind::Partition,
            FaultKind::Kill,
            FaultKind::HungDisk,
        ];
        let kind = *pick(&mut self.rng, &kinds);
        self.request_fault(kind, node, FORCE_DURATION);
        sleep(self.pause(0..4000)).await;
        if self.replace_shard(shard, retires).await.is_some() {
            let description =
                format_args!("shard {} was replaced despite intact replicas", shard.0);
            self.oracle.report_violation(GUARDS, description);
        }
        Some(())
    }

    async fn try_forcing_new_cluster(&mut self, node: usize) -> Option<()> {
        self.begin_disaster().await;
        self.announce(format_args!(
            "tries to force a new cluster on {}",
            node_name(node)
        ));
        let cluster_of = |operator: &Self| operator.best_informed()?.metadata().status().cluster;
        let before = cluster_of(self);
        self.cluster.force_at_next_start(node, Vec::new());
        self.inject(FaultKind::Kill, node, POLL_INTERVAL).await;
        self.await_routing(node).await;
        self.cluster.hold_faults(false);
        if cluster_of(self) != before {
            let description = "a new cluster was forced while a majority was serving";
            self.oracle.report_violation(GUARDS, description);
        }
        Some(())
    }

    /// Runs `ring retire` or `ring recover` once.
    async fn replace_shard(&mut self, shard: ShardId, retires: bool) -> Option<()> {
        let verb = if retires { "retires" } else { "recovers" };
        self.announce(format_args!("{verb} shard {}", shard.0));
        let replaced = self.command(move |via| async move {
            let actor = Actor::default();
            let replaced = match retires {
                true => via.retire_shard(&actor, shard).await,
                false => via.recover_shard(&actor, shard).await.map(drop),
            };
            replaced.map_err(|error| error.to_string())
        });
        replaced.await
    }

    /// Suspends the faults until all replicas are current, so that it is known what each one holds.
    /// Returns the time up to which they have every message.
    pub(super) async fn begin_disaster(&mut self) -> Duration {
        self.suspend_faults().await;
        sleep(REPLICATION_DELAY_MAX).await;
        self.oracle.now() - REPLICATION_DELAY_MAX
    }

    /// Tells the oracle that messages from `since` on may be lost, and all those of `emptied`.
    fn tolerate_losses(&self, since: Duration, emptied: &BTreeSet<ShardId>) {
        self.tolerate_losses_by(|shard| {
            match shard.is_some_and(|shard| emptied.contains(&shard)) {
                true => Duration::ZERO,
                false => since,
            }
        });
    }

    /// Records from when on the messages of a queue may be lost, given its shard.
    pub(super) fn tolerate_losses_by(&self, since: impl Fn(Option<ShardId>) -> Duration) {
        let observer = self.best_informed();
        for queue in traffic::QUEUES {
            let place = observer
                .as_ref()
                .and_then(|node| Some(node.metadata().table().read().queue("/", queue)?.place));
            let since = since(match place {
                Some(QueueLocation::Shard(shard)) => Some(shard),
                Some(QueueLocation::Node(..)) | None => None,
            });
            self.oracle.state().messages.begin_loss(queue, since);
        }
        self.mark_all_faulted();
    }

    /// Restores the definitions, as an import would, and ends the toleration of losses.
    async fn end_disaster(&mut self) -> Option<()> {
        self.await_ready().await;
        let began = self.oracle.now();
        loop {
            let node = self.any_member();
            if let Ok(mut client) = Client::connect(&self.oracle, HOST, node, 0, None).await
                && traffic::declare(&self.oracle, &mut client).await.is_ok()
            {
                break;
            }
            self.keep_waiting("the definitions to be restored", began)
                .await;
        }
        let now = self.oracle.now();
        self.oracle.state().messages.end_losses(now);
        self.mark_all_faulted();
        Some(())
    }

    /// Acknowledged messages may be delivered again, whichever node their consumer was on.
    pub(super) fn mark_all_faulted(&self) {
        let until = self.oracle.now() + REPLICATION_DELAY_MAX;
        (0..self.cluster.hosts()).for_each(|node| self.oracle.node_faulted(node, until));
    }
}
