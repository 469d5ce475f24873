//! The placement family: a node joins a cluster under load, so that shards move and are added.
//!
//! Runs differ in zones, weights, pins and the default replica count. Some start on the older
//! release, whose placement is not balanced, and some also lose a node for good.

use crate::faults::{self, FaultKind};
use crate::options::{Options, node_name, pick};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use warren_model::ring::{NodeProfile, RingCommand};
use warren_model::{Command, CommandOutcome, ShardId};
use warren_node::{Node, RingConfig};

/// The seeds of this family.
pub(crate) const PLACEMENT_SEEDS: Range<u64> = 13_000_000..14_000_000;

/// The placement settings of a run in this family.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlacementScenario {
    pub(crate) shards_per_node: u16,
    replicas: u8,
    has_zones: bool,
    has_weights: bool,
    /// The node that the first two shards are pinned to.
    pub(crate) pinned_to: Option<usize>,
}

impl PlacementScenario {
    /// Returns the scenario of `seed`, if it belongs to this family.
    pub(crate) fn from_seed(seed: u64) -> Option<Self> {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x91ace);
        PLACEMENT_SEEDS.contains(&seed).then(|| Self {
            shards_per_node: rng.random_range(1..=2),
            replicas: *pick(&mut rng, &[1, 3, 3, 3, 5]),
            has_zones: rng.random_bool(0.4),
            has_weights: rng.random_bool(0.3),
            pinned_to: rng.random_bool(0.5).then(|| rng.random_range(0..3)),
        })
    }

    /// Turns a queue run into a run of this scenario.
    pub(crate) fn apply(self, mut options: Options) -> Options {
        let mut rng = StdRng::seed_from_u64(options.seed ^ 0x9409);
        options.shards = self.shards_per_node * options.nodes as u16;
        options.think = Duration::from_millis(*pick(&mut rng, &[30, 100]));
        let mut added = vec![FaultKind::Join];
        if self.replicas == 1 {
            // The oracle expects queues to survive the failure of a node.
            options.faults.clear();
            options.kinds.clear();
        } else if rng.random_bool(0.3) {
            faults::plan_upgrades(&mut rng, &mut options.faults, options.nodes, options.work);
            options.kinds.push(FaultKind::Upgrade);
        } else if rng.random_bool(0.3) {
            added.push(FaultKind::Leave);
        }
        for kind in added {
            let (nodes, work) = (options.nodes, options.work);
            if kind.fits(nodes)
                && faults::plan_one(&mut rng, &mut options.faults, kind, nodes, work)
            {
                options.kinds.push(kind);
            }
        }
        options
    }
}

/// Returns a node's placement configuration. In other families the number of shards is fixed.
pub(crate) fn ring_config(seed: u64, node: usize) -> RingConfig {
    let Some(scenario) = PlacementScenario::from_seed(seed) else {
        return RingConfig {
            shards_per_node: Some(0),
            ..RingConfig::default()
        };
    };
    RingConfig {
        profile: NodeProfile {
            zone: scenario.has_zones.then(|| format!("z{}", node % 3)),
            weight: 1 + u16::from(scenario.has_weights && node.is_multiple_of(2)),
        },
        replicas: Some(scenario.replicas),
        shards_per_node: Some(scenario.shards_per_node),
    }
}

/// Pins the first two shards to a node, retrying until the cluster accepts that.
pub(crate) async fn pin_shards(node: Arc<Node>, to: usize) {
    for shard in [0, 1].map(ShardId) {
        while !try_pin(&node, shard, &node_name(to)).await {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

async fn try_pin(node: &Node, shard: ShardId, name: &str) -> bool {
    let target = {
        let table = node.metadata().table().read();
        table.nodes().find(|n| n.name == name).map(|n| n.id)
    };
    let pin = Command::Ring(Box::new(RingCommand::Pin {
        shard,
        node: target,
    }));
    target.is_some()
        && (node.metadata().propose(pin, Duration::from_secs(5)).await)
            .is_ok_and(|proposed| proposed.outcome == CommandOutcome::Done)
}
