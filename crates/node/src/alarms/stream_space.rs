//! Stops streams from growing before they raise the disk alarm, which would block all publishers.
//!
//! A node is short of space for streams when it is within a margin of its disk watermark. It tells
//! its linked peers, because any of them may lead a stream that it replicates. A stream stops once
//! its shard has no [majority](super::majorities) with space.

use super::Alarms;
use super::majorities::BlockedShards;
use crate::cluster::broadcast::StateBroadcaster;
use crate::cluster::wire::NodeMessage;
use parking_lot::RwLock;
use std::collections::BTreeSet;
use warren_model::{FeatureLevel, NodeId, ShardId};

/// The margin equals the watermark, within these bounds.
const MARGIN_BYTES_MIN: u64 = 32 << 20;
const MARGIN_BYTES_MAX: u64 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct StreamSpace {
    /// The nodes that are short of space, which may include this one.
    short: RwLock<BTreeSet<NodeId>>,
    broadcaster: StateBroadcaster<bool>,
}

impl Alarms {
    /// Returns whether all shards have space for their streams to grow.
    pub fn streams_may_grow(&self) -> bool {
        self.shards_without_stream_space() == BlockedShards::None
    }

    /// Returns whether one shard has space for its streams to grow.
    pub(crate) fn streams_may_grow_in(&self, shard: ShardId) -> bool {
        !self.shards_without_stream_space().contains(shard)
    }

    fn shards_without_stream_space(&self) -> BlockedShards {
        let short = self.stream_space.short.read().clone();
        self.shards_blocked_by(&short)
    }

    /// Returns the free bytes above the disk watermark that streams leave to queues.
    pub(super) fn stream_margin(&self) -> u64 {
        self.disk_free_limit()
            .clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX)
    }

    /// Updates this node's state, given whether its budget has no room for streams.
    pub(super) fn check_stream_space(&self, is_full: bool) {
        let is_short = is_full && self.cluster.level() >= FeatureLevel::STREAMS;
        if self.set_stream_space(self.cluster.id(), is_short) {
            if is_short && self.streams_may_grow() {
                tracing::warn!(
                    margin_bytes = self.stream_margin(),
                    "free disk space is close to limits.disk_free_bytes_min; streams continue while a majority of their replicas has room"
                );
            } else if is_short {
                tracing::warn!(
                    margin_bytes = self.stream_margin(),
                    "refusing publishes to streams: free disk space is close to limits.disk_free_bytes_min; free up disk space, or shorten the streams' retention"
                );
            } else {
                tracing::info!("streams have enough disk space again");
            }
            self.broadcast_stream_space();
        }
    }

    pub(super) fn broadcast_stream_space(&self) {
        let is_short = || self.stream_space.short.read().contains(&self.cluster.id());
        self.stream_space.broadcaster.update(
            || is_short() && !self.is_withdrawn(),
            |&is_short| {
                self.cluster
                    .send_to_linked(&NodeMessage::StreamSpace { is_short })
            },
        );
    }

    /// Records whether a node is short of space, and returns whether that has changed. A node whose
    /// link is lost is not short.
    pub(crate) fn set_stream_space(&self, node: NodeId, is_short: bool) -> bool {
        let mut short = self.stream_space.short.write();
        if is_short {
            short.insert(node)
        } else {
            short.remove(&node)
        }
    }

    pub(super) fn send_stream_space_to(&self, peer: NodeId) {
        let send = |&is_short: &bool| {
            self.cluster
                .send_to_node(peer, NodeMessage::StreamSpace { is_short });
        };
        self.stream_space.broadcaster.resend(send);
    }
}
