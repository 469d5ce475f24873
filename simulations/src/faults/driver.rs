//! The faults of a run, struck and undone when their time comes.

use super::{Fault, Kind, SLOW_SYNC_MIN, split};
use crate::cluster::{Cluster, Order};
use crate::options::node_name;
use crate::oracle::Oracle;
use crate::run::CLIENTS;
use rand::Rng;
use rand::rngs::StdRng;
use std::time::Duration;

/// On a bad link, how often a packet is lost together with all that are under way.
const LOSS: f64 = 0.05;
/// A fault's effects may go on for so long after its end: links are made again, leaders come back.
const AFTERMATH: Duration = Duration::from_secs(1);
/// Log entries that rot at once, at most.
const ROTTEN: u64 = 20;
/// The metadata's number in a node's log store.
const METADATA_GROUP: u64 = 0;

/// Strikes faults and undoes them.
pub(crate) struct Driver {
    /// Still to come, the last one first.
    coming: Vec<Fault>,
    /// Under way.
    on: Vec<Fault>,
    /// The split under way has had its change of places.
    has_swapped: bool,
    /// From when the plan's times count.
    base: Duration,
    /// For what a power loss leaves on a disk.
    rng: StdRng,
}

impl Driver {
    pub(crate) fn new(faults: &[Fault], base: Duration, rng: StdRng) -> Self {
        Self {
            coming: faults.iter().rev().copied().collect(),
            on: Vec::new(),
            has_swapped: false,
            base,
            rng,
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.coming.is_empty() && self.on.is_empty()
    }

    /// Does what is due.
    pub(crate) fn step(&mut self, sim: &mut turmoil::Sim<'_>, cluster: &Cluster, oracle: &Oracle) {
        let now = sim.elapsed().saturating_sub(self.base);
        while let Some(fault) = self.coming.pop_if(|fault| fault.at <= now) {
            let fault = split::aimed(fault, cluster.hosts(), oracle);
            self.strike(fault, sim, cluster, oracle);
        }
        self.swap_sides(sim, cluster, oracle);
        while let Some(place) = self
            .on
            .iter()
            .position(|fault| fault.at + fault.lasts <= now)
        {
            let fault = self.on.remove(place);
            oracle.disturbed(format_args!("end of {fault}"));
            self.undo(fault, sim, cluster, oracle);
        }
        for node in cluster.take_healing() {
            self.start(node, sim, cluster);
        }
    }

    /// Once in each split, the node that its greater side elects goes over to the former leader.
    fn swap_sides(&mut self, sim: &mut turmoil::Sim<'_>, cluster: &Cluster, oracle: &Oracle) {
        let Some(fault) = self.on.iter_mut().find(|fault| fault.kind == Kind::Split) else {
            return self.has_swapped = false;
        };
        if !self.has_swapped
            && let Some(rival) = split::rival(fault, oracle)
        {
            (fault.other, self.has_swapped) = (rival, true);
            oracle.disturbed(format_args!("turns into a {fault}"));
            self.set_links(sim, cluster, oracle);
        }
    }

    fn strike(
        &mut self,
        fault: Fault,
        sim: &mut turmoil::Sim<'_>,
        cluster: &Cluster,
        oracle: &Oracle,
    ) {
        oracle.disturbed(format_args!("{fault}"));
        self.on.push(fault);
        let until = sim.elapsed() + fault.lasts + AFTERMATH;
        oracle.state().calm.stir(until);
        if fault.kind == Kind::SlowDisks {
            oracle.state().moves.disks_are_slow(until);
        }
        (0..cluster.hosts())
            .filter(|node| fault.touches(*node))
            .for_each(|node| oracle.node_faulted(node, until));
        let node = fault.node;
        match fault.kind {
            Kind::PowerLoss => self.crash(node, true, sim, cluster, oracle),
            Kind::Kill => self.crash(node, false, sim, cluster, oracle),
            Kind::PowerLossOfAll => {
                (0..cluster.hosts()).for_each(|node| self.crash(node, true, sim, cluster, oracle))
            }
            Kind::Stop => cluster.order(node, Order::Stop),
            Kind::Upgrade => {
                cluster.upgrade(node);
                cluster.order(node, Order::Stop);
            }
            Kind::Wipe => {
                self.crash(node, true, sim, cluster, oracle);
                cluster.replace_disk(node);
            }
            Kind::Leave => {
                self.crash(node, true, sim, cluster, oracle);
                cluster.lose(node);
                oracle.node_gone(node);
            }
            Kind::Join => {
                cluster.join();
                sim.bounce(node_name(cluster.hosts() - 1));
            }
            Kind::Move => cluster.order(
                node,
                Order::Move {
                    shard: fault.which,
                    to: fault.other,
                },
            ),
            Kind::Rot => {
                let restarts = fault.which.is_multiple_of(2);
                if restarts {
                    self.crash(node, false, sim, cluster, oracle);
                }
                let entries = 1 + fault.which / 2 % ROTTEN;
                cluster.rot(node, entries, &mut |below| self.rng.random_range(0..below));
                if restarts {
                    self.start(node, sim, cluster);
                }
            }
            Kind::Jump => cluster.order(node, Order::Jump(fault.leap())),
            Kind::OlderDisk => cluster.copy_disk(node),
            Kind::FailingSync => cluster.disk(node).fail_syncs(1),
            Kind::MissedRead => cluster.disk(node).miss_read(Some(METADATA_GROUP)),
            Kind::SlowDisk | Kind::FullDisk => self.set_disk(node, cluster),
            Kind::SlowDisks => self.set_disks(cluster),
            Kind::Garble => self.set_packets(node, cluster),
            Kind::Partition
            | Kind::Cut
            | Kind::OneWay
            | Kind::Hold
            | Kind::Pause
            | Kind::Loss
            | Kind::Split => self.set_links(sim, cluster, oracle),
        }
    }

    fn undo(
        &mut self,
        fault: Fault,
        sim: &mut turmoil::Sim<'_>,
        cluster: &Cluster,
        oracle: &Oracle,
    ) {
        let node = fault.node;
        match fault.kind {
            Kind::PowerLoss | Kind::Kill | Kind::Wipe => self.start(node, sim, cluster),
            Kind::PowerLossOfAll => {
                for node in cluster.members() {
                    self.start(node, sim, cluster);
                }
            }
            Kind::Leave => cluster.forget_gone(),
            Kind::Stop | Kind::Upgrade => {
                if sim.is_host_running(node_name(node)) {
                    self.crash(node, false, sim, cluster, oracle);
                }
                self.start(node, sim, cluster);
            }
            Kind::FailingSync => {
                cluster.disk(node).fail_syncs(0);
                self.crash(node, true, sim, cluster, oracle);
                self.start(node, sim, cluster);
            }
            Kind::MissedRead => {
                cluster.disk(node).miss_read(None);
                self.crash(node, false, sim, cluster, oracle);
                self.start(node, sim, cluster);
            }
            Kind::FullDisk => {
                self.set_disk(node, cluster);
                self.crash(node, false, sim, cluster, oracle);
                self.start(node, sim, cluster);
            }
            Kind::SlowDisk => self.set_disk(node, cluster),
            Kind::SlowDisks => self.set_disks(cluster),
            Kind::Garble => self.set_packets(node, cluster),
            Kind::Rot => {
                if cluster.unrot(node) {
                    self.crash(node, false, sim, cluster, oracle);
                    self.start(node, sim, cluster);
                }
            }
            // Only those that are there can tell the node, so whoever puts a copy back sees to it
            // that all are, unless the node does.
            Kind::OlderDisk
                if !cluster.awaits_all()
                    && self.on.iter().any(|other| other.touches_any(cluster)) => {}
            Kind::OlderDisk => {
                oracle.node_faulted(node, sim.elapsed() + AFTERMATH);
                self.crash(node, true, sim, cluster, oracle);
                cluster.restore_disk(node);
                self.start(node, sim, cluster);
            }
            Kind::Join | Kind::Move | Kind::Jump => {}
            Kind::Partition
            | Kind::Cut
            | Kind::OneWay
            | Kind::Hold
            | Kind::Pause
            | Kind::Loss
            | Kind::Split => self.set_links(sim, cluster, oracle),
        }
    }

    /// A node that is down already stays down; of its disk there may now be less.
    fn crash(
        &mut self,
        node: usize,
        power_loss: bool,
        sim: &mut turmoil::Sim<'_>,
        cluster: &Cluster,
        oracle: &Oracle,
    ) {
        oracle.node_killed(node);
        if power_loss {
            cluster
                .disk(node)
                .crash(&mut |below| self.rng.random_range(0..below));
        }
        sim.crash(node_name(node));
    }

    /// Starts a node again, unless another fault keeps it down.
    fn start(&self, node: usize, sim: &mut turmoil::Sim<'_>, cluster: &Cluster) {
        let downs = |fault: &Fault| fault.kind.downs() && fault.touches(node);
        let stays_down = cluster.is_gone(node) || self.on.iter().any(downs);
        if !stays_down && !sim.is_host_running(node_name(node)) {
            sim.bounce(node_name(node));
        }
    }

    fn is_on(&self, node: usize, kind: Kind) -> Option<&Fault> {
        self.on
            .iter()
            .find(|fault| fault.kind == kind && fault.node == node)
    }

    fn set_disks(&self, cluster: &Cluster) {
        (0..cluster.hosts()).for_each(|node| self.set_disk(node, cluster));
    }

    /// Brings a disk into the state that the faults under way ask for.
    fn set_disk(&self, node: usize, cluster: &Cluster) {
        let disk = cluster.disk(node);
        let of_all = self.on.iter().filter(|fault| fault.kind == Kind::SlowDisks);
        let of_all = of_all.map(Fault::slow_sync).max();
        let own = self.is_on(node, Kind::SlowDisk).map(|_| SLOW_SYNC_MIN);
        match of_all.max(own) {
            Some(slow) => disk.set_sync_delay(slow),
            None => cluster.reset_disk(node),
        }
        let full = self.is_on(node, Kind::FullDisk);
        disk.set_capacity(full.map(|fault| disk.used_bytes() + fault.which % 20_000));
    }

    fn set_packets(&self, node: usize, cluster: &Cluster) {
        let garbled = self.is_on(node, Kind::Garble);
        cluster.garble(node, garbled.map(|fault| fault.which));
    }

    /// Brings each link into the state that the faults under way ask for.
    fn set_links(&self, sim: &mut turmoil::Sim<'_>, cluster: &Cluster, oracle: &Oracle) {
        let nodes = cluster.hosts();
        for a in 0..nodes {
            for b in a + 1..nodes {
                self.set_link(a, b, sim);
            }
        }
        for node in 0..nodes {
            let paused = self
                .on
                .iter()
                .any(|fault| fault.kind == Kind::Pause && fault.node == node);
            if paused {
                sim.hold(node_name(node), CLIENTS);
            } else {
                sim.release(node_name(node), CLIENTS);
            }
            oracle.node_paused(node, paused);
        }
    }

    fn set_link(&self, a: usize, b: usize, sim: &mut turmoil::Sim<'_>) {
        let of = |fault: &Fault| fault.node == a || fault.node == b;
        let between = |fault: &Fault| of(fault) && (fault.other == a || fault.other == b);
        let (mut cut, mut stalled, mut lossy, mut silent) = (false, false, false, Vec::new());
        for fault in &self.on {
            match fault.kind {
                Kind::Partition => cut |= of(fault),
                Kind::Cut => cut |= between(fault),
                Kind::Split => {
                    let apart = |node| node == fault.node || node == fault.other;
                    cut |= apart(a) != apart(b);
                }
                Kind::OneWay if of(fault) => silent.push(fault.node),
                Kind::Hold | Kind::Pause => stalled |= of(fault),
                Kind::Loss => lossy |= between(fault),
                Kind::OneWay
                | Kind::PowerLoss
                | Kind::Kill
                | Kind::PowerLossOfAll
                | Kind::Stop
                | Kind::Garble
                | Kind::SlowDisk
                | Kind::FailingSync
                | Kind::MissedRead
                | Kind::FullDisk
                | Kind::Wipe
                | Kind::Join
                | Kind::Move
                | Kind::Leave
                | Kind::Rot
                | Kind::Jump
                | Kind::Upgrade
                | Kind::SlowDisks
                | Kind::OlderDisk => {}
            }
        }
        let (from, to) = (node_name(a), node_name(b));
        sim.set_link_fail_rate(from.as_str(), to.as_str(), if lossy { LOSS } else { 0.0 });
        // Delayed packets come through before anything else is decided on.
        sim.release(from.as_str(), to.as_str());
        sim.repair(from.as_str(), to.as_str());
        if cut {
            sim.partition(from.as_str(), to.as_str());
        } else if !silent.is_empty() {
            for node in silent {
                let other = if node == a { b } else { a };
                sim.partition_oneway(node_name(node), node_name(other));
            }
        } else if stalled {
            sim.hold(from.as_str(), to.as_str());
        }
    }
}
