//! Named scenarios: scripts that reach a case which the generator meets rarely.
//!
//! A scenario fixes the workloads and the kinds of fault, and the seed still draws the hardware, the
//! settings and the timing. Each scenario states what it must reach, so it fails when a change to
//! Warren or to the simulator makes it miss its case.

use super::generator::{SHORT_ABSENCE, SMALL_ALLOWANCE_BYTES};
use super::{Options, log_limits};
use crate::cluster::roster::zone_name;
use crate::coverage::{Case, Subject};
use crate::faults::{self, Fault, FaultKind};
use crate::invariants::Promise;
use crate::placement::PlacementChecks;
use crate::random_operator::{Operation, OperatorPlan};
use crate::workloads::mqtt::Role;
use crate::workloads::rules::Rule;
use crate::workloads::shovel::ShovelScenario;
use crate::workloads::{ConsumeMode, Workload};
use std::iter::repeat_n;
use std::ops::Range;
use std::time::Duration;

/// A script for a run.
#[derive(Debug)]
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// What happens in it.
    pub description: &'static str,
    /// What its runs must reach.
    pub reaches: &'static [Subject],
    /// The duration of its load and fault phase.
    seconds: u64,
    script: fn(&mut Options),
}

/// All scenarios.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "queues",
        description: "many publishers and consumers, while leaders change often",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 14,
        script: queues,
    },
    Scenario {
        name: "metadata",
        description: "concurrent topology changes, while leaders are isolated",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 19,
        script: metadata,
    },
    Scenario {
        name: "stale-leader",
        description: "a queue grows, while one node at a time is isolated for seconds",
        reaches: &[Subject::Case(Case::NewIncarnation)],
        seconds: 22,
        script: stale_leader,
    },
    Scenario {
        name: "isolated-leader",
        description: "clients poll a queue, while each node is isolated beyond its leader lease",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 12,
        script: isolated_leader,
    },
    Scenario {
        name: "clock-jumps",
        description: "the other nodes' clocks jump during the lease of an isolated node",
        reaches: &[Subject::Fault(FaultKind::Jump)],
        seconds: 20,
        script: clock_jumps,
    },
    Scenario {
        name: "queue-settings",
        description: "two of the queue settings, while leaders change",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 15,
        script: |options| {
            let rules = options.draws().pick_many("rules", &Rule::weighted(), 2);
            queue_rules(options, &rules);
        },
    },
    Scenario {
        name: "late-deletion",
        description: "queues expire on an isolated leader, and clients use them again on the next",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 10,
        script: late_deletion,
    },
    Scenario {
        name: "lost-consumer",
        description: "a consumer's node is killed, and its message waits for a timeout",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 15,
        script: lost_consumer,
    },
    Scenario {
        name: "frozen-consumers",
        description: "consumers stop reading until the delivery alarm closes them",
        reaches: &[Subject::Case(Case::FrozenClose)],
        seconds: 40,
        script: frozen_consumers,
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
        name: "restored-disk",
        description: "recent copies of a disk are restored, with `node.await_all_at_start`",
        reaches: &[Subject::Case(Case::RestoredStart)],
        seconds: 14,
        script: restored_disk,
    },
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
        name: "hung-disk",
        description: "one node's disk hangs, and its shards must stay available",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 18,
        script: |options| lasting_fault(options, FaultKind::HungDisk),
    },
    Scenario {
        name: "broken-link",
        description: "two nodes cannot reach each other, and every ready node must serve all shards",
        reaches: &[Subject::Fault(FaultKind::Cut)],
        seconds: 18,
        script: broken_link,
    },
    Scenario {
        name: "lagging-node",
        description: "a large metadata entry reaches one node slowly",
        reaches: &[Subject::Case(Case::Lagging)],
        seconds: 18,
        script: |options| lasting_fault(options, FaultKind::Lag),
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
        name: "scattered-damage",
        description: "a backlog is damaged on all nodes, which repair it from each other",
        reaches: &[Subject::Operation(Operation::ScatterDamage)],
        seconds: 14,
        script: scattered_damage,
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
        name: "superseded-replica",
        description: "a shard is recovered without two nodes, which return and quarantine their data",
        reaches: &[Subject::Case(Case::Resync)],
        seconds: 20,
        script: superseded_replica,
    },
    Scenario {
        name: "message-keys",
        description: "deduplication and history replay, while leaders change",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 12,
        script: |options| {
            options.workloads = vec![Workload::Deduplicate, Workload::History, Workload::History];
            replace_leaders(options);
        },
    },
    Scenario {
        name: "message-groups",
        description: "consumers of message groups, while leaders change",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 12,
        script: message_groups,
    },
    Scenario {
        name: "shovel-takeover",
        description: "the nodes that run shovels fail until they are marked silent",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 15,
        script: shovel_takeover,
    },
    Scenario {
        name: "streams",
        description: "killed nodes return to streams through incremental snapshots",
        reaches: &[Subject::Case(Case::Snapshot)],
        seconds: 16,
        script: |options| {
            options.workloads = vec![Workload::Stream; 3];
            options.habits.think = Duration::from_millis(150);
            options.tuning.logs = log_limits(16 << 10, 32 << 10);
            fail_in_turn(options, &[FaultKind::Kill]);
        },
    },
    Scenario {
        name: "consumer-group",
        description: "a stream's consumer group, while nodes are isolated",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 22,
        script: |options| {
            // The active member changes most often in a small group, and is checked in steady state.
            options.workloads =
                vec![Workload::ConsumerGroup; options.draws().pick("members", &[2, 5])];
            options.time_after_recovery = Duration::MAX;
            fail_in_turn(options, &ISOLATIONS);
        },
    },
    Scenario {
        name: "slow-network",
        description: "nodes are killed, at round-trip times of 50 or 200 ms",
        reaches: &[Subject::Case(Case::Silent)],
        seconds: 20,
        script: slow_network,
    },
    Scenario {
        name: "power-loss",
        description: "the only node loses power while its slow disk syncs",
        reaches: &[Subject::Fault(FaultKind::PowerLoss)],
        seconds: 16,
        script: power_loss,
    },
    Scenario {
        name: "saturated-disks",
        description: "greedy tenants publish more than the disks write within a publish's timeout",
        reaches: &[Subject::Case(Case::SlowFlood)],
        seconds: 28,
        script: saturated_disks,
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
        name: "mqtt-sessions",
        description: "MQTT and STOMP clients move between nodes that crash or are cut off",
        reaches: &[
            Subject::Case(Case::MovedExchange),
            Subject::Case(Case::OrphanedWill),
            Subject::Case(Case::Silent),
        ],
        seconds: 14,
        script: mqtt_sessions,
    },
    Scenario {
        name: "mqtt-late-writes",
        description: "a silent node returns with the writes of MQTT connections that were replaced",
        reaches: &[Subject::Case(Case::AbandonedWrite)],
        seconds: 8,
        script: mqtt_late_writes,
    },
];

/// Faults that isolate a leader from its majority without stopping it.
const ISOLATIONS: [FaultKind; 3] = [FaultKind::Partition, FaultKind::OneWay, FaultKind::Hold];
/// Faults that replace a shard's leader, gracefully or not.
const LEADER_REPLACEMENTS: [FaultKind; 6] = [
    FaultKind::PowerLoss,
    FaultKind::Kill,
    FaultKind::Stop,
    FaultKind::Partition,
    FaultKind::Hold,
    FaultKind::Move,
];

impl Scenario {
    /// Returns the scenario with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        SCENARIOS.iter().find(|scenario| scenario.name == name)
    }

    /// Returns the options of one run. `work` overrides the duration of the load and fault phase.
    #[must_use]
    pub fn options(&self, seed: u64, work: Option<Duration>) -> Options {
        let work = work.unwrap_or(Duration::from_secs(self.seconds));
        let mut options = Options::environment(seed, work);
        (self.script)(&mut options);
        options
    }
}

/// Schedules frequent short faults that replace leaders.
fn replace_leaders(options: &mut Options) {
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_frequent(rng, &LEADER_REPLACEMENTS, options.nodes, options.work);
}

/// Schedules faults that do not overlap, and last long enough for a node to be marked silent.
fn fail_in_turn(options: &mut Options, kinds: &[FaultKind]) {
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_sequential(rng, kinds, options.nodes, options.work);
}

/// Schedules a fault for the given seconds, if the run is long enough. `node` counts from a random one.
fn add_fault(options: &mut Options, kind: FaultKind, node: usize, seconds: Range<u64>) {
    let node = (node
        + options
            .draws()
            .within("first faulty node", 0..options.nodes))
        % options.nodes;
    add_fault_of(options, kind, node, seconds);
}

/// Like [`add_fault`], but the seed does not rotate the nodes.
fn add_fault_of(options: &mut Options, kind: FaultKind, node: usize, seconds: Range<u64>) {
    let fault = Fault {
        at: Duration::from_secs(seconds.start),
        duration: Duration::from_secs(seconds.end - seconds.start),
        kind,
        node,
        other: node,
        parameter: 0,
    };
    if seconds.end <= options.work.as_secs() {
        options.faults.push(fault);
        options.faults.sort_by_key(|fault| fault.at);
    }
}

fn publish_and_consume(options: &mut Options, publishers: usize, consumers: usize) {
    let publishers = repeat_n(Workload::Publish, publishers);
    options.workloads = publishers
        .chain(repeat_n(Workload::Consume, consumers))
        .collect();
}

fn queues(options: &mut Options) {
    let draws = options.draws();
    let (publishers, consumers) = (
        draws.within("publishers", 1..=3),
        draws.within("consumers", 2..=5),
    );
    publish_and_consume(options, publishers, consumers);
    replace_leaders(options);
}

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

fn stale_leader(options: &mut Options) {
    options.tuning.grace_period = Duration::ZERO;
    options.shards = 1;
    publish_and_consume(options, 2, 6);
    options.habits.think = Duration::from_millis(20);
    options.habits.consume_modes = vec![ConsumeMode::ManualAck];
    // The queue fills up, and one leader's consumers get ahead of the other's.
    options.habits.processing_times_ms = vec![20, 200, 400];
    options.habits.one_queue = true;
    fail_in_turn(options, &ISOLATIONS);
}

fn isolated_leader(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 8);
    let habits = &mut options.habits;
    (habits.think, habits.disconnect_probability) = (Duration::from_millis(300), 0.0);
    (habits.consume_modes, habits.one_queue) = (vec![ConsumeMode::Get], true);
    for (node, seconds) in [3..4, 7..8, 11..12].into_iter().enumerate() {
        add_fault(options, FaultKind::Partition, node, seconds);
    }
}

fn clock_jumps(options: &mut Options) {
    metadata(options);
    options.workloads.fill(Workload::Topology);
    fail_in_turn(options, &[FaultKind::Partition]);
    faults::add_jumps_of_peers(&mut options.faults, options.nodes);
}

fn queue_rules(options: &mut Options, rules: &[Rule]) {
    // With three shards, a queue and its dead-letter queue usually have different leaders.
    options.shards = 3;
    options.workloads = vec![Workload::Rules; 5];
    options.habits.rules = rules.to_vec();
    options.habits.think = Duration::from_millis(60);
    options.time_after_recovery = Duration::from_secs(9);
    replace_leaders(options);
}

fn late_deletion(options: &mut Options) {
    options.nodes = 3;
    queue_rules(options, &[Rule::UsedAgain]);
    options.habits.disconnect_probability = 0.0;
    options.faults.clear();
    // The partition ends before the isolated leader's proposals time out.
    add_fault(options, FaultKind::Partition, 0, 3..6);
}

/// The timeout is checked only if the node stays down, and another one leads the queue.
fn lost_consumer(options: &mut Options) {
    options.nodes = 3;
    queue_rules(options, &[Rule::DisconnectedTimeout]);
    options.workloads = vec![Workload::Rules; 16];
    options.faults.clear();
    add_fault(options, FaultKind::Kill, 0, 6..15);
}

fn frozen_consumers(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    options.workloads = vec![Workload::Freeze; 12];
    options.habits.first_freeze = Some(Duration::from_secs(36));
    options.tuning.unreserved_bytes_max = 4 << 10;
    options.tuning.unread_bytes_max = 4 << 10;
    options.faults.clear();
    add_fault(options, FaultKind::Kill, 0, 3..4);
}

fn split(options: &mut Options) {
    (options.nodes, options.shards, options.replicas) = (5, 1, Some(5));
    publish_and_consume(options, 1, 2);
    options.habits.think = Duration::from_millis(20);
    fail_in_turn(options, &[FaultKind::Split]);
}

fn restored_disk(options: &mut Options) {
    queues(options);
    options.workloads.push(Workload::Topology);
    options.habits.think = Duration::from_millis(20);
    options.tuning.awaits_all = true;
    let rng = &mut options.draws().stream("restores");
    faults::plan_restores(rng, &mut options.faults, options.nodes, options.work);
}

fn catch_up(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    grow_backlog(options);
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_catch_up(rng, options.nodes, options.work);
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
        // The first feature level's placement is not balanced.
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

/// Adds a patient operator, and with it the availability check.
fn operate(options: &mut Options, hosts: usize, operations: &[Operation], triggered: Vec<Fault>) {
    options.operator = Some(OperatorPlan {
        hosts,
        operations: operations.to_vec(),
        first: None,
        lost_nodes_return: false,
        wait_probability: 1.0,
        triggered_faults: triggered,
    });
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

/// Without a consumer, the final drain needs every damaged message.
fn scattered_damage(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 0);
    options.habits.think = Duration::from_millis(150);
    options.tuning.logs = log_limits(32 << 10, 32 << 10);
    operate(options, 3, &[Operation::ScatterDamage], Vec::new());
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

fn lasting_fault(options: &mut Options, kind: FaultKind) {
    (options.nodes, options.shards) = (3, 3);
    options.workloads = vec![Workload::Publish, Workload::Consume, Workload::Topology];
    options.habits.think = Duration::from_millis(150);
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_lasting(rng, &[kind], options.nodes, options.work);
    operate(options, 3, &[], Vec::new());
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

fn subscribe(options: &mut Options) {
    (options.nodes, options.shards) = (3, 2);
    options.workloads = vec![Workload::Subscribe; 5];
    let habits = &mut options.habits;
    (habits.heartbeat_s, habits.disconnect_probability) = (0, 0.0);
}

fn absent_node(options: &mut Options) {
    (options.nodes, options.shards) = (4, 4);
    options.workloads = vec![Workload::Publish, Workload::Topology, Workload::Topology];
    options.habits.think = Duration::from_millis(300);
    options.tuning.restore_replicas_after = Some(SHORT_ABSENCE);
    add_fault(options, FaultKind::Kill, 0, 2..13);
    operate(options, 4, &[], Vec::new());
}

fn needed_copy(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 2, 0);
    options.habits.think = Duration::from_millis(300);
    options.tuning.awaits_all = true;
    add_fault(options, FaultKind::Kill, 0, 2..11);
    add_fault(options, FaultKind::OlderDisk, 1, 1..8);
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

fn forced_recovery(options: &mut Options) {
    (options.nodes, options.shards) = (options.draws().pick("nodes", &[3, 5]), 4);
    options.workloads = vec![Workload::Publish];
    options.is_disaster = true;
    options
        .machines
        .iter_mut()
        .for_each(|machine| machine.drift = 0.0);
}

/// An isolated leader receives acknowledgements from its own clients, and cannot commit them.
fn message_groups(options: &mut Options) {
    (options.nodes, options.shards) = (3, 3);
    options.workloads = vec![Workload::MessageGroups; 6];
    options.sync_delay = Duration::from_millis(30);
    match options.draws().chance("long faults", 0.5) {
        true => fail_in_turn(options, &[FaultKind::Partition, FaultKind::PowerLoss]),
        false => replace_leaders(options),
    }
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

fn shovel_takeover(options: &mut Options) {
    use FaultKind::{Hold, Kill, Partition, PowerLoss};
    (options.nodes, options.shards) = (3, 3);
    options.workloads = vec![Workload::Shovel; 3];
    options.habits.shovels = options
        .draws()
        .pick_many("shovels", &ShovelScenario::ALL, 3);
    options.habits.think = Duration::from_millis(60);
    options.habits.disconnect_probability = 0.0;
    fail_in_turn(options, &[Kill, Partition, Hold, PowerLoss]);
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

/// No replica can hide a confirm that the only node has sent too early.
fn power_loss(options: &mut Options) {
    (options.nodes, options.sync_delay) = (1, Duration::from_millis(40));
    publish_and_consume(options, 1, 1);
    options.habits.think = Duration::from_millis(20);
    options.habits.consume_modes = vec![ConsumeMode::ManualAck];
    options.habits.processing_times_ms = vec![50];
    fail_in_turn(options, &[FaultKind::PowerLoss]);
}

fn saturated_disks(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    publish_and_consume(options, 1, 1);
    options.workloads.extend([Workload::Greedy; 4]);
    let habits = &mut options.habits;
    (habits.think, habits.disconnect_probability) = (Duration::from_millis(300), 0.0);
    // The fault's parameter is 0, which selects the lowest bandwidth.
    add_fault(options, FaultKind::SaturatedDisks, 0, 1..28);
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

/// Six consecutive clients have all of MQTT's roles. The isolated node returns with its connections.
fn mqtt_sessions(options: &mut Options) {
    use FaultKind::{Hold, Kill, Partition, Pause, PowerLoss, Stop};
    let draws = options.draws();
    options.nodes = 3;
    options.workloads = vec![Workload::MqttFleet; 6];
    options.workloads.push(Workload::StompClient);
    options.tuning.grace_period = Duration::from_secs(draws.pick("grace period", &[0, 10]));
    add_fault(options, draws.pick("crash", &[Kill, PowerLoss]), 0, 2..5);
    add_fault(
        options,
        draws.pick("isolation", &[Partition, Hold, Pause]),
        1,
        6..12,
    );
    add_fault(options, draws.pick("restart", &[Kill, Stop]), 2, 13..14);
}

/// The node is cut off for less than its grace period, and than the timeout of a publish.
fn mqtt_late_writes(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    options.workloads = vec![Workload::MqttFleet; 12];
    let exactly_once = Role::Flow(Promise::ExactlyOnce);
    options.habits.mqtt_roles = vec![Role::Retained, Role::Retained, exactly_once];
    options.habits.think = Duration::from_millis(300);
    add_fault(options, FaultKind::Partition, 0, 1..8);
}

fn greedy_tenants(options: &mut Options) {
    options.nodes = 3;
    options.workloads = vec![Workload::Greedy; 4];
    options.draw_paging();
    add_fault(options, FaultKind::Move, 0, 1..2);
    add_fault(options, FaultKind::Kill, 0, 9..11);
}
