//! The cluster members of the routing table.
//!
//! Invariants: names are unique, only a member can be draining, no member is both up and silent, and a
//! member's incarnation never decreases.

use crate::command::members::NodeRecord;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::NodeId;

#[derive(Clone, Debug, Default)]
pub(crate) struct Members {
    by_id: BTreeMap<NodeId, NodeRecord>,
    /// The members that are being drained of replicas.
    draining: BTreeSet<NodeId>,
}

impl Members {
    pub(crate) fn get(&self, id: NodeId) -> Option<&NodeRecord> {
        self.by_id.get(&id)
    }

    /// Returns the members in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &NodeRecord> {
        self.by_id.values()
    }

    pub(crate) fn is_draining(&self, id: NodeId) -> bool {
        self.draining.contains(&id)
    }

    pub(crate) fn draining(&self) -> impl Iterator<Item = NodeId> {
        self.draining.iter().copied()
    }

    /// Adds or replaces a member, and returns its previous record.
    pub(crate) fn put(&mut self, member: NodeRecord) -> Option<NodeRecord> {
        debug_assert!(!(member.up && member.is_silent));
        debug_assert!(self.iter().all(|other| match other.id == member.id {
            true => other.incarnation <= member.incarnation,
            false => other.name != member.name,
        }));
        self.by_id.insert(member.id, member)
    }

    /// Adds a stored member, or returns why it does not fit.
    pub(crate) fn load(&mut self, member: NodeRecord) -> Result<(), &'static str> {
        crate::record::restore::reject_duplicate(self.by_id.insert(member.id, member).is_some())
    }

    /// Removes a member that is not draining.
    pub(crate) fn remove(&mut self, id: NodeId) -> Option<NodeRecord> {
        debug_assert!(!self.is_draining(id));
        self.by_id.remove(&id)
    }

    /// Starts or stops draining a member, and returns whether that is a change.
    pub(crate) fn set_draining(&mut self, id: NodeId, is_draining: bool) -> bool {
        if is_draining {
            debug_assert!(self.by_id.contains_key(&id));
            self.draining.insert(id)
        } else {
            self.draining.remove(&id)
        }
    }
}
