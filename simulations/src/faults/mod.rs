//! Fault injection: the fault kinds, their schedule, and the driver that applies and reverts them.
//!
//! The schedule is generated before the run, and the driver executes it as simulated time passes.
//! Faults may overlap. The state of each link and disk is recomputed from all active faults, so
//! ending one fault does not undo another.
//!
//! Invariants:
//!
//! - Every fault ends within the run's working phase.
//! - At most one node lacks its data at a time. Losing two disks could legitimately lose data that
//!   only they held.

mod conditions;
mod driver;
mod lag;
mod lost_binding;
mod plans;
mod split;
mod stalls;
pub(crate) mod suspend;
mod triggers;

pub(crate) use conditions::Conditions;
pub(crate) use driver::FaultDriver;
pub(crate) use lag::PathDelay;
pub(crate) use lost_binding::lose_binding;
pub(crate) use plans::{
    MIN_BACKUP_AGE, STOP_ALLOWANCE, add_jumps_of_peers, plan_catch_up, plan_disk_alarm, plan_for,
    plan_frequent, plan_lasting, plan_lost_learner, plan_one, plan_overlapping, plan_restores,
    plan_sequential, plan_throughout, plan_upgrades,
};

use crate::cluster::Cluster;
use crate::options::node_name;
use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

/// Minimum size of a clock jump.
const JUMP_MIN: Duration = Duration::from_millis(10);
/// A jump exceeds the minimum by less than this. During a lease, a leader's clock may gain at most
/// 95 ms on the lease holder's, including drift.
const JUMP_SPREAD_MS: u64 = 61;
/// The size of the disk reserve during a full-disk fault that has one.
const RESERVE_BYTES: u64 = 1 << 20;
/// The bits of a full disk's parameter that give it a reserve, and spare its node the restart.
pub(crate) const RECOVERS_IN_PLACE: u64 = 0b11;
/// Minimum sync time of a slow disk.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(80);
/// While all disks are slow, the sync time exceeds the minimum by less than this.
const SLOW_SYNC_SPREAD_MS: u64 = 221;
/// The bandwidths of saturated disks, in bytes per millisecond.
const BANDWIDTHS: [u64; 3] = [400, 700, 1200];

/// The kind of a fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FaultKind {
    /// A node loses power, and with it some or all of its unsynced writes.
    PowerLoss,
    /// A node's process is killed. Its unsynced writes survive.
    Kill,
    /// All nodes lose power at once.
    PowerLossOfAll,
    /// A node is stopped gracefully and restarted.
    Stop,
    /// A node is isolated from all others in both directions.
    Partition,
    /// Two nodes cannot reach each other, but both can reach the rest.
    Cut,
    /// A node's outgoing packets are dropped, but it still receives packets.
    OneWay,
    /// Packets between a node and its peers are held, and all arrive when the fault ends.
    Hold,
    /// All of a node's traffic, with peers and with clients, is held until the fault ends.
    Pause,
    /// Packets between two nodes are dropped at random.
    Loss,
    /// A node's outgoing packets are duplicated, delayed and reordered.
    Garble,
    /// A node's disk becomes very slow.
    SlowDisk,
    /// One sync fails on a node's disk. When the fault ends, the node restarts as after a power
    /// loss.
    FailingSync,
    /// A node's disk is full. When the fault ends, space is freed and the node usually restarts.
    FullDisk,
    /// A node loses power and restarts with an empty disk.
    Wipe,
    /// An additional node joins the cluster.
    Join,
    /// A shard is moved to another node.
    Move,
    /// A node loses power permanently. When the fault ends, the node is removed from the cluster.
    /// If the others cannot start without its report, an empty node takes its name instead.
    Leave,
    /// Bits are flipped in a node's stored log entries. In half of the cases the node is restarted,
    /// so that it reads them immediately.
    ///
    /// A node that detects the corruption recovers as the real server does. When the fault ends,
    /// any remaining corruption is undone, and a node that has read it without recovering is
    /// restarted.
    Corruption,
    /// A node's clock jumps forward, within the margin that leases allow.
    Jump,
    /// A node on the older release is stopped gracefully and restarted on the newer one.
    Upgrade,
    /// The disks of all nodes become very slow, as under overload. The cluster may slow down, but
    /// no node counts as faulted.
    SlowDisks,
    /// A node loses power and restarts from a backup taken when the fault began. The restore is
    /// skipped if another fault is active, unless nodes wait for all peers at startup.
    OlderDisk,
    /// The leader of shard 0 and one other node are partitioned from the rest.
    ///
    /// As soon as the majority elects a new leader, that leader swaps sides with the other node. It
    /// then overwrites the old leader's last proposals, while the other node may be elected and
    /// replicate them again.
    Split,
    /// A read of a node's metadata log returns nothing. When the fault ends, the node restarts.
    MissedRead,
    /// No sync of a node's log returns until the fault ends.
    HungDisk,
    /// All reads of a node's older log entries and chunks fail. When the fault ends, the node
    /// restarts.
    ReadErrors,
    /// All nodes in one zone lose power.
    ZoneLoss,
    /// A node's wall clock is hours ahead or behind.
    WrongClock,
    /// A node is killed, and its state store loses some or all of its records. In one of three
    /// cases it loses a binding in a way that only a comparison with its peers can detect.
    LostState,
    /// The outgoing packets of one shard thread are dropped. Its node's other connections work.
    ThreadPort,
    /// A node receives packets slowly while a large metadata entry is committed.
    Lag,
    /// Like `Pause`, but the node's lease clock also moves on, as in a machine that was suspended.
    Suspend,
    /// The logs of all nodes have less bandwidth than the greedy workload needs. No node counts as
    /// faulted.
    SaturatedDisks,
    /// One node after another has its traffic held for somewhat longer than a leader lease.
    Stalls,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 35] = [
        Self::PowerLoss,
        Self::Kill,
        Self::PowerLossOfAll,
        Self::Stop,
        Self::Partition,
        Self::Cut,
        Self::OneWay,
        Self::Hold,
        Self::Pause,
        Self::Loss,
        Self::Garble,
        Self::SlowDisk,
        Self::FailingSync,
        Self::FullDisk,
        Self::Wipe,
        Self::Join,
        Self::Move,
        Self::Leave,
        Self::Corruption,
        Self::Jump,
        Self::Upgrade,
        Self::SlowDisks,
        Self::OlderDisk,
        Self::Split,
        Self::MissedRead,
        Self::HungDisk,
        Self::ReadErrors,
        Self::ZoneLoss,
        Self::WrongClock,
        Self::LostState,
        Self::ThreadPort,
        Self::Lag,
        Self::Suspend,
        Self::SaturatedDisks,
        Self::Stalls,
    ];

    /// Returns the name used in output.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::PowerLoss => "power-loss",
            Self::Kill => "kill",
            Self::PowerLossOfAll => "power-loss-of-all",
            Self::Stop => "stop",
            Self::Partition => "partition",
            Self::Cut => "cut",
            Self::OneWay => "one-way",
            Self::Hold => "hold",
            Self::Pause => "pause",
            Self::Suspend => "suspend",
            Self::Loss => "loss",
            Self::Garble => "garble",
            Self::SlowDisk => "slow-disk",
            Self::FailingSync => "failing-sync",
            Self::FullDisk => "full-disk",
            Self::Wipe => "wipe",
            Self::Join => "join",
            Self::Move => "move",
            Self::Leave => "leave",
            Self::Corruption => "rot",
            Self::Jump => "jump",
            Self::Upgrade => "upgrade",
            Self::SlowDisks => "slow-disks",
            Self::OlderDisk => "older-disk",
            Self::Split => "split",
            Self::MissedRead => "missed-read",
            Self::HungDisk => "hung-disk",
            Self::ReadErrors => "read-errors",
            Self::ZoneLoss => "zone-loss",
            Self::WrongClock => "wrong-clock",
            Self::LostState => "lost-state",
            Self::ThreadPort => "thread-port",
            Self::Lag => "lag",
            Self::SaturatedDisks => "saturated-disks",
            Self::Stalls => "stalls",
        }
    }

    /// Returns whether this fault is possible in a cluster of `nodes` nodes.
    pub(crate) fn fits(self, nodes: usize) -> bool {
        match self {
            Self::PowerLoss
            | Self::Kill
            | Self::Stop
            | Self::Pause
            | Self::Suspend
            | Self::SlowDisk
            | Self::FailingSync
            | Self::MissedRead
            | Self::FullDisk
            | Self::Jump
            | Self::Upgrade
            | Self::HungDisk
            | Self::ReadErrors
            | Self::ZoneLoss
            | Self::SaturatedDisks
            | Self::SlowDisks => true,
            Self::PowerLossOfAll
            | Self::Partition
            | Self::Cut
            | Self::OneWay
            | Self::Hold
            | Self::Loss
            | Self::Garble
            | Self::ThreadPort
            | Self::Wipe
            | Self::Join
            | Self::Stalls
            | Self::Move => nodes > 1,
            // The two remaining nodes must form a majority.
            Self::Leave
            | Self::Corruption
            | Self::OlderDisk
            | Self::WrongClock
            | Self::Lag
            | Self::LostState => nodes > 2,
            Self::Split => nodes > 4,
        }
    }

    /// Returns whether the fault keeps its node from running.
    fn keeps_node_down(self) -> bool {
        match self {
            Self::PowerLoss
            | Self::Kill
            | Self::PowerLossOfAll
            | Self::Stop
            | Self::Wipe
            | Self::Leave
            | Self::ZoneLoss
            | Self::LostState
            | Self::Upgrade => true,
            Self::Partition
            | Self::Cut
            | Self::OneWay
            | Self::Hold
            | Self::Pause
            | Self::Suspend
            | Self::Loss
            | Self::Garble
            | Self::ThreadPort
            | Self::SlowDisk
            | Self::FailingSync
            | Self::MissedRead
            | Self::FullDisk
            | Self::Join
            | Self::Move
            | Self::Corruption
            | Self::Jump
            | Self::SlowDisks
            | Self::OlderDisk
            | Self::HungDisk
            | Self::ReadErrors
            | Self::WrongClock
            | Self::Lag
            | Self::SaturatedDisks
            | Self::Stalls
            | Self::Split => false,
        }
    }

    /// Returns whether the fault only makes nodes slow, so that no client may fail because of it.
    fn is_overload(self) -> bool {
        matches!(
            self,
            Self::SlowDisk | Self::SlowDisks | Self::SaturatedDisks | Self::Stalls
        )
    }

    /// Returns whether the fault is an operation that an operator plans, rather than a failure.
    fn is_planned(self) -> bool {
        matches!(self, Self::Stop | Self::Upgrade | Self::Move | Self::Join)
    }

    /// Returns whether the fault may occur at most once per run.
    fn is_once(self) -> bool {
        matches!(self, Self::Wipe | Self::Join | Self::Leave)
    }
}

/// One scheduled fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fault {
    /// Start time, measured from when the cluster has formed.
    pub at: Duration,
    /// Duration of the fault.
    pub duration: Duration,
    /// The kind of fault.
    pub kind: FaultKind,
    /// The affected node.
    pub node: usize,
    /// The second node, for kinds that involve two.
    pub other: usize,
    /// A random number from which kind-specific parameters are derived. Once a zone is lost, it has
    /// one bit for each of its nodes.
    pub parameter: u64,
}

impl Fault {
    /// As the affected node, stands for the one that leads shard 0 when the fault starts.
    pub(crate) const SHARD_LEADER: usize = usize::MAX;

    /// Returns whether the fault affects `node` or one of its links.
    fn affects(&self, node: usize) -> bool {
        match self.kind {
            FaultKind::PowerLossOfAll | FaultKind::Split | FaultKind::Stalls => true,
            FaultKind::ZoneLoss => self.parameter >> node & 1 == 1,
            FaultKind::Cut | FaultKind::Loss => node == self.node || node == self.other,
            FaultKind::PowerLoss
            | FaultKind::Kill
            | FaultKind::Stop
            | FaultKind::Partition
            | FaultKind::OneWay
            | FaultKind::Hold
            | FaultKind::Pause
            | FaultKind::Suspend
            | FaultKind::Garble
            | FaultKind::ThreadPort
            | FaultKind::SlowDisk
            | FaultKind::FailingSync
            | FaultKind::MissedRead
            | FaultKind::FullDisk
            | FaultKind::Wipe
            | FaultKind::Leave
            | FaultKind::Corruption
            | FaultKind::Jump
            | FaultKind::HungDisk
            | FaultKind::ReadErrors
            | FaultKind::LostState
            | FaultKind::Lag
            | FaultKind::Upgrade => node == self.node,
            // These must be invisible to clients. A backup has an effect only once it is restored.
            FaultKind::Join
            | FaultKind::Move
            | FaultKind::SlowDisks
            | FaultKind::SaturatedDisks
            | FaultKind::OlderDisk
            | FaultKind::WrongClock => false,
        }
    }
}

impl Fault {
    /// Returns the sync time while all disks are slow.
    fn slow_sync(&self) -> Duration {
        SLOW_SYNC_MIN + Duration::from_millis(self.parameter % SLOW_SYNC_SPREAD_MS)
    }

    /// Returns the bandwidth of saturated disks, in bytes per millisecond.
    fn bandwidth(&self) -> NonZeroU64 {
        let rate = BANDWIDTHS[self.parameter as usize % BANDWIDTHS.len()];
        NonZeroU64::new(rate).unwrap_or(NonZeroU64::MIN)
    }

    /// Returns the size of a full disk's reserve. Half of the full disks have one, so their node
    /// raises the disk alarm and keeps running. The others fail at the next write.
    fn reserve_bytes(&self) -> u64 {
        let has_reserve = self.kind == FaultKind::FullDisk && self.parameter % 2 == 1;
        if has_reserve { RESERVE_BYTES } else { 0 }
    }

    /// Returns whether the node of a full disk must recover without a restart, if its writes have
    /// succeeded. That applies to half of the disks with a reserve.
    fn recovers_in_place(&self) -> bool {
        self.reserve_bytes() > 0 && self.parameter & RECOVERS_IN_PLACE == RECOVERS_IN_PLACE
    }

    /// Returns whether the fault affects any node or link.
    fn affects_any(&self, cluster: &Cluster) -> bool {
        (0..cluster.hosts()).any(|node| self.affects(node))
    }

    /// Returns by how many hours a wrong clock is ahead.
    fn clock_error_hours(&self) -> i64 {
        [-26, -2, 1, 2, 26][(self.parameter % 5) as usize]
    }

    /// Aims the fault at members, whose number changes during a run with an operator. Returns
    /// `None` if there are too few.
    fn among(self, members: &[usize]) -> Option<Self> {
        let first = self.node % members.len();
        let second = first + 1 + self.other % (members.len() - 1).max(1);
        self.kind.fits(members.len()).then(|| Self {
            node: members[first],
            other: members[second % members.len()],
            ..self
        })
    }

    /// Returns the size of a clock jump.
    fn jump_size(&self) -> Duration {
        JUMP_MIN + Duration::from_millis(self.parameter % JUMP_SPREAD_MS)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = node_name(self.node);
        write!(f, "{}", self.kind.name())?;
        match self.kind {
            FaultKind::PowerLossOfAll | FaultKind::Join => Ok(()),
            FaultKind::Cut | FaultKind::Loss => {
                write!(f, " between {node} and {}", node_name(self.other))
            }
            FaultKind::Split => write!(f, " of {node} and {}", node_name(self.other)),
            FaultKind::Move => write!(f, " of a shard to {}", node_name(self.other)),
            FaultKind::PowerLoss
            | FaultKind::Kill
            | FaultKind::Stop
            | FaultKind::Partition
            | FaultKind::OneWay
            | FaultKind::Hold
            | FaultKind::Pause
            | FaultKind::Suspend
            | FaultKind::Garble
            | FaultKind::ThreadPort
            | FaultKind::SlowDisk
            | FaultKind::FailingSync
            | FaultKind::MissedRead
            | FaultKind::FullDisk
            | FaultKind::Wipe
            | FaultKind::Leave
            | FaultKind::Corruption
            | FaultKind::Upgrade
            | FaultKind::HungDisk
            | FaultKind::ReadErrors
            | FaultKind::ZoneLoss
            | FaultKind::LostState
            | FaultKind::Lag
            | FaultKind::OlderDisk => write!(f, " of {node}"),
            FaultKind::WrongClock => write!(f, " of {node} by {} h", self.clock_error_hours()),
            FaultKind::Jump => write!(f, " of {node} by {:?}", self.jump_size()),
            FaultKind::SlowDisks => write!(f, " with syncs of {:?}", self.slow_sync()),
            FaultKind::SaturatedDisks => write!(f, " at {} kB/s", self.bandwidth()),
            FaultKind::Stalls => write!(f, " of {:?}", stalls::length(self)),
        }?;
        write!(f, " for {:.1} s", self.duration.as_secs_f64())
    }
}
