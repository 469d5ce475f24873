//! The steps that a protocol's adapter runs in each iteration, and at the start and the end of its
//! connection.

use super::SessionHost;
use crate::driver::socket::ClientSocket;
use tokio::time::Instant;
use warren_amqp091::{Table, Value};
use warren_node_core::auth::tickets::Ticket;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::wire::ToSession;
use warren_node_core::publish::Publisher;
use warren_session_host::{Consuming as _, QueueSession};

impl SessionHost {
    /// Applies the client properties of a link.
    pub(crate) fn recognize_link(&mut self, properties: &[u8]) {
        let properties = Table::parse(properties).unwrap_or_default();
        let text = |key: &str| match properties.get(key) {
            Some(Value::LongStr(text)) => str::from_utf8(text).ok(),
            _ => None,
        };
        self.credit_awaits_acks = text("product") == Some(warren_links::PRODUCT);
        if let Some(ticket) = text(warren_links::DRAIN_TICKET).and_then(Ticket::parse) {
            let (access, drained) = (self.handles.access.clone(), self.drained_node.clone());
            self.identity.spawn_for_inbox(async move {
                if let Some(node) = access.redeem_drain_ticket(&ticket).await {
                    drained.get_or_init(|| node);
                }
                InboxMessage::AlarmsChanged
            });
        }
    }

    /// Starts the logs and events of a connection that has completed its handshake.
    pub(crate) fn opened(&mut self, session: &impl QueueSession) {
        self.start_logging(session);
        let owner = self.handles.alarms.memory.owner(self.identity.vhost());
        self.publisher.assign_memory(&owner);
        if let Some(entry) = self.handles.registry.get(self.id.number) {
            self.publisher.firehose.connection = entry.info.name.clone();
            self.publisher.client_name = entry.info.client_name();
        }
        self.events.enable();
        self.follow_event_bindings(session, true);
    }

    /// Refreshes the cached time, lease and permissions. `is_reading` is whether the client keeps
    /// up with its output.
    pub(crate) fn begin_iteration(
        &mut self,
        session: &impl QueueSession,
        now: Instant,
        is_reading: bool,
    ) {
        self.review_awaited_event();
        self.now_ms = self.handles.cluster.local.started.elapsed().as_millis() as u64;
        self.lease.refresh(&self.identity);
        if self.identity.expire_answers(now) {
            self.publisher.forget_routes();
        }
        self.follow_event_bindings(session, false);
        self.set_reading(is_reading);
        // Small deliveries may fill the output again before the iteration ends.
        self.make_reservations(session, is_reading);
    }

    pub(crate) fn handle_message<S>(
        &mut self,
        session: &mut impl QueueSession,
        message: InboxMessage,
        socket: &mut ClientSocket<S>,
    ) {
        match message {
            InboxMessage::Queue(message) => self.handle_leader_message(session, message, socket),
            InboxMessage::Reply { channel, id, reply } => session.reply(channel, id, reply, self),
            InboxMessage::DirectReply(reply) => self.deliver_reply(session, &reply, socket),
            InboxMessage::ReplyLost(consumer) => self.cancel_caller(session, consumer),
            InboxMessage::Stream(event) => self.handle_stream_event(*event),
            InboxMessage::RetryRequest(id) => self.retry_request(session, id),
            InboxMessage::NodeLinked(guard) => self.node_linked(session, guard.peer),
            InboxMessage::BatchWaiting(number) => self.publisher.let_batch_wait(number),
            InboxMessage::BatchStranded(number) => self.publisher.batch_stranded(number),
            InboxMessage::NodeLost(node) => self.node_lost(session, node),
            InboxMessage::MembersChanged => self.members_changed(session),
            InboxMessage::LeaderAnnounced(guard) => {
                self.leader_announced(session, guard.shard, guard.leader.term)
            }
            InboxMessage::ShardRecovered(shard) => self.shard_recovered(session, shard),
            InboxMessage::QueueDeleted(queue) => self.queue_deleted(session, queue),
            InboxMessage::ProposalsAwaited => self.resume_proposals(session),
            InboxMessage::TableReplaced => self.review_watches(),
            // Every iteration checks the alarms, the lease, the bindings and the client id.
            InboxMessage::AlarmsChanged
            | InboxMessage::RoutingChanged
            | InboxMessage::EventBindingsChanged
            | InboxMessage::ClientIdChanged => {}
            // These consumers belong to no consumer group.
            InboxMessage::ConsumerGroupChanged => {}
            // The driver handles these.
            InboxMessage::LoginChecked(_)
            | InboxMessage::Close(_)
            | InboxMessage::Describe(..)
            | InboxMessage::UserDeleted(_)
            | InboxMessage::PermissionsChanged
            | InboxMessage::VhostDeleted(_) => {}
        }
    }

    fn handle_leader_message<S>(
        &mut self,
        session: &mut impl QueueSession,
        message: ToSession,
        socket: &mut ClientSocket<S>,
    ) {
        match message {
            ToSession::Deliveries(deliveries) => {
                let before = session.out().len();
                self.handle_deliveries(session, &deliveries);
                socket.record_deliveries(session.out().len() - before);
            }
            ToSession::Published {
                shard,
                number,
                refused,
            } => self.publisher.handle_outcome(shard, number, &refused),
            ToSession::Held { shard, number } => {
                self.publisher.extend_deadlines(shard, number);
                self.extend_held_back(shard);
            }
            ToSession::Response { id, response } => self.handle_response(session, id, response),
            ToSession::RequestPermits { consumer } => session.request_permits(consumer, self),
            ToSession::Offer { consumer, count } => {
                let accepted = match socket.client_is_reading(session.out()) {
                    true => session.accept_offer(consumer, count),
                    false => 0,
                };
                self.grant(consumer, accepted);
            }
            ToSession::ReturnPermits { consumer, unused } => {
                session.return_permits(consumer, unused, self)
            }
            ToSession::Reserve { consumer, bytes } => {
                let is_reading = socket.client_is_reading(session.out());
                self.handle_reserve(session, consumer, bytes, is_reading)
            }
            ToSession::Cancelled { consumer } => self.handle_cancelled(session, consumer),
            ToSession::Link(notice) => self.handle_link_notice(session, *notice),
            ToSession::Activity { consumer, active } => self.set_single_active(consumer, active),
            ToSession::TimedOut {
                consumer,
                positions,
                timeout_ms,
            } => self.handle_ack_timeout(session, consumer, &positions, timeout_ms),
        }
    }

    /// Sends the work that the input has caused, enforces timeouts, and passes new outcomes to the
    /// session. `is_timer` is whether a deadline has passed.
    pub(crate) fn advance(&mut self, session: &mut impl QueueSession, is_timer: bool) {
        self.flush();
        if is_timer {
            self.refuse_overdue(session);
            self.log_stuck_consumers(session);
        }
        if let Some(reason) = self.expire_publishes(session) {
            self.force_close(session, &reason);
        } else if is_timer {
            // Batches that timed out no longer prevent a consumer's cancellation.
            self.cancel_unavailable_consumers(session);
        }
        self.dispatch_outcomes(session);
        self.send_changed_grants();
    }

    /// Returns the earliest deadline of any pending publish, request or check of the consumers.
    pub(crate) fn next_deadline(&self, session: &impl QueueSession) -> Option<Instant> {
        // An overdue settlement no longer ends the connection, so its deadline would stay due.
        if self.has_sent_closing_fence() {
            return None;
        }
        let deadlines = [
            self.publisher.next_deadline(),
            self.request_deadline(),
            (!self.changed_links.is_empty()).then(Instant::now),
            self.consumer_check_deadline(session),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Releases the session's resources after the connection has ended.
    pub(crate) fn disconnect(&mut self) {
        self.end_wait();
        self.send_last_batches();
        self.send_held_back_purges();
        self.handles.alarms.end_turn(self.id);
        self.identity.release_usage();
        self.events.end();
        self.leave_queues();
        if let Some(end) = self.take_end_command() {
            self.handles
                .clone()
                .delete_exclusive(self.id, end, self.proposals.clone());
        }
    }

    /// Returns the publisher if it must outlive [`Self::disconnect`].
    pub(crate) fn into_unfinished_publisher(self) -> Option<Publisher> {
        Some(self.publisher).filter(Publisher::has_uncommitted_settlements)
    }
}
