//! Sends messages to workers, sessions and nodes, either directly or over a peer link, and
//! dispatches incoming node-level messages.

use super::Node;
use crate::admin::observe;
use crate::alarms::LowResources;
use crate::cluster::directory::assignment::{WorkerAddress, worker_index_of_shard};
use crate::cluster::directory::leaders::{self, AnnouncedLeader};
use crate::cluster::wire::{
    NodeMessage, ToQueueLeader, ToSession, encode_to_node, encode_to_session, encode_to_worker,
};
use crate::connection::task::InboxMessage;
use crate::placement::placer;
use crate::worker::ShardMessage;
use crate::worker::WorkerMessage;
use futures::future::BoxFuture;
use std::sync::Arc;
use warren_model::{FeatureLevel, NodeId, SessionId, ShardId};
use warren_transport::TrafficClass;

/// The target worker's node is currently unreachable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unreachable;

impl Node {
    fn level(&self) -> FeatureLevel {
        self.metadata().table().level()
    }

    /// Sends a message to the local worker of a shard.
    pub(crate) fn send_to_shard(&self, shard: ShardId, message: ShardMessage) {
        // Workers live as long as the node.
        let _ = self.send_to_local_worker(
            worker_index_of_shard(shard),
            WorkerMessage::Shard(shard, message),
        );
    }

    pub(crate) fn send_to_node(self: &Arc<Self>, to: NodeId, message: NodeMessage) {
        if to == self.id {
            return self.handle_node_message(to, message);
        }
        match encode_to_node(&message, self.level()) {
            Ok(frame) => {
                if let Some(transport) = self.transport.get() {
                    // If the link is down, any relevant state is resent when it comes back up.
                    let _ = transport.send(to, TrafficClass::Publish, frame);
                }
            }
            Err(error) => tracing::error!(%error, "failed to encode a message to a peer"),
        }
    }

    /// Sends a message to every linked peer.
    pub(crate) fn send_to_linked(self: &Arc<Self>, message: &NodeMessage) {
        for peer in self.linked_peers() {
            self.send_to_node(peer, message.clone());
        }
    }

    pub(super) fn handle_node_message(self: &Arc<Self>, from: NodeId, message: NodeMessage) {
        match message {
            NodeMessage::LeaderElected { shard, term } => {
                leaders::handle_announcement(self, shard, AnnouncedLeader { term, node: from });
            }
            NodeMessage::Reattached { shard, term } => {
                self.send_to_shard(shard, ShardMessage::Reattached { node: from, term });
            }
            NodeMessage::Alarms { memory, disk } => self
                .alarms()
                .set_peer_alarms(from, Some(LowResources { memory, disk })),
            NodeMessage::LeadershipRequest { shard } => {
                self.placer_inbox.record_leadership_request(shard, from)
            }
            NodeMessage::MembershipQuery { shard, last_log } => {
                if placer::has_removed(self, shard, from) {
                    self.send_to_node(from, NodeMessage::ReplicaRemoved { shard, last_log });
                }
            }
            NodeMessage::ReplicaRemoved { shard, last_log } => {
                self.placer_inbox.record_removal(shard, last_log)
            }
            NodeMessage::Usage(usage) => self.access.usage.set_peer_usage(from, Some(usage)),
        }
    }

    /// Sends a message to a local or remote worker. Fails immediately if the worker's node is not
    /// linked.
    pub(crate) fn send_to_worker(
        &self,
        address: WorkerAddress,
        message: ToQueueLeader,
    ) -> Result<(), Unreachable> {
        if address.node == self.id {
            return self.send_to_local_worker(address.worker, WorkerMessage::Session(message));
        }
        let frame = encode_to_worker(address.worker, &message, self.level()).map_err(|error| {
            tracing::error!(%error, "failed to encode a message to a queue leader");
            Unreachable
        })?;
        self.transport
            .get()
            .ok_or(Unreachable)?
            .send(address.node, TrafficClass::Publish, frame)
            .map_err(|_| Unreachable)
    }

    pub(crate) fn send_to_local_worker(
        &self,
        worker: u8,
        message: WorkerMessage,
    ) -> Result<(), Unreachable> {
        self.workers
            .get(usize::from(worker))
            .ok_or(Unreachable)?
            .send(message)
            .map_err(|_| Unreachable)
    }

    /// Sends a worker's events to a local or remote session. Events for an ended session are
    /// dropped; the worker learns of the end from the session or from its node.
    pub(crate) fn send_to_session(&self, session: SessionId, events: Vec<ToSession>) {
        if session.node == self.id {
            if session.incarnation == self.incarnation() {
                self.send_to_local_session(session.number, events);
            }
            return;
        }
        match encode_to_session(session, events, self.level()) {
            Ok(frame) => {
                if let Some(transport) = self.transport.get() {
                    let _ = transport.send(session.node, TrafficClass::Delivery, frame);
                }
            }
            Err(error) => {
                tracing::error!(%error, %session, "failed to encode events for a session")
            }
        }
    }

    pub(super) fn send_to_local_session(&self, session: u64, events: Vec<ToSession>) {
        if let Some(inbox) = self.sessions.read().get(&session) {
            for event in events {
                // The receiver is dropped when the session ends.
                let _ = inbox.send(InboxMessage::Queue(event));
            }
        }
    }

    /// Handles an admin request that this node addressed to itself.
    // Boxed, because otherwise every calling crate would compile all the handlers again.
    pub(crate) fn handle_local_admin_request(
        self: &Arc<Self>,
        request: serde_json::Value,
    ) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(observe::execute_request(self, request))
    }

    pub(crate) fn broadcast_to_sessions(&self, message: impl Fn() -> InboxMessage) {
        for inbox in self.sessions.read().values() {
            let _ = inbox.send(message());
        }
    }

    /// Sends a message to every local worker.
    pub(crate) fn broadcast_to_workers(&self, mut message: impl FnMut() -> WorkerMessage) {
        for worker in &self.workers {
            let _ = worker.send(message());
        }
    }
}
