//! Translates a node's [`NodeResources`] to and from the messages that it exchanges with its peers.
//!
//! A node reports each change to all linked peers, and its state to each peer that links later, because any of
//! them may lead a shard that it replicates. A report is valid only while its link is up.

use super::Alarms;
use crate::cluster::wire::{self, NodeMessage};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use warren_admission::{DiskRoom, Holders, MemoryLevel, NodeResources};
use warren_model::NodeId;

impl Alarms {
    /// Records a peer's message about its resources.
    pub fn handle_report(&self, peer: NodeId, message: NodeMessage) {
        self.update_node(peer, |resources| apply(message, resources));
    }

    /// Forgets a peer whose link was lost.
    pub fn remove_peer(&self, peer: NodeId) {
        self.update(|resources| Arc::make_mut(resources).remove_peer(peer));
    }

    /// Sends this node's resources to a newly linked peer.
    pub fn send_report_to(&self, peer: NodeId) {
        self.broadcaster.resend(|report| {
            for message in messages(&NodeResources::default(), report) {
                self.cluster.send_to_node(peer, message);
            }
        });
    }

    /// Records whether this node has withdrawn because its disk hangs. It then reports no shortage: it
    /// receives no more messages, and could not end one until the disk returns.
    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        self.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        self.broadcast();
    }

    pub fn is_withdrawn(&self) -> bool {
        self.is_withdrawn.load(Ordering::Relaxed)
    }

    pub(super) fn broadcast(&self) {
        self.broadcaster.update_from(
            || self.report(),
            |before, after| {
                for message in messages(before, after) {
                    self.cluster.send_to_linked(&message);
                }
            },
        );
    }

    /// Returns the part of this node's resources that its peers should know.
    fn report(&self) -> NodeResources {
        let mut own = self.own();
        if self.is_withdrawn() {
            own = NodeResources {
                room: own.room,
                ..NodeResources::default()
            };
        }
        // The message for a buffer alarm cannot carry a disk alarm.
        if own.memory == MemoryLevel::Buffers && own.has_disk_alarm {
            own.memory = MemoryLevel::Full;
        }
        own
    }
}

/// Returns the messages that turn a peer's copy from `before` into `after`.
fn messages(before: &NodeResources, after: &NodeResources) -> impl Iterator<Item = NodeMessage> {
    let room = || {
        NodeMessage::DiskRoom(Box::new(wire::DiskRoom {
            is_full: after.room.is_full,
            is_overridden: after.room.is_overridden,
            shards_without_room: after.room.shards_without_room.clone(),
        }))
    };
    let alarms = match after.memory {
        MemoryLevel::Buffers => NodeMessage::BufferAlarm,
        MemoryLevel::Free | MemoryLevel::Full => NodeMessage::Alarms {
            memory: after.memory == MemoryLevel::Full,
            disk: after.has_disk_alarm,
        },
    };
    let holders = || {
        let list = |all: &Holders| {
            all.iter()
                .map(|(v, bytes)| (v.to_string(), *bytes))
                .collect()
        };
        NodeMessage::Holders(Box::new(wire::Holders {
            memory: list(&after.memory_holders),
            is_within_reserve: after.is_within_reserve,
            disk: list(&after.disk_holders),
        }))
    };
    let have_holders_changed = before.memory_holders != after.memory_holders
        || before.is_within_reserve != after.is_within_reserve
        || before.disk_holders != after.disk_holders;
    // A memory alarm without its holders would block all virtual hosts until the next message.
    let has_alarm = after.memory != MemoryLevel::Free;
    let (is_short, is_exhausted) = (after.is_short_for_streams, after.is_exhausted);
    // The room precedes the alarm, whose effect depends on it.
    [
        (have_holders_changed && has_alarm).then(holders),
        (before.room != after.room).then(room),
        (before.memory != after.memory || before.has_disk_alarm != after.has_disk_alarm)
            .then_some(alarms),
        (have_holders_changed && !has_alarm).then(holders),
        (before.is_short_for_streams != is_short).then_some(NodeMessage::StreamSpace { is_short }),
        (before.is_exhausted != is_exhausted)
            .then_some(NodeMessage::DiskExhausted { is_exhausted }),
    ]
    .into_iter()
    .flatten()
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the node passes on only these messages"
)]
fn apply(message: NodeMessage, peer: &mut NodeResources) {
    match message {
        NodeMessage::Alarms { memory, disk } => {
            peer.memory = if memory {
                MemoryLevel::Full
            } else {
                MemoryLevel::Free
            };
            peer.has_disk_alarm = disk;
        }
        NodeMessage::BufferAlarm => {
            (peer.memory, peer.has_disk_alarm) = (MemoryLevel::Buffers, false)
        }
        NodeMessage::StreamSpace { is_short } => peer.is_short_for_streams = is_short,
        NodeMessage::DiskExhausted { is_exhausted } => peer.is_exhausted = is_exhausted,
        NodeMessage::DiskRoom(room) => {
            peer.room = DiskRoom {
                is_full: room.is_full,
                is_overridden: room.is_overridden,
                shards_without_room: room.shards_without_room,
            }
        }
        NodeMessage::Holders(holders) => {
            let collect = |all: Vec<(String, u64)>| {
                Holders::from_iter(all.into_iter().map(|(vhost, bytes)| (vhost.into(), bytes)))
            };
            peer.memory_holders = collect(holders.memory);
            peer.is_within_reserve = holders.is_within_reserve;
            peer.disk_holders = collect(holders.disk);
        }
        _ => debug_assert!(false, "the message is no report of resources"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::ShardId;

    #[test]
    fn messages_turn_any_report_into_any_other() {
        let report = |bits: u8| NodeResources {
            memory: [MemoryLevel::Free, MemoryLevel::Full, MemoryLevel::Buffers]
                [usize::from(bits >> 4)],
            has_disk_alarm: bits & 1 != 0 && bits >> 4 < 2,
            is_short_for_streams: bits & 2 != 0,
            is_exhausted: bits & 4 != 0,
            room: DiskRoom {
                is_full: bits & 8 != 0,
                is_overridden: bits & 1 != 0,
                shards_without_room: Vec::from_iter((bits & 2 != 0).then_some(ShardId(3))),
            },
            is_memory_forced: false,
            memory_holders: Holders::from_iter((bits >> 4 > 0).then(|| ("a".into(), 1))),
            is_within_reserve: bits & 2 != 0,
            disk_holders: Holders::from_iter((bits & 4 != 0).then(|| ("b".into(), 2))),
        };
        for (before, after) in (0..48).flat_map(|a| (0..48).map(move |b| (report(a), report(b)))) {
            let mut copy = before.clone();
            for message in messages(&before, &after) {
                apply(message, &mut copy);
                assert!(copy.memory == MemoryLevel::Free || !copy.memory_holders.is_empty());
            }
            assert_eq!(copy, after, "from {before:?}");
            assert_eq!(messages(&after, &after).count(), 0);
        }
    }
}
