//! The one table that turns this node's [faults](Fault) into its reactions. The placer, the reports to
//! peers and the health checks read only the resulting [`Stance`].
//!
//! The Raft groups decide for themselves when a hung disk or a stalled thread costs them a shard,
//! because that depends on each group's majority.

use super::faults::Fault;
use warren_consensus::TransferReason;

/// The reactions to one fault.
struct Reactions {
    /// Why the node transfers its shards, if it does.
    shards: Option<TransferReason>,
    /// Why the node transfers the metadata leadership, if it does.
    metadata: Option<TransferReason>,
    /// Whether peers may give the node leaderships and new queues.
    accepts: bool,
    /// Whether the node asks for the shards whose preferred leader it is.
    may_ask: bool,
    readiness: Readiness,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    Ready,
    /// Load balancers should prefer another node.
    Unhealthy,
    /// Some queues are out of the node's reach, although it may have a lease.
    NotServing,
}

fn reactions(fault: &Fault) -> Reactions {
    use Readiness::{NotServing, Ready, Unhealthy};
    use TransferReason::{BrokenLink, Evacuation, HungDisk};
    #[rustfmt::skip]
    let (shards, metadata, accepts, may_ask, readiness) = match fault {
        // The recovery supervisor restarts the node.
        Fault::FailedStorage(_)     => (None,             None,             true,  true,  Unhealthy),
        // Peers get the state of the disk, and weigh it against their own.
        Fault::HungDisk { is_dispensable, .. } => {
            (None, is_dispensable.then_some(HungDisk), true, false, Unhealthy)
        }
        Fault::StalledThread        => (None,             None,             false, false, NotServing),
        Fault::SlowNetwork(_)       => (None,             None,             true,  true,  Unhealthy),
        Fault::UnreachableQueues(_) => (None,             None,             true,  true,  NotServing),
        // Peers rank this node below those without a bad link.
        Fault::BadLink              => (Some(BrokenLink), Some(BrokenLink), true,  false, Ready),
        Fault::CorruptData          => (Some(Evacuation), None,             false, false, Ready),
        Fault::FullDisk             => (Some(Evacuation), Some(Evacuation), false, false, Ready),
        Fault::StaleTable           => (Some(Evacuation), None,             true,  false, Ready),
        Fault::PossibleRollback     => (None,             None,             false, false, Ready),
        // A transfer would interrupt its shard for seconds, and a later request costs nothing.
        Fault::SaturatedDisk        => (None,             None,             true,  false, Ready),
        Fault::Recovering           => (None,             None,             true,  false, Ready),
    };
    Reactions {
        shards,
        metadata,
        accepts,
        may_ask,
        readiness,
    }
}

/// The node's reactions to all its faults at one instant.
pub struct Stance(Vec<Fault>);

impl FromIterator<Fault> for Stance {
    fn from_iter<I: IntoIterator<Item = Fault>>(faults: I) -> Self {
        Self(Vec::from_iter(faults))
    }
}

impl Stance {
    /// Returns whether no fault calls for a transfer of the node's shards.
    pub fn keeps_shards(&self) -> bool {
        self.find(|reactions| reactions.shards.is_some()).is_none()
    }

    /// Returns a fault for which the node transfers its shards with `reason`.
    pub fn shard_transfer(&self, reason: TransferReason) -> Option<&Fault> {
        self.find(|reactions| reactions.shards == Some(reason))
    }

    /// Returns a fault for which the node transfers the metadata leadership.
    pub(super) fn metadata_transfer(&self) -> Option<(TransferReason, &Fault)> {
        (self.0.iter()).find_map(|fault| Some((reactions(fault).metadata?, fault)))
    }

    pub(super) fn accepts_leadership(&self) -> bool {
        self.find(|reactions| !reactions.accepts).is_none()
    }

    pub fn may_ask_for_shards(&self) -> bool {
        self.find(|reactions| !reactions.may_ask).is_none()
    }

    /// Returns whether a fault has ended, but still keeps the node from asking for its shards.
    pub fn is_recovering(&self) -> bool {
        self.0
            .iter()
            .any(|fault| matches!(fault, Fault::Recovering))
    }

    /// Returns a fault that fails the node's health check.
    pub fn unhealthy(&self) -> Option<&Fault> {
        self.find(|reactions| reactions.readiness >= Readiness::Unhealthy)
    }

    /// Returns a fault that keeps the node from serving some queues.
    pub fn not_serving(&self) -> Option<&Fault> {
        self.find(|reactions| reactions.readiness == Readiness::NotServing)
    }

    fn find(&self, test: impl Fn(Reactions) -> bool) -> Option<&Fault> {
        self.0.iter().find(|fault| test(reactions(fault)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hung_disk(is_dispensable: bool) -> Fault {
        Fault::HungDisk {
            pending_s: 5,
            is_dispensable,
        }
    }

    #[test]
    fn node_without_faults_leads_and_serves() {
        let stance = Stance::from_iter([]);
        assert!(
            stance.keeps_shards() && stance.accepts_leadership() && stance.may_ask_for_shards()
        );
        assert_eq!(
            (stance.metadata_transfer(), stance.unhealthy()),
            (None, None)
        );
    }

    #[test]
    fn node_never_asks_for_shards_that_it_would_transfer_or_refuse() {
        use Fault::*;
        let bad = [
            StalledThread,
            BadLink,
            CorruptData,
            FullDisk,
            StaleTable,
            PossibleRollback,
        ];
        for fault in bad {
            let stance = Stance::from_iter([fault.clone()]);
            assert!(
                !stance.keeps_shards() || !stance.accepts_leadership(),
                "{fault}"
            );
            assert!(!stance.may_ask_for_shards(), "{fault}");
        }
    }

    #[test]
    fn each_reaction_names_the_first_fault_that_calls_for_it() {
        let stance = Stance::from_iter([hung_disk(false), Fault::BadLink, Fault::FullDisk]);
        assert_eq!(stance.unhealthy(), Some(&hung_disk(false)));
        assert_eq!(stance.not_serving(), None);
        let evacuation = stance.shard_transfer(TransferReason::Evacuation);
        assert_eq!(evacuation, Some(&Fault::FullDisk));
        let transfer = stance.metadata_transfer();
        assert_eq!(
            transfer,
            Some((TransferReason::BrokenLink, &Fault::BadLink))
        );
        let stance = Stance::from_iter([hung_disk(true), Fault::BadLink]);
        let transfer = stance.metadata_transfer();
        assert_eq!(transfer, Some((TransferReason::HungDisk, &hung_disk(true))));
    }
}
