//! Resource alarms. While any node is low on memory or disk, publishers are blocked on every node.
//!
//! A node detects its own alarms ([`watermarks`]) and reports them to its sessions, to all linked
//! peers, and to each peer that links later. A peer's report is valid only while its link is up.
//!
//! Cost: checking for an alarm is one atomic load.

pub(crate) mod watermarks;

use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::wire::NodeMessage;
use crate::connection::task::InboxMessage;
use crate::node::Node;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use warren_model::NodeId;

/// A callback that returns the free bytes on the data volume, or `None` if they cannot be
/// determined.
#[derive(Clone)]
pub struct FreeDiskProbe(Arc<dyn Fn() -> Option<u64> + Send + Sync>);

impl FreeDiskProbe {
    /// Wraps `probe`, which is called for every measurement.
    pub fn new(probe: impl Fn() -> Option<u64> + Send + Sync + 'static) -> Self {
        Self(Arc::new(probe))
    }

    /// Returns the free bytes, if they can be determined.
    pub fn free_bytes(&self) -> Option<u64> {
        (self.0)()
    }
}

impl fmt::Debug for FreeDiskProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FreeDiskProbe")
    }
}

/// The resources that a node is low on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LowResources {
    /// The node's queues exceed the memory watermark.
    pub memory: bool,
    /// Free disk space is below the disk watermark.
    pub disk: bool,
}

impl LowResources {
    fn any(self) -> bool {
        self.memory || self.disk
    }
}

#[derive(Debug, Default)]
pub(crate) struct AlarmState {
    any: AtomicBool,
    state: Mutex<ClusterAlarms>,
    broadcaster: StateBroadcaster<LowResources>,
}

#[derive(Debug, Default)]
struct ClusterAlarms {
    own: LowResources,
    peers: BTreeMap<NodeId, LowResources>,
}

impl ClusterAlarms {
    fn reason(&self) -> Option<&'static str> {
        let all = || self.peers.values().chain([&self.own]);
        if all().any(|low| low.memory) {
            Some("low on memory")
        } else if all().any(|low| low.disk) {
            Some("low on disk")
        } else {
            None
        }
    }
}

impl AlarmState {
    /// Returns whether publishers are blocked.
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Applies `change`. If the blocking reason changed, returns the new one, where `Some(None)`
    /// means unblocked.
    fn change(&self, change: impl FnOnce(&mut ClusterAlarms)) -> Option<Option<&'static str>> {
        let mut state = self.state.lock();
        let before = state.reason();
        change(&mut state);
        let after = state.reason();
        self.any.store(after.is_some(), Ordering::Relaxed);
        (before != after).then_some(after)
    }
}

/// Handle to a node's alarms and watermarks.
#[derive(Clone, Copy)]
pub struct Alarms<'a> {
    pub(crate) node: &'a Arc<Node>,
}

impl Alarms<'_> {
    /// Returns whether publishers are blocked by an alarm on any node.
    pub fn is_active(self) -> bool {
        self.node.alarm_state.any()
    }

    /// Returns the blocking reason that is sent to clients, if an alarm is active.
    pub fn alarm_reason(self) -> Option<&'static str> {
        self.node.alarm_state.state.lock().reason()
    }

    /// Returns the resources that this node is low on.
    pub fn low(self) -> LowResources {
        self.node.alarm_state.state.lock().own
    }

    /// Updates this node's alarms and notifies peers and sessions of any change.
    pub(crate) fn set_low(self, change: impl FnOnce(&mut LowResources)) {
        let changed = self.node.alarm_state.change(|state| change(&mut state.own));
        let to_all = |low: &LowResources| self.node.send_to_linked(&alarm_message(*low));
        self.node
            .alarm_state
            .broadcaster
            .update(|| self.low(), to_all);
        self.block_or_unblock(changed);
    }

    /// Stores a peer's alarms. `None` means that its link was lost.
    pub(crate) fn set_peer_alarms(self, peer: NodeId, low: Option<LowResources>) {
        let changed = self.node.alarm_state.change(|state| {
            match low.filter(|low| low.any()) {
                Some(low) => state.peers.insert(peer, low),
                None => state.peers.remove(&peer),
            };
        });
        self.block_or_unblock(changed);
    }

    /// Sends this node's alarms to a newly linked peer.
    pub(crate) fn send_alarms_to(self, peer: NodeId) {
        let to_peer = |low: &LowResources| self.node.send_to_node(peer, alarm_message(*low));
        self.node.alarm_state.broadcaster.resend(to_peer);
    }

    fn block_or_unblock(self, changed: Option<Option<&'static str>>) {
        match changed {
            None => {}
            Some(None) => {
                tracing::info!("all resource alarms cleared; unblocking publishers");
                self.node
                    .broadcast_to_sessions(|| InboxMessage::Alarm(None));
            }
            Some(Some(reason)) => {
                tracing::warn!(
                    reason,
                    "resource alarm on this node or a peer; blocking publishers"
                );
                self.node
                    .broadcast_to_sessions(|| InboxMessage::Alarm(Some(reason.to_owned())));
            }
        }
    }
}

fn alarm_message(low: LowResources) -> NodeMessage {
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
        let low = |memory, disk| LowResources { memory, disk };
        assert_eq!(alarms.change(|s| s.own = low(false, false)), None);
        assert_eq!(
            alarms.change(|s| s.own = low(false, true)),
            Some(Some("low on disk"))
        );
        let peer = NodeId(2);
        let changed = alarms.change(|s| {
            s.peers.insert(peer, low(true, false));
        });
        assert_eq!(changed, Some(Some("low on memory")));
        assert!(alarms.any());
        assert_eq!(
            alarms.change(|s| {
                s.peers.remove(&peer);
            }),
            Some(Some("low on disk"))
        );
        assert_eq!(
            alarms.change(|s| s.own = LowResources::default()),
            Some(None)
        );
        assert!(!alarms.any());
    }
}
