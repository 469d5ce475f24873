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
    /// Whether the faults may stall the whole cluster, for example by two disk alarms.
    pub(crate) may_stall: bool,
    /// Whether the bandwidth of the disks is limited.
    pub(crate) has_saturated_disks: bool,
    /// The nodes whose reads from disk fail.
    pub(crate) unreadable: BTreeSet<usize>,
    /// Whether the only fault is a full disk whose node raises the alarm and keeps running.
    has_lone_disk_alarm: bool,
    /// The node that was suspended, if no other fault has overlapped. One could let a packet through.
    pub(crate) suspended: Option<usize>,
    /// Whether a disk hangs, a link is broken or a node lags. Only the nodes' reports reveal that.
    needs_reports: bool,
    /// The nodes that cannot take part in a quorum.
    failed: BTreeSet<usize>,
    /// The nodes that have failed for another reason than lag.
    unresponsive: BTreeSet<usize>,
    /// The nodes that exchange no packet with any peer.
    isolated: BTreeSet<usize>,
    /// The node that receives its packets slowly.
    slow: Option<usize>,
    /// The two nodes between which the link is broken.
    cut: Option<(usize, usize)>,
}

impl Conditions {
    pub(crate) fn of(active: &[Fault], hosts: usize, since: Duration) -> Self {
        let mut conditions = Self {
            since,
            has_faults: !active.is_empty(),
            has_saturated_disks: active.iter().any(|f| f.kind == FaultKind::SaturatedDisks),
            has_lone_disk_alarm: matches!(active, [fault] if fault.reserve_bytes() > 0),
            ..Self::default()
        };
        for fault in active {
            conditions.needs_reports |= matches!(
                fault.kind,
                FaultKind::HungDisk | FaultKind::Cut | FaultKind::Lag
            );
            if fault.kind == FaultKind::Lag {
                conditions.slow = Some(fault.node);
            }
            if fault.kind == FaultKind::ReadErrors {
                conditions.unreadable.insert(fault.node);
            }
            if fault.kind == FaultKind::Partition {
                conditions.isolated.insert(fault.node);
            }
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
                | FaultKind::Suspend
                | FaultKind::HungDisk
                | FaultKind::FailingSync
                | FaultKind::Lag
                | FaultKind::MissedRead => {
                    let affected = (0..hosts).filter(|node| fault.affects(*node));
                    if fault.kind != FaultKind::Lag {
                        conditions.unresponsive.extend(affected.clone());
                    }
                    conditions.failed.extend(affected);
                }
                // Only one broken link is guaranteed to be tolerated.
                FaultKind::Cut => {
                    let earlier = conditions.cut.replace((fault.node, fault.other));
                    conditions.may_stall |= earlier.is_some();
                }
                FaultKind::FullDisk if conditions.has_lone_disk_alarm => {
                    conditions.failed.insert(fault.node);
                }
                // A leader that cannot read a message keeps its shard, and the queue waits.
                FaultKind::ReadErrors
                | FaultKind::Corruption
                | FaultKind::Loss
                | FaultKind::SlowDisks
                | FaultKind::SaturatedDisks
                | FaultKind::FullDisk
                | FaultKind::Split => conditions.may_stall = true,
                FaultKind::Garble
                | FaultKind::ThreadPort
                | FaultKind::SlowDisk
                | FaultKind::Stalls
                | FaultKind::Jump
                | FaultKind::WrongClock
                | FaultKind::Join
                | FaultKind::Move
                | FaultKind::OlderDisk => {}
            }
        }
        conditions
    }

    /// Returns the conditions for a cluster whose smallest shard has `voters_min` voters. A node
    /// that has yet to join sends no reports.
    pub(crate) fn in_cluster(&self, has_joining_node: bool, voters_min: usize) -> Self {
        let blocks_publishers = self.has_lone_disk_alarm && (has_joining_node || voters_min < 3);
        let is_undetected = self.needs_reports && has_joining_node;
        Self {
            may_stall: self.may_stall || is_undetected || blocks_publishers,
            ..self.clone()
        }
    }

    /// Returns whether a node is slow. No quorum may depend on it, but its own commits count: the
    /// metadata leader never lags behind its own log, and so keeps its shards.
    pub(crate) fn is_slow(&self, node: usize) -> bool {
        self.slow == Some(node)
    }

    /// Returns whether `node` works and reaches a slow node. The two may then form a quorum that
    /// acknowledges heartbeats, but commits too slowly for either to route.
    pub(crate) fn may_have_slow_quorum(&self, node: usize) -> bool {
        let reaches = |slow| !self.unresponsive.contains(&slow) && !self.is_cut(node, slow);
        !self.failed.contains(&node) && self.slow.is_some_and(reaches)
    }

    /// Returns whether a group of `voters` has a connected majority among its `running` ones.
    pub(crate) fn has_majority(&self, running: &[usize], voters: usize) -> bool {
        let reached = |a: &usize| running.iter().filter(|b| self.connects(*a, **b)).count();
        running.iter().any(|a| reached(a) * 2 > voters)
    }

    /// Returns a time since which a node has been cut off from all peers, if it is now.
    pub(crate) fn isolated_since(&self, node: usize) -> Option<Duration> {
        self.isolated.contains(&node).then_some(self.since)
    }

    /// Returns whether two nodes both work and reach each other. They may be the same node.
    pub(crate) fn connects(&self, a: usize, b: usize) -> bool {
        !self.is_cut(a, b) && !self.failed.contains(&a) && !self.failed.contains(&b)
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cut == Some((a, b)) || self.cut == Some((b, a))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_excludes_slow_and_failed_voters() {
        let fault = |kind, node, other| Fault {
            at: Duration::ZERO,
            duration: Duration::MAX,
            kind,
            node,
            other,
            parameter: 0,
        };
        let (lag, hung) = (
            fault(FaultKind::Lag, 1, 1),
            fault(FaultKind::HungDisk, 2, 2),
        );
        for (second, voters, has_majority) in [
            (hung, &[0, 1, 2][..], false),
            (hung, &[0, 1, 3], true),
            (hung, &[0, 1, 2, 3, 4], true),
            (fault(FaultKind::Cut, 1, 2), &[0, 1, 2], true),
            (fault(FaultKind::Cut, 0, 2), &[0, 1, 2], false),
        ] {
            let conditions = Conditions::of(&[lag, second], 5, Duration::ZERO);
            let found = conditions.has_majority(voters, voters.len());
            assert_eq!(found, has_majority, "{second:?}, {voters:?}");
        }
    }
}
