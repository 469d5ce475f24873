//! Admits peers, and turns link changes and incoming frames into messages for workers and sessions.

use super::NodeCallbacks;
use crate::admin::observe;
use crate::admin::queues::counts;
use crate::node::Node;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use warren_consensus::RollbackStatus;
use warren_model::NodeId;
use warren_node_core::audit;
use warren_node_core::cluster::Loopback;
use warren_node_core::cluster::batch_group::BatchGroup;
use warren_node_core::cluster::directory::leaders::{self, AnnouncedLeader};
use warren_node_core::cluster::inbox::{InboxMessage, ResubscribeGuard};
use warren_node_core::cluster::messaging::LocalWorkers;
use warren_node_core::cluster::wire::{
    NodeMessage, PeerMessage, decode_from_peer, decode_to_session,
};
use warren_node_core::events::Report;
use warren_node_core::publish::replies;
use warren_node_shards::placement::placer;
use warren_node_shards::worker::{ShardMessage, WorkerMessage};
use warren_routing::NodeRecord;
use warren_transport::{
    AdmitError, Frame, Handler, Hello, MemberClaim, PeerAddress, PeerConnectionId, ReplyTo,
    ServiceState, TrafficClass,
};

/// The time after its start within which a node that reaches its cluster has a current table.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

/// Why this node refuses links with all peers.
#[derive(Debug, thiserror::Error)]
enum PeerRefusal {
    #[error("node {0:?} is fenced; its log has the reason")]
    Fenced(String),
    #[error("the node is stopping")]
    Stopping,
}

impl Handler for NodeCallbacks {
    fn admit(&self, peer: &Hello) -> Result<(), AdmitError> {
        let node = self.0.upgrade().ok_or(PeerRefusal::Stopping)?;
        if node.fence_reason().is_some() {
            return Err(PeerRefusal::Fenced(node.name().to_owned()).into());
        }
        let metadata = node.cluster.metadata.get().ok_or(PeerRefusal::Stopping)?;
        Ok(metadata.admit(peer)?)
    }

    fn statement(&self, peer: &Hello) -> Vec<u8> {
        let statement = self.0.upgrade().map(|node| node.statement_for(peer));
        // The peer refuses a missing statement.
        serde_json::to_vec(&statement).unwrap_or_default()
    }

    fn verify(&self, peer: &Hello, statement: &[u8]) -> Result<(), AdmitError> {
        let node = self.0.upgrade().ok_or(PeerRefusal::Stopping)?;
        node.verify_peer(peer, statement)
    }

    fn moved_from(&self, peer: &Hello) -> Option<String> {
        self.0.upgrade()?.peer_moved_from(peer)
    }

    fn superseded(&self, peer: &str) {
        if let Some(node) = self.0.upgrade() {
            node.on_superseded(peer);
        }
    }

    fn found_copied_cluster(&self, cluster: u128) {
        if let Some(node) = self.0.upgrade() {
            node.on_copied_cluster(cluster);
        }
    }

    fn is_copied_cluster(&self, cluster: u128) -> bool {
        self.0
            .upgrade()
            .is_some_and(|node| node.fence.is_copied_cluster(cluster))
    }

    fn is_busy(&self) -> bool {
        self.0
            .upgrade()
            .is_some_and(|node| node.metadata().table().is_applying())
    }

    fn peer_busy(&self, peer: &Hello) {
        if let Some(node) = self.0.upgrade() {
            node.metadata().on_peer_busy(peer);
        }
    }

    fn service_state(&self) -> ServiceState {
        match self.0.upgrade() {
            Some(node) if node.fence_reason().is_some() => ServiceState::Fenced,
            Some(node) if node.metadata().may_route() => ServiceState::Serving,
            Some(_) | None => ServiceState::Waiting,
        }
    }

    fn missing_members(&self) -> Vec<PeerAddress> {
        // The cluster of a fenced node has no say any more.
        let Some(node) = self
            .0
            .upgrade()
            .filter(|node| node.fence_reason().is_none())
        else {
            return Vec::new();
        };
        // The table of a starting node may still list a member that was removed and is now reused.
        if !node.metadata().may_route() && node.cluster.local.started.elapsed() < CATCH_UP_TIME {
            return Vec::new();
        }
        // So may the table of a copy.
        let status = node.metadata().rollback_status();
        if node.has_moved() || matches!(status, RollbackStatus::RolledBack { .. }) {
            return Vec::new();
        }
        let linked = node.cluster.linked_peers();
        let table = node.metadata().table().read();
        let missing = table
            .nodes()
            .filter(|n| n.id != node.id() && !linked.contains(&n.id));
        let address = |member: &NodeRecord| PeerAddress {
            name: member.name.clone(),
            address: member.address.clone(),
        };
        missing.map(address).collect()
    }

    fn former_address(&self, name: &str) -> Option<String> {
        let node = self
            .0
            .upgrade()
            .filter(|_| self.service_state() == ServiceState::Serving)?;
        let table = node.metadata().table().read();
        table.former_address(name).map(str::to_owned)
    }

    fn claimed(&self, peer: &str, claim: &MemberClaim) {
        if let Some(node) = self.0.upgrade() {
            node.on_claimed(peer, claim);
        }
    }

    fn incoming_refused(&self, who: &str, address: &str, reason: &str) {
        audit::member_refused(who, address, reason);
    }

    fn link_up(&self, peer: &Hello, _: PeerConnectionId) {
        if let Some(node) = self.0.upgrade() {
            node.cluster.local.name_in_log(peer.node, &peer.name);
            node.cluster.metadata().on_link_up(peer);
            node.shards.on_link_up(peer.node);
            node.cluster.linked_peers.write().insert(peer.node);
            node.cluster
                .queue_hosts
                .link_up(peer.node, peer.incarnation);
            node.messenger.resend_retained(peer);
            let guard = Arc::new(ResubscribeGuard {
                cluster: Arc::downgrade(&node.cluster),
                peer: peer.node,
            });
            node.messenger
                .broadcast_to_sessions(|| InboxMessage::NodeLinked(guard.clone()));
            replies::send_counts(&node.publish, peer.node);
            // Resend state that may have been lost with an earlier link. Announcing the shards led
            // here also makes the peer's sessions resend their pending work.
            for (shard, term) in node.cluster.leaders().led_by(node.id()) {
                node.cluster
                    .send_to_node(peer.node, NodeMessage::LeaderElected { shard, term });
            }
            node.cluster.clock.compare_if_unsettled();
            node.alarms.send_report_to(peer.node);
            node.access.send_usage_to(peer.node);
            node.health.send_condition_to(peer.node);
            if node.events().is_wanted() {
                node.events().report(Report::LinkUp(peer.node));
            }
            node.placement.inbox.wake();
        }
    }

    fn link_down(&self, peer: &Hello, _: PeerConnectionId) {
        let Some(node) = self.0.upgrade() else { return };
        node.cluster.metadata().on_link_down(peer);
        // The peer can no longer report a change of its own that commits late.
        node.metadata().table().note_pending_change();
        node.cluster.linked_peers.write().remove(&peer.node);
        node.cluster.queue_hosts.link_down(peer.node);
        node.alarms.remove_peer(peer.node);
        node.access.usage.set_peer_usage(peer.node, None);
        node.health.set_peer_condition(peer.node, None);
        node.messenger.retained.of(peer.node).lock().link_down();
        node.messenger.retained.changed.notify_one();
        // In-flight requests to the peer will get no response, and its sessions' unacked messages
        // must be requeued.
        node.messenger
            .broadcast_to_sessions(|| InboxMessage::NodeLost(peer.node));
        node.workers
            .broadcast(|| WorkerMessage::PeerGone(peer.node, None));
        node.detach_silent_peers(&node.metadata().table().read());
    }

    fn message(&self, from: NodeId, class: TrafficClass, frame: Frame) {
        let Some(node) = self.0.upgrade() else { return };
        let result = match class {
            TrafficClass::Raft | TrafficClass::Control => {
                node.cluster.metadata().on_message(from, class, frame);
                Ok(())
            }
            TrafficClass::Shard | TrafficClass::ShardHeartbeat => {
                node.shards.on_message(from, class, frame);
                Ok(())
            }
            TrafficClass::Publish if replies::is_reply_frame(&frame) => {
                replies::receive(&node.publish, from, &frame)
            }
            TrafficClass::Publish if BatchGroup::is_group_frame(&frame) => {
                BatchGroup::decode(&frame).map(|group| node.messenger.receive_group(group))
            }
            TrafficClass::Publish => decode_from_peer(frame).map(|message| match message {
                PeerMessage::Worker(slot, message) => {
                    let _ = node.workers.send_from_session(&node.cluster, slot, message);
                }
                PeerMessage::Node(message) => node.handle_node_message(from, message),
            }),
            TrafficClass::Delivery => decode_to_session(frame).map(|envelope| {
                // Session numbers continue through this process's incarnations, but not a restart.
                if envelope.incarnation >= node.cluster.local.first_incarnation {
                    node.messenger
                        .release_retained(from, envelope.session, &envelope.events);
                }
                if envelope.incarnation == node.cluster.incarnation() {
                    node.messenger
                        .send_to_local_session(envelope.session, envelope.events);
                }
            }),
        };
        if let Err(error) = result {
            tracing::warn!(%from, ?class, %error, "dropped an invalid message from a peer");
        }
    }

    fn request(&self, from: NodeId, class: TrafficClass, frame: Frame, reply: ReplyTo) {
        let Some(node) = self.0.upgrade() else { return };
        match class {
            TrafficClass::Control | TrafficClass::Delivery if frame.head.is_empty() => {
                observe::handle_request(&node.admin, frame, reply)
            }
            TrafficClass::Raft | TrafficClass::Control => node
                .cluster
                .metadata()
                .on_request(from, class, frame, reply),
            TrafficClass::Shard if node.metadata().is_bulk_request(&frame) => {
                // The reply must not wait behind the replication of this node's shards.
                let reply = reply.with_class(TrafficClass::Control);
                node.metadata().on_request(from, class, frame, reply)
            }
            TrafficClass::Shard | TrafficClass::ShardHeartbeat => {
                node.shards.on_request(from, class, frame, reply)
            }
            TrafficClass::Publish if replies::is_reply_frame(&frame) => {
                replies::handle_lookup(&node.publish, &frame, reply)
            }
            TrafficClass::Publish => {
                tracing::warn!(%from, "unexpected request on the publish stream")
            }
            TrafficClass::Delivery => counts::handle_request(&node.admin, frame, reply),
        }
    }

    fn dial_refused(&self, peer_address: &str, reason: String) {
        tracing::debug!(peer = peer_address, reason, "peer refused the link");
    }
}

impl Loopback for NodeCallbacks {
    fn node_message(&self, message: NodeMessage) {
        if let Some(node) = self.0.upgrade() {
            node.handle_node_message(node.id(), message);
        }
    }

    fn admin_request(&self, request: serde_json::Value) -> BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            let node = self.0.upgrade()?;
            observe::execute_request(&node.admin, request).await
        })
    }
}

impl Node {
    /// Passes a node-level message to the subsystem that it concerns.
    fn handle_node_message(&self, from: NodeId, message: NodeMessage) {
        match message {
            NodeMessage::LeaderElected { shard, term } => {
                leaders::handle_announcement(
                    &self.messenger,
                    shard,
                    AnnouncedLeader { term, node: from },
                );
            }
            NodeMessage::Reattached { shard, term } => {
                self.workers
                    .send_to_shard(shard, ShardMessage::Reattached { node: from, term });
            }
            NodeMessage::Resubscribed => self
                .workers
                .broadcast(|| WorkerMessage::PeerResubscribed(from)),
            report @ (NodeMessage::Alarms { .. }
            | NodeMessage::BufferAlarm
            | NodeMessage::StreamSpace { .. }
            | NodeMessage::DiskRoom(_)
            | NodeMessage::Holders(_)
            | NodeMessage::DiskExhausted { .. }) => self.alarms.handle_report(from, report),
            NodeMessage::LeadershipRequest { shard } => {
                self.placement.inbox.record_leadership_request(shard, from)
            }
            NodeMessage::MembershipQuery { shard, last_log } => {
                if placer::has_removed(&self.placement, shard, from) {
                    self.cluster
                        .send_to_node(from, NodeMessage::ReplicaRemoved { shard, last_log });
                }
            }
            NodeMessage::ReplicaRemoved { shard, last_log } => {
                self.placement.inbox.record_removal(shard, last_log)
            }
            NodeMessage::PendingChange => self.metadata().table().note_pending_change(),
            NodeMessage::ReplyCounts(sent) => replies::compare_counts(&self.publish, from, &sent),
            NodeMessage::RepliesLost(slots) => {
                let slots = BTreeSet::from_iter(slots).into_iter().map(usize::from);
                replies::cancel_callers(&self.publish, from, &Vec::from_iter(slots));
            }
            NodeMessage::Condition(condition) => {
                self.health.set_peer_condition(from, Some(*condition))
            }
            NodeMessage::LossyLinks(peers) => self.health.set_lossy_links(from, peers),
            NodeMessage::PublishUsage(usage) => self.publish.quotas.apply_peer_usage(from, &usage),
            NodeMessage::Usage(usage) => self.access.usage.set_peer_usage(from, Some(usage)),
            NodeMessage::Presence(updates) => self.events().report(Report::FromPeer(from, updates)),
        }
    }
}
