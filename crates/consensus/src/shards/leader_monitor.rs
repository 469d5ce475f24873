//! [`LeaderMonitor`], which decides when a follower stands for election.
//!
//! There is one deadline: the last contact with the leader, plus the lease, plus the node's
//! [election delay](crate::health::election_delay), plus a tenth of the lease for each rank among the
//! followers. Until then openraft's election timer is paused, which would be most of an idle group's cost.

use std::time::Duration;

use openraft::ServerState;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_model::NodeId;

use super::group::{Metrics, ShardGroup};
use crate::raft::LeaderId;

/// The lease divided by this is the time between the deadlines of two followers.
const RANK_DIVISOR: u32 = 10;

/// A follower's last contact with its leader.
#[derive(Debug, Default)]
pub(super) struct LeaderMonitor {
    contact: Mutex<Option<Contact>>,
    /// The replicas in the order in which they should lead. Empty until the node sets it.
    preference: Mutex<Vec<NodeId>>,
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    leader: LeaderId,
    /// The time of the contact, plus the time for which this node has stalled since.
    at: Instant,
    /// Whether the deadline has passed, after which openraft's timer repeats the attempt.
    is_overdue: bool,
}

impl LeaderMonitor {
    /// Records an append or a node heartbeat from the leader.
    pub(super) fn record_contact(&self, leader: LeaderId) {
        *self.contact.lock() = Some(Contact {
            leader,
            at: Instant::now(),
            is_overdue: false,
        });
    }

    /// Postpones the deadline by a stall of this node, during which it read no heartbeat.
    pub(super) fn discount(&self, stall: Duration) {
        if let Some(contact) = &mut *self.contact.lock() {
            contact.at = (contact.at + stall).min(Instant::now());
        }
    }

    pub(super) fn set_preference(&self, replicas: &[NodeId]) {
        replicas.clone_into(&mut self.preference.lock());
    }

    /// Whether a leader has been heard, and its deadline has not passed since.
    pub(super) fn has_leader(&self) -> bool {
        self.live_contact().is_some()
    }

    fn live_contact(&self) -> Option<Contact> {
        self.contact.lock().filter(|contact| !contact.is_overdue)
    }

    /// Gives up on the leader, and returns true, unless it has been heard after `contact`.
    fn expire(&self, contact: Contact) -> bool {
        let mut last = self.contact.lock();
        let unchanged = last.as_mut().filter(|last| last.at == contact.at);
        unchanged.map(|last| last.is_overdue = true).is_some()
    }

    /// Returns this node's place among the followers of `leader`, counted from 1.
    fn rank(&self, metrics: &Metrics, leader: NodeId) -> u32 {
        let preference = self.preference.lock();
        let others = metrics.membership_config.voter_ids();
        let others = others.filter(|node| !preference.contains(node));
        let order = preference.iter().copied().chain(others);
        let before = order.take_while(|node| *node != metrics.id);
        before.filter(|node| *node != leader).count() as u32 + 1
    }
}

impl ShardGroup {
    /// Stands for election if the leader's deadline has passed, and pauses elections otherwise. Returns
    /// the deadline if it may come before the next heartbeat interval has ended.
    pub(super) fn review_leader(&self) -> Option<Instant> {
        let leads = self.with_metrics(|metrics| metrics.state == ServerState::Leader);
        let must_not_stand = leads || self.config.health.is_disk_hung();
        let Some(contact) = self.leader_monitor.live_contact() else {
            self.elections.set_paused(must_not_stand);
            return None;
        };
        let deadline = self.election_deadline(contact);
        let is_due = deadline.is_some_and(|deadline| deadline <= Instant::now());
        if !(is_due && self.leader_monitor.expire(contact)) {
            self.elections.set_paused(true);
            return deadline.filter(|_| !is_due);
        }
        if !must_not_stand && self.still_follows(contact.leader) {
            self.elections.stand_now();
        } else {
            self.elections.set_paused(must_not_stand);
        }
        None
    }

    /// Returns `None` while the lease alone outlasts the next heartbeat interval, as it usually does.
    fn election_deadline(&self, contact: Contact) -> Option<Instant> {
        let (lease, leader) = (self.config.lease, contact.leader.node_id);
        (contact.at + lease <= Instant::now() + self.config.heartbeat).then(|| {
            let rank = self.with_metrics(|metrics| self.leader_monitor.rank(metrics, leader));
            contact.at + lease + self.election_delay() + lease / RANK_DIVISOR * rank
        })
    }

    /// Whether no election has begun since the contact with `leader`. Standing would interrupt it.
    fn still_follows(&self, leader: LeaderId) -> bool {
        self.with_metrics(|metrics| metrics.vote.leader_id == leader)
            && !self.heartbeat_acker.is_in_vote_cooldown()
    }

    /// Returns how long after the end of a lease a follower stands, or the leader gives up its term.
    /// It is at its maximum while a voter reports a stall, whose length is not known yet.
    pub(super) fn election_delay(&self) -> Duration {
        let has_stalled_voter = self.wire.get().is_some_and(|wire| {
            self.with_metrics(|metrics| {
                let mut voters = metrics.membership_config.voter_ids();
                voters.any(|node| wire.is_stalled(node))
            })
        });
        match has_stalled_voter {
            true => self.config.election_delay_max,
            false => self.config.health.election_delay.current(),
        }
    }
}
