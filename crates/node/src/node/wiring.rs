//! Callbacks from the metadata group and the transport into the node. They turn routing table
//! events, link changes and incoming frames into messages for workers and sessions.

use super::{Node, missed_losses};
use crate::admin::observe;
use crate::admin::queues::counts;
use crate::alarms::LowResources;
use crate::auth::audit;
use crate::cluster::Loopback;
use crate::cluster::batch_group::BatchGroup;
use crate::cluster::directory::leaders::{self, AnnouncedLeader};
use crate::cluster::inbox::{InboxMessage, ResubscribeGuard};
use crate::cluster::messaging::LocalWorkers;
use crate::cluster::wire::{NodeMessage, PeerMessage, decode_from_peer, decode_to_session};
use crate::connection::registry::Registry;
use crate::events::Report;
use crate::placement::placer;
use crate::publish::replies;
use crate::stats::churn::ChurnEvent;
use crate::stats::connection_filter::ConnectionFilter;
use crate::stats::losses::Loss;
use crate::worker::{QueueChange, ShardMessage, WorkerMessage};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{MetadataHooks, RollbackStatus};
use warren_model::command::QueueLocation;
use warren_model::{FeatureLevel, NodeId, QueueId, SessionId};
use warren_routing::{NodeRecord, RecordChange, Table, TableEvent};
use warren_transport::{
    AdmitError, Frame, Handler, Hello, LinkId, MemberClaim, PeerAddress, ReplyTo, ServiceState,
    TrafficClass,
};

/// The time after its start within which a node that reaches its cluster has a current table.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

/// Implements the callbacks of the metadata group and the transport. The reference is weak because
/// the node owns both.
pub(super) struct NodeCallbacks(pub(super) Weak<Node>);

impl MetadataHooks for NodeCallbacks {
    fn applied(&self, _: u64, events: &[TableEvent]) {
        let Some(node) = self.0.upgrade() else { return };
        // During startup there are no workers or sessions to notify yet.
        if node.cluster.metadata.get().is_none() {
            return;
        }
        node.follow_event_bindings();
        node.report_losses(events);
        let created = node.metadata().table().read().bindings_created();
        node.counters
            .routing
            .ages
            .lock()
            .follow_bindings(created, tokio::time::Instant::now());
        let mut deleted: Vec<QueueId> = Vec::new();
        let mut lost: Vec<QueueId> = Vec::new();
        let (mut members_changed, mut settings_changed) = (false, false);
        let (mut created, mut led) = (0, BTreeMap::<u8, Vec<QueueId>>::new());
        for event in events {
            match event {
                TableEvent::QueueDeleted { id, .. } => deleted.push(*id),
                TableEvent::QueueLost { id, .. } => lost.push(*id),
                TableEvent::QueueTakenOver {
                    id,
                    name,
                    node: from,
                    owner,
                } => {
                    if *from == node.id() {
                        node.close_users_of_taken_queue(*id, name, *owner);
                    }
                }
                TableEvent::ExchangeDeleted { vhost, name } => {
                    node.counters.traffic.remove(vhost, name)
                }
                TableEvent::UserDeleted { name } => {
                    let mut filter = ConnectionFilter::of_user(name);
                    filter.is_external_user = Some(false);
                    node.revoke(&filter, || InboxMessage::UserDeleted(name.clone()));
                }
                TableEvent::VhostDeleted { name } => {
                    node.counters.vhost_outcomes.remove(name);
                    let filter = ConnectionFilter::of_vhost(name);
                    node.revoke(&filter, || InboxMessage::VhostDeleted(name.clone()));
                    node.follow_limits();
                }
                TableEvent::HistoryDeleted { id } => {
                    node.publish.histories.forget_idle();
                    node.announce_removal(QueueChange::Deleted, &[*id]);
                }
                TableEvent::ReplayNeeded => node.publish.histories.replay_needed.notify_one(),
                TableEvent::MembersChanged { .. } => members_changed = true,
                TableEvent::LimitsChanged => node.follow_limits(),
                TableEvent::ShardMoved { .. } | TableEvent::ShardsPlaced => {
                    node.follow_recoveries();
                    node.placement.inbox.wake()
                }
                TableEvent::QueueCreated { id, place } => {
                    created += 1;
                    let queue_leader = match *place {
                        QueueLocation::Shard(shard) => {
                            node.cluster.leaders().get(shard).map(|leader| leader.node)
                        }
                        QueueLocation::Node(node_id, _) => Some(node_id),
                    };
                    if queue_leader == Some(node.id()) {
                        let worker = node.workers.index_at(*id, *place);
                        led.entry(worker).or_default().push(*id);
                    }
                }
                TableEvent::LinksChanged => node.admin.links.wake(),
                TableEvent::MqttClientChanged { session } => {
                    node.messenger
                        .notify_local_session(*session, InboxMessage::ClientIdChanged);
                    node.publish.wills.record(*session);
                }
                TableEvent::ConsumerGroupChanged { active } => node
                    .messenger
                    .notify_local_session(*active, InboxMessage::ConsumerGroupChanged),
                TableEvent::QueueSettingsChanged => settings_changed = true,
                // Sessions revalidate cached permissions on each use. As in RabbitMQ, existing
                // consumers continue after their permission is revoked.
                TableEvent::UserChanged { .. } | TableEvent::ExchangeLost { .. } => {}
            }
        }
        for (worker, ids) in led {
            let message = WorkerMessage::QueuesChanged(QueueChange::Created, ids.into());
            // Workers live as long as the node.
            let _ = node.workers.send(worker, message);
        }
        if created + deleted.len() > 0 && node.cluster.metadata().leader() == Some(node.id()) {
            node.counters
                .churn
                .count(ChurnEvent::QueueCreated, created as u64);
            let gone = deleted.len() as u64;
            node.counters.churn.count(ChurnEvent::QueueDeleted, gone);
        }
        if !deleted.is_empty() {
            node.streams().queues_deleted(&deleted);
            node.messenger.queues_deleted(&deleted);
            lost.sort_unstable();
            deleted.retain(|id| lost.binary_search(id).is_err());
            node.announce_removal(QueueChange::Lost, &lost);
            node.announce_removal(QueueChange::Deleted, &deleted);
        }
        if settings_changed {
            node.workers.broadcast(|| WorkerMessage::Reconcile);
        }
        if members_changed {
            node.publish.wills.record_all();
            node.on_members_changed();
        }
    }

    fn report_changes(&self, sequence: u64, changes: &[RecordChange]) {
        let Some(node) = self.0.upgrade() else { return };
        if let Some(metadata) = node.cluster.metadata.get()
            && node.follow_event_bindings()
        {
            let report = Report::Changes(changes.to_vec(), metadata.author(sequence));
            node.cluster.events.report(report);
        }
    }

    fn now_ms(&self) -> u64 {
        self.0.upgrade().map_or(0, |node| node.now_ms())
    }

    fn table_confirmed(&self) {
        if let Some(node) = self.0.upgrade() {
            node.workers.broadcast(|| WorkerMessage::Reconcile);
        }
    }

    fn replacing(&self, next: &Table) {
        let Some(node) = self.0.upgrade() else { return };
        if let Some(metadata) = node.cluster.metadata.get() {
            let events = missed_losses::events(&metadata.table().read(), next, node.id());
            self.applied(next.index(), &events);
            node.counters
                .routing
                .restart(next, tokio::time::Instant::now());
        }
    }

    fn replaced(&self, _: u64) {
        let Some(node) = self.0.upgrade() else { return };
        if node.cluster.metadata.get().is_some() {
            {
                let table = node.cluster.metadata().table().read();
                let exists = |vhost: &str, name: &str| table.exchange(vhost, name).is_some();
                node.counters.traffic.retain(exists);
                Registry::abort_after_grace(&node.registry.scan(|info| {
                    let is_deleted = !info.is_external_user && table.user(&info.user).is_none();
                    is_deleted || !table.vhost_exists(&info.vhost)
                }));
            }
            node.follow_event_bindings();
            node.follow_recoveries();
            node.follow_limits();
            node.streams().table_replaced();
            node.publish.wills.record_all();
            node.publish.histories.replay_needed.notify_one();
            node.admin.links.wake();
            node.messenger
                .broadcast_to_sessions(|| InboxMessage::TableReplaced);
            node.workers.broadcast(|| WorkerMessage::Reconcile);
            node.on_members_changed();
        }
    }
}

/// Why this node refuses links with all peers.
#[derive(Debug, thiserror::Error)]
enum LinkRefusal {
    #[error("node {0:?} is fenced; its log has the reason")]
    Fenced(String),
    #[error("the node is stopping")]
    Stopping,
}

impl Handler for NodeCallbacks {
    fn admit(&self, peer: &Hello) -> Result<(), AdmitError> {
        let node = self.0.upgrade().ok_or(LinkRefusal::Stopping)?;
        if node.fence_reason().is_some() {
            return Err(LinkRefusal::Fenced(node.name().to_owned()).into());
        }
        let metadata = node.cluster.metadata.get().ok_or(LinkRefusal::Stopping)?;
        Ok(metadata.admit(peer)?)
    }

    fn statement(&self, peer: &Hello) -> Vec<u8> {
        let statement = self.0.upgrade().map(|node| node.statement_for(peer));
        // The peer refuses a missing statement.
        serde_json::to_vec(&statement).unwrap_or_default()
    }

    fn verify(&self, peer: &Hello, statement: &[u8]) -> Result<(), AdmitError> {
        let node = self.0.upgrade().ok_or(LinkRefusal::Stopping)?;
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

    fn link_up(&self, peer: &Hello, _: LinkId) {
        if let Some(node) = self.0.upgrade() {
            node.cluster.local.name_in_log(peer.node, &peer.name);
            node.cluster.metadata().on_link_up(peer);
            node.shards.on_link_up(peer.node);
            node.cluster.linked_peers.write().insert(peer.node);
            let sends_reports = node.cluster.level() >= FeatureLevel::NODE_CONDITIONS;
            node.cluster
                .queue_hosts
                .link_up(peer.node, peer.incarnation, sends_reports);
            node.messenger.resend_retained(peer);
            // The peer may already know of a feature level that this node has yet to apply.
            if peer.level.min(node.config().max_feature_level) >= FeatureLevel::GRACE_PERIODS {
                let guard = Arc::new(ResubscribeGuard {
                    cluster: Arc::downgrade(&node.cluster),
                    peer: peer.node,
                });
                node.messenger
                    .broadcast_to_sessions(|| InboxMessage::NodeLinked(guard.clone()));
            }
            if peer.level.min(node.config().max_feature_level) >= FeatureLevel::REPLY_COUNTS {
                replies::send_counts(&node.publish, peer.node);
            }
            // Resend state that may have been lost with an earlier link. Announcing the shards led
            // here also makes the peer's sessions resend their pending work.
            for (shard, term) in node.cluster.leaders().led_by(node.id()) {
                node.cluster
                    .send_to_node(peer.node, NodeMessage::LeaderElected { shard, term });
            }
            node.cluster.clock.compare_if_unsettled();
            node.alarms.send_alarms_to(peer.node);
            node.access.send_usage_to(peer.node);
            node.health.send_condition_to(peer.node);
            if node.events().is_wanted() {
                node.events().report(Report::LinkUp(peer.node));
            }
            node.placement.inbox.wake();
        }
    }

    fn link_down(&self, peer: &Hello, _: LinkId) {
        let Some(node) = self.0.upgrade() else { return };
        node.cluster.metadata().on_link_down(peer);
        // The peer can no longer report a change of its own that commits late.
        node.metadata().table().note_pending_change();
        node.cluster.linked_peers.write().remove(&peer.node);
        node.cluster.queue_hosts.link_down(peer.node);
        node.alarms.set_peer_alarms(peer.node, None);
        node.alarms.set_stream_space(peer.node, false);
        node.alarms.set_exhausted(peer.node, false);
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
    /// Notifies all workers that these queues have left the routing table.
    fn announce_removal(&self, change: QueueChange, ids: &[QueueId]) {
        if !ids.is_empty() {
            let ids = Arc::<[QueueId]>::from(ids);
            self.workers
                .broadcast(|| WorkerMessage::QueuesChanged(change, ids.clone()));
        }
    }

    /// Logs the queues and exchanges that the routing table has lost, and keeps them for `doctor`.
    fn report_losses(&self, events: &[TableEvent]) {
        let mut losses = events.iter().filter_map(Loss::of_event).peekable();
        // A new node applies the cluster's whole past before it becomes a member.
        if losses.peek().is_some() && self.metadata().table().read().node(self.id()).is_some() {
            let now = Instant::now();
            losses.for_each(|loss| self.counters.losses.record(loss, now));
        }
    }

    /// Wakes the tasks that enforce the limits of virtual hosts and users.
    pub(super) fn follow_limits(&self) {
        self.access.usage.notify_changed();
        self.admin.vhost_bytes.notify_limits_changed();
    }

    /// Returns whether anything is bound to the event exchange, and tells the sessions if that has
    /// changed.
    pub(super) fn follow_event_bindings(&self) -> bool {
        let is_wanted = self.metadata().table().read().has_event_bindings();
        if self.events().set_wanted(is_wanted) {
            self.messenger
                .broadcast_to_sessions(|| InboxMessage::EventBindingsChanged);
        }
        is_wanted
    }

    /// Sends the notice of a deletion to the matching connections, and to the sessions that are not
    /// registered yet.
    fn revoke(&self, filter: &ConnectionFilter, notice: impl Fn() -> InboxMessage) {
        for (number, inbox) in &*self.messenger.sessions.read() {
            if self
                .registry
                .get(*number)
                .is_none_or(|entry| filter.matches(&entry.info))
            {
                // The session may have just ended.
                let _ = inbox.send(notice());
            }
        }
        Registry::abort_after_grace(&self.registry.select(filter, 0, usize::MAX));
    }

    /// Closes the connections of a queue's owner and consumers. A cancel would not make them declare
    /// and bind the queue again, and the owner may have no consumer.
    fn close_users_of_taken_queue(&self, queue: QueueId, name: &str, owner: Option<SessionId>) {
        tracing::warn!(
            queue = name,
            "a client declared this node's queue on another node while this one was unresponsive; closing the connections that used it"
        );
        let reason = "a queue of this connection was declared on another node while this node was unresponsive";
        let consumers = ConnectionFilter::using(&[queue]);
        for connection in self.registry.select(&consumers, 0, usize::MAX) {
            connection.close(reason);
        }
        if let Some(owner) = owner {
            self.messenger
                .notify_local_session(owner, InboxMessage::Close(reason.into()));
        }
    }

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
            NodeMessage::Alarms { memory, disk } => self.alarms.set_peer_alarms(
                from,
                Some(LowResources {
                    memory,
                    disk,
                    is_buffer_alarm: false,
                }),
            ),
            NodeMessage::BufferAlarm => self.alarms.set_peer_alarms(
                from,
                Some(LowResources {
                    memory: true,
                    disk: false,
                    is_buffer_alarm: true,
                }),
            ),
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
            NodeMessage::StreamSpace { is_short } => {
                self.alarms.set_stream_space(from, is_short);
            }
            NodeMessage::PendingChange => self.metadata().table().note_pending_change(),
            NodeMessage::ReplyCounts(sent) => replies::compare_counts(&self.publish, from, &sent),
            NodeMessage::RepliesLost(slots) => {
                let slots = BTreeSet::from_iter(slots).into_iter().map(usize::from);
                replies::cancel_callers(&self.publish, from, &Vec::from_iter(slots));
            }
            NodeMessage::DiskRoom(room) => self.alarms.set_room(from, *room),
            NodeMessage::DiskExhausted { is_exhausted } => {
                self.alarms.set_exhausted(from, is_exhausted)
            }
            NodeMessage::Condition(condition) => {
                self.health.set_peer_condition(from, Some(*condition))
            }
            NodeMessage::LossyLinks(peers) => self.health.set_lossy_links(from, peers),
            NodeMessage::Usage(usage) => self.access.usage.set_peer_usage(from, Some(usage)),
            NodeMessage::Presence(updates) => self.events().report(Report::FromPeer(from, updates)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::proposals::COMMAND_TIMEOUT;
    use crate::testing::{TestClient, start};
    use warren_client::request;
    use warren_model::Command;
    use warren_protocol::QueueDeclare;
    use warren_queue::discard::DiscardReason;
    use warren_routing::ApplyOutput;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn snapshot_without_temporary_queue_closes_its_users_and_counts_its_messages() {
        let node = start().await;
        let mut users = Vec::new();
        for (name, exclusive, auto_delete) in
            [("a", true, false), ("b", false, true), ("c", true, false)]
        {
            let mut client = TestClient::open(&node).await;
            let declare = QueueDeclare {
                exclusive,
                auto_delete,
                ..request::declare_queue(name, false)
            };
            client.send(1, declare).await;
            client.wait_for("queue.declare-ok").await;
            client.publish(name, 2).await;
            assert!(client.get(name).await);
            if auto_delete {
                client.consume(name).await;
                client.delivered(1).await;
            }
            users.push(client);
        }
        let mut next = node.metadata().table().read().clone();
        let deletions = ["a", "b"].map(|name| Command::DeleteQueue {
            vhost: "/".into(),
            name: name.into(),
            only: None,
            session: next.queue("/", "a").unwrap().exclusive.unwrap(),
        });
        next.apply(next.index() + 1, &deletions, &mut ApplyOutput::default());
        let watched = node.counters.clone();
        NodeCallbacks(Arc::downgrade(&node)).replacing(&next);

        assert!(users.pop().unwrap().get("c").await);
        for mut user in users {
            user.wait_for("connection.close").await;
        }
        let until = Instant::now() + COMMAND_TIMEOUT;
        while watched.discarded()[DiscardReason::NodeLost] != 2 {
            assert!(Instant::now() < until, "{:?}", watched.discarded());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn snapshot_without_user_or_vhost_closes_connection() {
        let deletions = [
            Command::DeleteUser {
                name: "guest".into(),
            },
            Command::DeleteVhost { name: "/".into() },
        ];
        for deletion in deletions {
            let node = start().await;
            let wiring = NodeCallbacks(Arc::downgrade(&node));
            let mut client = TestClient::open(&node).await;
            wiring.replaced(0);
            client.declare("q").await;
            // A snapshot produces no events, so hide the deletion event from the session.
            let sessions = std::mem::take(&mut *node.messenger.sessions.write());
            let deleted = node
                .cluster
                .metadata()
                .propose(deletion, COMMAND_TIMEOUT)
                .await;
            deleted.unwrap();
            *node.messenger.sessions.write() = sessions;
            wiring.replaced(0);
            let closed = client.next_event().await.unwrap().unwrap_err();
            assert_eq!((closed.name(), closed.code), ("connection.close", 320));
        }
    }
}
