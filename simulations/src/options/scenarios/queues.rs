//! Scenarios of queues, streams, shovels and their consumers.

use super::{ISOLATIONS, Scenario, add_fault, fail_in_turn, publish_and_consume, replace_leaders};
use crate::coverage::{Case, Subject};
use crate::faults::FaultKind;
use crate::options::{Options, log_limits};
use crate::workloads::rules::Rule;
use crate::workloads::shovel::ShovelScenario;
use crate::workloads::{ConsumeMode, Workload};
use std::time::Duration;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "queues",
        description: "many publishers and consumers, while leaders change often",
        reaches: &[
            Subject::Case(Case::LeaderChange),
            Subject::Case(Case::FinalSpans),
        ],
        seconds: 14,
        script: queues,
    },
    Scenario {
        name: "delivery-rate",
        description: "clients empty the buckets of throttled queues, whose leaders change until a steady end",
        reaches: &[Subject::Case(Case::LeaderChange)],
        seconds: 14,
        script: delivery_rate,
    },
    Scenario {
        name: "crowded-backups",
        description: "backups retry beside the copies that crashed coordinators have left on the sources",
        reaches: &[Subject::Case(Case::CrowdedSource)],
        seconds: 10,
        script: crowded_backups,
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
        reaches: &[
            Subject::Case(Case::LeaderChange),
            Subject::Case(Case::BatchedGet),
        ],
        seconds: 12,
        script: isolated_leader,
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
        name: "slow-expiry",
        description: "queues expire while a node takes longer than a lease for a large entry",
        reaches: &[Subject::Case(Case::SlowExpiry)],
        seconds: 20,
        script: slow_expiry,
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
        name: "silent-broker",
        description: "one of a shovel's two brokers is silent during the handshake",
        reaches: &[Subject::Case(Case::SilentBroker)],
        seconds: 2,
        script: silent_broker,
    },
    Scenario {
        name: "planned-operations",
        description: "retry loops during leader transfers, a rolling restart and a stop of all nodes",
        reaches: &[Subject::Case(Case::ExactRetries)],
        seconds: 26,
        script: planned_operations,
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
];

pub(super) fn queues(options: &mut Options) {
    let draws = options.draws();
    let (publishers, consumers) = (
        draws.within("publishers", 1..=3),
        draws.within("consumers", 2..=5),
    );
    publish_and_consume(options, publishers, consumers);
    replace_leaders(options);
}

fn crowded_backups(options: &mut Options) {
    (options.nodes, options.shards) = (3, 4);
    options.workloads = vec![Workload::Follow; 4];
    options.workloads.push(Workload::Backup);
    // Backups then overlap, and most kills hit a coordinator that has pins.
    options.habits.think = Duration::from_millis(50);
    for (node, seconds) in [2..3, 5..6, 8..9].into_iter().enumerate() {
        add_fault(options, FaultKind::Kill, node, seconds);
    }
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

/// Every deletion is a large entry, and each node is slow for about one in 61 of them.
fn slow_expiry(options: &mut Options) {
    options.nodes = 3;
    queue_rules(options, &[Rule::Unused]);
    options.workloads = vec![Workload::Rules; 16];
    options.tuning.entry_records_max = 1;
    options.habits.disconnect_probability = 0.0;
    options.faults.clear();
    // A case counts only after a fault, and this one is harmless.
    add_fault(options, FaultKind::Move, 0, 0..1);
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

/// The run is so short that a shovel which waits for the handshake's own timeout misses its deadline.
fn silent_broker(options: &mut Options) {
    (options.nodes, options.shards) = (3, 1);
    options.workloads = vec![Workload::Shovel; 4];
    options.habits.shovels = vec![
        ShovelScenario::SilentBroker,
        ShovelScenario::SilentAmqp10Broker,
    ];
    options.habits.disconnect_probability = 0.0;
    // A case counts only after a fault, and this one is harmless.
    add_fault(options, FaultKind::Move, 0, 0..1);
}

fn delivery_rate(options: &mut Options) {
    (options.nodes, options.shards) = (3, 3);
    options.workloads = vec![Workload::Throttle; 4];
    options.habits.disconnect_probability = 0.0;
    replace_leaders(options);
    // The lower bound holds only in steady state, and on a queue that has lost no client.
    options.time_after_recovery = Duration::from_secs(12);
}

fn planned_operations(options: &mut Options) {
    (options.nodes, options.shards) = (3, 3);
    options.workloads = vec![Workload::RetryLoop; 3];
    // Under wider jitter a link may count as lossy, and a handover for that reason does not wait.
    options.latency.1 = options.latency.1.min(Duration::from_millis(5));
    for (node, at) in (0..3).zip([4, 10, 16]) {
        add_fault(
            options,
            FaultKind::Move,
            node,
            1 + node as u64..2 + node as u64,
        );
        add_fault(options, FaultKind::Stop, node, at..at + 4);
        add_fault(options, FaultKind::Stop, node, 22..26);
    }
    for (shard, fault) in (0..).zip(&mut options.faults) {
        fault.parameter = shard;
    }
}
