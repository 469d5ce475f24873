//! Properties of [`Ring::plan`], for arbitrary node names and cluster sizes.

#![allow(clippy::unwrap_used)]

use proptest::prelude::*;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use warren_model::{NodeId, ShardId};
use warren_placement::{Member, Ring, ShardDemand, shard_of};

type Plan = Vec<Vec<NodeId>>;

/// A cluster whose node ids are the indexes of their names.
#[derive(Clone, Debug)]
struct Cluster {
    names: Vec<String>,
    zones: Vec<String>,
    weights: Vec<u16>,
    /// The replica count of each shard.
    counts: Vec<usize>,
    pins: Vec<(usize, NodeId)>,
    down: Option<NodeId>,
    gone: Option<NodeId>,
}

impl Cluster {
    fn new(names: Vec<String>, shards: usize, replicas: usize) -> Self {
        Self {
            names,
            zones: Vec::new(),
            weights: Vec::new(),
            counts: vec![replicas; shards],
            pins: Vec::new(),
            down: None,
            gone: None,
        }
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let all = (0..self.names.len() as u64).map(NodeId);
        all.filter(|node| Some(*node) != self.gone)
    }

    fn ring(&self) -> Ring {
        Ring::new(self.nodes().map(|node| Member {
            node,
            name: &self.names[node.0 as usize],
            up: Some(node) != self.down,
            zone: self.zones.get(node.0 as usize).map(String::as_str),
            weight: self.weights.get(node.0 as usize).copied().unwrap_or(1),
        }))
    }

    /// Plans from `current`, and checks what must hold for every plan.
    fn plan(&self, current: &[Vec<NodeId>]) -> Plan {
        let pin = |shard| self.pins.iter().find(|pin| pin.0 == shard).map(|pin| pin.1);
        let demand = |(shard, replicas): (usize, &usize)| ShardDemand {
            shard: ShardId(shard as u16),
            replicas: *replicas,
            current: current.get(shard).map_or(&[], Vec::as_slice),
            pinned: pin(shard),
        };
        let demands: Vec<_> = self.counts.iter().enumerate().map(demand).collect();
        let plan = self.ring().plan(&demands);
        for (replicas, count) in plan.iter().zip(&self.counts) {
            let distinct = self.nodes().filter(|node| replicas.contains(node)).count();
            let expected = self.nodes().count().min(*count);
            assert_eq!((replicas.len(), distinct), (expected, expected));
        }
        plan
    }

    fn leaders(&self, plan: &Plan) -> Vec<usize> {
        let led = |node| plan.iter().filter(|replicas| replicas[0] == node).count();
        self.nodes().map(led).collect()
    }

    fn replicas(&self, plan: &Plan) -> Vec<usize> {
        let held = |node| plan.iter().filter(|held| held.contains(&node)).count();
        self.nodes().map(held).collect()
    }

    fn assert_even_and_stable(&self, plan: &Plan) {
        let (leaders, replicas) = (self.leaders(plan), self.replicas(plan));
        assert!(spread(&leaders) <= 1, "leaders {leaders:?}");
        assert!(spread(&replicas) <= 1, "replicas {replicas:?}");
        assert_eq!(self.plan(plan), *plan);
    }

    fn zones_of(&self, replicas: &[NodeId]) -> BTreeSet<&str> {
        let zone = |node: &NodeId| self.zones[node.0 as usize].as_str();
        replicas.iter().map(zone).collect()
    }
}

fn spread(loads: &[usize]) -> usize {
    loads.iter().max().unwrap() - loads.iter().min().unwrap()
}

/// Counts the leaderships that move and the replicas that must be copied.
fn moves(before: &Plan, after: &Plan) -> (usize, usize) {
    let pairs = || before.iter().zip(after);
    let copies = pairs().map(|(old, new)| new.iter().filter(|node| !old.contains(node)).count());
    (
        pairs().filter(|(old, new)| old[0] != new[0]).count(),
        copies.sum(),
    )
}

fn names(nodes: RangeInclusive<usize>) -> impl Strategy<Value = Vec<String>> {
    let names = prop::collection::btree_set("[a-z0-9-]{1,10}", nodes);
    names.prop_map(Vec::from_iter).prop_shuffle()
}

fn replica_count() -> impl Strategy<Value = usize> {
    prop::sample::select(vec![1, 3, 3, 3, 5])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn first_placement_is_even(names in names(3..=15), shards in 1..80usize, count in replica_count()) {
        let cluster = Cluster::new(names, shards, count);
        cluster.assert_even_and_stable(&cluster.plan(&[]));
    }

    #[test]
    fn unbounded_placement_of_older_release_becomes_even(names in names(3..=15), shards in 12..40u16) {
        let cluster = Cluster::new(names, shards.into(), 3);
        let ring = cluster.ring();
        let old: Plan = (0..shards).map(|shard| ring.first_members(ShardId(shard), 3)).collect();
        cluster.assert_even_and_stable(&cluster.plan(&old));
    }

    #[test]
    fn mixed_replica_counts_are_even(
        names in names(3..=15),
        counts in prop::collection::vec(prop::sample::select(vec![3, 3, 5]), 60),
    ) {
        let mut cluster = Cluster::new(names, 60, 3);
        let before = cluster.plan(&[]);
        cluster.counts = counts;
        let after = cluster.plan(&before);
        cluster.assert_even_and_stable(&after);
        prop_assert_eq!(moves(&before, &after).0, 0);
    }

    #[test]
    fn node_that_is_down_moves_nothing(names in names(3..=15), shards in 1..64usize) {
        let mut cluster = Cluster::new(names, shards, 3);
        let plan = cluster.plan(&[]);
        cluster.down = Some(NodeId(0));
        prop_assert_eq!(cluster.plan(&plan), plan);
    }

    #[test]
    fn join_moves_little_more_than_share_of_new_node(
        names in names(4..=15),
        shards in 12..80usize,
        count in replica_count(),
    ) {
        let mut cluster = Cluster::new(names, shards, count);
        cluster.gone = Some(NodeId(0));
        let before = cluster.plan(&[]);
        cluster.gone = None;
        let after = cluster.plan(&before);
        cluster.assert_even_and_stable(&after);
        let (leaders, copies) = moves(&before, &after);
        let nodes = cluster.names.len();
        prop_assert_eq!(leaders, shards / nodes);
        prop_assert!(copies <= shards * count.min(nodes) / nodes + 2, "{} copies", copies);
    }

    #[test]
    fn leave_moves_little_more_than_share_of_old_node(
        names in names(4..=15),
        shards in 12..80usize,
        count in replica_count(),
    ) {
        let mut cluster = Cluster::new(names, shards, count);
        let before = cluster.plan(&[]);
        let (led, held) = (cluster.leaders(&before)[0], cluster.replicas(&before)[0]);
        cluster.gone = Some(NodeId(0));
        let after = cluster.plan(&before);
        cluster.assert_even_and_stable(&after);
        let (leaders, copies) = moves(&before, &after);
        prop_assert_eq!(leaders, led);
        prop_assert!(copies <= held + held / 4 + 2, "{} copies for {}", copies, held);
    }

    /// The cluster grows as a real one does: it rebalances, and then adds four shards.
    #[test]
    fn growing_cluster_stays_even_and_keeps_existing_leaders_on_growth(names in names(15..=15)) {
        let mut plan = Plan::new();
        for nodes in 3..=15 {
            plan = Cluster::new(names[..nodes].to_vec(), plan.len(), 3).plan(&plan);
            let cluster = Cluster::new(names[..nodes].to_vec(), 4 * nodes, 3);
            let grown = cluster.plan(&plan);
            cluster.assert_even_and_stable(&grown);
            let (leaders, copies) = moves(&plan, &grown);
            prop_assert!(leaders == 0 && copies <= 2, "{} leaders, {} copies", leaders, copies);
            plan = grown;
        }
    }

    #[test]
    fn replicas_are_spread_over_zones(names in names(3..=15), zones in 2..=5usize, shards in 12..64usize) {
        let mut cluster = Cluster::new(names, shards, 3);
        let without_zones = cluster.plan(&[]);
        let nodes = cluster.names.len();
        cluster.zones = (0..nodes).map(|node| format!("z{}", node % zones)).collect();
        for plan in [cluster.plan(&[]), cluster.plan(&without_zones)] {
            for replicas in &plan {
                prop_assert!(cluster.zones_of(replicas).len() >= zones.min(3));
            }
            prop_assert!(spread(&cluster.leaders(&plan)) <= 1);
            let held = cluster.replicas(&plan);
            prop_assert!(!nodes.is_multiple_of(zones) || spread(&held) <= 1, "{:?}", held);
            prop_assert_eq!(cluster.plan(&plan), plan);
        }
    }

    #[test]
    fn leaders_follow_weights(names in names(3..=15), weights in prop::collection::vec(1..=4u16, 15)) {
        let total: usize = weights[..names.len()].iter().map(|weight| usize::from(*weight)).sum();
        let mut cluster = Cluster::new(names, 2 * total, 3);
        let unweighted = cluster.plan(&[]);
        cluster.weights = weights;
        let plan = cluster.plan(&unweighted);
        let loads = cluster.leaders(&plan).into_iter().zip(cluster.replicas(&plan));
        for ((led, held), weight) in loads.zip(&cluster.weights) {
            let weight = usize::from(*weight);
            prop_assert_eq!(led, 2 * weight);
            // A node cannot hold more than one replica of each shard.
            prop_assert!(held >= (6 * weight).min(2 * total), "{} at weight {}", held, weight);
        }
    }

    #[test]
    fn pinned_node_has_replica_within_zone_limits(
        names in names(6..=15),
        count in replica_count(),
        pins in prop::collection::btree_map(0..24usize, (0..6u64).prop_map(NodeId), 1..8),
    ) {
        let mut cluster = Cluster::new(names, 24, count);
        cluster.zones = (0..15).map(|node| format!("z{}", node % 3)).collect();
        let before = cluster.plan(&[]);
        cluster.pins = pins.into_iter().collect();
        let plan = cluster.plan(&before);
        for (shard, node) in &cluster.pins {
            prop_assert!(plan[*shard].contains(node));
            prop_assert_eq!(cluster.zones_of(&plan[*shard]).len(), count.min(3));
        }
        prop_assert_eq!(cluster.plan(&plan), plan);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_node_leads_within_30_percent_of_its_share_of_queues(
        names in names(3..=15),
        extra in 0..15usize,
    ) {
        let nodes = names.len();
        let plan = Cluster::new(names, 4 * nodes + extra, 3).plan(&[]);
        let shards: Vec<ShardId> = (0..plan.len() as u16).map(ShardId).collect();
        let mut led = vec![0; nodes];
        for queue in 0..2000 * nodes {
            let shard = shard_of("/", &format!("queue-{queue}"), &shards).unwrap();
            led[plan[usize::from(shard.0)][0].0 as usize] += 1;
        }
        prop_assert!(led.iter().all(|queues| (1400..=2600).contains(queues)), "{:?}", led);
    }
}

#[test]
fn shards_of_failed_leader_go_to_both_other_nodes() {
    let names = ["mq-0", "mq-1", "mq-2"].map(String::from);
    let plan = Cluster::new(names.into(), 12, 3).plan(&[]);
    for (leader, successor) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let order = [NodeId(leader), NodeId(successor)];
        assert_eq!(plan.iter().filter(|held| held[..2] == order).count(), 2);
    }
}

#[test]
fn new_single_replica_shards_avoid_node_that_is_down() {
    for down in (0..3).map(NodeId) {
        let mut cluster = Cluster::new(["a", "b", "c"].map(String::from).into(), 2, 1);
        cluster.down = Some(down);
        assert!(!cluster.plan(&[]).concat().contains(&down));
    }
}
