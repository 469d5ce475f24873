//! Scenarios of disks that fail, fill up or lose data.

use super::queues::queues;
use super::{
    Scenario, add_fault, add_fault_of, fail_in_turn, lasting_fault, operate, publish_and_consume,
};
use crate::coverage::{Case, Subject};
use crate::faults::{self, FaultKind};
use crate::options::{Options, log_limits};
use crate::random_operator::Operation;
use crate::workloads::{ConsumeMode, Workload};
use std::time::Duration;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "power-loss",
        description: "the only node loses power while its slow disk syncs",
        reaches: &[Subject::Fault(FaultKind::PowerLoss)],
        seconds: 16,
        script: power_loss,
    },
    Scenario {
        name: "site-rollback",
        description: "all disks return to an earlier state, while two continuous backups go on",
        reaches: &[Subject::Case(Case::ReusedPosition)],
        seconds: 4,
        script: |options| {
            (options.nodes, options.site_rollbacks) = (3, 3);
            options.workloads = vec![Workload::Follow; 2];
            options.habits.think = Duration::from_millis(100);
        },
    },
    Scenario {
        name: "hung-disk",
        description: "one node's disk hangs, and its shards must stay available",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 18,
        script: |options| lasting_fault(options, FaultKind::HungDisk),
    },
    Scenario {
        name: "full-disk",
        description: "one disk of three is full, and publishes must still be confirmed",
        reaches: &[Subject::Case(Case::ConfirmDuringAlarm)],
        seconds: 18,
        script: |options| {
            lasting_fault(options, FaultKind::FullDisk);
            let rng = &mut options.draws().stream("faults");
            options.faults = faults::plan_disk_alarm(rng, options.nodes, options.work);
        },
    },
    Scenario {
        name: "exhausted-reserve",
        description: "a large metadata entry overruns the reserve of a full disk",
        reaches: &[Subject::Case(Case::StorageFailure)],
        seconds: 19,
        script: exhausted_reserve,
    },
    Scenario {
        name: "restored-disk",
        description: "recent copies of a disk are restored, with `node.await_all_at_start`",
        reaches: &[Subject::Case(Case::RestoredStart)],
        seconds: 14,
        script: restored_disk,
    },
    Scenario {
        name: "needed-copy",
        description: "a node's disk is restored while a peer is down, so its quarantine must wait",
        reaches: &[Subject::Case(Case::Resync)],
        seconds: 11,
        script: needed_copy,
    },
    Scenario {
        name: "damaged-node",
        description: "one node after another finds its log or state damaged, or its disk restored",
        reaches: &[Subject::Case(Case::Resync)],
        seconds: 20,
        script: |options| {
            (options.nodes, options.habits.think) = (3, Duration::from_millis(150));
            options.workloads = vec![Workload::Publish, Workload::Topology];
            operate(options, 3, &[Operation::Damage], Vec::new());
        },
    },
    Scenario {
        name: "disputed-table",
        description: "a node's table is damaged while a peer is down, and is outvoted once that returns",
        reaches: &[Subject::Case(Case::DisputedTable)],
        seconds: 18,
        script: disputed_table,
    },
    Scenario {
        name: "stale-peer",
        description: "a node restarts beside a peer that was down, and the third is lost for good",
        reaches: &[Subject::Case(Case::AwaitedVoter)],
        seconds: 14,
        script: stale_peer,
    },
    Scenario {
        name: "unreadable-pages",
        description: "a node cannot read its page files, and its dynamic queues must keep their messages",
        reaches: &[Subject::Case(Case::UnreadableMessage)],
        seconds: 14,
        script: unreadable_pages,
    },
    Scenario {
        name: "scattered-damage",
        description: "a backlog is damaged on all nodes, which repair it from each other",
        reaches: &[Subject::Operation(Operation::ScatterDamage)],
        seconds: 14,
        script: scattered_damage,
    },
];

/// No replica can hide a confirm that the only node has sent too early.
fn power_loss(options: &mut Options) {
    (options.nodes, options.sync_delay) = (1, Duration::from_millis(40));
    publish_and_consume(options, 1, 1);
    options.habits.think = Duration::from_millis(20);
    options.habits.consume_modes = vec![ConsumeMode::ManualAck];
    options.habits.processing_times_ms = vec![50];
    fail_in_turn(options, &[FaultKind::PowerLoss]);
}

/// The entry of a lag grows with its duration. The disk budget never refuses a metadata entry.
fn exhausted_reserve(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 1);
    options.habits.think = Duration::from_millis(300);
    add_fault_of(options, FaultKind::FullDisk, 1, 2..8);
    for fault in &mut options.faults {
        fault.parameter = faults::RECOVERS_IN_PLACE;
    }
    add_fault_of(options, FaultKind::Lag, 2, 3..19);
}

fn restored_disk(options: &mut Options) {
    queues(options);
    options.workloads.push(Workload::Topology);
    options.habits.think = Duration::from_millis(20);
    options.tuning.awaits_all = true;
    let rng = &mut options.draws().stream("restores");
    faults::plan_restores(rng, &mut options.faults, options.nodes, options.work);
}

fn needed_copy(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 2, 0);
    options.habits.think = Duration::from_millis(300);
    options.tuning.awaits_all = true;
    add_fault(options, FaultKind::Kill, 0, 2..11);
    add_fault(options, FaultKind::OlderDisk, 1, 1..8);
}

/// Without a consumer, the final drain needs every damaged message.
fn scattered_damage(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 0);
    options.habits.think = Duration::from_millis(150);
    options.tuning.logs = log_limits(32 << 10, 32 << 10);
    operate(options, 3, &[Operation::ScatterDamage], Vec::new());
}

/// The damaged table lacks a binding that the single queue does not need.
fn disputed_table(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 1);
    (options.habits.think, options.habits.one_queue) = (Duration::from_millis(300), true);
    let absence = options
        .draws()
        .pick("absence", &[FaultKind::Kill, FaultKind::Pause]);
    // A stop stores the table. The second one hands the leadership back to the first node.
    add_fault_of(options, FaultKind::Stop, 0, 1..4);
    add_fault_of(options, absence, 2, 5..18);
    add_fault_of(options, FaultKind::Stop, 1, 8..10);
    // Unless a running peer sees it stop, the node waits for the absent one, and nothing is disputed.
    add_fault_of(options, FaultKind::LostState, 0, 12..13);
}

/// The node has every confirmed message, but cannot know that.
fn stale_peer(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 1);
    options.habits.think = Duration::from_millis(150);
    add_fault(options, FaultKind::Kill, 0, 2..9);
    add_fault(options, FaultKind::PowerLoss, 1, 8..9);
    add_fault(options, FaultKind::Leave, 2, 8..14);
}

fn unreadable_pages(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    options.workloads = vec![Workload::DynamicQueue; 8];
    options.habits.amqp10_share = 1.0;
    let paging = &mut options.tuning.paging;
    (paging.memory_bytes_max, paging.backlog_bytes_min) = (1, 1);
    add_fault(options, FaultKind::ReadErrors, 0, 2..14);
}
