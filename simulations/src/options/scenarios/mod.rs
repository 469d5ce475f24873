//! Named scenarios: scripts that reach a case which the generator meets rarely.
//!
//! A scenario fixes the workloads and the kinds of fault, and the seed still draws the hardware, the
//! settings and the timing. Each scenario states what it must reach, so it fails when a change to
//! Warren or to the simulator makes it miss its case.

mod disks;
mod early_delivery;
mod load;
mod membership;
mod mqtt;
mod outages;
mod queues;

use crate::coverage::Subject;
use crate::faults::{self, Fault, FaultKind};
use crate::options::Options;
use crate::random_operator::{Operation, OperatorPlan};
use crate::workloads::Workload;
use std::iter::repeat_n;
use std::ops::Range;
use std::time::Duration;

/// A script for a run.
#[derive(Debug)]
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// The workload and faults of the scenario, in one sentence.
    pub description: &'static str,
    /// The cases that the runs of the scenario must cover.
    pub reaches: &'static [Subject],
    /// The duration of the phase with load and faults.
    seconds: u64,
    script: fn(&mut Options),
}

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
    /// Returns all scenarios.
    pub fn all() -> impl Iterator<Item = &'static Self> + Clone + Send {
        [
            queues::SCENARIOS,
            early_delivery::SCENARIOS,
            outages::SCENARIOS,
            membership::SCENARIOS,
            disks::SCENARIOS,
            load::SCENARIOS,
            mqtt::SCENARIOS,
        ]
        .into_iter()
        .flatten()
    }

    /// Returns the scenario with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        Self::all().find(|scenario| scenario.name == name)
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

fn lasting_fault(options: &mut Options, kind: FaultKind) {
    (options.nodes, options.shards) = (3, 3);
    options.workloads = vec![Workload::Publish, Workload::Consume, Workload::Topology];
    options.habits.think = Duration::from_millis(150);
    let rng = &mut options.draws().stream("faults");
    options.faults = faults::plan_lasting(rng, &[kind], options.nodes, options.work);
    operate(options, 3, &[], Vec::new());
}
