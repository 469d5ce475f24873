//! Scenarios in which nodes are cut off, paused, slow or killed.

use super::{
    ISOLATIONS, Scenario, add_fault, add_fault_of, fail_in_turn, lasting_fault, operate,
    publish_and_consume,
};
use crate::coverage::{Case, Subject};
use crate::faults::{self, Fault, FaultKind};
use crate::options::Options;
use crate::options::generator::SMALL_ALLOWANCE_BYTES;
use crate::workloads::rules::Rule;
use crate::workloads::{ConsumeMode, Workload};
use std::time::Duration;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "metadata",
        description: "concurrent topology changes, while leaders are isolated",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 19,
        script: metadata,
    },
    Scenario {
        name: "clock-jumps",
        description: "the other nodes' clocks jump during the lease of an isolated node",
        reaches: &[Subject::Fault(FaultKind::Jump)],
        seconds: 20,
        script: clock_jumps,
    },
    Scenario {
        name: "split",
        description: "an entry is overwritten on one of five voters, and still commits",
        reaches: &[Subject::Case(Case::SplitSwap)],
        seconds: 14,
        script: split,
    },
    Scenario {
        name: "lost-quorum",
        description: "two of five nodes are isolated, and some shards lose their majority",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 18,
        script: lost_quorum,
    },
    Scenario {
        name: "broken-link",
        description: "two nodes cannot reach each other, and every ready node must serve all shards",
        reaches: &[Subject::Fault(FaultKind::Cut)],
        seconds: 18,
        script: broken_link,
    },
    Scenario {
        name: "restored-link",
        description: "a link works again while its nodes still hand over their shards, on slow disks",
        reaches: &[Subject::Case(Case::LinkHandover)],
        seconds: 16,
        script: restored_link,
    },
    Scenario {
        name: "lagging-node",
        description: "a large metadata entry reaches one node slowly",
        reaches: &[Subject::Case(Case::Lagging)],
        seconds: 18,
        script: |options| lasting_fault(options, FaultKind::Lag),
    },
    Scenario {
        name: "slow-leader",
        description: "clients send the metadata leader more than its slow paths carry, and requeue messages",
        reaches: &[Subject::Case(Case::SlowLeader)],
        seconds: 26,
        script: slow_leader,
    },
    Scenario {
        name: "slow-quorum",
        description: "the metadata leader's disk hangs, and its successor depends on a lagging node",
        reaches: &[Subject::Case(Case::NewIncarnation)],
        seconds: 20,
        script: slow_quorum,
    },
    Scenario {
        name: "lossy-link",
        description: "a link loses packets until its nodes hand over, on a network with wide jitter",
        reaches: &[Subject::Case(Case::LinkHandover)],
        seconds: 16,
        script: lossy_link,
    },
    Scenario {
        name: "slow-network",
        description: "nodes are killed, at round-trip times of 50 or 200 ms",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 20,
        script: slow_network,
    },
    Scenario {
        name: "paused-node",
        description: "a machine with subscribers pauses for less or more than its grace period",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 17,
        script: |options| {
            subscribe(options);
            options.add_long_pause();
        },
    },
    Scenario {
        name: "paused-callers",
        description: "nodes with callers and no-ack consumers pause for less than their grace period",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 26,
        script: |options| {
            subscribe(options);
            options.workloads.truncate(2);
            options
                .workloads
                .extend([Workload::Publish, Workload::Consume]);
            options.workloads.extend([Workload::Rules; 6]);
            options.habits.rules = vec![Rule::DirectReply];
            options.habits.consume_modes = vec![ConsumeMode::NoAck, ConsumeMode::Get];
            options.habits.think = Duration::from_millis(300);
            add_fault(options, FaultKind::Pause, 0, 2..7);
            add_fault(options, FaultKind::Pause, 1, 10..15);
        },
    },
    Scenario {
        name: "full-allowance",
        description: "too many messages wait for a paused node, which ends its grace period",
        reaches: &[Subject::Case(Case::NewIncarnation)],
        seconds: 8,
        script: |options| {
            subscribe(options);
            options.tuning.retained_bytes_max = SMALL_ALLOWANCE_BYTES;
            add_fault(options, FaultKind::Pause, 0, 2..8);
        },
    },
    Scenario {
        name: "unnoticed-end",
        description: "a new in-memory queue is placed on a node that has just been killed",
        reaches: &[Subject::Case(Case::QueueOnDeadNode)],
        seconds: 6,
        script: unnoticed_end,
    },
];

fn metadata(options: &mut Options) {
    use Workload::{Contend, Exclusive, Topology};
    let draws = options.draws();
    options.shards = 1;
    options.workloads = draws.pick_many("workloads", &[Contend, Contend, Topology, Exclusive], 6);
    options.habits.think = Duration::from_millis(20);
    let rng = &mut draws.stream("faults");
    // Overlapping faults keep interrupting the quorum, without which no node is marked silent.
    let overlap_end = options.work.saturating_sub(Duration::from_secs(5));
    options.faults = faults::plan_overlapping(rng, &ISOLATIONS, options.nodes, overlap_end);
    add_fault(
        options,
        FaultKind::Partition,
        0,
        overlap_end.as_secs()..options.work.as_secs(),
    );
}

fn clock_jumps(options: &mut Options) {
    metadata(options);
    options.workloads.fill(Workload::Topology);
    fail_in_turn(options, &[FaultKind::Partition]);
    faults::add_jumps_of_peers(&mut options.faults, options.nodes);
}

fn split(options: &mut Options) {
    (options.nodes, options.shards, options.replicas) = (5, 1, Some(5));
    publish_and_consume(options, 1, 2);
    options.habits.think = Duration::from_millis(20);
    fail_in_turn(options, &[FaultKind::Split]);
}

/// A leader that loses both followers keeps publishes that it can neither confirm nor refuse.
fn lost_quorum(options: &mut Options) {
    (options.nodes, options.shards) = (5, 3);
    publish_and_consume(options, 4, 0);
    options.habits.think = Duration::from_millis(150);
    let rng = &mut options.draws().stream("faults");
    let faults = faults::plan_lasting(rng, &[FaultKind::Partition], options.nodes, options.work);
    let second = |fault: &Fault| Fault {
        node: (fault.node + 1 + fault.other % 4) % 5,
        ..*fault
    };
    options.faults = faults.iter().flat_map(|f| [*f, second(f)]).collect();
}

/// Spares the first node, which leads the metadata group. A node that cannot reach that leader loses its
/// lease, whether or not it notices the broken link.
fn broken_link(options: &mut Options) {
    lasting_fault(options, FaultKind::Cut);
    for fault in &mut options.faults {
        // With an operator, `other` counts from the member after `node`.
        (fault.node, fault.other) = (1, 0);
    }
}

/// Slow disks make each handover long, so most shards are left when the link returns.
fn restored_link(options: &mut Options) {
    (options.nodes, options.shards) = (3, 24);
    publish_and_consume(options, 1, 1);
    add_fault_of(options, FaultKind::SlowDisks, 0, 5..15);
    add_fault_of(options, FaultKind::Cut, 1, 4..8);
    for fault in &mut options.faults {
        (fault.other, fault.parameter) = (2, 30);
    }
}

/// The first node leads the metadata group, so it never lags behind that log and keeps its shards.
fn slow_leader(options: &mut Options) {
    (options.nodes, options.shards) = (3, 3);
    publish_and_consume(options, 3, 3);
    options.habits.think = Duration::from_millis(60);
    options.habits.consume_modes = vec![ConsumeMode::ManualAck];
    add_fault_of(options, FaultKind::Lag, 0, 2..26);
    operate(options, 3, &[], Vec::new());
}

/// No node routes while the grace period of the first one passes.
fn slow_quorum(options: &mut Options) {
    options.nodes = 3;
    options.tuning.grace_period = Duration::from_secs(5);
    publish_and_consume(options, 1, 1);
    add_fault_of(options, FaultKind::Lag, 1, 3..17);
    add_fault_of(options, FaultKind::HungDisk, 0, 4..19);
}

fn lossy_link(options: &mut Options) {
    (options.nodes, options.shards) = (3, 3);
    options.latency = (Duration::from_millis(1), Duration::from_millis(11));
    publish_and_consume(options, 3, 2);
    options.habits.think = Duration::from_millis(20);
    add_fault_of(options, FaultKind::Loss, 0, 3..15);
    for fault in &mut options.faults {
        fault.other = 1;
    }
}

fn slow_network(options: &mut Options) {
    let one_way = Duration::from_millis(options.draws().pick("latency", &[25, 100]));
    *options = Options {
        shards: 3,
        latency: (one_way, one_way + Duration::from_millis(1)),
        time_after_recovery: options.time_after_recovery,
        ..Options::bench(options.seed, options.work)
    };
    fail_in_turn(options, &[FaultKind::Kill]);
}

fn subscribe(options: &mut Options) {
    (options.nodes, options.shards) = (3, 2);
    options.workloads = vec![Workload::Subscribe; 5];
    let habits = &mut options.habits;
    (habits.heartbeat_s, habits.disconnect_probability) = (0, 0.0);
}

/// The node dies before the first declares. The nodes' random ids decide which of them gets the queue.
fn unnoticed_end(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 3, 1);
    options.habits.think = Duration::from_millis(150);
    // The declares wait until the node's lease has expired, and must end before its links time out.
    options.latency = (Duration::from_micros(200), Duration::from_millis(1));
    options.sync_delay = Duration::ZERO;
    add_fault_of(options, FaultKind::Kill, 1, 0..3);
}
