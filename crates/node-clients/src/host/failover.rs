//! Failover of a session's requests and consumers when a queue leader is lost or changes.
//!
//! Requests are resent to the new leader. Consumers of replicated queues are reattached and keep
//! their unacked messages; other consumers lose theirs.

use super::attachment::{ATTACHMENT_SHIFT, Attachment};
use super::{PendingQueueRequest, ResponseAction, Retries, SessionHost};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::messaging::RECOVERED_REASON;
use warren_node_core::cluster::wire::{QueueRequestKind, UnackedAge};
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_routing::QUORUM;
use warren_session_host::{CONNECTION_CHANNEL, CancelCause, QueueSession};

impl SessionHost {
    /// Handles the loss of a node or of its link. Requests in flight to that node will get no
    /// response.
    pub(super) fn node_lost(&mut self, session: &mut impl QueueSession, node: NodeId) {
        self.publisher.node_lost(node);
        for attachment in self.attachments.values_mut() {
            let leader = attachment
                .shard()
                .and_then(|s| self.handles.cluster.leaders().get(s));
            attachment.is_disconnected |= leader.is_some_and(|leader| leader.node == node);
        }
        let in_flight: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, a)| a.to.is_some_and(|to| to.node == node))
            .map(|(id, _)| *id)
            .collect();
        for id in in_flight {
            if let Some(request) = self.pending.remove(&id) {
                self.schedule_retry(id, request);
            }
        }
        self.advance_fences(session, |_, at| at == node);
        // Consumers of replicated queues keep their unacked messages and are reattached when a
        // leader is announced.
        self.detach(session, |a| {
            a.shard().is_none() && a.address.is_some_and(|address| address.node == node)
        });
        self.cancel_unavailable_consumers(session);
    }

    /// Sends the requests that wait for a peer's non-replicated queues, without waiting for their retry.
    pub(super) fn node_linked(&mut self, session: &mut impl QueueSession, peer: NodeId) {
        let waiting = self.pending.iter().filter(|(_, request)| {
            matches!(request.queue.location, QueueLocation::Node(node, _) if node == peer)
        });
        for id in Vec::from_iter(waiting.map(|(id, _)| *id)) {
            self.retry_request(session, id);
        }
    }

    /// Handles a shard leader's announcement, after an election or a reconnect. Resends all work
    /// that has no outcome, and reattaches consumers with their unacked messages.
    pub(super) fn leader_announced(
        &mut self,
        session: &mut impl QueueSession,
        shard: ShardId,
        term: u64,
    ) {
        if !self.publisher.leader_announced(shard, term) {
            return;
        }
        let of_shard = |a: &Attachment| a.shard() == Some(shard);
        let to_resend: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, a)| a.queue.location == QueueLocation::Shard(shard))
            .filter(|(_, a)| !matches!(a.on_response, ResponseAction::Reattached(_)))
            .map(|(id, _)| *id)
            .collect();
        let mut consumers = Vec::new();
        for (consumer, attachment) in self.attachments.iter_mut().filter(|(_, a)| of_shard(a)) {
            attachment.is_disconnected = false;
            consumers.push(*consumer);
        }
        if !consumers.is_empty() {
            let mut unacked =
                self.unacked_of(session, |c| self.attachments.get(&c).is_some_and(of_shard));
            consumers.sort_unstable();
            let pending = self.pending_consumers();
            for consumer in consumers {
                session.return_permits(consumer, u32::MAX, self);
                if pending.contains(&consumer) {
                    continue;
                }
                let own = unacked.remove(&consumer).unwrap_or_default();
                if self.is_cancelled_by_term(consumer, term) {
                    self.cancel_for_failover(session, consumer, own);
                } else {
                    self.reattach_if_in_use(consumer, own);
                }
            }
        }
        // Resend requests that went to an earlier leader or were waiting for one.
        for id in to_resend {
            if let Some(request) = self.pending.remove(&id) {
                self.send_request(id, request);
            }
        }
    }

    /// Closes the connection if it has published to a recovered shard, or consumes from it.
    pub(super) fn shard_recovered(&mut self, session: &mut impl QueueSession, shard: ShardId) {
        let mut attachments = self.attachments.values();
        if self.publisher.has_used(shard) || attachments.any(|a| a.shard() == Some(shard)) {
            // A closing connection may still be there when the shard's next leader is announced.
            self.publisher.abandon_shard(shard);
            self.force_close(session, RECOVERED_REASON);
        }
    }

    /// Returns whether a consumer asked to be cancelled on failover and `term` is later than that
    /// of its first leader.
    fn is_cancelled_by_term(&self, consumer: u32, term: u64) -> bool {
        let ends =
            |a: &Attachment| a.is_consuming && a.cancel_after_term.is_some_and(|last| last < term);
        self.attachments.get(&consumer).is_some_and(ends)
    }

    /// Cancels a consumer. The new leader is informed only of its unacked messages.
    fn cancel_for_failover(
        &mut self,
        session: &mut impl QueueSession,
        consumer: u32,
        unacked: Vec<UnackedAge>,
    ) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.is_consuming = false;
        }
        self.send_reattach(consumer, unacked);
        session.cancel_with_cause(consumer, CancelCause::QueueUnavailable, self);
    }

    /// Returns the consumers whose initial request still awaits a response. This visits all pending
    /// requests, and a failover adds one for each consumer, so call it once for all consumers.
    fn pending_consumers(&self) -> BTreeSet<u32> {
        let consumes =
            |a: &&PendingQueueRequest| matches!(a.kind, QueueRequestKind::Consume { .. });
        let requests = self.pending.values().filter(consumes);
        requests.filter_map(|a| a.kind.consumer()).collect()
    }

    /// Reattaches a consumer of a replicated queue to the shard leader, with its unacked messages.
    pub(super) fn reattach(&mut self, consumer: u32, mut unacked: BTreeMap<u32, Vec<UnackedAge>>) {
        if !self.pending_consumers().contains(&consumer) {
            self.reattach_if_in_use(consumer, unacked.remove(&consumer).unwrap_or_default());
        }
    }

    fn reattach_if_in_use(&mut self, consumer: u32, unacked: Vec<UnackedAge>) {
        let is_in_use = |a: &Attachment| a.is_consuming || !unacked.is_empty();
        if self.attachments.get(&consumer).is_some_and(is_in_use) {
            self.send_reattach(consumer, unacked);
        }
    }

    /// Sends a consumer's current subscription and unacked messages to the shard leader, even if it
    /// has neither.
    pub(super) fn force_reattach(&mut self, session: &impl QueueSession, consumer: u32) {
        let holds = self
            .unacked_of(session, |c| c == consumer)
            .remove(&consumer);
        self.send_reattach(consumer, holds.unwrap_or_default());
    }

    fn send_reattach(&mut self, consumer: u32, ages: Vec<UnackedAge>) {
        let Some(attachment) = self.attachments.get_mut(&consumer) else {
            return;
        };
        self.last_internal_request += 1;
        let earlier =
            std::mem::replace(&mut attachment.reattach_request, self.last_internal_request);
        let kind = QueueRequestKind::Reattach {
            consumer,
            subscription: attachment.is_consuming.then_some(attachment.subscription),
            unacked: ages.iter().map(|age| age.position).collect(),
        };
        let queue = attachment.queue;
        let is_reattach =
            |a: &PendingQueueRequest| matches!(a.kind, QueueRequestKind::Reattach { .. });
        if self.pending.get(&earlier).is_some_and(is_reattach) {
            self.pending.remove(&earlier);
        }
        self.start_request(
            CONNECTION_CHANNEL,
            self.last_internal_request,
            queue,
            kind,
            ResponseAction::Reattached(consumer),
        );
        if !ages.is_empty()
            && let Some(address) = self.handles.cluster.worker_for_queue(queue)
        {
            self.send_supplement(
                address,
                queue.id,
                QueueRequestKind::UnackedAges { consumer, ages },
            );
        }
    }

    /// Handles a leader's notice that some messages claimed in a reattach request do not belong to
    /// the consumer.
    pub(super) fn handle_rejected_claims(
        &self,
        session: &mut impl QueueSession,
        request: u64,
        lost: &[u64],
    ) {
        let mut attachments = self.attachments.iter();
        if let Some((consumer, attachment)) =
            attachments.find(|(_, a)| a.reattach_request == request)
        {
            attachment.report_lost(session, *consumer, lost);
        }
    }

    /// Handles a membership change by reattaching or cancelling consumers whose queue's node is
    /// gone.
    pub(super) fn members_changed(&mut self, session: &mut impl QueueSession) {
        let assignment = self.handles.cluster.current_assignment();
        let is_lost = |a: &Attachment| match a.queue.location {
            QueueLocation::Shard(_) => false,
            QueueLocation::Node(node, incarnation) => {
                a.address.is_some() && assignment.node_if_alive(node, incarnation).is_none()
            }
        };
        self.detach(session, is_lost);
        self.cancel_unavailable_consumers(session);
    }

    /// Cancels the consumers of classic queues that are unavailable until a node returns, as
    /// RabbitMQ does when a queue's node is down. Consumers of quorum queues wait, also as in
    /// RabbitMQ.
    pub(super) fn cancel_unavailable_consumers(&mut self, session: &mut impl QueueSession) {
        if !session.supports_cancel_notify() {
            return;
        }
        let is_unavailable = |a: &Attachment| {
            // A disconnected consumer receives nothing. Keep a no-ack consumer until the shard has
            // committed its settlements, because its client would disconnect once cancelled.
            let has_unsettled = |shard| a.auto_settle && self.publisher.has_in_flight(shard);
            a.is_disconnected
                && a.shard().is_some_and(|s| {
                    self.handles.cluster.is_shard_unavailable(s) && !has_unsettled(s)
                })
        };
        let is_cancellable = |a: &Attachment| {
            let table = self.handles.cluster.metadata().table().read();
            // Cancelling would delete an auto-delete queue along with its messages.
            table
                .queue_by_id(a.queue.id)
                .is_some_and(|q| q.kind != QUORUM && !q.auto_delete)
        };
        let pending = self.pending_consumers();
        let unavailable: BTreeSet<u32> = self
            .attachments
            .iter()
            .filter(|(_, a)| a.is_consuming && is_unavailable(a) && is_cancellable(a))
            .map(|(consumer, _)| *consumer)
            .filter(|consumer| !pending.contains(consumer))
            .collect();
        if unavailable.is_empty() {
            return;
        }
        let mut unacked = self.unacked_of(session, |consumer| unavailable.contains(&consumer));
        for consumer in unavailable {
            session.return_permits(consumer, u32::MAX, self);
            let holds = unacked.remove(&consumer).unwrap_or_default();
            self.cancel_for_failover(session, consumer, holds);
        }
    }

    pub(super) fn detach(
        &mut self,
        session: &mut impl QueueSession,
        lost: impl Fn(&Attachment) -> bool,
    ) {
        let mut consumers: Vec<u32> = self
            .attachments
            .iter()
            .filter(|(_, a)| lost(a))
            .map(|(c, _)| *c)
            .collect();
        consumers.sort_unstable();
        self.mark_link_deliveries_lost(session, &consumers);
        let pending = self.pending_consumers();
        for consumer in consumers {
            // Prefetch permits in flight to the former leader are lost.
            session.return_permits(consumer, u32::MAX, self);
            let Some(attachment) = self.attachments.get_mut(&consumer) else {
                continue;
            };
            attachment.address = None;
            attachment.epoch += 1;
            if !attachment.is_consuming || pending.contains(&consumer) {
                continue;
            }
            let kind = QueueRequestKind::Consume {
                consumer,
                subscription: attachment.subscription,
                tag: attachment.tag.clone(),
            };
            let queue = attachment.queue;
            self.last_internal_request += 1;
            self.schedule_retry(
                self.last_internal_request,
                PendingQueueRequest {
                    to: None,
                    sent: false,
                    retries: Retries::default(),
                    channel: CONNECTION_CHANNEL,
                    queue,
                    kind,
                    deadline: Instant::now() + COMMAND_TIMEOUT,
                    on_response: ResponseAction::Reattached(consumer),
                },
            );
        }
    }

    /// Keeps the links among `consumers` from confirming settlements that no leader will get.
    fn mark_link_deliveries_lost(&self, session: &mut impl QueueSession, consumers: &[u32]) {
        let is_link = |consumer: &u32| self.attachments[consumer].link.is_some();
        let links: BTreeSet<u32> = consumers.iter().copied().filter(is_link).collect();
        if links.is_empty() {
            return;
        }
        for (consumer, unacked) in self.unacked_of(session, |c| links.contains(&c)) {
            let positions = Vec::from_iter(unacked.iter().map(|age| age.position));
            self.attachments[&consumer].report_lost(session, consumer, &positions);
        }
    }

    /// Returns the unacked messages of the consumers selected by `wanted`.
    pub(super) fn unacked_of(
        &self,
        session: &impl QueueSession,
        wanted: impl Fn(u32) -> bool,
    ) -> BTreeMap<u32, Vec<UnackedAge>> {
        let mut unacked: BTreeMap<u32, Vec<UnackedAge>> = BTreeMap::new();
        session.for_each_unacked(|consumer, position, since_ms| {
            if wanted(consumer) {
                unacked.entry(consumer).or_default().push(UnackedAge {
                    position: position % (1 << ATTACHMENT_SHIFT),
                    unacked_ms: self.now_ms - since_ms,
                });
            }
        });
        unacked
    }
}
