//! Node heartbeats: one request per peer carries the heartbeats of all shards that this node leads.
//!
//! They are sent and answered beside openraft, on the runtime of the main links. An idle group
//! therefore wakes no task, and a busy shard thread cannot delay a heartbeat. openraft's own
//! heartbeats are used only for a follower that does not acknowledge the node heartbeat, such as one
//! that has restarted or follows another leader.
//!
//! Of two nodes, the one with the lower id is the *pacer*. The other sends its heartbeats when the
//! pacer's arrive, in one datagram with its reply. If the pacer is late by a sixth of the interval,
//! it returns to its own ticks. Pacing affects only when a request is sent: a lease still counts from
//! before its own request.
//!
//! The same task wakes followers at their [deadlines](super::leader_monitor). A late tick, and a gap
//! between two heartbeats of one leader, are the stalls from which the election delay follows.
//!
//! The request has [`HEAD`] as its head and an archived `Vec<Heartbeat>` as its bulk. The bulk of the
//! reply has one byte per heartbeat, which is 1 if it was acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use parking_lot::Mutex;
use rkyv::{Archive, Deserialize, Serialize, rancor};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, sleep_until};
use warren_model::{NodeId, ShardId};
use warren_transport::{Frame, ShardThreads, TrafficClass};

use super::config::ShardsConfig;
use super::group::{Metrics, ShardGroup};
use super::handle::Groups;
use crate::raft::entry::{LogIdRecord, VoteRecord};
use crate::raft::leadership::heartbeat_schedule::{HeartbeatEvent, HeartbeatSchedule};
use crate::raft::leadership::lease_clock::LeaseClock;
use crate::raft::messages::Reply;
use crate::raft::position::LowerBounds;
use crate::raft::wire::{ReplySender, Wire, WireSlot};
use crate::raft::{LeaderId, LogId, in_order, log, serve};

/// The head of a node heartbeat. No request to a single group has this prefix.
pub(super) const HEAD: &[u8] = &[0xff, 0xff, 2];

/// The heartbeat of one shard.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug)]
struct Heartbeat {
    shard: u16,
    term: u64,
    /// The last entry that the receiver has acknowledged.
    matched: Option<LogIdRecord>,
    committed: Option<LogIdRecord>,
}

/// The heartbeats for one receiver.
type Batch = Vec<(Arc<ShardGroup>, Heartbeat)>;
/// The heartbeats of one interval, by receiver.
type Batches = BTreeMap<NodeId, Batch>;

/// Sends and answers the node heartbeats of one node.
pub(super) struct NodeHeartbeats {
    groups: Weak<Groups>,
    wire: Arc<WireSlot>,
    config: Arc<ShardsConfig>,
    runtime: Handle,
    /// The peers that pace this node, and when the last heartbeat was sent to each.
    pacers: Mutex<BTreeMap<NodeId, Instant>>,
    pacers_changed: Notify,
    /// One shard's part of each peer's last node heartbeat, and when it arrived.
    last_received: Mutex<BTreeMap<NodeId, (Heartbeat, Instant)>>,
}

impl NodeHeartbeats {
    pub(super) fn new(
        groups: Weak<Groups>,
        wire: Arc<WireSlot>,
        config: Arc<ShardsConfig>,
    ) -> Self {
        Self {
            groups,
            wire,
            config,
            runtime: Handle::current(),
            pacers: Mutex::default(),
            pacers_changed: Notify::new(),
            last_received: Mutex::default(),
        }
    }

    /// Ticks every group once per heartbeat interval, and serves the pacers that are late. Runs until
    /// the set of groups is stopped or dropped.
    pub(super) async fn run(self: Arc<Self>) {
        let mut interval = tokio::time::interval(self.config.heartbeat);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The time since which every peer has had a heartbeat.
        let mut served_since = Instant::now();
        let mut ticked_at = served_since;
        let mut election_at = None;
        loop {
            let late_at = served_since + self.gap_max();
            let is_tick = tokio::select! {
                biased;
                _ = interval.tick() => true,
                () = self.config.schedule.resumed.notified() => {
                    interval.reset();
                    true
                }
                () = self.pacers_changed.notified() => false,
                () = sleep_until(election_at.map_or(late_at, |at| late_at.min(at))) => false,
            };
            let (Some(groups), Some(wire)) = (self.groups.upgrade(), self.wire.get()) else {
                return;
            };
            let now = Instant::now();
            let is_late = |_: &NodeId, sent_at: &mut Instant| *sent_at + self.gap_max() <= now;
            let late: Vec<_> = self.pacers.lock().extract_if(.., is_late).collect();
            if is_tick {
                self.record_own_stall(&groups, now.saturating_duration_since(ticked_at));
                ticked_at = now;
                if let Some(next) = self.postponed_tick(&groups) {
                    interval.reset_at(next);
                    // The pause is no stall, so count from one interval before its end.
                    ticked_at = next - self.config.heartbeat;
                }
            }
            served_since = self
                .pacers
                .lock()
                .values()
                .copied()
                .fold(ticked_at, Instant::min);
            wire.record_tick(served_since);
            if is_tick {
                self.tick(&groups, &wire);
                let gap_max = ticked_at + self.gap_max() - now;
                self.config.schedule.announce(HeartbeatEvent::Tick, gap_max);
            } else {
                for (peer, _) in late {
                    self.send(&wire, peer, batch_for(&groups, &*wire, peer));
                }
            }
            if is_tick || election_at.is_some_and(|at| at <= now) {
                election_at = review_leaders(&groups);
            }
        }
    }

    /// Accounts for a tick that came `gap` after the previous one.
    fn record_own_stall(&self, groups: &Groups, gap: Duration) {
        if gap > self.gap_max() {
            self.config.record_silence(gap);
            for group in groups.read().values() {
                group.leader_monitor.discount(gap - self.config.heartbeat);
            }
        }
    }

    /// Measures the time since a peer's previous heartbeat, if it has led a shard throughout. A leader
    /// that was replaced during a stall does not know that yet, so this also finds needless elections.
    fn record_peer_stall(&self, from: NodeId, heartbeats: &[Heartbeat]) {
        let Some(first) = heartbeats.first() else {
            return;
        };
        let now = Instant::now();
        let Some((last, at)) = self.last_received.lock().insert(from, (*first, now)) else {
            return;
        };
        let continues = |next: &Heartbeat| (next.shard, next.term) == (last.shard, last.term);
        if heartbeats.iter().any(continues) {
            self.config.record_silence(now - at);
        }
    }

    /// Returns a later time for the next tick, if this node is alone and no group needs an election.
    fn postponed_tick(&self, groups: &Groups) -> Option<Instant> {
        let (schedule, period) = (&self.config.schedule, HeartbeatSchedule::CHECK_INTERVAL);
        let is_led = |group: &Arc<ShardGroup>| group.feed.leading().is_some();
        let may_postpone = schedule.is_alone()
            && self.config.heartbeat < period
            && groups.read().values().all(is_led);
        may_postpone.then(|| schedule.next_aligned(period))
    }

    /// Returns the longest time between two heartbeats to a peer.
    fn gap_max(&self) -> Duration {
        self.config.heartbeat * 7 / 6
    }

    fn tick(&self, groups: &Groups, wire: &Arc<dyn Wire>) {
        let mut batches = Batches::new();
        for group in groups.read().values() {
            group.heartbeat_tick(&**wire, &mut batches);
        }
        for (to, batch) in batches {
            if !self.pacers.lock().contains_key(&to) {
                self.send(wire, to, batch);
            }
        }
    }

    fn send(&self, wire: &Arc<dyn Wire>, to: NodeId, batch: Batch) {
        if !batch.is_empty() {
            self.config
                .schedule
                .announce(HeartbeatEvent::SendTo(to), self.gap_max());
            let (timeout, clock) = (self.config.lease, self.config.lease_clock);
            let exchange = exchange(Arc::clone(wire), to, batch, timeout, clock);
            drop(self.runtime.spawn(exchange));
        }
    }

    /// Answers a peer's node heartbeat.
    pub(super) fn handle_request(&self, from: NodeId, bulk: &[u8], reply_to: ReplySender) {
        let Some(groups) = self.groups.upgrade() else {
            return;
        };
        let heartbeats = match rkyv::from_bytes::<Vec<Heartbeat>, rancor::Error>(bulk) {
            Ok(heartbeats) => heartbeats,
            Err(error) => {
                tracing::warn!(%from, %error, "failed to decode a node heartbeat");
                return reply_to.send(&Reply::Failed(error.to_string()));
            }
        };
        self.record_peer_stall(from, &heartbeats);
        let acknowledge = |heartbeat: Heartbeat| {
            let group = groups.read().get(&ShardId(heartbeat.shard)).cloned();
            u8::from(group.is_some_and(|group| group.acknowledge(from, heartbeat)))
        };
        let acked: Vec<u8> = heartbeats.into_iter().map(acknowledge).collect();
        // Before the reply, so that the tasks which this wakes run before the datagram is sent.
        if from < self.config.node {
            self.follow_pacer(&groups, from);
        }
        reply_to.send_frame(Frame::new(Bytes::new(), acked));
    }

    /// Sends this node's heartbeats to `pacer`, whose own have just arrived.
    fn follow_pacer(&self, groups: &Groups, pacer: NodeId) {
        let Some(wire) = self.wire.get() else {
            return;
        };
        // After a stall, many heartbeats arrive at once.
        let is_recent = |sent_at: &Instant| sent_at.elapsed() < self.config.heartbeat / 4;
        if self.pacers.lock().get(&pacer).is_some_and(is_recent) {
            return;
        }
        let batch = batch_for(groups, &*wire, pacer);
        if !batch.is_empty() {
            self.pacers.lock().insert(pacer, Instant::now());
            self.pacers_changed.notify_one();
            self.send(&wire, pacer, batch);
        }
    }
}

/// Starts the elections that are due, and returns the earliest deadline that is near.
fn review_leaders(groups: &Groups) -> Option<Instant> {
    let groups = groups.read();
    let responsive = groups.values().filter(|group| group.is_responsive());
    responsive.filter_map(|group| group.review_leader()).min()
}

/// Returns the heartbeats that this node owes to one peer.
fn batch_for(groups: &Groups, wire: &dyn Wire, to: NodeId) -> Batch {
    if !wire.is_linked(to) {
        return Batch::new();
    }
    let heartbeat_of = |group: &Arc<ShardGroup>| {
        let heartbeat = group.with_metrics(|metrics| {
            let matched = *metrics.replication.as_ref()?.get(&to)?;
            group.heartbeat(metrics, matched)
        })?;
        group
            .is_responsive()
            .then(|| (Arc::clone(group), heartbeat))
    };
    groups.read().values().filter_map(heartbeat_of).collect()
}

/// Sends a node heartbeat and records the acknowledgements.
async fn exchange(
    wire: Arc<dyn Wire>,
    to: NodeId,
    batch: Batch,
    timeout: Duration,
    clock: LeaseClock,
) {
    let heartbeats: Vec<Heartbeat> = batch.iter().map(|(_, heartbeat)| *heartbeat).collect();
    let bulk = match rkyv::api::high::to_bytes_in::<_, rancor::Error>(&heartbeats, Vec::new()) {
        Ok(bulk) => bulk,
        Err(error) => return tracing::error!(%error, "failed to encode a node heartbeat"),
    };
    let (frame, sent_at) = (Frame::new(HEAD, bulk), clock.now());
    let stalled = batch.first().and_then(|(group, heartbeat)| {
        Some((group, group.silence_without_lease(to, heartbeat.term)?))
    });
    let reply = wire.request(to, TrafficClass::ShardHeartbeat, frame, timeout);
    let acked = reply.await.map(|reply| reply.bulk).unwrap_or_default();
    for (index, (group, heartbeat)) in batch.iter().enumerate() {
        if acked.get(index) == Some(&1) {
            let matched = heartbeat.matched.map(LogId::from);
            group.acks.settle(to, heartbeat.term, sent_at, matched);
        } else {
            group.acks.unsettle(to);
        }
    }
    // A lease that returns with this reply was interrupted by a stall. If no peer leads a shard, no
    // heartbeat reveals that here, and this leader would give up its term in the next stall.
    if let Some((group, silence)) = stalled
        && group.has_leader_lease(group.config.lease)
    {
        group.config.record_silence(silence);
    }
}

impl ShardGroup {
    /// Returns for how long a follower has acknowledged nothing, if this leader has also lost its lease.
    pub(super) fn silence_without_lease(&self, follower: NodeId, term: u64) -> Option<Duration> {
        let (silence, lease) = (self.acks.age(follower, term)?, self.config.lease);
        (silence > lease && !self.is_acked_within(lease)).then_some(silence)
    }

    /// Adds a heartbeat for each replica to `batches`, if this node leads.
    fn heartbeat_tick(self: &Arc<Self>, wire: &dyn Wire, batches: &mut Batches) {
        if !self.is_responsive() {
            return;
        }
        self.resign_if_too_slow(wire);
        self.resign_if_disk_hangs();
        let needs_raft = self.with_metrics(|metrics| {
            metrics.state == ServerState::Leader && self.add_heartbeats(metrics, wire, batches)
        });
        if needs_raft {
            self.send_raft_heartbeat();
        }
    }

    /// Whether this replica sends and acknowledges node heartbeats.
    fn is_responsive(&self) -> bool {
        !self.ended.load(Ordering::Acquire) && !self.yields_to_peers_after_stall()
    }

    /// Whether this group's thread has stalled for so long that the other replicas should take over, and
    /// they can. Otherwise their elections would achieve nothing.
    pub(super) fn yields_to_peers_after_stall(&self) -> bool {
        self.is_thread_stalled() && self.peers_can_take_over()
    }

    /// Whether this group's thread has stalled for long.
    pub(super) fn is_thread_stalled(&self) -> bool {
        self.config.threads.as_ref().is_some_and(|threads| {
            let index = ShardThreads::index_of(self.shard, threads.runtimes().len());
            self.config.health.is_thread_stalled(index)
        })
    }

    /// Makes openraft send a heartbeat to the followers that are not settled. Never waits: the
    /// heartbeat is skipped if openraft's queue is full.
    pub(super) fn send_raft_heartbeat(&self) {
        let trigger = self.raft.trigger();
        let sent = in_order::poll_first(&mut std::pin::pin!(trigger.heartbeat()));
        if let Poll::Ready(Err(error)) = sent {
            tracing::debug!(shard = self.shard.0, %error, "failed to send a heartbeat");
        }
    }

    /// Adds this leader's heartbeats to `batches`. Returns whether openraft must send its own too.
    fn add_heartbeats(
        self: &Arc<Self>,
        metrics: &Metrics,
        wire: &dyn Wire,
        batches: &mut Batches,
    ) -> bool {
        let term = metrics.current_term;
        self.log_history.lock().sample(metrics.last_log_index);
        if self.feed.is_fenced(term) && self.config.health.is_log_hung() {
            // openraft may be waiting to persist the successor's term, and reads no requests.
            return false;
        }
        let mut needs_raft = false;
        let replicas = metrics.replication.iter().flatten();
        for (&node, &matched) in replicas.filter(|(node, _)| **node != self.me()) {
            if !wire.is_linked(node) {
                continue;
            }
            match self.heartbeat(metrics, matched) {
                Some(heartbeat) => {
                    let batch = batches.entry(node).or_default();
                    batch.push((Arc::clone(self), heartbeat));
                }
                None => self.acks.unsettle(node),
            }
            // While entries are in flight, openraft's lease must not depend on the follower's disk.
            let lags = matched.map(|id| id.index) < metrics.last_log_index;
            needs_raft |= lags || !self.acks.is_settled(node, term, None);
        }
        needs_raft
    }

    /// Returns the heartbeat for a replica that has acknowledged `matched`, if this node leads and
    /// may send one.
    fn heartbeat(&self, metrics: &Metrics, matched: Option<LogId>) -> Option<Heartbeat> {
        let term = metrics.current_term;
        // During a leadership transfer, openraft decides when the heartbeats end.
        let may_send = metrics.state == ServerState::Leader && !self.feed.is_fenced(term);
        may_send.then(|| Heartbeat {
            shard: self.shard.0,
            term,
            matched: matched.map(Into::into),
            committed: metrics.cluster_committed.map(Into::into),
        })
    }

    /// Returns whether this follower acknowledges a heartbeat from `from`. openraft receives it only
    /// if it commits further entries.
    fn acknowledge(self: &Arc<Self>, from: NodeId, heartbeat: Heartbeat) -> bool {
        let (term, matched) = (heartbeat.term, heartbeat.matched.map(LogId::from));
        let leader = LeaderId {
            term,
            node_id: from,
        };
        let bound = self.generations.enforced_bound(log::group_of(self.shard));
        if !self.is_responsive()
            || bound.is_some()
            || !self.heartbeat_acker.try_ack_heartbeat(leader, matched)
        {
            return false;
        }
        self.leader_monitor.record_contact(leader);
        let applicable = heartbeat.committed.map(LogId::from).min(matched);
        if self.with_metrics(|metrics| metrics.last_applied < applicable) {
            let vote = VoteRecord {
                term,
                node: from,
                committed: true,
            };
            let request =
                serve::append_request(vote, heartbeat.matched, heartbeat.committed, Vec::new());
            // The first poll submits the request. If openraft's queue is full, the next heartbeat
            // repeats it.
            let mut append = std::pin::pin!(self.raft.append_entries(request));
            drop(in_order::poll_first(&mut append));
        }
        true
    }
}
