//! Scenarios of MQTT and STOMP.

use super::{Scenario, add_fault, replace_leaders};
use crate::coverage::{Case, Subject};
use crate::faults::FaultKind;
use crate::invariants::Promise;
use crate::options::Options;
use crate::workloads::Workload;
use crate::workloads::mqtt::Role;
use std::time::Duration;
use warren_model::FeatureLevel;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "mqtt-sessions",
        description: "MQTT and STOMP clients move between nodes that crash or are cut off",
        reaches: &[
            Subject::Case(Case::MovedExchange),
            Subject::Case(Case::OrphanedWill),
            Subject::Case(Case::AbandonedTransaction),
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
    Scenario {
        name: "retained-writers",
        description: "several MQTT clients retain values on one topic, while leaders change",
        reaches: &[Subject::Case(Case::MovedExchange)],
        seconds: 10,
        script: retained_writers,
    },
    Scenario {
        name: "retained-upgrade",
        description: "several MQTT clients retain values on one topic, before and after an upgrade",
        reaches: &[Subject::Fault(FaultKind::Upgrade)],
        seconds: 16,
        script: retained_upgrade,
    },
    Scenario {
        name: "retained-backups",
        description: "retained messages are backed up and restored, while leaders change",
        reaches: &[Subject::Case(Case::RetainedRestore)],
        seconds: 14,
        script: retained_backups,
    },
];

/// Seven consecutive clients have all of MQTT's roles. The isolated node returns with its connections.
fn mqtt_sessions(options: &mut Options) {
    use FaultKind::{Hold, Kill, Partition, Pause, PowerLoss, Stop};
    let draws = options.draws();
    options.nodes = 3;
    options.workloads = vec![Workload::MqttFleet; Role::ALL.len()];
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

fn retained_writers(options: &mut Options) {
    options.nodes = 3;
    options.workloads = vec![Workload::MqttFleet; 2];
    options.habits.mqtt_roles = vec![Role::Writers];
    options.habits.think = Duration::from_millis(60);
    replace_leaders(options);
}

fn retained_backups(options: &mut Options) {
    options.nodes = 3;
    options.workloads = vec![Workload::Backup; 3];
    options.workloads.push(Workload::MqttFleet);
    options.habits.mqtt_roles = vec![Role::Retained];
    options.habits.think = Duration::from_millis(150);
    replace_leaders(options);
}

/// The run outlasts the longest round, so that a checked round follows the upgrade.
fn retained_upgrade(options: &mut Options) {
    (options.nodes, options.shards) = (1, 1);
    options.level = FeatureLevel::OLDEST_SERVED;
    options.workloads = vec![Workload::MqttFleet; 2];
    options.habits.mqtt_roles = vec![Role::Writers];
    options.habits.think = Duration::from_millis(60);
    add_fault(options, FaultKind::Upgrade, 0, 3..5);
}
