//! Random choices that several families of runs share.

use crate::faults::{Fault, FaultKind};
use crate::workloads::{ConsumeMode, Workload};
use rand::Rng;
use rand::rngs::StdRng;
use std::time::Duration;

/// Generates three fault schedules and returns the one with the longest total fault duration.
pub(super) fn busiest_schedule(
    rng: &mut StdRng,
    kinds: &[FaultKind],
    nodes: usize,
    work: Duration,
) -> Vec<Fault> {
    let mut plan = || crate::faults::plan(rng, kinds, nodes, work);
    let plans: Vec<Vec<Fault>> = (0..3).map(|_| plan()).collect();
    let weight = |plan: &Vec<Fault>| plan.iter().map(|fault| fault.duration).sum::<Duration>();
    plans.into_iter().max_by_key(weight).unwrap_or_default()
}

/// Draws the clock drift of each node, including one that may join.
pub(super) fn drifts(rng: &mut StdRng, nodes: usize) -> Vec<f64> {
    let most = *pick(rng, &[0.0, 0.0, 0.001, 0.01]);
    let drift = |_| most * rng.random_range(0.0..1.0);
    (0..=nodes).map(drift).collect()
}

/// Draws the consume modes. A third of the runs use only manual acks, where no message loss is
/// tolerated; the others mix modes.
pub(super) fn draw_consume_modes(rng: &mut StdRng) -> Vec<ConsumeMode> {
    use ConsumeMode::{Get, ManualAck, NoAck};
    let of: [&[ConsumeMode]; 6] = [
        &[ManualAck],
        &[ManualAck],
        &[ManualAck, NoAck],
        &[ManualAck, Get],
        &[ManualAck, Get, Get],
        &[ManualAck, NoAck, Get],
    ];
    pick(rng, &of).to_vec()
}

/// Draws three to seven clients from a random subset of the workloads. Adds a publisher if there
/// are consumers without one.
pub(super) fn workloads(rng: &mut StdRng) -> Vec<Workload> {
    let mut all = Workload::ALL.to_vec();
    all.retain(|workload| !workload.is_drawn_later());
    let mut distinct: Vec<Workload> = all
        .iter()
        .copied()
        .filter(|_| rng.random_bool(0.55))
        .collect();
    if distinct.is_empty() {
        distinct.push(*pick(rng, &all));
    }
    let clients = rng.random_range(3..=7).max(distinct.len());
    let mut all = distinct.clone();
    while all.len() < clients {
        all.push(*pick(rng, &distinct));
    }
    if all.contains(&Workload::Consume) && !all.contains(&Workload::Publish) {
        all.push(Workload::Publish);
    }
    all
}

/// Picks a random element of `from`.
pub(crate) fn pick<'a, T>(rng: &mut StdRng, from: &'a [T]) -> &'a T {
    &from[rng.random_range(0..from.len())]
}
