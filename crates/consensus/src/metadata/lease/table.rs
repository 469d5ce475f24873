//! The metadata leader's table of leases: which nodes may be routing, how far each has applied the
//! log, and which proposal results are waiting for them.
//!
//! Every node that routes holds a lease granted by the leader. A proposal is acknowledged only when
//! each possible holder has applied its entry or that holder's lease has expired. No node therefore
//! routes with a table that lacks an acknowledged change.
//!
//! A node that stays behind for a lease period gets no further grants until it has caught up. It would
//! otherwise delay every acknowledgement for as long as it lags.
//!
//! # Safety argument
//! Clocks need not be synchronised, but must run at nearly equal rates. A lease and the age of a quorum
//! ack are measured on the [`crate::LeaseClock`], which also runs while the machine is suspended.
//! - A grant lasts at most until `quorum ack + lease`, where `quorum ack` is when the leader sent
//!   the last heartbeat that a quorum acknowledged. Any later leader is elected after that, and
//!   treats every member as a holder for `lease` after noticing its election. No lease from an
//!   earlier leader outlives that wait.
//! - A node counts its lease from before it sent the request. The leader counts from after it
//!   received the request, and adds a margin for clock drift.
//! - A grant names the last acknowledged index, and the node routes only after applying it.
//!   Acknowledgements and grants are decided under one lock, so each acknowledgement either
//!   precedes the grant and is covered by that index, or follows it and waits for the node.
//! - A deposed leader may continue to grant and acknowledge until its quorum ack is one lease old.
//!   Every entry it acknowledges precedes its successor's first entry, which is the lowest index
//!   that the successor's grants name.
//! - A reported applied index is valid for one incarnation only, because a restarted node may have
//!   applied less.
//! - Only members get leases, and a node is removed from the membership only after its lease has
//!   expired.
//!
//! The module does no I/O and reads no clock: callers pass in the time.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use warren_model::{Incarnation, NodeId, mutant};

use crate::metadata::lease::pace::{Pace, PaceTracker};
use crate::raft::messages::LeaseGrant;
use crate::raft::{LeaderId, LogId};

/// The leader's table of leases. `W` is a waiter, which is held until all lease holders have
/// applied its index.
#[derive(Debug)]
pub(crate) struct LeaseTable<W> {
    lease: Duration,
    leading: Option<LeaderTerm<W>>,
}

#[derive(Debug)]
struct LeaderTerm<W> {
    leader: LeaderId,
    since: Instant,
    /// The last acknowledged index. `None` until an entry of this term has been applied locally.
    acked_index: Option<u64>,
    holders: BTreeMap<NodeId, LeaseHolder>,
    waiting: BTreeMap<u64, Vec<W>>,
}

#[derive(Debug, Clone, Copy)]
struct LeaseHolder {
    /// The time from which the node certainly holds no lease.
    until: Instant,
    /// The incarnation that `applied` refers to.
    incarnation: Incarnation,
    applied: u64,
    /// When the node last contacted this leader, or when this term began.
    last_seen: Instant,
    /// Whether further leases are refused.
    revoked: bool,
    /// Whether leases are refused because a mark of the node waits to commit.
    is_withheld: bool,
    /// When the node last reported that applying an entry keeps it from responding.
    busy_at: Option<Instant>,
    pace: PaceTracker,
}

/// A node's report of its progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AppliedReport {
    /// The incarnation of the reporting process.
    pub(crate) incarnation: Incarnation,
    /// The last index that this incarnation has applied.
    pub(crate) applied: u64,
}

impl LeaseHolder {
    fn new(until: Instant, now: Instant) -> Self {
        Self {
            until,
            incarnation: Incarnation(0),
            applied: 0,
            last_seen: now,
            revoked: false,
            is_withheld: false,
            busy_at: None,
            pace: PaceTracker::default(),
        }
    }

    fn record_report(&mut self, state: AppliedReport, now: Instant) {
        self.last_seen = now;
        if state.incarnation > self.incarnation {
            (self.incarnation, self.applied) = (state.incarnation, state.applied);
            self.pace = PaceTracker::default();
        } else if state.incarnation == self.incarnation {
            self.applied = self.applied.max(state.applied);
        }
        self.pace.record_applied(self.applied, now);
    }

    /// Fails if the node lags. See [`PaceTracker::compare`].
    fn check_lag(
        &mut self,
        newest: u64,
        allowance: Duration,
        now: Instant,
    ) -> Result<(), LeaseRefusal> {
        let was_lagging = self.pace.is_lagging();
        self.pace.compare(self.applied, newest, allowance, now);
        if self.pace.is_lagging() || self.is_withheld {
            let is_first = !was_lagging && !self.is_withheld;
            return Err(LeaseRefusal::Lagging { is_first });
        }
        Ok(())
    }
}

/// The reason a lease was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseRefusal {
    /// This node is not the leader, or has not yet applied an entry of its term.
    NotLeading,
    /// No quorum has acknowledged this leader within the last lease period.
    NoQuorum,
    /// The node is not a member, or is about to be removed.
    NotMember,
    /// The node has stayed behind the log for a lease period.
    Lagging { is_first: bool },
}

impl<W> LeaseTable<W> {
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            lease,
            leading: None,
        }
    }

    /// How far the leader's clock may run ahead of a holder's during one lease.
    fn margin(&self) -> Duration {
        if mutant!(LeaseMarginMissing) {
            return Duration::ZERO;
        }
        self.lease / 16 + Duration::from_millis(2)
    }

    /// Starts a term after this node was elected. `members` are all nodes that may hold a lease
    /// from an earlier leader, and `applied` is the last entry applied locally. Returns the waiters
    /// of the previous term.
    pub(crate) fn lead(
        &mut self,
        leader: LeaderId,
        members: impl IntoIterator<Item = NodeId>,
        applied: Option<LogId>,
        now: Instant,
    ) -> Vec<W> {
        let dropped = self.resign();
        let until = now + self.lease + self.margin();
        let holder = LeaseHolder::new(until, now);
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

    /// Ends this node's term and returns its waiters.
    pub(crate) fn resign(&mut self) -> Vec<W> {
        self.leading
            .take()
            .map(|leading| leading.waiting.into_values().flatten().collect())
            .unwrap_or_default()
    }

    /// Records that an entry was applied on this node.
    pub(crate) fn applied_here(&mut self, id: LogId) {
        if let Some(leading) = &mut self.leading
            && leading.acked_index.is_none()
            && *id.committed_leader_id() == leading.leader
        {
            leading.acked_index = Some(id.index);
        }
    }

    /// Returns this node's leader id once it has applied an entry of its own term. All previously
    /// acknowledged entries precede that one.
    pub(crate) fn leading(&self) -> Option<LeaderId> {
        self.leading
            .as_ref()
            .filter(|leading| leading.acked_index.is_some())
            .map(|leading| leading.leader)
    }

    /// Returns this node's leader id as soon as it is elected, even if it is not ready to lead.
    pub(crate) fn elected(&self) -> Option<LeaderId> {
        self.leading.as_ref().map(|leading| leading.leader)
    }

    /// Returns the last acknowledged index.
    pub(crate) fn acked_index(&self) -> Option<u64> {
        self.leading.as_ref()?.acked_index
    }

    /// Handles a node's request for a lease. `quorum_ack` is when this leader sent the last
    /// heartbeat that a quorum acknowledged. Call [`Self::expire`] afterwards, since the reported
    /// index may release waiters.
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
            waiting,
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
            incarnation,
            applied,
            ..LeaseHolder::new(now, now)
        });
        let awaited = waiting.last_key_value().map_or(0, |(index, _)| *index);
        holder.check_lag(awaited.max(*acked_index), lease, now)?;
        holder.until = holder.until.max(end + margin);
        Ok(LeaseGrant {
            nanos: u64::try_from(left.as_nanos()).unwrap_or(u64::MAX),
            must_apply: *acked_index,
        })
    }

    /// Records a node's applied index and returns the waiters that this releases.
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

    /// Records that an incarnation of `node` has permanently given up its lease. Returns the
    /// waiters that this releases.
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

    /// Holds `waiter` until all lease holders have applied `index`. Returns the waiters that are
    /// released now, or `waiter` as an error if this node no longer leads as `leader`.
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

    /// Returns the waiters that are released because leases have expired.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<W> {
        self.leading
            .as_mut()
            .map(|leading| leading.take_due(now))
            .unwrap_or_default()
    }

    /// Returns when to call [`Self::expire`] next, or `None` if no waiter depends on a lease
    /// expiring.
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

    /// Refuses further leases to `node` so that it can be removed. Returns false while it may still
    /// hold one.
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

    /// Registers a joining node: undoes [`Self::revoke`] and sets its last-seen time to `now`.
    pub(crate) fn admit(&mut self, node: NodeId, now: Instant) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let holder = leading
            .holders
            .entry(node)
            .or_insert(LeaseHolder::new(now, now));
        (holder.last_seen, holder.revoked) = (now, false);
    }

    /// Returns the incarnation that `node` reported in this term, and the time of its last contact.
    pub(crate) fn last_report(&self, node: NodeId) -> Option<(Incarnation, Instant)> {
        let holder = self.leading.as_ref()?.holders.get(&node)?;
        (holder.incarnation != Incarnation(0)).then_some((holder.incarnation, holder.last_seen))
    }

    /// Returns whether `node` keeps up with the log.
    pub(crate) fn pace(&self, node: NodeId) -> Pace {
        self.holder(node)
            .map_or(Pace::Unknown, |holder| holder.pace.pace())
    }

    /// Records that `node` is applying a large entry, so that its backlog does not count as lag yet.
    pub(crate) fn excuse_lag(&mut self, node: NodeId, now: Instant) {
        let due = now + self.lease;
        if let Some(holder) = self.holder_mut(node) {
            holder.pace.postpone(due);
        }
    }

    /// Records that applying an entry keeps `node` from responding. It lags once that has cost its lease.
    pub(crate) fn record_busy(&mut self, node: NodeId, now: Instant) {
        if let Some(holder) = self.holder_mut(node) {
            holder.busy_at = Some(now);
            if holder.until <= now {
                holder.pace.fall_behind(now);
            }
        }
    }

    /// Refuses leases to `node` until [`Self::stop_withholding`], if its last one expired at least `grace`
    /// ago. Returns whether this call began the refusal.
    pub(crate) fn withhold(&mut self, node: NodeId, grace: Duration, now: Instant) -> bool {
        let Some(LeaderTerm { holders, since, .. }) = &mut self.leading else {
            return false;
        };
        // The routing table may list a node that has not been a member in this term, and may yet join.
        let holder = holders
            .entry(node)
            .or_insert(LeaseHolder::new(*since, *since));
        let begins = !holder.is_withheld && holder.until + grace <= now;
        holder.is_withheld |= begins;
        begins
    }

    pub(crate) fn stop_withholding(&mut self, node: NodeId) {
        if let Some(holder) = self.holder_mut(node) {
            holder.is_withheld = false;
        }
    }

    fn holder(&self, node: NodeId) -> Option<&LeaseHolder> {
        self.leading.as_ref()?.holders.get(&node)
    }

    fn holder_mut(&mut self, node: NodeId) -> Option<&mut LeaseHolder> {
        self.leading.as_mut()?.holders.get_mut(&node)
    }

    /// Like [`Self::last_seen`], but a busy notice counts too.
    pub(crate) fn last_sign_of_life(&self, node: NodeId) -> Option<Instant> {
        let busy_at = self.holder(node).and_then(|holder| holder.busy_at);
        self.last_seen(node).max(busy_at)
    }

    /// Returns when `node` last contacted this leader, or the start of the term if it has not.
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
            debug_assert!(
                self.holders
                    .values()
                    .all(|h| h.until <= now || h.applied >= index),
                "every lease holder must have applied an acknowledged entry"
            );
            self.acked_index = self.acked_index.max(Some(index));
            due.extend(done);
        }
        due
    }
}

#[cfg(test)]
mod tests;
