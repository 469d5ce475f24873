//! Node heartbeats: one request per peer carries the heartbeats of all shards that this node leads.
//!
//! They are sent and answered beside openraft, on the runtime of the main links. An idle group
//! therefore wakes no task, and a busy shard thread cannot delay a heartbeat. openraft's own
//! heartbeats are used only for a follower that does not acknowledge the node heartbeat, such as one
//! that has restarted, follows another leader or runs an older release.
//!
//! The request has [`HEAD`] as its head and an archived `Vec<Heartbeat>` as its bulk. The bulk of the
//! reply has one byte per heartbeat, which is 1 if it was acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::Poll;

use bytes::Bytes;
use openraft::ServerState;
use rkyv::{Archive, Deserialize, Serialize, rancor};
use tokio::time::{Instant, MissedTickBehavior};
use warren_model::{FeatureLevel, NodeId, ShardId};
use warren_transport::{Frame, ShardThreads, TrafficClass};

use super::config::ShardsConfig;
use super::group::{Metrics, ShardGroup};
use super::handle::Groups;
use crate::raft::entry::{LogIdRecord, VoteRecord};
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

/// The heartbeats of one interval, by receiver.
type Batches = BTreeMap<NodeId, Vec<(Arc<ShardGroup>, Heartbeat)>>;

/// Ticks every group once per heartbeat interval, until the set of groups is dropped.
pub(super) async fn run(groups: Weak<Groups>, wire: Arc<WireSlot>, config: Arc<ShardsConfig>) {
    let mut interval = tokio::time::interval(config.heartbeat);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let (Some(groups), Some(wire)) = (groups.upgrade(), wire.get()) else {
            return;
        };
        wire.record_tick();
        let mut batches = Batches::new();
        for group in groups.read().values() {
            group.heartbeat_tick(&*wire, &mut batches);
        }
        for (to, batch) in batches {
            tokio::spawn(send(Arc::clone(&wire), Arc::clone(&config), to, batch));
        }
    }
}

async fn send(
    wire: Arc<dyn Wire>,
    config: Arc<ShardsConfig>,
    to: NodeId,
    batch: Vec<(Arc<ShardGroup>, Heartbeat)>,
) {
    let heartbeats: Vec<Heartbeat> = batch.iter().map(|(_, heartbeat)| *heartbeat).collect();
    let bulk = match rkyv::api::high::to_bytes_in::<_, rancor::Error>(&heartbeats, Vec::new()) {
        Ok(bulk) => bulk,
        Err(error) => return tracing::error!(%error, "failed to encode a node heartbeat"),
    };
    let (frame, sent_at) = (Frame::new(HEAD, bulk), Instant::now());
    let reply = wire.request(to, TrafficClass::ShardHeartbeat, frame, config.lease);
    let acked = reply.await.map(|reply| reply.bulk).unwrap_or_default();
    for (index, (group, heartbeat)) in batch.into_iter().enumerate() {
        if acked.get(index) == Some(&1) {
            let matched = heartbeat.matched.map(LogId::from);
            group.acks.settle(to, heartbeat.term, sent_at, matched);
        } else {
            group.acks.unsettle(to);
        }
    }
}

/// Answers a peer's node heartbeat.
pub(super) fn handle_request(groups: &Groups, from: NodeId, bulk: &[u8], reply_to: ReplySender) {
    let heartbeats = match rkyv::from_bytes::<Vec<Heartbeat>, rancor::Error>(bulk) {
        Ok(heartbeats) => heartbeats,
        Err(error) => {
            tracing::warn!(%from, %error, "failed to decode a node heartbeat");
            return reply_to.send(&Reply::Failed(error.to_string()));
        }
    };
    let acknowledge = |heartbeat: Heartbeat| {
        let group = groups.read().get(&ShardId(heartbeat.shard)).cloned();
        u8::from(group.is_some_and(|group| group.acknowledge(from, heartbeat)))
    };
    let acked: Vec<u8> = heartbeats.into_iter().map(acknowledge).collect();
    reply_to.send_frame(Frame::new(Bytes::new(), acked));
}

impl ShardGroup {
    /// A leader adds a heartbeat for each replica to `batches`; a follower runs its election timer
    /// only while the leader is unresponsive.
    fn heartbeat_tick(self: &Arc<Self>, wire: &dyn Wire, batches: &mut Batches) {
        if self.ended.load(Ordering::Acquire) || self.yields_to_peers_after_stall() {
            return;
        }
        self.resign_if_too_slow(wire);
        self.resign_if_disk_hangs();
        let needs_raft = self.with_metrics(|metrics| {
            let leads = metrics.state == ServerState::Leader;
            leads.then(|| self.add_heartbeats(metrics, wire, batches))
        });
        let suspects_leader =
            !self.awaits_stalled_leader(wire) && self.leader_monitor.tick() && needs_raft.is_none();
        self.elections
            .set_paused(!suspects_leader || self.config.health.is_disk_hung());
        if needs_raft == Some(true) {
            self.send_raft_heartbeat();
        }
    }

    /// Whether this follower postpones suspecting its leader, which has reported a stall.
    fn awaits_stalled_leader(&self, wire: &dyn Wire) -> bool {
        self.leader_monitor.is_about_to_suspect()
            && self
                .with_metrics(|metrics| metrics.current_leader)
                .is_some_and(|leader| wire.is_stalled(leader))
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
        // During a leadership transfer, openraft decides when the heartbeats end.
        let is_fenced = self.feed.is_fenced(term);
        if is_fenced && self.config.health.is_log_hung() {
            // openraft may be waiting to persist the successor's term, and reads no requests.
            return false;
        }
        let mut needs_raft = false;
        let replicas = metrics.replication.iter().flatten();
        for (&node, &matched) in replicas.filter(|(node, _)| **node != self.me()) {
            let Some(level) = wire.peer_level(node) else {
                continue;
            };
            if is_fenced || level < FeatureLevel::NODE_HEARTBEATS {
                self.acks.unsettle(node);
            } else {
                let heartbeat = Heartbeat {
                    shard: self.shard.0,
                    term,
                    matched: matched.map(Into::into),
                    committed: metrics.cluster_committed.map(Into::into),
                };
                let batch = batches.entry(node).or_default();
                batch.push((Arc::clone(self), heartbeat));
            }
            // While entries are in flight, openraft's lease must not depend on the follower's disk.
            let lags = matched.map(|id| id.index) < metrics.last_log_index;
            needs_raft |= lags || !self.acks.is_settled(node, term, None);
        }
        needs_raft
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
        if self.ended.load(Ordering::Acquire)
            || self.yields_to_peers_after_stall()
            || bound.is_some()
            || !self.heartbeat_acker.try_ack_heartbeat(leader, matched)
        {
            return false;
        }
        self.leader_monitor.record_node_heartbeat();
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
