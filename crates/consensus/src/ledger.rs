//! The leader's ledger of leases: who may be routing, how far each has applied, and which answers wait for them.
//!
//! Every node that routes holds a lease that the leader granted. An answer to a proposal is held back until each possible
//! holder has applied the proposal's entry or its lease has run out, so that nobody routes by a table that lacks something
//! that was answered. Why this is safe, with clocks that are not synchronised but run at nearly the same rate:
//! - A grant lasts until `quorum ack + lease` at most, where `quorum ack` is when the leader sent what a majority last
//!   answered. Any later leader is elected after that, and takes every member for a holder until `lease` after it noticed
//!   its election. So no lease of an earlier leader outlives that wait.
//! - A node counts its lease from before it asked, the leader from after, and longer by a margin for drift.
//! - A grant names the last index that was answered before it: the node routes only once it has applied that. Answers and
//!   grants are decided under one lock, so an answer after the grant waits for the node, and one before it is named.
//! - A deposed leader may go on granting and answering for what is left of its quorum ack: what it answers lies before its
//!   successor's first entry, which is the least that the successor's grants name.
//! - A node's applied index counts for one start of its process: after a restart it may have
//!   applied less.
//! - Nodes get leases only while they are members, and leave the membership only after their lease has run out.
//!
//! Pure: time comes in with each call.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use warren_model::{Incarnation, NodeId, planted};

use crate::raft::{LeaderId, LogId};
use crate::wire::LeaseGrant;

/// The ledger. `W` is what waits for an index to be applied everywhere.
#[derive(Debug)]
pub(crate) struct LeaseTable<W> {
    lease: Duration,
    leading: Option<LeaderTerm<W>>,
}

#[derive(Debug)]
struct LeaderTerm<W> {
    leader: LeaderId,
    since: Instant,
    /// The last index that was answered; none before an entry of this leadership was applied here.
    acked_index: Option<u64>,
    holders: BTreeMap<NodeId, LeaseHolder>,
    waiting: BTreeMap<u64, Vec<W>>,
}

#[derive(Debug, Clone, Copy)]
struct LeaseHolder {
    /// From then on the node certainly holds no lease.
    until: Instant,
    /// The start of the node's process that `applied` is about.
    incarnation: Incarnation,
    applied: u64,
    /// When it was last heard of, or when this leadership began.
    last_seen: Instant,
    /// It gets no more leases.
    revoked: bool,
}

/// A node's report on itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AppliedReport {
    /// The start of its process.
    pub(crate) incarnation: Incarnation,
    /// How far it has applied since.
    pub(crate) applied: u64,
}

impl LeaseHolder {
    fn record_report(&mut self, state: AppliedReport, now: Instant) {
        self.last_seen = now;
        if state.incarnation > self.incarnation {
            (self.incarnation, self.applied) = (state.incarnation, state.applied);
        } else if state.incarnation == self.incarnation {
            self.applied = self.applied.max(state.applied);
        }
    }
}

/// Why no lease was granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseRefusal {
    /// This node does not lead, or not yet.
    NotLeading,
    /// No majority has backed this leader of late.
    NoQuorum,
    /// The node is not a member, or about to be removed.
    NotMember,
}

impl<W> LeaseTable<W> {
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            lease,
            leading: None,
        }
    }

    /// By how much the leader's clock may run ahead of a holder's while a lease lasts.
    fn margin(&self) -> Duration {
        if planted!(LeaseMarginMissing) {
            return Duration::ZERO;
        }
        self.lease / 16 + Duration::from_millis(2)
    }

    /// This node was elected. `members` are all that may hold a lease of an earlier leader,
    /// `applied` is the entry applied last here. The waiters of an earlier leadership are returned.
    pub(crate) fn lead(
        &mut self,
        leader: LeaderId,
        members: impl IntoIterator<Item = NodeId>,
        applied: Option<LogId>,
        now: Instant,
    ) -> Vec<W> {
        let dropped = self.resign();
        let until = now + self.lease + self.margin();
        let holder = LeaseHolder {
            until,
            incarnation: Incarnation(0),
            applied: 0,
            last_seen: now,
            revoked: false,
        };
        let holders = members.into_iter().map(|node| (node, holder)).collect();
        self.leading = Some(LeaderTerm {
            leader,
            since: now,
            acked_index: None,
            holders,
            waiting: BTreeMap::new(),
        });
        if let Some(id) = applied {
            self.applied_here(id);
        }
        dropped
    }

    /// This node leads no more. The waiters are returned.
    pub(crate) fn resign(&mut self) -> Vec<W> {
        self.leading
            .take()
            .map(|leading| leading.waiting.into_values().flatten().collect())
            .unwrap_or_default()
    }

    /// An entry was applied on this node.
    pub(crate) fn applied_here(&mut self, id: LogId) {
        if let Some(leading) = &mut self.leading
            && leading.acked_index.is_none()
            && *id.committed_leader_id() == leading.leader
        {
            leading.acked_index = Some(id.index);
        }
    }

    /// As whom this node leads, once it has applied an entry of that leadership: everything answered before lies before it.
    pub(crate) fn leading(&self) -> Option<LeaderId> {
        self.leading
            .as_ref()
            .filter(|leading| leading.acked_index.is_some())
            .map(|leading| leading.leader)
    }

    /// As whom this node was elected, ready or not.
    pub(crate) fn elected(&self) -> Option<LeaderId> {
        self.leading.as_ref().map(|leading| leading.leader)
    }

    /// The last index that was answered.
    pub(crate) fn acked_index(&self) -> Option<u64> {
        self.leading.as_ref()?.acked_index
    }

    /// A node asks for its lease. `quorum_ack` is when this leader sent what a majority last answered. [`Self::expire`]
    /// should follow, as the node's applied index may have been awaited.
    pub(crate) fn renew(
        &mut self,
        node: NodeId,
        state: AppliedReport,
        quorum_ack: Option<Instant>,
        is_member: bool,
        now: Instant,
    ) -> Result<LeaseGrant, LeaseRefusal> {
        let (lease, margin) = (self.lease, self.margin());
        let Some(LeaderTerm {
            acked_index: Some(acked_index),
            holders,
            ..
        }) = &mut self.leading
        else {
            return Err(LeaseRefusal::NotLeading);
        };
        if let Some(holder) = holders.get_mut(&node) {
            holder.record_report(state, now);
        }
        if !is_member || holders.get(&node).is_some_and(|holder| holder.revoked) {
            return Err(LeaseRefusal::NotMember);
        }
        let end = quorum_ack.map_or(now, |at| at + lease);
        let left = end.saturating_duration_since(now);
        if left.is_zero() {
            return Err(LeaseRefusal::NoQuorum);
        }
        let AppliedReport {
            incarnation,
            applied,
        } = state;
        let holder = holders.entry(node).or_insert(LeaseHolder {
            until: now,
            incarnation,
            applied,
            last_seen: now,
            revoked: false,
        });
        holder.until = holder.until.max(end + margin);
        Ok(LeaseGrant {
            nanos: u64::try_from(left.as_nanos()).unwrap_or(u64::MAX),
            must_apply: *acked_index,
        })
    }

    /// A node says how far it has applied. Returns what need not wait any more.
    pub(crate) fn report(&mut self, node: NodeId, state: AppliedReport, now: Instant) -> Vec<W> {
        let Some(leading) = &mut self.leading else {
            return Vec::new();
        };
        let Some(holder) = leading.holders.get_mut(&node) else {
            return Vec::new();
        };
        holder.record_report(state, now);
        leading.take_due(now)
    }

    /// A start of a node's process has given its lease up, for good.
    pub(crate) fn release(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        now: Instant,
    ) -> Vec<W> {
        let Some(leading) = &mut self.leading else {
            return Vec::new();
        };
        if let Some(holder) = leading.holders.get_mut(&node)
            && holder.incarnation <= incarnation
        {
            holder.until = now;
        }
        leading.take_due(now)
    }

    /// Holds an answer back until `index` is applied wherever it must be. Returns what need not wait any more, or `what`
    /// itself as an error if this node no longer leads as `leader`.
    pub(crate) fn wait(
        &mut self,
        leader: LeaderId,
        index: u64,
        waiter: W,
        now: Instant,
    ) -> Result<Vec<W>, W> {
        match &mut self.leading {
            Some(leading) if leading.leader == leader => {
                leading.waiting.entry(index).or_default().push(waiter);
                Ok(leading.take_due(now))
            }
            Some(_) | None => Err(waiter),
        }
    }

    /// Returns what need not wait any more, because leases have run out.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<W> {
        self.leading
            .as_mut()
            .map(|leading| leading.take_due(now))
            .unwrap_or_default()
    }

    /// When to call [`Self::expire`] next; none if nothing waits for a lease to run out.
    pub(crate) fn next_expiry(&self, now: Instant) -> Option<Instant> {
        let leading = self.leading.as_ref()?;
        let first = *leading.waiting.keys().next()?;
        leading
            .holders
            .values()
            .filter(|holder| holder.applied < first && holder.until > now)
            .map(|holder| holder.until)
            .min()
    }

    /// Refuses leases to a node from now on, so that it can be removed; false while it may still hold one.
    pub(crate) fn revoke(&mut self, node: NodeId, now: Instant) -> bool {
        let Some(leading) = &mut self.leading else {
            return false;
        };
        match leading.holders.get_mut(&node) {
            Some(holder) => {
                holder.revoked = true;
                holder.until <= now
            }
            None => true,
        }
    }

    /// A node becomes a member: takes [`Self::revoke`] back, and counts as heard of just now, whenever this leadership began.
    pub(crate) fn admit(&mut self, node: NodeId, now: Instant) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let holder = leading.holders.entry(node).or_insert(LeaseHolder {
            until: now,
            incarnation: Incarnation(0),
            applied: 0,
            last_seen: now,
            revoked: false,
        });
        (holder.last_seen, holder.revoked) = (now, false);
    }

    /// The start of a node's process that was heard of under this leadership, and when last.
    pub(crate) fn last_report(&self, node: NodeId) -> Option<(Incarnation, Instant)> {
        let holder = self.leading.as_ref()?.holders.get(&node)?;
        (holder.incarnation != Incarnation(0)).then_some((holder.incarnation, holder.last_seen))
    }

    /// When a node was last heard of under this leadership, or else when that began.
    pub(crate) fn last_seen(&self, node: NodeId) -> Option<Instant> {
        let leading = self.leading.as_ref()?;
        Some(
            leading
                .holders
                .get(&node)
                .map_or(leading.since, |holder| holder.last_seen),
        )
    }
}

impl<W> LeaderTerm<W> {
    fn take_due(&mut self, now: Instant) -> Vec<W> {
        if self.waiting.is_empty() {
            return Vec::new();
        }
        let applied = self
            .holders
            .values()
            .filter(|holder| holder.until > now)
            .map(|holder| holder.applied)
            .min();
        let mut due = Vec::new();
        while let Some(first) = self.waiting.first_entry()
            && applied.is_none_or(|applied| *first.key() <= applied)
        {
            let (index, done) = first.remove_entry();
            self.acked_index = self.acked_index.max(Some(index));
            due.extend(done);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_millis(1600);
    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const NONE: Vec<u64> = Vec::new();
    const LEADER: LeaderId = LeaderId {
        term: 3,
        node_id: NodeId(9),
    };

    fn id(index: u64) -> LogId {
        LogId::new(LEADER, index)
    }

    fn at(applied: u64) -> AppliedReport {
        AppliedReport {
            incarnation: Incarnation(1),
            applied,
        }
    }

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    /// A ledger whose leader was elected at the returned time and has applied its first entry, 10.
    fn leading(members: &[NodeId]) -> (LeaseTable<u64>, Instant) {
        let (mut table, now) = (LeaseTable::new(LEASE), Instant::now());
        table.lead(LEADER, members.iter().copied(), None, now);
        table.applied_here(LogId::new(
            LeaderId {
                term: 2,
                node_id: NodeId(9),
            },
            9,
        ));
        assert_eq!(
            table.leading(),
            None,
            "an entry of an earlier leader does not make it ready"
        );
        table.applied_here(id(10));
        (table, now)
    }

    #[test]
    fn ack_waits_for_every_lease_holder() {
        let (mut table, now) = leading(&[A, B]);
        assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
        assert_eq!(table.report(A, at(12), now), NONE);
        assert_eq!(table.report(B, at(10), now), NONE);
        assert_eq!(table.wait(LEADER, 12, 12, now), Ok(NONE));
        assert_eq!(table.report(B, at(11), now), vec![11]);
        assert_eq!(table.report(B, at(12), now), vec![12]);
        assert_eq!(table.acked_index(), Some(12));
    }

    #[test]
    fn ack_waits_for_unresponsive_member_until_lease_expires() {
        let (mut table, now) = leading(&[A, B]);
        table.report(A, at(11), now);
        assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
        let until = table.next_expiry(now).unwrap();
        assert!(
            until > now + LEASE,
            "a lease of an earlier leader may last so long"
        );
        assert_eq!(table.expire(until - ms(1)), NONE);
        assert_eq!(table.expire(until), vec![11]);
        assert_eq!(table.next_expiry(until), None);
    }

    #[test]
    fn expired_leases_are_not_awaited() {
        let (mut table, now) = leading(&[A, B]);
        let late = now + LEASE * 2;
        assert!(table.renew(B, at(10), Some(late), true, late).is_ok());
        assert_eq!(table.wait(LEADER, 11, 11, late), Ok(NONE));
        assert!(
            table.next_expiry(late).unwrap() > late + LEASE,
            "A's lease, which has run out, is nothing to wait for"
        );
    }

    #[test]
    fn grant_is_bounded_by_quorum_ack_and_names_acked_index() {
        let (mut table, now) = leading(&[A]);
        table.report(A, at(11), now);
        assert_eq!(table.wait(LEADER, 11, 11, now), Ok(vec![11]));
        let grant = table
            .renew(A, at(5), Some(now), true, now + ms(600))
            .unwrap();
        assert_eq!(
            (Duration::from_nanos(grant.nanos), grant.must_apply),
            (ms(1000), 11)
        );
        assert_eq!(
            table.renew(A, at(5), Some(now), true, now + LEASE),
            Err(LeaseRefusal::NoQuorum)
        );
        assert_eq!(
            table.renew(A, at(5), None, true, now),
            Err(LeaseRefusal::NoQuorum)
        );
        assert_eq!(
            table.renew(B, at(5), Some(now), false, now),
            Err(LeaseRefusal::NotMember)
        );
        assert!(table.renew(B, at(5), Some(now), true, now).is_ok());
        assert!(!table.revoke(B, now + LEASE), "who got a lease is a holder");
    }

    #[test]
    fn regained_lease_is_awaited_again() {
        let (mut table, now) = leading(&[A]);
        let late = now + LEASE * 2;
        assert_eq!(
            table.wait(LEADER, 11, 11, late),
            Ok(vec![11]),
            "its lease has run out"
        );
        let grant = table.renew(A, at(7), Some(late), true, late).unwrap();
        assert_eq!(grant.must_apply, 11);
        assert_eq!(table.wait(LEADER, 12, 12, late), Ok(NONE));
        assert_eq!(table.report(A, at(12), late), vec![12]);
    }

    #[test]
    fn restart_resets_applied_index() {
        let (mut table, now) = leading(&[A, B]);
        assert_eq!(table.report(A, at(12), now), NONE);
        let restarted = AppliedReport {
            incarnation: Incarnation(2),
            applied: 9,
        };
        assert!(table.renew(A, restarted, Some(now), true, now).is_ok());
        assert_eq!(
            table.report(A, at(13), now),
            NONE,
            "a late word of the start before"
        );
        assert_eq!(table.report(B, at(12), now), NONE);
        assert_eq!(table.wait(LEADER, 12, 12, now), Ok(NONE));
        assert_eq!(
            table.report(
                A,
                AppliedReport {
                    incarnation: Incarnation(2),
                    applied: 12
                },
                now
            ),
            vec![12]
        );
    }

    #[test]
    fn leader_grants_no_lease_before_its_first_entry() {
        let (mut table, now): (LeaseTable<u64>, _) = (LeaseTable::new(LEASE), Instant::now());
        assert_eq!(
            table.renew(A, at(5), Some(now), true, now),
            Err(LeaseRefusal::NotLeading)
        );
        table.lead(LEADER, [A], None, now);
        assert_eq!(
            table.renew(A, at(5), Some(now), true, now),
            Err(LeaseRefusal::NotLeading)
        );
        table.lead(LEADER, [A], Some(id(4)), now);
        assert_eq!(
            table
                .renew(A, at(5), Some(now), true, now)
                .map(|grant| grant.must_apply),
            Ok(4)
        );
    }

    #[test]
    fn revoked_node_is_removable_after_lease_expires() {
        let (mut table, now) = leading(&[A]);
        assert!(!table.revoke(A, now));
        assert_eq!(
            table.renew(A, at(5), Some(now), true, now),
            Err(LeaseRefusal::NotMember)
        );
        assert!(table.revoke(A, now + LEASE * 2));
        table.admit(A, now);
        assert!(table.renew(A, at(5), Some(now), true, now).is_ok());
    }

    #[test]
    fn joining_node_counts_as_just_seen() {
        let (mut table, now) = leading(&[]);
        let later = now + LEASE * 5;
        assert_eq!(table.last_seen(A), Some(now), "as old as the leadership");
        table.admit(A, later);
        assert_eq!(table.last_seen(A), Some(later));
        assert_eq!(
            table.wait(LEADER, 11, 11, later),
            Ok(vec![11]),
            "it holds no lease"
        );
    }

    #[test]
    fn released_lease_is_not_awaited() {
        let (mut table, now) = leading(&[A]);
        assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
        assert_eq!(table.release(A, Incarnation(1), now), vec![11]);
    }

    #[test]
    fn new_term_returns_previous_waiters() {
        let (mut table, now) = leading(&[A]);
        assert_eq!(table.wait(LEADER, 11, 11, now), Ok(NONE));
        let next = LeaderId {
            term: 5,
            node_id: NodeId(9),
        };
        assert_eq!(table.lead(next, [A], Some(id(11)), now), vec![11]);
        assert_eq!(table.wait(LEADER, 12, 12, now), Err(12));
        assert_eq!(
            table.leading(),
            None,
            "it has applied nothing of its own yet"
        );
    }
}
