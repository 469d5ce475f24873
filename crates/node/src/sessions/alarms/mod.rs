//! Alarms: while any node of the cluster is low on memory or disk, publishers are blocked on every node.
//!
//! Flow: a node notices its own state ([`watermarks`]), tells its sessions and all linked nodes,
//! and tells a node that is linked anew. A peer's report counts while it is linked.
//! Cost: whether there is any alarm is one load.

pub(crate) mod watermarks;

use crate::node::Node;
use crate::sessions::connection::InboxMessage;
use crate::told::StateBroadcaster;
use crate::wire::NodeMessage;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use warren_model::NodeId;

/// Says how many bytes are free where the node keeps its data; `None` if that cannot be told now.
#[derive(Clone)]
pub struct FreeDiskProbe(Arc<dyn Fn() -> Option<u64> + Send + Sync>);

impl FreeDiskProbe {
    /// Asks `ask` each time.
    pub fn new(probe: impl Fn() -> Option<u64> + Send + Sync + 'static) -> Self {
        Self(Arc::new(probe))
    }

    /// Bytes that are free, if that can be told now.
    pub fn free_bytes(&self) -> Option<u64> {
        (self.0)()
    }
}

impl fmt::Debug for FreeDiskProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FreeDisk")
    }
}

/// The resources that a node is low on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LowResources {
    /// Its queues hold more in memory than they may.
    pub memory: bool,
    /// Less space is free than must be.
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
    /// Whether publishers are blocked.
    pub(crate) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    /// Changes what is known; returns the reason to block publishers (or not any more), if that has changed.
    fn change(&self, change: impl FnOnce(&mut ClusterAlarms)) -> Option<Option<&'static str>> {
        let mut state = self.state.lock();
        let before = state.reason();
        change(&mut state);
        let after = state.reason();
        self.any.store(after.is_some(), Ordering::Relaxed);
        (before != after).then_some(after)
    }
}

/// A node's alarms, and the limits that raise them.
#[derive(Clone, Copy)]
pub struct Alarms<'a> {
    pub(crate) node: &'a Arc<Node>,
}

impl Alarms<'_> {
    /// Whether publishers are blocked: this node or another one is low on something.
    pub fn is_active(self) -> bool {
        self.node.alarm_state.any()
    }

    /// Why publishers are blocked, as clients are told.
    pub fn alarm_reason(self) -> Option<&'static str> {
        self.node.alarm_state.state.lock().reason()
    }

    /// The resources that this node itself is low on.
    pub fn low(self) -> LowResources {
        self.node.alarm_state.state.lock().own
    }

    /// This node has become low on something, or is not any more.
    pub(crate) fn set_low(self, change: impl FnOnce(&mut LowResources)) {
        let changed = self.node.alarm_state.change(|state| change(&mut state.own));
        let to_all = |low: &LowResources| self.node.send_to_linked(&alarm_message(*low));
        self.node
            .alarm_state
            .broadcaster
            .update(|| self.low(), to_all);
        self.block_or_unblock(changed);
    }

    /// A linked node says what it is low on; `None`: the link is gone.
    pub(crate) fn set_peer_alarms(self, peer: NodeId, low: Option<LowResources>) {
        let changed = self.node.alarm_state.change(|state| {
            match low.filter(|low| low.any()) {
                Some(low) => state.peers.insert(peer, low),
                None => state.peers.remove(&peer),
            };
        });
        self.block_or_unblock(changed);
    }

    /// Tells a node that is linked now.
    pub(crate) fn send_alarms_to(self, peer: NodeId) {
        let to_peer = |low: &LowResources| self.node.send_to_node(peer, alarm_message(*low));
        self.node.alarm_state.broadcaster.resend(to_peer);
    }

    fn block_or_unblock(self, changed: Option<Option<&'static str>>) {
        match changed {
            None => {}
            Some(None) => {
                tracing::info!("no node is low on memory or disk any more: publishers go on");
                self.node
                    .broadcast_to_sessions(|| InboxMessage::Alarm(None));
            }
            Some(Some(reason)) => {
                tracing::warn!(
                    reason,
                    "publishers are blocked: this node or another one is low on something"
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
