//! Scenarios of overload and of large clusters and changes.

use super::{Scenario, add_fault, publish_and_consume};
use crate::coverage::{Case, Subject};
use crate::faults::FaultKind;
use crate::options::Options;
use crate::workloads::Workload;
use std::time::Duration;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "many-shards",
        description: "each node leads more shards than tokio's budget of 128 operations per poll",
        reaches: &[Subject::Workload(Workload::Publish)],
        seconds: 3,
        script: |options| {
            *options = Options {
                shards: 450,
                time_after_recovery: options.time_after_recovery,
                ..Options::bench(options.seed, options.work)
            };
            options.habits.think = Duration::from_millis(300);
        },
    },
    Scenario {
        name: "saturated-disks",
        description: "greedy tenants publish more than the disks write within a publish's timeout",
        reaches: &[Subject::Case(Case::SlowFlood)],
        seconds: 28,
        script: saturated_disks,
    },
    Scenario {
        name: "declares-on-saturated-disks",
        description: "declares take longer than their timeout, and their clients must stay connected",
        reaches: &[Subject::Case(Case::SlowFlood)],
        seconds: 28,
        script: |options| {
            saturated_disks(options);
            options.shards = 8;
            options.workloads.extend([Workload::Greedy; 2]);
            options.workloads.extend([Workload::Topology; 3]);
        },
    },
    Scenario {
        name: "stalls-on-saturated-disks",
        description: "an election begins while the disks are seconds behind, and must not disconnect clients",
        reaches: &[Subject::Case(Case::SlowFlood)],
        // The run must outlast the longest time that a shard may go without a commit.
        seconds: 45,
        script: |options| {
            saturated_disks(options);
            (options.shards, options.has_slow_elections) = (4, true);
            options.workloads.extend([Workload::Topology; 3]);
            options.add_overload(&[FaultKind::Stalls]);
        },
    },
    Scenario {
        name: "stalls",
        description: "the nodes keep stalling for longer than a leader lease, and elections must end",
        reaches: &[Subject::Case(Case::ElectionDelay)],
        seconds: 20,
        script: |options| {
            (options.nodes, options.shards) = (3, 3);
            publish_and_consume(options, 2, 2);
            options.add_overload(&[FaultKind::Stalls]);
        },
    },
    Scenario {
        name: "stalls-of-the-only-leader",
        description: "the only shard's leader receives no heartbeats, and must still keep its term in stalls",
        reaches: &[Subject::Case(Case::ElectionDelay)],
        seconds: 24,
        script: |options| {
            (options.nodes, options.shards) = (3, 1);
            publish_and_consume(options, 1, 1);
            options.add_overload(&[FaultKind::Stalls]);
        },
    },
    Scenario {
        name: "greedy-tenants",
        description: "forgotten queues are paged or block their virtual host, while leaders change",
        reaches: &[
            Subject::Case(Case::Paging),
            Subject::Case(Case::BlockedVhost),
        ],
        seconds: 12,
        script: greedy_tenants,
    },
    Scenario {
        name: "shared-memory",
        description: "one tenant exhausts the memory of small nodes, and another must not notice",
        reaches: &[Subject::Case(Case::BlockedHoarder)],
        seconds: 12,
        script: |options| {
            options.nodes = 3;
            options.draw_tenants(false);
        },
    },
    Scenario {
        name: "shared-disk",
        description: "one tenant exhausts the memory and the disk of a small node, and another must not notice",
        reaches: &[Subject::Case(Case::BlockedHoarder)],
        // Enough for every feature.
        seconds: 36,
        script: |options| {
            options.nodes = 1;
            options.draw_tenants(true);
        },
    },
    Scenario {
        name: "publish-quota",
        description: "publishers on five nodes saturate the rate of one virtual host",
        reaches: &[Subject::Case(Case::SaturatedQuota)],
        seconds: 32,
        script: |options| {
            (options.nodes, options.shards) = (5, 1);
            options.workloads = vec![Workload::Quota];
            options.habits.disconnect_probability = 0.0;
        },
    },
    Scenario {
        name: "large-changes",
        description: "nodes crash, and take snapshots and backups, during large deletions and imports",
        reaches: &[
            Subject::Case(Case::Sweep),
            Subject::Case(Case::InterruptedSweep),
            Subject::Case(Case::SweepSnapshot),
        ],
        seconds: 12,
        script: large_changes,
    },
];

fn saturated_disks(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 1);
    options.workloads.extend([Workload::Greedy; 4]);
    let habits = &mut options.habits;
    (habits.think, habits.disconnect_probability) = (Duration::from_millis(300), 0.0);
    // The fault's parameter is 0, which selects the lowest bandwidth.
    add_fault(
        options,
        FaultKind::SaturatedDisks,
        0,
        1..options.work.as_secs().max(1),
    );
}

fn greedy_tenants(options: &mut Options) {
    options.nodes = 3;
    options.workloads = vec![Workload::Greedy; 4];
    options.draw_paging();
    add_fault(options, FaultKind::Move, 0, 1..2);
    add_fault(options, FaultKind::Kill, 0, 9..11);
}

/// Each node fails once, so one of the faults strikes the leader that sweeps.
fn large_changes(options: &mut Options) {
    use Workload::{Apply, Backup, Exclusive, Hash, Topology, Undo, Vhost};
    options.nodes = 3;
    options.workloads = vec![
        Vhost, Vhost, Vhost, Backup, Undo, Apply, Exclusive, Hash, Topology,
    ];
    options.tuning.entry_records_max = options.draws().pick("step size", &[1, 2, 4]);
    options.tuning.metadata_snapshot_every = 40;
    add_fault(options, FaultKind::Kill, 0, 2..4);
    add_fault(options, FaultKind::PowerLoss, 1, 6..7);
    add_fault(options, FaultKind::Kill, 2, 9..11);
}
