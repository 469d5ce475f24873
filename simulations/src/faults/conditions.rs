//! [`Conditions`]: what the active faults leave of the cluster. The availability invariant derives
//! from them which shards must keep working.

use super::{Fault, FaultKind};
use std::collections::BTreeSet;
use std::time::Duration;

/// The effect of the active faults.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conditions {
    /// When a fault last began or ended.
    pub(crate) since: Duration,
    /// Whether any fault is active.
    pub(crate) has_faults: bool,
    /// Whether the faults may stall the whole cluster, for example by a disk alarm.
    pub(crate) may_stall: bool,
    /// The nodes that cannot take part in a quorum.
    failed: BTreeSet<usize>,
    /// The two nodes between which the link is broken.
    cut: Option<(usize, usize)>,
}

impl Conditions {
    pub(super) fn of(active: &[Fault], hosts: usize, since: Duration) -> Self {
        let mut conditions = Self {
            since,
            has_faults: !active.is_empty(),
            ..Self::default()
        };
        for fault in active {
            match fault.kind {
                FaultKind::PowerLoss
                | FaultKind::Kill
                | FaultKind::PowerLossOfAll
                | FaultKind::Stop
                | FaultKind::Upgrade
                | FaultKind::Wipe
                | FaultKind::Leave
                | FaultKind::LostState
                | FaultKind::ZoneLoss
                | FaultKind::Partition
                | FaultKind::OneWay
                | FaultKind::Hold
                | FaultKind::Pause
                | FaultKind::HungDisk
                | FaultKind::FailingSync
                | FaultKind::MissedRead => {
                    let affected = (0..hosts).filter(|node| fault.affects(*node));
                    conditions.failed.extend(affected);
                }
                // Only one broken link is guaranteed to be tolerated.
                FaultKind::Cut => {
                    let earlier = conditions.cut.replace((fault.node, fault.other));
                    conditions.may_stall |= earlier.is_some();
                }
                // A leader that cannot read a message keeps its shard, and the queue waits.
                FaultKind::ReadErrors
                | FaultKind::Corruption
                | FaultKind::Loss
                | FaultKind::SlowDisks
                | FaultKind::FullDisk
                | FaultKind::Split => conditions.may_stall = true,
                FaultKind::Garble
                | FaultKind::SlowDisk
                | FaultKind::Jump
                | FaultKind::WrongClock
                | FaultKind::Join
                | FaultKind::Move
                | FaultKind::OlderDisk => {}
            }
        }
        conditions
    }

    /// Returns whether two nodes both work and reach each other. They may be the same node.
    pub(crate) fn connects(&self, a: usize, b: usize) -> bool {
        let is_cut = self.cut == Some((a, b)) || self.cut == Some((b, a));
        !is_cut && !self.failed.contains(&a) && !self.failed.contains(&b)
    }
}
