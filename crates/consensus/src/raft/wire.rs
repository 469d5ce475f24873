//! The transport interface that this crate needs, and its implementation for [`Transport`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_transport::{Frame, PeerAddress, ReplyTo, RequestError, TrafficClass, Transport};

use crate::raft::flow_control::PeerWindow;
use crate::raft::messages::{GroupId, Reply};
use crate::raft::metadata_backlog::MetadataBacklog;

/// The transport operations that this crate uses. Tests substitute a simulated network.
pub(crate) trait Wire: Send + Sync + 'static {
    /// Queues a one-way message; it may be lost.
    fn send(&self, to: NodeId, class: TrafficClass, frame: Frame);
    /// Sends a request and waits for its reply.
    fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>>;
    /// Sends a request on [`TrafficClass::Shard`], from and to the threads that run `shard`.
    fn request_for_shard(
        &self,
        to: NodeId,
        shard: ShardId,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>>;
    /// Returns the measured round-trip time to a node, or `None` if there is no link.
    fn round_trip(&self, node: NodeId) -> Option<Duration>;
    /// Whether a link to the node is up.
    fn is_linked(&self, to: NodeId) -> bool;
    /// Returns the bytes that a [request](Self::request) on `class` would wait behind.
    fn queued_bytes(&self, _to: NodeId, _class: TrafficClass) -> usize {
        0
    }
    /// Records that the heartbeat task has served every peer since the given time.
    fn record_tick(&self, _at: Instant) {}
    /// Whether a node, which may be this one, has just reported that its heartbeat task stalls.
    fn is_stalled(&self, _node: NodeId) -> bool {
        false
    }
    /// Sets the nodes to keep links to.
    fn set_peers(&self, peers: Vec<PeerAddress>);
    /// Sets the id of the cluster that this node belongs to.
    fn set_cluster(&self, cluster: u128);
    /// Closes the link to a node, if there is one.
    fn close_link(&self, to: NodeId, reason: &str);
}

/// Holds the transport while a group runs. It is empty before the start and after the stop, which
/// breaks the reference cycle between a group and the transport whose handler holds it.
#[derive(Default)]
pub(crate) struct WireSlot {
    wire: RwLock<Option<Arc<dyn Wire>>>,
    windows: Mutex<BTreeMap<NodeId, PeerWindow>>,
    backlogs: Mutex<BTreeMap<NodeId, MetadataBacklog>>,
}

impl WireSlot {
    pub(crate) fn set(&self, wire: Option<Arc<dyn Wire>>) {
        *self.wire.write() = wire;
    }

    pub(crate) fn get(&self) -> Option<Arc<dyn Wire>> {
        self.wire.read().clone()
    }

    /// Returns the window that all users of this slot share for bulk traffic to a peer.
    pub(crate) fn window(&self, to: NodeId) -> PeerWindow {
        self.windows.lock().entry(to).or_default().clone()
    }

    /// Queues a one-way message, if the group is running.
    pub(crate) fn send(&self, to: NodeId, class: TrafficClass, frame: Frame) {
        if let Some(wire) = self.get() {
            wire.send(to, class, frame);
        }
    }

    /// Sends a request, if the group is running.
    pub(crate) fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        match self.get() {
            Some(wire) => wire.request(to, class, frame, timeout),
            None => Box::pin(std::future::ready(Err(RequestError::Unreachable))),
        }
    }

    /// Like [`Self::request`], for an append, proposals or a snapshot part of the metadata group.
    /// It leaves the `urgent` class if it would delay heartbeats and leases there.
    pub(crate) fn request_with_metadata(
        &self,
        to: NodeId,
        urgent: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        let bulk_queued = self
            .get()
            .map_or(0, |wire| wire.queued_bytes(to, TrafficClass::Shard));
        let backlog = self.backlogs.lock().entry(to).or_default().clone();
        let in_flight = backlog.add(frame.head.len() + frame.bulk.len(), bulk_queued);
        let (class, frame) = in_flight.route(urgent, frame);
        let reply = self.request(to, class, frame, timeout + in_flight.extra_timeout);
        Box::pin(async move {
            let _in_flight = in_flight;
            reply.await
        })
    }

    /// Like [`Self::request`], but a shard's bulk traffic stays on the shard's threads.
    pub(crate) fn request_for_group(
        &self,
        (to, group): (NodeId, GroupId),
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        if let (GroupId::Shard(shard), TrafficClass::Shard) = (group, class)
            && let Some(wire) = self.get()
        {
            return wire.request_for_shard(to, shard, frame, timeout);
        }
        self.request(to, class, frame, timeout)
    }
}

impl Wire for Transport {
    fn send(&self, to: NodeId, class: TrafficClass, frame: Frame) {
        if let Err(error) = Transport::send(self, to, class, frame) {
            tracing::trace!(%to, %error, "failed to send a message");
        }
    }

    fn request(
        &self,
        to: NodeId,
        class: TrafficClass,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        let transport = self.clone();
        Box::pin(async move { transport.request(to, class, frame, timeout).await })
    }

    fn request_for_shard(
        &self,
        to: NodeId,
        shard: ShardId,
        frame: Frame,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Frame, RequestError>> {
        let transport = self.clone();
        Box::pin(async move { transport.request_for_shard(to, shard, frame, timeout).await })
    }

    fn round_trip(&self, node: NodeId) -> Option<Duration> {
        let link = self.links().into_iter().find(|l| l.hello.node == node);
        link.map(|link| link.rtt)
    }

    fn is_linked(&self, to: NodeId) -> bool {
        Transport::is_linked(self, to)
    }

    fn queued_bytes(&self, to: NodeId, class: TrafficClass) -> usize {
        Transport::queued_bytes(self, to, class)
    }

    fn record_tick(&self, at: Instant) {
        Transport::record_tick(self, at);
    }

    fn is_stalled(&self, node: NodeId) -> bool {
        Transport::is_stalled(self, node)
    }

    fn set_peers(&self, peers: Vec<PeerAddress>) {
        Transport::set_peers(self, peers);
    }

    fn set_cluster(&self, cluster: u128) {
        Transport::set_cluster(self, cluster);
    }

    fn close_link(&self, to: NodeId, reason: &str) {
        Transport::close_link(self, to, reason);
    }
}

/// Sends the reply to one request.
pub(crate) enum ReplySender {
    /// Replies over the transport.
    Transport(ReplyTo),
    /// Replies to a callback of the test network.
    #[cfg(test)]
    Call(Box<dyn FnOnce(Frame) + Send>),
}

impl ReplySender {
    pub(crate) fn send(self, reply: &Reply) {
        match reply.encode() {
            Ok(head) => self.send_frame(Frame::from_head(head)),
            // Dropping the sender signals to the requester that no reply will come.
            Err(error) => tracing::error!(%error, "failed to encode a reply"),
        }
    }

    pub(crate) fn send_frame(self, frame: Frame) {
        match self {
            ReplySender::Transport(reply_to) => reply_to.send(frame),
            #[cfg(test)]
            ReplySender::Call(call) => call(frame),
        }
    }
}
