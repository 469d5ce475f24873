//! Scenarios in which members and replicas change.

use super::queues::queues;
use super::{Scenario, add_fault, operate, publish_and_consume};
use crate::cluster::roster::zone_name;
use crate::coverage::{Case, Subject};
use crate::faults::{self, FaultKind};
use crate::options::generator::SHORT_ABSENCE;
use crate::options::{Options, log_limits};
use crate::placement::PlacementChecks;
use crate::random_operator::Operation;
use crate::workloads::{ConsumeMode, Workload};
use std::time::Duration;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "catch-up",
        description: "a node returns to a backlog, and its throttled snapshot is interrupted",
        reaches: &[Subject::Case(Case::Snapshot)],
        seconds: 28,
        script: catch_up,
    },
    Scenario {
        name: "placement",
        description: "a node joins and shards are added, with zones, weights and pins",
        reaches: &[Subject::Fault(FaultKind::Join)],
        seconds: 12,
        script: placement,
    },
    Scenario {
        name: "lost-learner",
        description: "a node loses its disk while it receives its first replicas",
        reaches: &[Subject::Case(Case::AbortedChange)],
        seconds: 14,
        script: lost_learner,
    },
    Scenario {
        name: "refilled-replica",
        description: "a cluster's first node is refilled, and isolated at a membership of its past",
        reaches: &[
            Subject::Operation(Operation::Drain),
            Subject::Fault(FaultKind::Partition),
        ],
        seconds: 24,
        script: refilled_replica,
    },
    Scenario {
        name: "absent-node",
        description: "the replicas of a killed node move to a spare node, and back when it returns",
        reaches: &[Subject::Case(Case::Absent)],
        seconds: 14,
        script: absent_node,
    },
    Scenario {
        name: "removed-node",
        description: "a node is lost and removed, and a stream and a shovel continue without it",
        reaches: &[Subject::Fault(FaultKind::Leave)],
        seconds: 4,
        script: |options| {
            (options.nodes, options.habits.think) = (3, Duration::from_millis(150));
            options.workloads = vec![Workload::Stream, Workload::Shovel];
            add_fault(options, FaultKind::Leave, 0, 2..4);
        },
    },
    Scenario {
        name: "mistakes",
        description: "the operator mixes up names, copies, volumes and peer lists, and undoes that",
        reaches: &[Subject::Operation(Operation::Clone)],
        seconds: 30,
        script: mistakes,
    },
    Scenario {
        name: "forced-recovery",
        description: "a minority forces a new cluster, and former members return with their data",
        reaches: &[
            Subject::Case(Case::ForcedCluster),
            Subject::Case(Case::Fence),
        ],
        seconds: 4,
        script: forced_recovery,
    },
    Scenario {
        name: "followed-recovery",
        description: "a continuous backup runs while shards lose their majority, and are recovered or retired",
        reaches: &[Subject::Operation(Operation::LoseShard)],
        seconds: 10,
        script: followed_recovery,
    },
    Scenario {
        name: "superseded-replica",
        description: "a shard is recovered without two nodes, which return and quarantine their data",
        reaches: &[Subject::Case(Case::Resync)],
        seconds: 20,
        script: superseded_replica,
    },
];

fn catch_up(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    grow_backlog(options);
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_catch_up(rng, options.nodes, options.work);
}

fn placement(options: &mut Options) {
    queues(options);
    let draws = options.draws();
    let checks = PlacementChecks {
        shards_per_node: draws.within("shards per node", 1..=2),
        pinned_to: draws
            .chance("pins", 0.5)
            .then(|| draws.within("pinned node", 0..3)),
    };
    options.shards = checks.shards_per_node * options.nodes as u16;
    options.placement = Some(checks);
    let replicas = draws.pick("replicas", &[1, 3, 3, 3, 5]);
    let (has_zones, has_weights) = (draws.chance("zones", 0.4), draws.chance("weights", 0.3));
    for (host, machine) in options.machines.iter_mut().enumerate() {
        machine.ring.profile.zone = has_zones.then(|| zone_name(host % 3));
        machine.ring.profile.weight = 1 + u16::from(has_weights && host.is_multiple_of(2));
        machine.ring.replicas = Some(replicas);
        machine.ring.shards_per_node = Some(checks.shards_per_node);
    }
    if replicas == 1 {
        // The oracle expects queues to survive the failure of a node.
        options.faults.clear();
    } else if draws.chance("upgrade", 0.3) {
        options.add_upgrade();
    } else if draws.chance("leave", 0.3) {
        options.add_faults(FaultKind::Leave, 1);
    }
    options.add_faults(FaultKind::Join, 1);
}

/// The leaders must give up the change that waits for the lost node, or no other replica could move.
fn lost_learner(options: &mut Options) {
    (options.nodes, options.shards) = (3, 3);
    grow_backlog(options);
    options.habits.one_queue = false;
    options.placement = Some(PlacementChecks {
        shards_per_node: 0,
        pinned_to: None,
    });
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_lost_learner(rng, options.nodes);
}

/// The first node was once the only voter, and must not elect itself when its new replica gets there.
fn refilled_replica(options: &mut Options) {
    use Operation::{Drain, Join, Revive};
    (options.nodes, options.shards) = (1, 2);
    publish_and_consume(options, 1, 1);
    options.habits.think = Duration::from_millis(150);
    options.tuning.logs = log_limits(16 << 20, 64 << 20);
    options.tuning.append_entries_max = 4;
    let rng = &mut options.draws().stream("faults");
    let mut triggered = faults::plan_frequent(rng, &[FaultKind::Partition], 3, options.work);
    // The first changes are those of the joins.
    triggered.retain(|fault| fault.at > options.work / 3);
    operate(options, 3, &[Join, Drain, Drain, Revive], triggered);
}

fn absent_node(options: &mut Options) {
    (options.nodes, options.shards) = (4, 4);
    options.workloads = vec![Workload::Publish, Workload::Topology, Workload::Topology];
    options.habits.think = Duration::from_millis(300);
    options.tuning.restore_replicas_after = Some(SHORT_ABSENCE);
    add_fault(options, FaultKind::Kill, 0, 2..13);
    operate(options, 4, &[], Vec::new());
}

fn mistakes(options: &mut Options) {
    use Operation::{
        Clone, LoseVolumes, Rename, StaleVolumes, SwapVolumes, WrongClusterName, WrongPeers,
    };
    (options.nodes, options.shards) = (3, 2);
    publish_and_consume(options, 1, 1);
    options.habits.think = Duration::from_millis(150);
    let operations = [
        Clone,
        Rename,
        SwapVolumes,
        WrongPeers,
        WrongClusterName,
        StaleVolumes,
        LoseVolumes,
    ];
    operate(options, 3, &operations, Vec::new());
    if let Some(plan) = &mut options.operator {
        plan.first = Some(Clone);
    }
}

fn forced_recovery(options: &mut Options) {
    (options.nodes, options.shards) = (options.draws().pick("nodes", &[3, 5]), 4);
    options.workloads = vec![Workload::Publish];
    options.is_disaster = true;
    options
        .machines
        .iter_mut()
        .for_each(|machine| machine.drift = 0.0);
}

fn followed_recovery(options: &mut Options) {
    (options.nodes, options.shards) = (5, 2);
    options.workloads = vec![Workload::Publish, Workload::Follow];
    options.habits.think = Duration::from_millis(150);
    operate(options, 5, &[], Vec::new());
    if let Some(plan) = &mut options.operator {
        plan.first = Some(Operation::LoseShard);
    }
}

fn superseded_replica(options: &mut Options) {
    (options.nodes, options.shards) = (5, 1);
    publish_and_consume(options, 1, 1);
    options.habits.think = Duration::from_millis(150);
    operate(options, 5, &[], Vec::new());
    if let Some(plan) = &mut options.operator {
        (plan.first, plan.lost_nodes_return) = (Some(Operation::LoseShard), true);
    }
}

/// Lets one queue grow beyond its log, and throttles snapshots.
fn grow_backlog(options: &mut Options) {
    publish_and_consume(options, 1, 1);
    options.tuning.logs = log_limits(32 << 10, 64 << 10);
    // A small backlog then takes many parts and several seconds.
    options.tuning.snapshot_bytes_per_second = 256 << 10;
    let habits = &mut options.habits;
    (habits.think, habits.disconnect_probability) = (Duration::from_millis(100), 0.0);
    habits.consume_modes = vec![ConsumeMode::ManualAck];
    (habits.processing_times_ms, habits.one_queue) = (vec![200], true);
}
