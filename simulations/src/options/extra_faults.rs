//! Faults and settings that are added to a fraction of the runs of most families. Each has its own
//! generator, so that it changes no other draw.

use super::seeds::EXPLORED_LAG_SEEDS;
use super::{Options, QUEUE_SEEDS};
use crate::faults::FaultKind;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// This many seeds at the start of each family omit the fault kinds that were added later, so that
/// they keep their meaning.
const LEGACY_SEED_COUNT: u64 = 100;

impl Options {
    /// Adds log corruption, clock jumps and a restored backup, each to a fraction of the runs.
    pub(super) fn with_newer_faults(mut self) -> Self {
        if self.seed % QUEUE_SEEDS < LEGACY_SEED_COUNT {
            return self;
        }
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x1a7e57);
        let (corrupts, jumps) = (rng.random_bool(0.25), rng.random_bool(0.25));
        // A run may destroy the data of at most one node.
        let loses_data =
            self.kinds.contains(&FaultKind::Wipe) || self.kinds.contains(&FaultKind::Leave);
        let corruptions =
            usize::from(corrupts && !loses_data && FaultKind::Corruption.fits(self.nodes));
        let jumps = if jumps { rng.random_range(1..=8) } else { 0 };
        for (kind, times) in [
            (FaultKind::Corruption, corruptions),
            (FaultKind::Jump, jumps),
        ] {
            for _ in 0..times {
                let (faults, nodes) = (&mut self.faults, self.nodes);
                if crate::faults::plan_one(&mut rng, faults, kind, nodes, self.work)
                    && !self.kinds.contains(&kind)
                {
                    self.kinds.push(kind);
                }
            }
        }
        self.with_older_disk()
    }

    /// Restores an older backup of one node's disk in a fraction of the runs.
    fn with_older_disk(mut self) -> Self {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x01dd15c);
        let loses_data = [FaultKind::Wipe, FaultKind::Leave, FaultKind::Corruption]
            .iter()
            .any(|kind| self.kinds.contains(kind));
        let (kind, nodes) = (FaultKind::OlderDisk, self.nodes);
        if rng.random_bool(0.25)
            && !loses_data
            && kind.fits(nodes)
            && crate::faults::plan_one(&mut rng, &mut self.faults, kind, nodes, self.work)
        {
            self.kinds.push(kind);
        }
        self
    }

    /// Gives half of the five-node clusters five replicas per queue. An entry that is on two of
    /// them may then be either lost or committed.
    pub(super) fn with_more_replicas(mut self) -> Self {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x5e7);
        if self.nodes == 5 && self.seed % QUEUE_SEEDS >= LEGACY_SEED_COUNT && rng.random_bool(0.5) {
            self.replicas = Some(5);
        }
        self
    }

    /// Drops the packets of single shard threads in half of the runs that test striping.
    pub(super) fn with_blocked_threads(mut self) -> Self {
        let (mut rng, kind) = (
            StdRng::seed_from_u64(self.seed ^ 0x57219e),
            FaultKind::ThreadPort,
        );
        let is_possible = self.tests_striping() && kind.fits(self.nodes) && !self.is_disaster();
        if is_possible && rng.random_bool(0.5) {
            for _ in 0..rng.random_range(1..=4) {
                if crate::faults::plan_one(&mut rng, &mut self.faults, kind, self.nodes, self.work)
                    && !self.kinds.contains(&kind)
                {
                    self.kinds.push(kind);
                }
            }
        }
        self
    }

    /// Lets one node lag behind the metadata log in a fraction of the main family's runs.
    pub(super) fn with_lagging_node(mut self) -> Self {
        let (mut rng, kind) = (StdRng::seed_from_u64(self.seed ^ 0x1a991e), FaultKind::Lag);
        if EXPLORED_LAG_SEEDS.contains(&self.seed) && kind.fits(self.nodes) && rng.random_bool(0.3)
        {
            for fault in crate::faults::plan_lasting(&mut rng, &[kind], self.nodes, self.work) {
                let index = self.faults.partition_point(|other| other.at <= fault.at);
                self.faults.insert(index, fault);
                self.kinds.push(kind);
            }
        }
        self
    }

    /// Makes all disks very slow for a while in a fraction of the runs.
    pub(super) fn with_slow_disks(mut self) -> Self {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x510d);
        if self.seed % QUEUE_SEEDS >= LEGACY_SEED_COUNT && rng.random_bool(0.2) {
            let (kind, faults) = (FaultKind::SlowDisks, &mut self.faults);
            if crate::faults::plan_one(&mut rng, faults, kind, self.nodes, self.work) {
                self.kinds.push(kind);
            }
        }
        self
    }
}
