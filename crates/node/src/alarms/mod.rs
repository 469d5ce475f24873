//! Resource alarms. While any node is low on memory, publishers are blocked on every node. A disk alarm
//! blocks them only if it leaves shards without a [majority](majorities) that has room. Every disk alarm
//! holds back some [additions] to the routing table.
//!
//! A node detects its own alarms ([`watermarks`], [`disk`]) and reports them to its sessions, to
//! all linked peers, and to each peer that links later. A peer's report is valid only while its
//! link is up. A node that has withdrawn because its disk hangs reports no alarm: it receives no
//! more messages, and could not clear the alarm until the disk returns.
//!
//! The [`Ledger`] decides the memory alarm. Before it is raised, the node drops [`evictable`] values, and
//! connections release [`spare`] memory. Partly received publishes [take turns](buffers).
//!
//! A virtual host can have a [byte limit](vhosts), which blocks only its own publishers.
//!
//! Cost: checking for an alarm is one atomic load.

pub(crate) mod additions;
mod allowances;
pub(crate) mod body_cache;
pub(crate) mod buffers;
pub(crate) mod disk;
pub(crate) mod evictable;
mod exhaustion;
pub(crate) mod majorities;
pub(crate) mod spare;
mod stream_space;
pub(crate) mod vhosts;
pub(crate) mod watermarks;

use crate::cluster::Cluster;
use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::messaging::Messenger;
use crate::cluster::wire::{DiskRoom, NodeMessage};
use crate::events::Event;
use majorities::{BlockedShards, Majorities};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_consensus::NodeHealth;
use warren_memory::Ledger;
use warren_model::{FeatureLevel, NodeId, ShardId};
use warren_storage::Storage;

/// The resources that a node is low on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LowResources {
    /// The node's queues exceed the memory watermark.
    pub memory: bool,
    /// Free disk space is below the disk watermark.
    pub disk: bool,
    /// The memory alarm would not have been raised without the messages in the buffers of connections.
    pub is_buffer_alarm: bool,
}

impl LowResources {
    fn any(self) -> bool {
        self.memory || self.disk
    }

    fn reason(self) -> Option<&'static str> {
        self.memory
            .then_some("low on memory")
            .or(self.disk.then_some("low on disk"))
    }

    /// Returns whether no publish may continue.
    fn blocks_all(self) -> bool {
        self.disk || (self.memory && !self.is_buffer_alarm)
    }
}

#[derive(Debug, Default)]
pub(crate) struct AlarmState {
    any: AtomicBool,
    /// Whether there are alarms, and all are buffer alarms.
    is_of_buffers: AtomicBool,
    /// Whether there are alarms, and they block only the publishers to some shards.
    is_of_shards: AtomicBool,
    state: Mutex<ClusterAlarms>,
    broadcaster: StateBroadcaster<LowResources>,
}

#[derive(Debug, Default)]
struct ClusterAlarms {
    own: LowResources,
    peers: BTreeMap<NodeId, LowResources>,
    majorities: Majorities,
    /// The effect of the disk alarms, derived from the other fields.
    blocked: BlockedShards,
}

impl ClusterAlarms {
    /// Returns the alarms that block any publishers.
    fn combined(&self) -> LowResources {
        let any = |test: fn(LowResources) -> bool| {
            test(self.own) || self.peers.values().copied().any(test)
        };
        let (memory, disk) = (any(|low| low.memory), self.blocked != BlockedShards::None);
        LowResources {
            memory,
            disk,
            is_buffer_alarm: memory && !disk && !any(|low| low.memory && !low.is_buffer_alarm),
        }
    }

    /// Returns whether this node or a linked peer has a disk alarm.
    fn has_full_disk(&self) -> bool {
        self.own.disk || self.peers.values().any(|low| low.disk)
    }

    /// Returns the shards that still need this node's disk, if it is full and some shards do not.
    fn shards_needing_own_disk(&self) -> Option<BTreeSet<ShardId>> {
        match &self.blocked {
            BlockedShards::None => self.own.disk.then(BTreeSet::new),
            BlockedShards::Some(shards) => self.own.disk.then(|| shards.clone()),
            BlockedShards::All => None,
        }
    }
}

impl AlarmState {
    /// Applies `change` on the node `me`, and passes the new state to `observe`. If the blocked publishers
    /// have changed, returns the new reason, where `Some(None)` means unblocked.
    fn change(
        &self,
        me: NodeId,
        change: impl FnOnce(&mut ClusterAlarms),
        observe: impl FnOnce(&ClusterAlarms),
    ) -> Option<Option<&'static str>> {
        let mut state = self.state.lock();
        let before = state.combined();
        change(&mut state);
        let all = state.peers.iter().chain([(&me, &state.own)]);
        let full = all.filter(|(_, low)| low.disk).map(|(node, _)| *node);
        let blocked = state.majorities.blocked_by_alarms(full.collect());
        let was_blocked = std::mem::replace(&mut state.blocked, blocked);
        let after = state.combined();
        let is_of_shards = !after.memory && matches!(state.blocked, BlockedShards::Some(_));
        self.is_of_shards.store(is_of_shards, Ordering::Relaxed);
        self.any.store(after.any(), Ordering::Relaxed);
        self.is_of_buffers
            .store(after.is_buffer_alarm, Ordering::Relaxed);
        observe(&state);
        (before != after || was_blocked != state.blocked).then_some(after.reason())
    }
}

/// A node's alarms and watermarks.
pub struct Alarms {
    cluster: Arc<Cluster>,
    messenger: Arc<Messenger>,
    storage: Arc<dyn Storage>,
    health: Arc<NodeHealth>,
    raised: AlarmState,
    is_withdrawn: AtomicBool,
    stream_space: stream_space::StreamSpace,
    exhaustion: exhaustion::Exhaustion,
    allowances: Mutex<allowances::Allowances>,
    vhosts: vhosts::VhostAlarms,
    idle_values: Mutex<evictable::IdleValues>,
    turn: Mutex<Option<buffers::Turn>>,
    /// When a begun publish last finished during a buffer alarm.
    pub(crate) publish_finished_at: Mutex<Option<Instant>>,
    /// The node's memory ledger.
    pub memory: Arc<Ledger>,
    /// Notified for each change while memory is scarce.
    pub(crate) scarce: Notify,
    disk_free_limit: AtomicU64,
    room_broadcaster: StateBroadcaster<DiskRoom>,
    /// Locked during a check of the disk, so that an older result cannot replace a newer one.
    shortages: Mutex<disk::RecentShortages>,
}

impl Alarms {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        messenger: Arc<Messenger>,
        storage: Arc<dyn Storage>,
        health: Arc<NodeHealth>,
    ) -> Arc<Self> {
        let alarms = Arc::new(Self {
            memory: cluster.local.memory.clone(),
            scarce: Notify::new(),
            disk_free_limit: cluster.settings().disk_free_limit_bytes.into(),
            room_broadcaster: StateBroadcaster::default(),
            shortages: Mutex::default(),
            raised: AlarmState::default(),
            is_withdrawn: AtomicBool::new(false),
            stream_space: Default::default(),
            exhaustion: exhaustion::Exhaustion::default(),
            allowances: allowances::Allowances::new(cluster.settings().table_allowance_bytes)
                .into(),
            vhosts: vhosts::VhostAlarms::default(),
            idle_values: Mutex::default(),
            turn: Mutex::default(),
            publish_finished_at: Mutex::default(),
            cluster,
            messenger,
            storage,
            health,
        });
        alarms.memory.observe(Arc::<Self>::downgrade(&alarms));
        alarms.update_budget_limits();
        alarms
    }

    /// Returns whether any publishers are blocked by an alarm on any node.
    pub fn is_active(&self) -> bool {
        self.raised.any.load(Ordering::Relaxed)
    }

    /// Returns whether publishers are blocked, but only by [buffer alarms](buffers).
    pub(crate) fn is_buffer_alarm(&self) -> bool {
        self.raised.is_of_buffers.load(Ordering::Relaxed)
    }

    /// Returns whether publishers are blocked, but only those to [some shards](Self::is_shard_blocked).
    pub(crate) fn blocks_only_some_shards(&self) -> bool {
        self.raised.is_of_shards.load(Ordering::Relaxed)
    }

    /// Returns the blocking reason that is sent to clients, if an alarm is active.
    pub fn alarm_reason(&self) -> Option<&'static str> {
        self.low_on_any_node().reason()
    }

    /// Like [`Self::alarm_reason`], and also covers the byte limit of the client's virtual host.
    pub(crate) fn blocked_reason(&self, vhost: &str) -> Option<&'static str> {
        let of_vhost = || {
            self.is_vhost_blocked(vhost)
                .then_some(vhosts::BLOCKED_REASON)
        };
        self.alarm_reason().or_else(of_vhost)
    }

    /// Returns the resources that this node is low on.
    pub fn low(&self) -> LowResources {
        self.raised.state.lock().own
    }

    /// Returns the linked peers that have an alarm.
    pub(crate) fn peers_with_alarms(&self) -> Vec<NodeId> {
        self.raised.state.lock().peers.keys().copied().collect()
    }

    /// Returns the resources for which this node or any linked peer blocks publishers.
    pub(crate) fn low_on_any_node(&self) -> LowResources {
        self.raised.state.lock().combined()
    }

    /// Returns whether this node or a linked peer has a memory alarm.
    pub(crate) fn is_low_on_memory(&self, node: NodeId) -> bool {
        if !self.is_active() {
            return false;
        }
        let state = self.raised.state.lock();
        let own = (node == self.cluster.id()).then_some(&state.own);
        own.or(state.peers.get(&node)).is_some_and(|low| low.memory)
    }

    /// Updates this node's alarms and notifies peers and sessions of any change.
    pub(crate) fn set_low(&self, change: impl FnOnce(&mut LowResources)) {
        self.change_alarms(|state| {
            let before = state.own;
            change(&mut state.own);
            self.emit_events(before, state.own);
        });
        self.broadcast_alarms();
    }

    /// Records whether this node has withdrawn from the cluster, and updates its peers.
    pub(crate) fn set_withdrawn(&self, is_withdrawn: bool) {
        self.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        self.broadcast_alarms();
        self.broadcast_stream_space();
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    fn broadcast_alarms(&self) {
        let reported = || {
            let mut low = self.low();
            low.is_buffer_alarm &= self.cluster.level() >= FeatureLevel::BUFFER_ALARMS;
            match self.is_withdrawn() {
                true => LowResources::default(),
                false => low,
            }
        };
        let to_all = |low: &LowResources| self.cluster.send_to_linked(&alarm_message(*low));
        self.raised.broadcaster.update(reported, to_all);
    }

    fn emit_events(&self, before: LowResources, after: LowResources) {
        let memory = ("memory", before.memory, after.memory);
        for (source, was_low, is_low) in [memory, ("disk", before.disk, after.disk)] {
            if was_low != is_low {
                self.cluster.events.emit(|| {
                    Event::new(if is_low { "alarm.set" } else { "alarm.cleared" })
                        .with("source", source)
                        .with("node", self.cluster.local.config.name.as_str())
                });
            }
        }
    }

    /// Stores a peer's alarms. `None` means that its link was lost.
    pub(crate) fn set_peer_alarms(&self, peer: NodeId, low: Option<LowResources>) {
        self.change_alarms(|state| {
            let before = match low.filter(|low| low.any()) {
                Some(low) => state.peers.insert(peer, low),
                None => state.peers.remove(&peer),
            };
            match low {
                Some(low) => log_peer_alarms(peer, before.unwrap_or_default(), low),
                None => state.majorities.remove_peer(peer),
            }
        });
    }

    /// Sends this node's alarms to a newly linked peer.
    pub(crate) fn send_alarms_to(&self, peer: NodeId) {
        self.send_room_to(peer);
        let to_peer = |low: &LowResources| self.cluster.send_to_node(peer, alarm_message(*low));
        self.raised.broadcaster.resend(to_peer);
        self.send_stream_space_to(peer);
        self.send_exhaustion_to(peer);
    }

    /// Applies a change, and notifies the Raft groups and the sessions of its effect.
    fn change_alarms(&self, change: impl FnOnce(&mut ClusterAlarms)) {
        let mut has_full_disk = false;
        let observe = |state: &ClusterAlarms| {
            has_full_disk = state.has_full_disk();
            self.health.set_passive(state.shards_needing_own_disk());
        };
        match self.raised.change(self.cluster.id(), change, observe) {
            None => return,
            Some(None) if has_full_disk => {
                tracing::info!("every shard has a majority with disk space; unblocking publishers");
            }
            Some(None) => tracing::info!("all resource alarms cleared; unblocking publishers"),
            Some(Some(_)) if self.blocks_only_some_shards() => {
                tracing::warn!(
                    "blocking the publishers to shards that lack a majority with disk space"
                );
            }
            Some(Some(reason)) => tracing::warn!(
                reason,
                "blocking publishers until all resource alarms clear"
            ),
        }
        self.messenger
            .broadcast_to_sessions(|| InboxMessage::AlarmsChanged);
    }
}

fn log_peer_alarms(node: NodeId, before: LowResources, after: LowResources) {
    match (before.disk, after.disk) {
        (false, true) => {
            tracing::warn!(%node, "disk alarm raised on another node; free up disk space there, or consume or purge queued messages")
        }
        (true, false) => tracing::info!(%node, "disk alarm cleared on another node"),
        (false, false) | (true, true) => {}
    }
    match (before.memory, after.memory) {
        (false, true) => {
            tracing::warn!(%node, "memory alarm raised on another node; consume or purge its longest queues (`warrenctl queue list --sort=-messages`)")
        }
        (true, false) => tracing::info!(%node, "memory alarm cleared on another node"),
        (false, false) | (true, true) => {}
    }
}

fn alarm_message(low: LowResources) -> NodeMessage {
    if low.any() && !low.blocks_all() {
        return NodeMessage::BufferAlarm;
    }
    NodeMessage::Alarms {
        memory: low.memory,
        disk: low.disk,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publishers_are_blocked_until_last_alarm_clears() {
        let alarms = AlarmState::default();
        let low = |memory, disk| LowResources {
            memory,
            disk,
            is_buffer_alarm: false,
        };
        let change = |change: &dyn Fn(&mut ClusterAlarms)| alarms.change(NodeId(1), change, |_| ());
        assert_eq!(change(&|s| s.own = low(false, false)), None);
        assert_eq!(
            change(&|s| s.own = low(false, true)),
            Some(Some("low on disk"))
        );
        let peer = NodeId(2);
        let changed = change(&|s| {
            s.peers.insert(peer, low(true, false));
        });
        assert_eq!(changed, Some(Some("low on memory")));
        assert!(alarms.any.load(Ordering::Relaxed));
        assert_eq!(
            change(&|s| {
                s.peers.remove(&peer);
            }),
            Some(Some("low on disk"))
        );
        assert_eq!(change(&|s| s.own = LowResources::default()), Some(None));
        assert!(!alarms.any.load(Ordering::Relaxed));
    }
}
