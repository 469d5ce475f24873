//! [`NodeHealth`]: the state of the disks and links of a node and its peers, shared with the
//! node's Raft groups.
//!
//! Raft detects a node that stops responding, but not one whose heartbeats continue while its disk
//! hangs. The node detects that and records it here, and the groups act on it:
//!
//! - A leader with a hung disk resigns, and a follower stops renewing its routing lease. Each does
//!   so only if the other voters form a majority on working disks. Otherwise nothing would improve.
//! - A replica with a hung disk does not stand for election, receives no leadership, and is
//!   reported as not responding.
//! - A replica whose log hangs refuses requests that need a write, which would only pile up. If
//!   only the state store hangs, a shard's replica refuses entries unless its majority needs it.
//!
//! Such a replica still acknowledges heartbeats, so a leader keeps its lease when all disks stall.
//! Nothing here affects safety. While the local disk works, each check costs one atomic load.
//!
//! A disk does not count as working while it is *suspect* after a stall, or if its node has not reported.
//! If all disks stall together, no leader therefore moves, until a long hang lets suspect disks count too.

pub(crate) mod election_delay;
pub(crate) mod election_log;
pub(crate) mod successor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::{NodeId, ShardId};

use election_delay::ElectionDelay;
use election_log::ElectionLog;
use successor::Fitness;

/// Whether a node's disk completes its operations. Nodes send it to each other.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DiskState {
    /// No operation has stalled recently.
    #[default]
    Working,
    /// An operation has stalled recently, or has just begun to.
    Suspect,
    /// An operation has been pending for so long that the disk counts as failed.
    Hung,
}

/// The partial failures that a node has detected, and the elections that it has won.
#[derive(Debug, Default)]
pub struct NodeHealth {
    is_disk_hung: AtomicBool,
    is_log_hung: AtomicBool,
    is_hang_lasting: AtomicBool,
    /// See [`Self::log_write_time`].
    log_write_micros: AtomicU64,
    /// One bit for each shard thread.
    stalled_threads: AtomicU64,
    /// The last report of each linked peer.
    peer_disks: RwLock<BTreeMap<NodeId, DiskState>>,
    peer_fitness: RwLock<BTreeMap<NodeId, Fitness>>,
    indirect_peers: RwLock<BTreeSet<NodeId>>,
    /// Set while the node is passive because its disk is full, to the shards that still need it.
    needing_full_disk: RwLock<Option<BTreeSet<ShardId>>>,
    pub(crate) elections: ElectionLog,
    pub(crate) election_delay: ElectionDelay,
}

impl NodeHealth {
    /// The time of a write from which a log counts as saturated. An election needs five writes in sequence.
    pub const SATURATED_WRITE_TIME: Duration = Duration::from_millis(500);

    /// Records whether an operation of the local log store hangs, and one of the state store.
    pub fn set_hung(&self, is_log_hung: bool, is_state_hung: bool) {
        self.is_log_hung.store(is_log_hung, Ordering::Relaxed);
        self.is_disk_hung
            .store(is_log_hung || is_state_hung, Ordering::Relaxed);
    }

    /// Records how long writes to the local log currently take.
    pub fn set_log_write_time(&self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.log_write_micros.store(micros, Ordering::Relaxed);
    }

    /// Returns how long writes to the local log currently take. A single slow write does not count,
    /// because it may only mean that the process was paused.
    pub(crate) fn log_write_time(&self) -> Duration {
        Duration::from_micros(self.log_write_micros.load(Ordering::Relaxed))
    }

    /// Whether writes to the local log take so long that an election takes seconds.
    #[must_use]
    pub fn is_log_saturated(&self) -> bool {
        self.log_write_time() >= Self::SATURATED_WRITE_TIME
    }

    /// Records whether the local disk has hung for so long that even a suspect one is better.
    pub fn set_hang_is_lasting(&self, is_lasting: bool) {
        self.is_hang_lasting.store(is_lasting, Ordering::Relaxed);
    }

    /// Records that the local disk is full, and that all shards but the given ones have a majority with
    /// room. `None` ends that state.
    pub fn set_passive(&self, except_in: Option<BTreeSet<ShardId>>) {
        *self.needing_full_disk.write() = except_in;
    }

    /// Whether the node is [passive](Self::set_passive), and should therefore lead nothing.
    #[must_use]
    pub fn is_passive(&self) -> bool {
        self.needing_full_disk.read().is_some()
    }

    /// Whether the local disk is full, and the shard has a majority with room without it.
    #[must_use]
    pub fn is_passive_in(&self, shard: ShardId) -> bool {
        let needing = self.needing_full_disk.read();
        needing
            .as_ref()
            .is_some_and(|shards| !shards.contains(&shard))
    }

    /// Records whether the shard thread with this index has stalled for long, and returns the
    /// previous value. Meanwhile each of its shards whose peers can take over neither sends nor answers
    /// requests, as if the node were down.
    pub fn set_thread_stalled(&self, thread: usize, is_stalled: bool) -> bool {
        let bit = 1 << thread;
        let before = if is_stalled {
            self.stalled_threads.fetch_or(bit, Ordering::Relaxed)
        } else {
            self.stalled_threads.fetch_and(!bit, Ordering::Relaxed)
        };
        before & bit != 0
    }

    /// Whether the shard thread with this index has stalled for long.
    #[must_use]
    pub fn is_thread_stalled(&self, thread: usize) -> bool {
        self.stalled_threads.load(Ordering::Relaxed) & (1 << thread) != 0
    }

    /// Whether any shard thread has stalled for long.
    #[must_use]
    pub fn has_stalled_thread(&self) -> bool {
        self.stalled_threads.load(Ordering::Relaxed) != 0
    }

    /// Records a peer's report of its disk, or that there is none.
    pub fn set_peer_disk(&self, peer: NodeId, state: Option<DiskState>) {
        let mut disks = self.peer_disks.write();
        match state {
            Some(state) => disks.insert(peer, state),
            None => disks.remove(&peer),
        };
    }

    /// Records the fitness of all peers that have sent a report.
    pub fn set_peer_fitness(&self, fitness: BTreeMap<NodeId, Fitness>) {
        *self.peer_fitness.write() = fitness;
    }

    /// Returns whether a peer would keep a leadership.
    #[must_use]
    pub fn fitness(&self, peer: NodeId) -> Fitness {
        if self.is_peer_disk_hung(peer) {
            return Fitness::HungDisk;
        }
        let reported = self.peer_fitness.read().get(&peer).copied();
        reported.unwrap_or(Fitness::Unconfirmed)
    }

    /// Records the members to which this node has no link, although one of its peers has.
    pub fn set_indirect_peers(&self, peers: BTreeSet<NodeId>) {
        *self.indirect_peers.write() = peers;
    }

    /// Returns the recent unplanned elections that this node has recorded.
    #[must_use]
    pub fn elections(&self) -> &ElectionLog {
        &self.elections
    }

    pub(crate) fn is_disk_hung(&self) -> bool {
        self.is_disk_hung.load(Ordering::Relaxed)
    }

    pub(crate) fn is_log_hung(&self) -> bool {
        self.is_log_hung.load(Ordering::Relaxed)
    }

    /// Whether a linked peer reports that its disk hangs.
    #[must_use]
    pub fn is_peer_disk_hung(&self, peer: NodeId) -> bool {
        self.peer_disks.read().get(&peer) == Some(&DiskState::Hung)
    }

    /// Whether a peer's disk is known to be fit to take over from this node's hung one. A peer that
    /// has not reported may share the stall.
    pub(crate) fn may_take_over(&self, peer: NodeId) -> bool {
        match self.peer_disks.read().get(&peer) {
            Some(DiskState::Working) => true,
            Some(DiskState::Suspect) => self.is_hang_lasting.load(Ordering::Relaxed),
            Some(DiskState::Hung) | None => false,
        }
    }

    pub(crate) fn is_indirect_peer(&self, node: NodeId) -> bool {
        self.indirect_peers.read().contains(&node)
    }

    /// Whether this node's disk hangs, and each of a group's voter sets has a majority of peers
    /// that respond and have working disks.
    pub(crate) fn should_withdraw(
        &self,
        voter_sets: &[BTreeSet<NodeId>],
        is_responsive_peer: impl Fn(NodeId) -> bool,
    ) -> bool {
        self.is_disk_hung() && self.peers_can_take_over(voter_sets, is_responsive_peer)
    }

    /// Whether each voter set has a majority of peers that respond and have working disks.
    pub(crate) fn peers_can_take_over(
        &self,
        voter_sets: &[BTreeSet<NodeId>],
        is_responsive_peer: impl Fn(NodeId) -> bool,
    ) -> bool {
        let counts = |node: &&NodeId| is_responsive_peer(**node) && self.may_take_over(**node);
        let has_majority =
            |set: &BTreeSet<NodeId>| set.iter().filter(counts).count() * 2 > set.len();
        !voter_sets.is_empty() && voter_sets.iter().all(has_majority)
    }
}

#[cfg(test)]
mod tests {
    use super::DiskState::{Hung, Suspect, Working};
    use super::*;

    #[test]
    fn only_peers_that_report_a_better_disk_replace_a_hung_one() {
        let (health, voters) = (NodeHealth::default(), [[1, 2, 3].map(NodeId).into()]);
        health.set_peer_disk(NodeId(2), Some(Working));
        let withdraws = |third| {
            health.set_peer_disk(NodeId(3), third);
            health.should_withdraw(&voters, |node| node != NodeId(1))
        };
        let reports = [Some(Working), Some(Suspect), Some(Hung), None];
        assert_eq!(reports.map(withdraws), [false; 4]);
        health.set_hung(false, true);
        assert_eq!(reports.map(withdraws), [true, false, false, false]);
        health.set_hang_is_lasting(true);
        assert_eq!(reports.map(withdraws), [true, true, false, false]);
    }
}
