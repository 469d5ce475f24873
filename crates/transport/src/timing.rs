//! [`Timing`]: the timers by which nodes detect each other's failures and take over.
//!
//! All are derived here from [`RoundTripMax`], and their order is asserted for every allowed value.
//! Peers of earlier releases rely on the leases, heartbeats and election timeouts, so a change of those
//! needs a feature level. The deadline of a single operation belongs to that operation's module.
//!
//! # When a node is considered dead
//!
//! | Silence, by default | Timer | Effect |
//! |---|---|---|
//! | 0.2 s | `shard_lease` | Its shards elect other leaders, unless nodes have stalled recently |
//! | 0.6 s | `request_silence` | Requests to it are abandoned |
//! | 1.2 s | `shard_lease + election_delay_max` | Its shards elect other leaders in any case |
//! | 1.5 s | `link_timeout`, `routing_lease` | Its links close, and it stops routing |
//! | 3 s | `routing_lease + node_down_after` | It is marked *silent*, and all of its work fails over |
//! | 10 s | [`Timing::GRACE_PERIOD`] | It is marked *down*, which ends its clients and in-memory queues |
//!
//! `cluster.grace_period_ms` sets the last time, and `cluster.round_trip_max_ms` scales the others.
//!
//! The metadata leader sets both marks, and counts only the time in which it has a quorum. The grace period
//! ends early if the node restarts, a declare takes over one of its temporary queues, or too many messages
//! wait for it. A node that responds but lags behind the log is marked down after [`Timing::LAG_MAX`].

use crate::RoundTripMax;
use std::time::Duration;

/// The timers between nodes. The associated constants do not depend on the round-trip time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    /// The interval between keep-alives on an idle link.
    pub keep_alive: Duration,
    /// A peer that has been silent for less than this has missed no keep-alive.
    pub keep_alive_overdue: Duration,
    /// The silence after which a request is abandoned, because the peer is dead or paused.
    pub request_silence: Duration,
    /// The silence after which a link is closed.
    pub link_timeout: Duration,
    /// How long peers must still reach a member before this node's lost link counts as broken. When a
    /// node dies, its links time out within less than this of each other.
    pub lost_link_grace: Duration,
    /// The same for a member that was down. Its links come up one by one, and a dial that began too
    /// early has to time out first.
    pub new_link_grace: Duration,
    /// How long packet loss must point to this node before it hands over its leaderships. The links of
    /// one faulty node are found to be lossy at different times.
    pub packet_loss_grace: Duration,
    /// How long queues may be out of reach before the node stops being ready.
    pub unreachable_grace: Duration,
    /// The time in which a batch of packets is normally acknowledged.
    pub batch_ack: Duration,
    /// The time after a tick at which the next is overdue, and the interval between stall notices.
    pub stall_notice: Duration,

    /// The interval between a shard leader's heartbeats.
    pub shard_heartbeat: Duration,
    /// How long after a shard leader's last message a follower votes for no other node.
    pub shard_lease: Duration,
    /// How much longer followers wait before an election, at most, once nodes have stalled.
    pub election_delay_max: Duration,
    /// The longest round-trip time at which a shard leader keeps its lease.
    pub usable_round_trip: Duration,
    /// How long a new shard leader waits for the consumers of its silent predecessor.
    pub reattach_previous_leader: Duration,
    /// How long it waits for those of a node without a link, which may be about to reconnect.
    pub reattach_unlinked: Duration,
    /// How long it waits for those of a linked node. One that hangs loses its link sooner.
    pub reattach_linked: Duration,

    /// The interval between the metadata leader's heartbeats.
    pub metadata_heartbeat: Duration,
    /// The bounds of the metadata group's election timeout. It starts once followers may vote again,
    /// which is the upper bound after they last heard from the leader.
    pub metadata_election: (Duration, Duration),
    /// How long a node may route after its lease was renewed.
    pub routing_lease: Duration,
    /// The time from the end of a silent node's lease until its work fails over.
    pub node_down_after: Duration,
    /// The same for a node that only the leader cannot reach. A node that has had no lease for this
    /// long must assume that it is marked silent, unless a peer says otherwise.
    pub left_behind_after: Duration,
    /// How long to wait for a failed node to be marked silent, even if it was the metadata leader.
    pub mark_down_wait: Duration,
    /// How long after a node is marked down the auto-delete queues that lost their consumers may be deleted.
    pub auto_delete_wait: Duration,
}

impl Timing {
    /// The keep-alive interval of a thread link. Firewalls commonly forget a UDP flow after 30 s.
    pub const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(10);
    /// A replica that has acknowledged nothing for this long does not count towards a quorum.
    pub const REPLICA_SILENCE: Duration = Duration::from_secs(2);
    /// The timeout of a vote request. The voter persists its vote before it replies.
    pub const VOTE_TIMEOUT: Duration = Duration::from_secs(5);
    /// The time after which a shard's append is resent.
    pub const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
    /// Leadership is handed to a preferred leader only if it has asked within this time.
    pub const LEADERSHIP_REQUEST_TTL: Duration = Duration::from_secs(1);
    /// The default time from a silent node's last contact until it is marked down.
    pub const GRACE_PERIOD: Duration = Duration::from_secs(10);
    /// How long a node that stays in contact may lag behind the metadata log until it is marked down.
    pub const LAG_MAX: Duration = Duration::from_secs(300);

    /// Derives the timers.
    pub fn new(round_trip_max: RoundTripMax) -> Self {
        let round_trip = round_trip_max.duration();
        // The timers of links and of the metadata group always allow for 100 ms.
        let unit = round_trip.max(Duration::from_millis(100));
        let (keep_alive, link_timeout) = (unit * 2, unit * 15);
        let (routing_lease, node_down_after) = (unit * 15, unit * 15);
        let silence_max = routing_lease + node_down_after;
        let timing = Self {
            keep_alive,
            keep_alive_overdue: keep_alive + unit,
            request_silence: keep_alive * 3,
            link_timeout,
            lost_link_grace: unit * 10,
            new_link_grace: unit * 50,
            packet_loss_grace: unit * 30,
            unreachable_grace: unit * 30,
            batch_ack: round_trip * 8 / 5,
            stall_notice: round_trip * 2,
            shard_heartbeat: round_trip * 6 / 5,
            shard_lease: round_trip * 4,
            election_delay_max: link_timeout - unit * 3 - round_trip * 4,
            usable_round_trip: round_trip * 5 / 2,
            reattach_previous_leader: keep_alive * 2,
            reattach_unlinked: unit * 20,
            reattach_linked: link_timeout * 4,
            metadata_heartbeat: unit,
            metadata_election: (unit * 3, unit * 9 / 2),
            routing_lease,
            node_down_after,
            left_behind_after: silence_max * 2 - routing_lease,
            mark_down_wait: silence_max * 2,
            auto_delete_wait: unit * 10,
        };
        if cfg!(any(test, debug_assertions)) {
            timing.assert_link_order(round_trip);
            timing.assert_shard_order(round_trip);
            timing.assert_metadata_order();
        }
        timing
    }

    fn assert_link_order(&self, round_trip: Duration) {
        assert!(round_trip < self.batch_ack);
        assert!(self.keep_alive + round_trip <= self.keep_alive_overdue);
        // One lost keep-alive fails no request.
        assert!(self.keep_alive + self.keep_alive_overdue < self.request_silence);
        assert!(self.request_silence < self.link_timeout);
        assert!(self.link_timeout < Self::THREAD_KEEP_ALIVE);
        // The death of a node breaks no link, although its peers notice it at different times.
        assert!(self.keep_alive * 2 + round_trip < self.lost_link_grace);
        assert!(self.link_timeout + self.lost_link_grace < self.new_link_grace);
        // A link that loses everything is closed instead.
        assert!(self.link_timeout < self.packet_loss_grace);
        // Leaders move away from a broken link before clients are turned away.
        assert!(self.lost_link_grace + self.shard_lease < self.unreachable_grace);
    }

    fn assert_shard_order(&self, round_trip: Duration) {
        // A stall is reported before the followers may vote, and a punctual tick is no stall.
        assert!(self.shard_heartbeat < self.stall_notice);
        assert!(self.stall_notice + round_trip < self.shard_lease);
        assert!(self.shard_heartbeat * 3 <= self.shard_lease);
        // The next acknowledgement arrives before the last one expires.
        assert!(round_trip < self.usable_round_trip);
        assert!(self.shard_heartbeat + self.usable_round_trip < self.shard_lease);
        assert!(self.shard_lease < Self::REPLICA_SILENCE);
        assert!(Self::REPLICA_SILENCE < Self::APPEND_TIMEOUT.min(Self::VOTE_TIMEOUT));
        assert!(self.usable_round_trip < Self::LEADERSHIP_REQUEST_TTL);
        // A successor is elected while it still has a link on which to see its predecessor's silence.
        assert!(self.shard_lease * 3 / 2 + self.election_delay_max < self.link_timeout);
        assert!(self.shard_lease <= self.election_delay_max);
        assert!(self.keep_alive_overdue < self.reattach_previous_leader);
        assert!(self.reattach_previous_leader < self.reattach_unlinked);
        assert!(self.reattach_unlinked.max(self.link_timeout) < self.reattach_linked);
    }

    fn assert_metadata_order(&self) {
        let (election_min, election_max) = self.metadata_election;
        assert!(self.metadata_heartbeat * 3 <= election_min && election_min < election_max);
        // A successor is elected before the leases of a dead leader expire.
        let election = election_max * 2;
        assert!(election < self.routing_lease);
        // Leadership moves away from a broken link before the node behind it is marked down.
        let silence_max = self.routing_lease + self.node_down_after;
        assert!(self.link_timeout < silence_max);
        assert!(self.link_timeout + self.lost_link_grace + election < self.left_behind_after);
        assert!(election + silence_max < self.mark_down_wait);
        assert!(self.node_down_after < self.left_behind_after);
        assert!(self.left_behind_after < Self::LAG_MAX);
        assert!(silence_max < Self::GRACE_PERIOD);
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::new(RoundTripMax::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_are_ordered_and_match_released_peers_for_every_round_trip() {
        for setting in RoundTripMax::MILLISECONDS {
            let timing = Timing::new(RoundTripMax(setting));
            for (timer, default_ms, sized_for_ms) in [
                (timing.shard_heartbeat, 60, 50),
                (timing.shard_lease, 200, 50),
                (timing.stall_notice, 100, 50),
                (timing.keep_alive, 200, 100),
                (timing.link_timeout, 1500, 100),
                (timing.metadata_heartbeat, 100, 100),
                (timing.metadata_election.0, 300, 100),
                (timing.metadata_election.1, 450, 100),
                (timing.routing_lease, 1500, 100),
                (timing.node_down_after, 1500, 100),
                (timing.left_behind_after, 4500, 100),
            ] {
                let factor = u32::from(setting).max(sized_for_ms);
                let released = Duration::from_millis(default_ms) * factor / sized_for_ms;
                assert_eq!(timer, released, "at {setting} ms");
            }
        }
    }
}
