//! Scenarios in which leaders fail after they have delivered messages that are not committed.

use super::{LEADER_REPLACEMENTS, Scenario, add_fault};
use crate::coverage::{Case, Subject};
use crate::faults::{self, Fault, FaultKind};
use crate::options::Options;
use crate::workloads::{ConsumeMode, Workload};
use std::time::Duration;
use warren_model::FeatureLevel;

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "early-delivery",
        description: "publishers with and without confirms share a queue, whose leaders fail one after another",
        reaches: &[Subject::Case(Case::LostEarlyDelivery)],
        seconds: 14,
        script: early_delivery,
    },
    Scenario {
        name: "early-delivery-upgrade",
        description: "the same clients in a mixed cluster, and elections just after its feature level rises",
        reaches: &[Subject::Case(Case::LostEarlyDelivery)],
        seconds: 20,
        script: upgrade,
    },
];

fn early_delivery(options: &mut Options) {
    mix_publishers(options);
    let kinds = [&LEADER_REPLACEMENTS[..], &[FaultKind::Partition; 2]].concat();
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_frequent(rng, &kinds, options.nodes, options.work);
    for fault in &mut options.faults {
        fault.node = Fault::SHARD_LEADER;
    }
    if options.draws().chance("stalled disks", 0.3) {
        options.add_faults(FaultKind::SlowDisks, 1);
    }
}

fn upgrade(options: &mut Options) {
    mix_publishers(options);
    options.level = FeatureLevel::OLDEST_SERVED;
    for (node, seconds) in [1..3, 3..5, 8..10].into_iter().enumerate() {
        add_fault(options, FaultKind::Upgrade, node, seconds);
    }
    let draws = options.draws();
    let first_ms = 10_000 + draws.within("time after the upgrade", 0..1_200);
    for (at_ms, kind) in [
        (6_000, FaultKind::Partition),
        (first_ms, FaultKind::Kill),
        (first_ms + 2_000, FaultKind::Partition),
        // The consumers may be absent for the first of these.
        (first_ms + 5_000, FaultKind::Partition),
        (first_ms + 6_500, FaultKind::Kill),
        (first_ms + 8_000, FaultKind::Partition),
    ] {
        options.faults.push(Fault {
            at: Duration::from_millis(at_ms),
            duration: Duration::from_millis(800),
            kind,
            node: Fault::SHARD_LEADER,
            other: 0,
            parameter: 0,
        });
    }
    let work = options.work;
    let faults = &mut options.faults;
    faults.retain(|fault| fault.at + fault.duration <= work);
    faults.sort_by_key(|fault| fault.at);
}

fn mix_publishers(options: &mut Options) {
    use ConsumeMode::{ManualAck, NoAck};
    (options.nodes, options.shards) = (3, 1);
    // Only runs with the second workload drain their queues.
    options.workloads = vec![Workload::Unconfirmed, Workload::Publish];
    let modes: [&[ConsumeMode]; 2] = [&[ManualAck], &[ManualAck, ManualAck, NoAck]];
    options.habits.consume_modes = options.draws().pick("consume modes", &modes).to_vec();
    options.habits.think = Duration::from_secs(1);
    // Shared bodies and evicted messages are never delivered early.
    let defaults = Options::bench(options.seed, options.work).tuning;
    options.tuning.shared_body_bytes_min = defaults.shared_body_bytes_min;
    options.tuning.evictable_bytes_max = defaults.evictable_bytes_max;
}
