//! Decides which runs have AMQP 1.0 clients. Each choice has its own generator.

use super::draws::pick;
use super::seeds::{
    AMQP10_SEEDS, EXPLORED_AMQP10_SEEDS, EXPLORED_LINK_SEEDS, SHORT_AMQP10_SEEDS, SHORT_LINK_SEEDS,
};
use crate::workloads::Workload;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Returns the probability that a connection uses AMQP 1.0 if its workload allows it.
pub(crate) fn amqp10_share(seed: u64) -> f64 {
    let shares: &[f64] = match seed {
        _ if is_focused(seed) || is_short_link_run(seed) => &[0.6, 1.0],
        _ if EXPLORED_AMQP10_SEEDS.contains(&seed) => &[0.0, 0.5, 0.5, 1.0],
        _ => &[0.0],
    };
    *pick(&mut StdRng::seed_from_u64(seed ^ 0xa10), shares)
}

/// Returns whether the dead letter workload keeps its connection and a consumer through the faults.
pub(crate) fn has_lasting_consumers(seed: u64) -> bool {
    EXPLORED_AMQP10_SEEDS.contains(&seed) && StdRng::seed_from_u64(seed ^ 0x1a57).random()
}

/// Returns whether the run's clients use management links, dynamic queues and detaches.
pub(crate) fn has_link_operations(seed: u64) -> bool {
    is_short_link_run(seed) || EXPLORED_LINK_SEEDS.contains(&seed) && amqp10_share(seed) > 0.0
}

/// Draws the additional workloads of a run with AMQP 1.0 clients.
pub(super) fn extra_workloads(seed: u64) -> impl Iterator<Item = Workload> {
    let candidates: &[Workload] = match seed {
        _ if is_focused(seed) => &[Workload::DeadLetter, Workload::MessageGroups],
        _ if amqp10_share(seed) > 0.0 => &[Workload::DeadLetter],
        _ => &[],
    };
    let mut rng = StdRng::seed_from_u64(seed ^ 0xdead10);
    candidates
        .iter()
        .copied()
        .filter(move |_| rng.random_bool(0.3))
        .chain(link_workloads(seed))
}

fn link_workloads(seed: u64) -> impl Iterator<Item = Workload> {
    let share = match seed {
        _ if is_short_link_run(seed) => 1.0,
        _ if has_link_operations(seed) => 0.25,
        _ => 0.0,
    };
    let mut rng = StdRng::seed_from_u64(seed ^ 0xde7ac4);
    [Workload::Detach, Workload::DynamicQueue]
        .into_iter()
        .filter(move |_| rng.random_bool(share))
}

fn is_short_link_run(seed: u64) -> bool {
    SHORT_LINK_SEEDS.iter().any(|seeds| seeds.contains(&seed))
}

fn is_focused(seed: u64) -> bool {
    AMQP10_SEEDS.contains(&seed) || SHORT_AMQP10_SEEDS.contains(&seed)
}
