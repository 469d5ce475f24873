//! The open connections, channels and consumers of all nodes, each with the event that will report
//! its end. It is filled only while something is bound to the event exchange.
//!
//! A node sends changes to its own objects to its peers. When its incarnation ends, its remaining
//! objects are orphans. One survivor reports their end and tells the others, which keep their
//! copies until then in case that survivor has died too.

use crate::events::{ClientObject, Event, PresenceUpdate};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{Incarnation, NodeId, SessionId};

/// How long orphans wait for their own node's last updates, which may still be in transit.
const ADOPT_AFTER: Duration = Duration::from_millis(300);
/// Orphans older than this were reported by a node whose update did not arrive.
const DISCARD_AFTER: Duration = Duration::from_secs(60);

/// One incarnation of one node.
type Owner = (NodeId, Incarnation);

#[derive(Default)]
struct OwnedObjects {
    /// Keyed by session number.
    objects: BTreeMap<(u64, ClientObject), Event>,
    orphaned_at: Option<Instant>,
}

/// An object that has been removed, with the event that reports its end.
pub(super) type Ended = (SessionId, ClientObject, Event);

#[derive(Default)]
pub(super) struct Presence {
    owners: BTreeMap<Owner, OwnedObjects>,
}

impl Presence {
    pub(super) fn insert(&mut self, session: SessionId, object: ClientObject, closed: Event) {
        let owned = self.owners.entry(owner_of(session)).or_default();
        owned.objects.insert((session.number, object), closed);
    }

    pub(super) fn remove(&mut self, session: SessionId, object: ClientObject) -> Option<Ended> {
        let owned = self.owners.get_mut(&owner_of(session))?;
        let closed = owned.objects.remove(&(session.number, object))?;
        if owned.objects.is_empty() {
            self.owners.remove(&owner_of(session));
        }
        Some((session, object, closed))
    }

    /// Removes a session's objects: consumers first, and the connection last.
    pub(super) fn remove_session(&mut self, session: SessionId) -> Vec<Ended> {
        let Some(owned) = self.owners.get(&owner_of(session)) else {
            return Vec::new();
        };
        let number = session.number;
        let range = (number, ClientObject::Consumer(0))..=(number, ClientObject::Connection);
        let objects: Vec<_> = owned.objects.range(range).map(|(key, _)| key.1).collect();
        objects
            .into_iter()
            .filter_map(|object| self.remove(session, object))
            .collect()
    }

    pub(super) fn apply(&mut self, from: NodeId, update: PresenceUpdate) {
        match update {
            PresenceUpdate::Opened(session, object, closed) => self.insert(session, object, closed),
            PresenceUpdate::Closed(session, object) => drop(self.remove(session, object)),
            PresenceUpdate::Resync(incarnation) => drop(self.owners.remove(&(from, incarnation))),
        }
    }

    /// Returns the updates that give a newly linked peer the objects of `owner`.
    pub(super) fn snapshot(&self, owner: Owner) -> Vec<PresenceUpdate> {
        let owned = self.owners.get(&owner).into_iter();
        let opened = owned.flat_map(|owned| &owned.objects).map(|(key, closed)| {
            PresenceUpdate::Opened(session_of(owner, key.0), key.1, closed.clone())
        });
        let resync = PresenceUpdate::Resync(owner.1);
        std::iter::once(resync).chain(opened).collect()
    }

    /// Marks the objects of ended incarnations as orphans.
    pub(super) fn mark_orphans(&mut self, has_ended: impl Fn(Owner) -> bool, now: Instant) {
        for (owner, owned) in &mut self.owners {
            if has_ended(*owner) {
                owned.orphaned_at.get_or_insert(now);
            }
        }
    }

    pub(super) fn has_orphans(&self) -> bool {
        self.owners
            .values()
            .any(|owned| owned.orphaned_at.is_some())
    }

    /// Forgets all orphans, because this node was cut off while others reported them.
    pub(super) fn discard_orphans(&mut self) {
        self.owners.retain(|_, owned| owned.orphaned_at.is_none());
    }

    /// Removes and returns the orphans that `me` must report: those for which it has the lowest id
    /// among the other nodes that are `up`.
    pub(super) fn adopt(&mut self, me: NodeId, up: &BTreeSet<NodeId>, now: Instant) -> Vec<Ended> {
        let mut adopted = Vec::new();
        self.owners.retain(|owner, owned| {
            let Some(age) = owned.orphaned_at.map(|since| now - since) else {
                return true;
            };
            if age >= ADOPT_AFTER && up.iter().find(|node| **node != owner.0) == Some(&me) {
                let objects = std::mem::take(&mut owned.objects).into_iter();
                adopted.extend(objects.map(|(key, end)| (session_of(*owner, key.0), key.1, end)));
                return false;
            }
            age < DISCARD_AFTER
        });
        adopted
    }
}

fn owner_of(session: SessionId) -> Owner {
    (session.node, session.incarnation)
}

fn session_of((node, incarnation): Owner, number: u64) -> SessionId {
    SessionId {
        node,
        incarnation,
        number,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEAD: Owner = (NodeId(1), Incarnation(4));

    fn with_orphan(at: Instant) -> Presence {
        let mut presence = Presence::default();
        for owner in [DEAD, (DEAD.0, Incarnation(5))] {
            let closed = Event::new("connection.closed");
            presence.insert(session_of(owner, 1), ClientObject::Connection, closed);
        }
        presence.mark_orphans(|owner| owner == DEAD, at);
        presence
    }

    #[test]
    fn lowest_other_node_adopts_orphans_once() {
        let (start, up) = (Instant::now(), [1, 2, 3].map(NodeId).into());
        for (me, expected) in [(1, 0), (2, 1), (3, 0)] {
            let mut presence = with_orphan(start);
            let mut adopt = |at| presence.adopt(NodeId(me), &up, at).len();
            assert_eq!(adopt(start), 0);
            assert_eq!(adopt(start + ADOPT_AFTER), expected, "node {me}");
            assert_eq!(adopt(start + ADOPT_AFTER), 0);
        }
    }

    #[test]
    fn next_node_adopts_orphans_when_the_first_is_down() {
        let start = Instant::now();
        let (mut presence, later) = (with_orphan(start), start + ADOPT_AFTER);
        let mut adopt =
            |up: &[NodeId]| presence.adopt(NodeId(3), &up.iter().copied().collect(), later);
        assert!(adopt(&[NodeId(2), NodeId(3)]).is_empty());
        assert_eq!(adopt(&[NodeId(3)])[0].0, session_of(DEAD, 1));
    }
}
