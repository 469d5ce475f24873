//! The operations that add, restart, replace and remove nodes.

use super::{COMMAND_TIMEOUT, HOST, Operation, Operator};
use crate::cluster::node_task::run_on_within;
use crate::cluster::roster::zone_name;
use crate::coverage::Subject;
use crate::faults::{FaultKind, MIN_BACKUP_AGE, STOP_ALLOWANCE};
use crate::options::{node_name, pick};
use rand::RngExt as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use warren_model::FeatureLevel;
use warren_node::audit::Actor;
use warren_node::{Node, RollbackStatus};

impl Operator {
    pub(super) async fn join(&mut self) -> Option<()> {
        let members = self.cluster.members();
        let node = (0..self.cluster.hosts()).find(|node| !members.contains(node))?;
        let is_emptied = self.rng.random_bool(0.6);
        if is_emptied {
            self.cluster.replace_disk(node);
        }
        let disk = if is_emptied { "an empty" } else { "its old" };
        self.announce(format_args!("adds {} with {disk} disk", node_name(node)));
        self.cluster.roster().prepare_join(node);
        self.cluster.request_start(node);
        self.await_routing(node).await
    }

    pub(super) async fn restart(&mut self, node: usize, action: &str) -> Option<()> {
        self.announce(format_args!("{action} {}", node_name(node)));
        self.request_stop_turn(node).await;
        self.cluster.roster().nodes[node].level = FeatureLevel::NEWEST;
        self.inject(FaultKind::Stop, node, STOP_ALLOWANCE).await;
        self.await_routing(node).await
    }

    /// Runs a preStop hook that times out after one request, so that unsafe stops still occur.
    async fn request_stop_turn(&self, node: usize) {
        let level = self.cluster.roster().nodes[node].level;
        if level < FeatureLevel::NEWEST || !self.oracle.routes(node) {
            return;
        }
        let request =
            |via: Arc<Node>| async move { via.placement().request_stop_turn().await.err() };
        if let Some(refusal) = run_on_within(&self.cluster, node, COMMAND_TIMEOUT, request).await {
            let text = format_args!("{} responds: {refusal}", node_name(node));
            self.oracle.record(HOST, text);
        }
    }

    pub(super) async fn change_zone(&mut self, node: usize) -> Option<()> {
        let zone = zone_name(self.rng.random_range(0..3));
        self.cluster.roster().nodes[node].ring.profile.zone = Some(zone);
        self.restart(node, "changes the zone of").await
    }

    /// Starts a drain. It is forced, which only lifts the refusal to leave a single replica.
    pub(super) async fn drain(&mut self, node: usize) -> Option<()> {
        self.announce(format_args!("drains {}", node_name(node)));
        let drain = self.command(move |via| async move {
            let (actor, name) = (Actor::default(), node_name(node));
            let drained = via.admin().drain_node(&actor, &name, true).await;
            drained.map_err(|error| error.to_string())
        });
        drain.await.map(drop)
    }

    pub(super) async fn revive(&mut self, node: usize) -> Option<()> {
        self.announce(format_args!("revives {}", node_name(node)));
        let revive = self.command(move |via| async move {
            let (actor, name) = (Actor::default(), node_name(node));
            let revived = via.admin().revive_node(&actor, &name).await;
            revived.map_err(|error| error.to_string())
        });
        revive.await?;
        // Most revivals end a drain or the run, and are not picked as operations of their own.
        self.oracle.cover(Subject::Operation(Operation::Revive));
        Some(())
    }

    pub(super) async fn drain_and_revive(&mut self, node: usize) -> Option<()> {
        self.drain_and_wait(node).await?;
        sleep(self.pause(0..2000)).await;
        self.revive(node).await
    }

    async fn drain_and_wait(&mut self, node: usize) -> Option<()> {
        self.drain(node).await?;
        let began = self.oracle.now();
        let is_drained =
            move |via: Arc<Node>| async move { Ok(via.admin().is_drained(&node_name(node)).await) };
        while self.command(is_drained).await != Some(true) {
            self.keep_waiting("the drain to finish", began).await;
        }
        Some(())
    }

    pub(super) async fn remove(&mut self, node: usize) -> Option<()> {
        self.drain_and_wait(node).await?;
        self.announce(format_args!("stops {}", node_name(node)));
        self.cluster.roster().nodes[node].is_member = false;
        self.inject(FaultKind::Stop, node, STOP_ALLOWANCE).await;
        self.forget(node).await
    }

    pub(super) async fn forget_dead(&mut self, node: usize) -> Option<()> {
        self.survives_disk_loss().then_some(())?;
        self.announce(format_args!("loses {} for good", node_name(node)));
        self.cluster.roster().nodes[node].is_member = false;
        let undetected = self.pause(100..3000);
        self.inject(FaultKind::PowerLoss, node, undetected).await;
        self.forget(node).await
    }

    pub(super) async fn replace(&mut self, node: usize) -> Option<()> {
        self.survives_disk_loss().then_some(())?;
        self.announce(format_args!("replaces {}", node_name(node)));
        self.cluster.roster().prepare_join(node);
        let outage = self.pause(100..4000);
        self.inject(FaultKind::Wipe, node, outage).await;
        self.await_ready().await;
        Some(())
    }

    pub(super) async fn damage(&mut self, node: usize) -> Option<()> {
        self.survives_disk_loss().then_some(())?;
        let kinds = Operation::Damage.destructive_faults();
        let kind = *pick(&mut self.rng, kinds);
        let duration = MIN_BACKUP_AGE + self.pause(0..3000);
        self.inject(kind, node, duration).await;
        self.await_ready().await;
        Some(())
    }

    /// Forgets a stopped node, without force, and waits until the others have taken over its share.
    async fn forget(&mut self, node: usize) -> Option<()> {
        let began = self.oracle.now();
        self.announce(format_args!("forgets {}", node_name(node)));
        while self.is_listed(node) {
            self.request_forget(node, false).await;
            if self.last_member_awaits_peer(began) || self.oracle.is_awaited_alone(node) {
                self.announce(format_args!("starts {} again", node_name(node)));
                self.cluster.roster().nodes[node].is_member = true;
                self.cluster.request_start(node);
                return self.await_routing(node).await;
            }
            self.keep_waiting("the node to be forgotten", began).await;
        }
        self.await_ready().await;
        Some(())
    }

    /// Runs `cluster forget` once.
    pub(super) async fn request_forget(&mut self, node: usize, is_forced: bool) {
        let forget = self.command(move |via| async move {
            let (actor, name) = (Actor::default(), node_name(node));
            let forgotten = via.admin().forget_node(&actor, &name, is_forced).await;
            forgotten.map_err(|error| error.to_string())
        });
        forget.await;
    }

    /// Returns whether the only remaining member has restarted, and cannot pass its rollback check
    /// without the node that was stopped at `since`.
    fn last_member_awaits_peer(&self, since: Duration) -> bool {
        let is_pending =
            |node: Arc<Node>| node.metadata().rollback_status() == RollbackStatus::Pending;
        self.cluster.members().len() == 1
            && self.oracle.now() > since + COMMAND_TIMEOUT
            && self.best_informed().is_some_and(is_pending)
    }

    pub(super) async fn await_routing(&self, node: usize) -> Option<()> {
        let began = self.oracle.now();
        while !self.oracle.routes(node) {
            let name = node_name(node);
            self.keep_waiting(format_args!("{name} to route"), began)
                .await;
        }
        Some(())
    }
}
