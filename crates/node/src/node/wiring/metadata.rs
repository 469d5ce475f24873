//! Turns the routing table's events and snapshots into messages for workers and sessions.

use super::NodeCallbacks;
use crate::node::{Node, missed_losses};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use warren_consensus::MetadataHooks;
use warren_model::command::QueueLocation;
use warren_model::{QueueId, SessionId};
use warren_node_clients::registry::{ConnectionInfo, Registry};
use warren_node_core::auth::AccessControl;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::events::Report;
use warren_node_core::stats::churn::ChurnEvent;
use warren_node_core::stats::connection_filter::ConnectionFilter;
use warren_node_core::stats::losses::Loss;
use warren_node_shards::worker::{QueueChange, WorkerMessage};
use warren_routing::{RecordChange, Table, TableEvent};

impl MetadataHooks for NodeCallbacks {
    fn applied(&self, _: u64, events: &[TableEvent]) {
        let Some(node) = self.0.upgrade() else { return };
        // During startup there are no workers or sessions to notify yet.
        if node.cluster.metadata.get().is_none() {
            return;
        }
        node.follow_event_bindings();
        node.report_losses(events);
        node.alarms.follow_vhosts(&node.metadata().table().read());
        let created = node.metadata().table().read().bindings_created();
        node.counters
            .routing
            .ages
            .lock()
            .follow_bindings(created, tokio::time::Instant::now());
        let mut deleted: Vec<QueueId> = Vec::new();
        let mut lost: Vec<QueueId> = Vec::new();
        let (mut members_changed, mut is_level_raised) = (false, false);
        let (mut created, mut led) = (0, BTreeMap::<u8, Vec<QueueId>>::new());
        let mut reconfigured = BTreeMap::<u8, Vec<QueueId>>::new();
        let mut changed_users = BTreeSet::new();
        let (reviews, mut has_lost_declarers) = (&node.access.binding_reviews, false);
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
                    has_lost_declarers = true;
                    node.access.tickets.end_all_of(name);
                    let mut filter = ConnectionFilter::of_user(name);
                    filter.is_external_user = Some(false);
                    node.revoke(&filter, || InboxMessage::UserDeleted(name.clone()));
                }
                TableEvent::VhostDeleted { name } => {
                    has_lost_declarers = true;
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
                TableEvent::QueueSettingsChanged { queues } => {
                    // A worker can lead a shard before this node has announced that.
                    for &(id, place) in queues {
                        if !matches!(place, QueueLocation::Node(home, _) if home != node.id()) {
                            let worker = node.workers.index_at(id, place);
                            reconfigured.entry(worker).or_default().push(id);
                        }
                    }
                }
                TableEvent::LevelRaised => is_level_raised = true,
                TableEvent::UserChanged { name } => {
                    if changed_users.insert(name.as_str()) {
                        reviews.watch_user(&node.metadata().table().read(), name);
                    }
                }
                TableEvent::BindingDeclared { user, vhost } => reviews.watch(user, vhost),
                TableEvent::ExchangeLost { .. } => {}
            }
        }
        reviews.notify_changed();
        if has_lost_declarers {
            reviews.forget_unused(&node.metadata().table().read());
        }
        if !changed_users.is_empty() {
            node.access.end_outdated_tickets();
            let is_changed = |info: &ConnectionInfo| changed_users.contains(info.user.as_str());
            node.notify_sessions(is_changed, || InboxMessage::PermissionsChanged);
        }
        for (change, lists) in [
            (QueueChange::Created, led),
            (QueueChange::Reconfigured, reconfigured),
        ] {
            for (worker, ids) in lists {
                let message = WorkerMessage::QueuesChanged(change, ids.into());
                // Workers live as long as the node.
                let _ = node.workers.send(worker, message);
            }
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
        if is_level_raised {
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
                node.access.binding_reviews.review_all(&table);
                Registry::abort_after_grace(&node.registry.scan(|info| {
                    let is_deleted = !info.is_external_user && table.user(&info.user).is_none();
                    is_deleted || !table.vhost_exists(&info.vhost)
                }));
            }
            node.access.end_outdated_tickets();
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

/// When a forbidden binding gains a route, has its user's sessions review their consumers, and records
/// the queues behind it.
pub(in crate::node) async fn follow_forbidden_routes(node: Weak<Node>, access: Arc<AccessControl>) {
    if let Some(node) = node.upgrade() {
        access
            .binding_reviews
            .review_all(&node.metadata().table().read());
    }
    // A proposal that waits for its commit must delay no cancel.
    let review = async {
        loop {
            let users = access.next_barred_users().await;
            let Some(node) = node.upgrade() else { return };
            if !users.is_empty() {
                let is_barred = |info: &ConnectionInfo| users.contains(info.user.as_str());
                node.notify_sessions(is_barred, || InboxMessage::PermissionsChanged);
            }
        }
    };
    tokio::select! {
        biased;
        () = review => {}
        never = access.record_exposures() => never,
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
    pub(in crate::node) fn follow_limits(&self) {
        self.access.usage.notify_changed();
        self.publish.quotas.notify_limits_changed();
        self.alarms.recount.notify_one();
    }

    /// Returns whether anything is bound to the event exchange, and tells the sessions if that has
    /// changed.
    pub(in crate::node) fn follow_event_bindings(&self) -> bool {
        let is_wanted = self.metadata().table().read().has_event_bindings();
        if self.events().set_wanted(is_wanted) {
            self.messenger
                .broadcast_to_sessions(|| InboxMessage::EventBindingsChanged);
        }
        is_wanted
    }

    /// Sends the notice of a deletion to the matching connections, and aborts those that do not end.
    fn revoke(&self, filter: &ConnectionFilter, notice: impl Fn() -> InboxMessage) {
        self.notify_sessions(|info| info.matches(filter), notice);
        Registry::abort_after_grace(&self.registry.select(filter, 0, usize::MAX));
    }

    /// Sends a notice to the matching connections, and to the sessions that are not registered yet.
    fn notify_sessions(
        &self,
        matches: impl Fn(&ConnectionInfo) -> bool,
        notice: impl Fn() -> InboxMessage,
    ) {
        for (number, inbox) in &*self.messenger.sessions.read() {
            if self
                .registry
                .get(*number)
                .is_none_or(|entry| matches(&entry.info))
            {
                // The session may have just ended.
                let _ = inbox.send(notice());
            }
        }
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TestClient, start};
    use std::time::Duration;
    use warren_amqp091::QueueDeclare;
    use warren_amqp091_client::request;
    use warren_model::Command;
    use warren_node_core::proposals::COMMAND_TIMEOUT;
    use warren_queue::discard::DiscardReason;
    use warren_routing::ApplyOutput;

    // One thread, because a node applies no entry while it installs a snapshot. On a second thread,
    // a closed user's deletion of its queue could overtake the loss.
    #[tokio::test]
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
