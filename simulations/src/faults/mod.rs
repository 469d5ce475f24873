//! Faults: what is done to the cluster, when, and how it is undone.
//!
//! Flow: [`plan`] draws all faults before the run; [`FaultDriver::step`] strikes and undoes them when their time comes. Faults may overlap: network faults are kept as
//! a list, and each link's state is derived anew from those that are on, so that the end of one does not undo another; so are disks and packets.
//! Invariants: every fault ends within the run's working time; a run takes the disk of one node at most, for a while or for good, since two would rightly lose
//! what only they had.

mod driver;
mod plans;
mod split;

pub(crate) use driver::FaultDriver;
pub(crate) use plans::{
    plan, plan_frequent, plan_one, plan_restores, plan_sequential, plan_upgrades,
};

use crate::cluster::Cluster;
use crate::options::node_name;
use std::fmt;
use std::time::Duration;

/// A clock leaps by so much at least.
const JUMP_MIN: Duration = Duration::from_millis(10);
/// And by less than so much more: a leader's clock may run ahead of a lease holder's by 95 ms while the lease lasts, drift included.
const JUMP_SPREAD_MS: u64 = 61;
/// The least that a sync takes while all disks are slow.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(80);
/// And by less than so much more.
const SLOW_SYNC_SPREAD_MS: u64 = 221;

/// The kind of a fault.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FaultKind {
    /// A node loses power: what it had not synced is lost but for a part.
    PowerLoss,
    /// A node's process is killed: the system still writes what it was given.
    Kill,
    /// All nodes lose power at once.
    PowerLossOfAll,
    /// A node is told to stop in good order, and started again.
    Stop,
    /// A node cannot reach the others, nor they it.
    Partition,
    /// Two nodes cannot reach each other; the third reaches both.
    Cut,
    /// A node's packets reach nobody, but it hears the others.
    OneWay,
    /// Packets between a node and the others stand still, and arrive all at once at the end.
    Hold,
    /// A node stands still for its peers and for its clients: nothing gets in or out until the end.
    Pause,
    /// Packets between two nodes get lost now and then.
    Loss,
    /// Packets that a node sends to others are doubled, or come late and out of order.
    Garble,
    /// A node's disk becomes very slow.
    SlowDisk,
    /// A sync of a node's disk fails; at the end the node is started again, without what was not synced.
    FailingSync,
    /// A node's disk is full; at the end there is room, and the node is started again.
    FullDisk,
    /// A node loses power and its disk, and comes back with an empty one.
    Wipe,
    /// A further node joins the cluster.
    Join,
    /// A shard is given to another node.
    Move,
    /// A node loses power and never comes back; at the end the cluster is told to forget it.
    Leave,
    /// Bits of stored log entries of a node turn over, of which half of the time it reads at once, since it is killed and started. A node that finds damage
    /// heals itself as the shipped program does. At the end what it has not read is well again; what it has read and not healed is, after another start.
    Corruption,
    /// A node's clock leaps forward, by less than leases allow for.
    Jump,
    /// A node of the older release is told to stop in good order, and started again as the newer one.
    Upgrade,
    /// The disks of all nodes become very slow, as under a load that is too much for them. That
    /// makes the cluster slow, and excuses nothing else.
    SlowDisks,
    /// A node loses power and is started on its disk as that was when the fault began: somebody has
    /// put a backup back. Only if no other fault is on then.
    OlderDisk,
    /// The first shard's leader and one other node are parted from the rest. As soon as the rest have
    /// elected one of them, that one changes places with the other: it overwrites what the former
    /// leader has proposed last, and the other may be elected and send it back.
    Split,
    /// A read of a node's metadata log finds nothing; at the end the node is started again.
    MissedRead,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [Self; 25] = [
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
    ];

    /// Its name, for people.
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
        }
    }

    /// Whether a cluster of this many nodes can have it.
    pub(crate) fn fits(self, nodes: usize) -> bool {
        match self {
            Self::PowerLoss
            | Self::Kill
            | Self::Stop
            | Self::Pause
            | Self::SlowDisk
            | Self::FailingSync
            | Self::MissedRead
            | Self::FullDisk
            | Self::Jump
            | Self::Upgrade
            | Self::SlowDisks => true,
            Self::PowerLossOfAll
            | Self::Partition
            | Self::Cut
            | Self::OneWay
            | Self::Hold
            | Self::Loss
            | Self::Garble
            | Self::Wipe
            | Self::Join
            | Self::Move => nodes > 1,
            // Two must be left that agree.
            Self::Leave | Self::Corruption | Self::OlderDisk => nodes > 2,
            Self::Split => nodes > 4,
        }
    }

    /// Whether it keeps its node from running.
    fn keeps_node_down(self) -> bool {
        match self {
            Self::PowerLoss
            | Self::Kill
            | Self::PowerLossOfAll
            | Self::Stop
            | Self::Wipe
            | Self::Leave
            | Self::Upgrade => true,
            Self::Partition
            | Self::Cut
            | Self::OneWay
            | Self::Hold
            | Self::Pause
            | Self::Loss
            | Self::Garble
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
            | Self::Split => false,
        }
    }

    /// Whether it is drawn by itself, after the others: it came later, and seeds go on meaning what they meant.
    pub(crate) fn is_drawn_later(self) -> bool {
        matches!(
            self,
            Self::Leave
                | Self::Corruption
                | Self::Jump
                | Self::Upgrade
                | Self::SlowDisks
                | Self::OlderDisk
                | Self::Split
                | Self::MissedRead
        )
    }

    /// Whether a run has it once at most.
    fn is_once(self) -> bool {
        matches!(self, Self::Wipe | Self::Join | Self::Leave)
    }
}

/// One fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fault {
    /// When it strikes, from when the cluster stands.
    pub at: Duration,
    /// How long it lasts.
    pub duration: Duration,
    /// Its kind.
    pub kind: FaultKind,
    /// The node that it strikes.
    pub node: usize,
    /// The other end, where there is one.
    pub other: usize,
    /// A number that says more, where there is more to say.
    pub parameter: u64,
}

impl Fault {
    /// Whether a node, or one of its links, is struck by it.
    fn affects(&self, node: usize) -> bool {
        match self.kind {
            FaultKind::PowerLossOfAll | FaultKind::Split => true,
            FaultKind::Cut | FaultKind::Loss => node == self.node || node == self.other,
            FaultKind::PowerLoss
            | FaultKind::Kill
            | FaultKind::Stop
            | FaultKind::Partition
            | FaultKind::OneWay
            | FaultKind::Hold
            | FaultKind::Pause
            | FaultKind::Garble
            | FaultKind::SlowDisk
            | FaultKind::FailingSync
            | FaultKind::MissedRead
            | FaultKind::FullDisk
            | FaultKind::Wipe
            | FaultKind::Leave
            | FaultKind::Corruption
            | FaultKind::Jump
            | FaultKind::Upgrade => node == self.node,
            // Nobody is to notice; an older disk only once it is put back.
            FaultKind::Join | FaultKind::Move | FaultKind::SlowDisks | FaultKind::OlderDisk => {
                false
            }
        }
    }
}

impl Fault {
    /// How long a sync takes while all disks are slow.
    fn slow_sync(&self) -> Duration {
        SLOW_SYNC_MIN + Duration::from_millis(self.parameter % SLOW_SYNC_SPREAD_MS)
    }

    /// Whether some node, or some link, is struck by it.
    fn affects_any(&self, cluster: &Cluster) -> bool {
        (0..cluster.hosts()).any(|node| self.affects(node))
    }

    /// How far a clock leaps.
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
            | FaultKind::Garble
            | FaultKind::SlowDisk
            | FaultKind::FailingSync
            | FaultKind::MissedRead
            | FaultKind::FullDisk
            | FaultKind::Wipe
            | FaultKind::Leave
            | FaultKind::Corruption
            | FaultKind::Upgrade
            | FaultKind::OlderDisk => write!(f, " of {node}"),
            FaultKind::Jump => write!(f, " of {node} by {:?}", self.jump_size()),
            FaultKind::SlowDisks => write!(f, " with syncs of {:?}", self.slow_sync()),
        }?;
        write!(f, " for {:.1} s", self.duration.as_secs_f64())
    }
}
