//! The planner, which records in the routing table where each shard should be. The
//! [`Placer`](super::placer::Placer) of each node runs it, and then moves replicas accordingly.
//!
//! Every node reports its zone and weight. The metadata leader also records the cluster's first
//! settings, places shards, adds shards as the cluster grows, and marks nodes absent that stay down.
//!
//! Existing shards are rebalanced before new ones are added. A joining node would otherwise get its
//! share from the new, empty shards, and take over none of the existing queues.

use crate::placement::absence::Downtimes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::Placement;
use warren_model::ring::{DEFAULT_REPLICAS, Pool, RingCommand, RingSettings, SHARDS_MAX};
use warren_model::{Command, CommandOutcome, ShardId, mutant};
use warren_node_core::cluster::Cluster;
use warren_node_core::config::Config;
use warren_routing::Table;

/// How long the first placement waits for configured peers that have not joined yet.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(2);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// With four shards per node, a difference of one leader is at most 25% of a node's share.
const DEFAULT_SHARDS_PER_NODE: u16 = 4;
/// The most commands that one change can require: settings, a profile, and a placement before and
/// after growth.
const PROPOSALS_PER_RUN: usize = 5;

/// Proposes this node's changes to the placement and its inputs.
pub(super) struct Planner {
    cluster: Arc<Cluster>,
    /// When this node first had a cluster to place.
    first_run: Option<Instant>,
    downtimes: Downtimes,
}

impl Planner {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            first_run: None,
            downtimes: Downtimes::default(),
        }
    }

    /// Proposes the changes that are due, one after another. Returns false if one may be left.
    pub(super) async fn propose_changes(&mut self) -> bool {
        for _ in 0..PROPOSALS_PER_RUN {
            let Some(command) = self.next_command() else {
                // Nothing is planned without a lease.
                return !self.downtimes.is_paused();
            };
            let proposed = self.cluster.metadata().propose(command, PROPOSAL_TIMEOUT);
            let error = match proposed.await.map(|proposed| proposed.outcome) {
                Ok(CommandOutcome::Refused(refusal)) => refusal.text,
                Ok(_) => continue,
                Err(error) => error.to_string(),
            };
            tracing::warn!(%error, "failed to commit shard placements; will retry");
            break;
        }
        false
    }

    fn next_command(&mut self) -> Option<Command> {
        let cluster = self.cluster.clone();
        let status = cluster.metadata().status();
        if !status.has_lease {
            self.downtimes.pause(Instant::now());
            return None;
        }
        let table = cluster.metadata().table().read();
        table.cluster()?;
        self.downtimes.update(&table, Instant::now());
        let ring_command = |command| Command::Ring(Box::new(command));
        if let Some(report) = self.report_profile(&table) {
            return Some(ring_command(report));
        }
        if status.leader != Some(cluster.id()) {
            return None;
        }
        if table.ring_settings().is_none() {
            return Some(ring_command(self.initialize(&table)));
        }
        // A plan made before a node has reported its zone might have to be revised at once.
        let mut running = table.nodes().filter(|node| node.up);
        if self.awaits_bootstrap(&table)
            || running.any(|node| table.node_profile(node.id).is_none())
        {
            return None;
        }
        if let Some(limit) = cluster.settings().restore_replicas_after
            && let Some(absence) = self.downtimes.next_absence(&table, limit, Instant::now())
        {
            return Some(ring_command(absence));
        }
        let grow = || add_shards(&table).map(ring_command);
        // A new cluster has no queues to hand over, so it is planned once, at its full size.
        match is_unplaced(&table) {
            true => grow().or_else(|| self.place_shards(&table)),
            false => self.place_shards(&table).or_else(grow),
        }
    }

    fn report_profile(&self, table: &Table) -> Option<RingCommand> {
        let node = self.cluster.id();
        let profile = &self.cluster.local.config.settings.ring.profile;
        let is_due = table.node(node).is_some() && table.node_profile(node) != Some(profile);
        is_due.then(|| RingCommand::DescribeNode {
            node,
            profile: profile.clone(),
        })
    }

    /// Takes the cluster's settings from this node's configuration. By default, a cluster that was
    /// created with few shards keeps proportionally few, and three nodes never add any.
    fn initialize(&self, table: &Table) -> RingCommand {
        let configured = &self.cluster.local.config.settings.ring;
        let initial_shards = table.shard_count();
        let proportional = DEFAULT_SHARDS_PER_NODE.min(initial_shards / 3);
        RingCommand::Initialize(RingSettings {
            replicas: configured.replicas.unwrap_or(DEFAULT_REPLICAS),
            shards_per_node: configured.shards_per_node.unwrap_or(proportional),
            initial_shards,
        })
    }

    /// Returns whether the first placement should still wait for the configured peers. It would
    /// otherwise be revised at once.
    fn awaits_bootstrap(&mut self, table: &Table) -> bool {
        let since = *self.first_run.get_or_insert_with(Instant::now);
        let config = &self.cluster.local.config;
        let mut others = config.peers.iter().filter(|peer| peer.name != config.name);
        is_unplaced(table)
            && since.elapsed() < BOOTSTRAP_WAIT
            && !others.all(|peer| table.nodes().any(|node| node.name == peer.name))
    }

    fn place_shards(&self, table: &Table) -> Option<Command> {
        let plan = self.cluster.assignment(table).plan(table);
        let changes = plan
            .iter()
            .zip((0..).map(ShardId))
            .filter(|(replicas, shard)| {
                let placed = table.placement(*shard);
                !replicas.is_empty() && placed.is_none_or(|placed| placed.replicas != **replicas)
            });
        let placements: Vec<Placement> = changes
            .map(|(replicas, shard)| Placement {
                shard,
                replicas: replicas.clone(),
            })
            .collect();
        if placements.is_empty() {
            return None;
        }
        tracing::info!(shards = placements.len(), "placing shards");
        Some(Command::PlaceShards { placements })
    }
}

/// Returns whether the cluster has yet to make its first placement.
fn is_unplaced(table: &Table) -> bool {
    table.placement(ShardId(0)).is_none() && !table.is_retired(ShardId(0))
}

/// Returns the command that grows a pool with too few shards for the nodes. It waits until all
/// nodes are up, because a new shard on a node that is down might not elect a leader.
fn add_shards(table: &Table) -> Option<RingCommand> {
    if mutant!(GrowthSkipped) {
        return None;
    }
    let settings = table.ring_settings()?;
    if table.nodes().any(|node| !node.up) {
        return None;
    }
    let nodes = table.nodes().filter(|node| !table.is_draining(node.id));
    let nodes = u16::try_from(nodes.count()).unwrap_or(u16::MAX);
    let room = SHARDS_MAX.saturating_sub(table.shard_count());
    table.pools().into_iter().find_map(|(pool, members)| {
        let per_node = match pool {
            Pool::General => settings.shards_per_node,
            Pool::Reduced(_) => 1,
            Pool::Retired => 0,
        };
        let size = members.len() as u16;
        let shards = nodes.saturating_mul(per_node).min(size + room);
        (shards > size).then(|| {
            tracing::info!(added = shards - size, nodes, "adding shards");
            RingCommand::Grow { pool, shards }
        })
    })
}

/// Warns of configured values that apply only to a new cluster and differ from those in effect.
pub fn warn_of_ignored_settings(config: &Config, table: &Table) {
    let (shards, settings) = (table.shard_count(), table.ring_settings());
    let initial = settings.map_or(shards, |settings| settings.initial_shards);
    if shards > 0 && !(initial..=shards).contains(&config.shards) {
        tracing::warn!(
            shards,
            configured = config.shards,
            "ignoring the configured shard count: it applies only to a new cluster; use `warrenctl ring set shards`"
        );
    }
    let Some(settings) = settings else { return };
    let ring = &config.settings.ring;
    for (key, configured, actual) in [
        (
            "cluster.replicas",
            ring.replicas.map(u16::from),
            settings.replicas.into(),
        ),
        (
            "cluster.shards_per_node",
            ring.shards_per_node,
            settings.shards_per_node,
        ),
    ] {
        if let Some(configured) = configured.filter(|configured| *configured != actual) {
            tracing::warn!(
                key,
                configured,
                actual,
                "ignoring a setting that applies only to a new cluster; use `warrenctl ring set`"
            );
        }
    }
}
