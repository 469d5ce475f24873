//! A session's requests to queue leaders: sending them, retrying them after a leader change, timing
//! them out, and turning responses into replies to the client.

use super::attachment::{ATTACHMENT_SHIFT, Attachment};
use super::stores::reads_deliveries;
use super::{
    INTERNAL_REQUEST, PendingGet, PendingQueueRequest, RETRY_DELAY, ResponseAction, Retries,
    SessionHost,
};
use crate::unread::Recipient;
use tokio::time::Instant;
use warren_model::command::QueueLocation;
use warren_model::message::Message;
use warren_model::{
    Command, ConsumerOptions, Credit, QueueId, QueueRef, Refusal, Settlement, ShardId,
};
use warren_node_core::cluster::directory::assignment::WorkerAddress;
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::wire::{
    Deliveries, QueueRequest, QueueRequestKind, QueueResponse, SettlementItem, ToQueueLeader,
};
use warren_node_core::proposals::{COMMAND_TIMEOUT, into_refusal_result};
use warren_node_core::tasks;
use warren_routing::QUORUM;
use warren_session_host::{
    CONNECTION_CHANNEL, Consuming as _, GetDelivery, HostReply, QueueSession,
};

/// The refusal for a purge or deletion that reached a leader without a response. The operation may
/// still commit.
const OUTCOME_UNKNOWN: &str = "timed out waiting for the queue leader; the queue may or may not be purged or deleted; connect to another node to check";

impl SessionHost {
    /// Handles a queue leader's response.
    pub(super) fn handle_response(
        &mut self,
        session: &mut impl QueueSession,
        id: u64,
        response: QueueResponse,
    ) {
        if self.fences.iter().any(|f| f.pending.contains_key(&id)) {
            return self.advance_fences(session, |open, _| open == id);
        }
        let (id, attempt) = Retries::split(id);
        let Some(mut request) = self
            .pending
            .remove(&id)
            .or_else(|| self.waiting_gets.remove(&id))
        else {
            if let QueueResponse::GetOk { deliveries, .. } = response {
                self.requeue_duplicate_get(id, &deliveries);
            } else if let QueueResponse::Attached { lost } = response {
                self.handle_rejected_claims(session, id, &lost);
            }
            return;
        };
        let Some(response) = request
            .retries
            .handle_response(&request.kind, attempt, response)
        else {
            self.pending.insert(id, request);
            return;
        };
        if self.is_stale_attach(&request.kind, &response) {
            self.pending.insert(id, request);
            return;
        }
        match (response, &request.on_response) {
            (QueueResponse::NotLeader, _) => self.schedule_retry(id, request),
            (QueueResponse::Routing(progress), ResponseAction::Routed) => {
                self.handle_routing_progress(session, Some(*progress));
            }
            (_, ResponseAction::Routed) => self.handle_routing_progress(session, None),
            (QueueResponse::NeedsCommit, _) => {
                request.kind = QueueRequestKind::Count;
                self.send_after_publishes(id, request);
            }
            (QueueResponse::NeedsReservation(bytes), _) => {
                // The getter's channel may have closed meanwhile.
                if request
                    .kind
                    .consumer()
                    .is_none_or(|getter| self.attachments.contains_key(&getter))
                {
                    self.unread.request(Recipient::Get(id), bytes);
                    self.waiting_gets.insert(id, request);
                } else {
                    session.reply(request.channel, id, HostReply::Empty, self);
                }
            }
            (QueueResponse::Counts { messages: had, .. }, ResponseAction::Delete { .. }) => {
                if let ResponseAction::Delete { messages, .. } = &mut request.on_response {
                    *messages = had;
                }
                self.pending.insert(id, request);
            }
            (QueueResponse::Refused { code, .. }, &ResponseAction::Reattached(consumer)) => {
                self.handle_refused_reattach(session, consumer, code)
            }
            (response, &ResponseAction::Reattached(consumer)) => {
                let Some(attachment) = self.attachments.get_mut(&consumer) else {
                    return;
                };
                attachment.address = request.to;
                if let QueueResponse::Attached { lost } = response
                    && !lost.is_empty()
                {
                    attachment.report_lost(session, consumer, &lost);
                }
            }
            (
                QueueResponse::GetOk {
                    remaining,
                    deliveries,
                },
                _,
            ) => self.handle_get_ok(session, (id, request), &deliveries, remaining),
            (
                response,
                ResponseAction::Reply | ResponseAction::SettleGet | ResponseAction::Delete { .. },
            ) => {
                if let (QueueRequestKind::Consume { consumer, .. }, QueueResponse::Refused { .. }) =
                    (&request.kind, &response)
                {
                    self.attachments.remove(consumer);
                }
                if let (QueueRequestKind::Purge, QueueResponse::MessageCount(purged)) =
                    (&request.kind, &response)
                {
                    self.report_purge(request.queue.id, *purged);
                }
                session.reply(request.channel, id, to_reply(response), self);
            }
        }
    }

    /// Passes on the messages of a get, after which the queue has `remaining` ready ones.
    fn handle_get_ok(
        &mut self,
        session: &mut impl QueueSession,
        (id, request): (u64, PendingQueueRequest),
        deliveries: &Deliveries,
        remaining: u64,
    ) {
        let mut epoch_bits = 0;
        if let Some(getter) = request.kind.getter()
            && let Some(attachment) = self.attachments.get_mut(&getter)
        {
            if deliveries.term < attachment.term {
                // This response is from an earlier leader. The request was also sent to the
                // current one.
                self.pending.insert(id, request);
                return;
            }
            epoch_bits = attachment.epoch << ATTACHMENT_SHIFT;
            let (last_id, positions) = &mut attachment.last_get;
            *last_id = id;
            positions.clear();
            positions.extend(deliveries.items.iter().map(|item| item.position));
        }
        let later_counts = (0..deliveries.items.len() as u64).rev();
        for (item, later) in deliveries.items.iter().zip(later_counts) {
            let Some(block) = deliveries.blocks.get(item.block as usize) else {
                return;
            };
            let get = PendingGet {
                channel: request.channel,
                id,
                block: block.clone(),
                offset: item.offset,
                position: item.position | epoch_bits,
                redelivered: item.redelivered,
                remaining: remaining + later,
                is_last: later == 0,
            };
            if matches!(request.on_response, ResponseAction::SettleGet) {
                self.settle_get(session, item.consumer, get);
            } else {
                self.complete_get(session, &get, true);
            }
        }
    }

    /// Requeues the messages of a duplicate response to a get.
    ///
    /// A retried get can be served twice if its getter was reattached in between. The client never
    /// sees the second message, which would otherwise stay unacked until the channel closes.
    fn requeue_duplicate_get(&mut self, id: u64, deliveries: &Deliveries) {
        for item in &deliveries.items {
            // Deliveries from an earlier leader are void, and both responses may carry the same
            // message.
            if let Some(attachment) = self.attachments.get(&item.consumer)
                && deliveries.term >= attachment.term
                && !(attachment.last_get.0 == id && attachment.last_get.1.contains(&item.position))
            {
                let position = item.position | attachment.epoch << ATTACHMENT_SHIFT;
                self.settle(item.consumer, position, Settlement::Requeue);
            }
        }
    }

    /// Settles the message of a no-ack get. Only a quorum queue's response awaits the commit.
    fn settle_get(&mut self, session: &mut impl QueueSession, consumer: u32, get: PendingGet) {
        let Some(attachment) = self.attachments.get(&consumer) else {
            return;
        };
        let (Some(shard), queue) = (attachment.shard(), attachment.queue.id) else {
            self.settle(consumer, get.position, Settlement::AutoAck);
            return self.complete_get(session, &get, true);
        };
        let settled = |settlement| SettlementItem {
            queue,
            consumer,
            position: get.position & ((1 << ATTACHMENT_SHIFT) - 1),
            settlement,
        };
        if self.is_quorum(queue) {
            self.publisher
                .settle_with_receipt(shard, settled(Settlement::AutoAckGet), get.id);
            self.pending_gets.insert(get.id, get);
        } else {
            self.publisher
                .settle_get(shard, settled(Settlement::AutoAck));
            self.complete_get(session, &get, true);
        }
    }

    fn is_quorum(&self, queue: QueueId) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        table
            .queue_by_id(queue)
            .is_some_and(|queue| queue.kind == QUORUM)
    }

    /// Delivers the message of a get, or refuses the get if its awaited settlement has failed.
    pub(super) fn complete_get(
        &mut self,
        session: &mut impl QueueSession,
        get: &PendingGet,
        may_deliver: bool,
    ) {
        let (channel, id) = (get.channel, get.id);
        if !may_deliver {
            let reply = HostReply::Refused(Refusal::queue_down());
            return session.reply(channel, id, reply, self);
        }
        match Message::read(&get.block, get.offset) {
            Ok(message) => {
                let got = GetDelivery {
                    position: get.position,
                    redelivered: get.redelivered,
                    remaining: get.remaining,
                    is_last: get.is_last,
                    message,
                };
                session.deliver_get(channel, id, &got, self);
            }
            Err(error) => {
                let reply = HostReply::Refused(Refusal::new(541, error.to_string()));
                session.reply(channel, id, reply, self);
            }
        }
    }

    /// Deletes a queue through the metadata group alone, because its leader is unresponsive or the
    /// queue is already gone locally. The reply is sent once no node routes to it.
    ///
    /// `messages` is the queue length reported by a leader that began the deletion.
    fn delete_without_leader(
        &mut self,
        channel: u16,
        id: u64,
        queue: QueueId,
        name: String,
        messages: u64,
    ) {
        let command = Command::DeleteQueue {
            vhost: self.identity.vhost().to_owned(),
            name,
            only: Some(queue),
            session: self.id,
        };
        let (proposer, actor) = (&self.handles.proposer, self.identity.actor());
        let mut each = proposer.propose_each_for(actor, vec![command], COMMAND_TIMEOUT);
        let Some(proposed) = each.pop() else { return };
        let inbox = self.inbox.clone();
        tasks::spawn(async move {
            let reply = match into_refusal_result(proposed.await) {
                Ok(()) => HostReply::MessageCount(messages),
                Err(refusal) => HostReply::Refused(refusal),
            };
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
        });
    }

    /// Counts a queue's messages without waiting for the commit of the session's publishes.
    pub(super) fn count_early(&mut self, channel: u16, id: u64, queue: QueueRef) {
        self.flush();
        let kind = if let QueueLocation::Shard(shard) = queue.location
            && let Some(batch) = self.publisher.last_batch_for(shard, queue.id)
        {
            QueueRequestKind::EarlyCount {
                batch,
                awaits_confirm: self.publisher.has_tags(shard, batch),
            }
        } else {
            QueueRequestKind::Count
        };
        self.start_request(channel, id, queue, kind, ResponseAction::Reply);
    }

    pub(super) fn start_request(
        &mut self,
        channel: u16,
        id: u64,
        queue: QueueRef,
        kind: QueueRequestKind,
        on_response: ResponseAction,
    ) {
        let request = PendingQueueRequest {
            to: None,
            sent: false,
            retries: Retries::default(),
            channel,
            queue,
            kind,
            deadline: Instant::now() + COMMAND_TIMEOUT,
            on_response,
        };
        self.send_after_publishes(id, request);
    }

    fn send_after_publishes(&mut self, id: u64, request: PendingQueueRequest) {
        self.flush();
        if let Some(batch) = self.publishes_before(&request) {
            self.held_back.insert(id, batch);
        }
        self.send_request(id, request);
    }

    /// Returns the last in-flight batch with a publish to the request's queue, if the response
    /// depends on it. A replicated queue has a message only once it is committed, and a channel's
    /// commands must take effect after its earlier publishes.
    fn publishes_before(&self, request: &PendingQueueRequest) -> Option<(ShardId, u64)> {
        let QueueLocation::Shard(shard) = request.queue.location else {
            return None;
        };
        match request.kind {
            QueueRequestKind::Count
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::GetMany { .. }
            | QueueRequestKind::Purge => {}
            QueueRequestKind::Admin(_) if request.kind.store_read().is_some() => {}
            // The leader counts a deletion's messages only after all earlier work is committed.
            QueueRequestKind::Delete { .. }
            | QueueRequestKind::Prune { .. }
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Reattach { .. }
            | QueueRequestKind::Cancel { .. }
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::InitialCredit { .. }
            | QueueRequestKind::UnackedAges { .. }
            | QueueRequestKind::Admin(_)
            | QueueRequestKind::Stream(_)
            | QueueRequestKind::Link(_)
            | QueueRequestKind::EarlyCount { .. }
            | QueueRequestKind::Fence => return None,
        }
        let number = self.publisher.last_batch_for(shard, request.queue.id)?;
        Some((shard, number))
    }

    /// Sends the held-back requests whose publishes now have an outcome.
    pub(super) fn send_held_back(&mut self) {
        let (publisher, pending) = (&self.publisher, &self.pending);
        let waits = |id: &u64, (shard, number): &(ShardId, u64)| {
            // A request that is no longer pending has timed out and been refused.
            pending.contains_key(id) && publisher.is_in_flight(*shard, *number)
        };
        let over = self.held_back.extract_if(.., |id, batch| !waits(id, batch));
        for id in over.map(|(id, _)| id).collect::<Vec<_>>() {
            if let Some(request) = self.pending.remove(&id) {
                self.send_request(id, request);
            }
        }
        if self.closing_fence.is_some()
            && !self.has_unfinished_work()
            && let Some(id) = self.closing_fence.take()
        {
            self.fence(CONNECTION_CHANNEL, id);
        }
    }

    /// Restarts the deadlines of the requests that wait for publishes which a busy leader still holds.
    pub(super) fn extend_held_back(&mut self, shard: ShardId) {
        let ids = self.held_back.iter().filter(|(_, (of, _))| *of == shard);
        for (id, _) in ids {
            if let Some(request) = self.pending.get_mut(id) {
                request.deadline = Instant::now() + COMMAND_TIMEOUT;
            }
        }
    }

    /// Sends held-back purges after the connection has ended. They still take effect, although not
    /// on publishes that are in flight.
    pub(super) fn send_held_back_purges(&mut self) {
        for id in std::mem::take(&mut self.held_back).into_keys() {
            let purge = self
                .pending
                .remove(&id)
                .filter(|a| a.kind == QueueRequestKind::Purge);
            if let Some(request) = purge {
                self.send_request(id, request);
            }
        }
    }

    pub(super) fn send_request(&mut self, id: u64, mut request: PendingQueueRequest) {
        self.flush();
        self.publisher.shard_watches.add(request.queue.location);
        if self.held_back.contains_key(&id) {
            request.to = None;
            self.pending.insert(id, request);
            return;
        }
        // No credit bounds the gets that a client sends without reading their responses.
        if (request.kind.getter().is_some() || reads_deliveries(&request.kind))
            && self.withheld.is_some()
            && self.unread.reservation(Recipient::Get(id)).is_none()
        {
            self.waiting_gets.insert(id, request);
            return;
        }
        // After a reconnect, a get must not overtake its getter's settlements and reattach request,
        // or the leader would requeue all of the getter's unacked messages.
        if let Some(consumer) = request.kind.getter()
            && self
                .attachments
                .get(&consumer)
                .is_some_and(|getter| getter.is_disconnected)
        {
            return self.schedule_retry(id, request);
        }
        request.to = self.handles.cluster.worker_for_queue(request.queue);
        let Some(address) = request.to else {
            return self.schedule_retry(id, request);
        };
        if let QueueRequestKind::Consume { consumer, .. }
        | QueueRequestKind::Reattach { consumer, .. }
        | QueueRequestKind::Get { consumer, .. }
        | QueueRequestKind::GetMany { consumer, .. } = request.kind
            && let Some(attachment) = self.attachments.get_mut(&consumer)
        {
            attachment.address = Some(address);
            // An attached consumer starts without a reservation.
            self.unread.release(Recipient::Consumer(consumer));
            if let Some(leader) = attachment
                .shard()
                .and_then(|s| self.handles.cluster.leaders().get(s))
            {
                attachment.term = leader.term;
                if let (QueueRequestKind::Consume { .. }, Some(first)) =
                    (&request.kind, &mut attachment.cancel_after_term)
                {
                    *first = leader.term;
                }
            }
        }
        self.publisher.add_contacted_worker(address);
        self.send_consumer_options(address, &request);
        self.send_initial_credit(address, &request.kind);
        if let Some(consumer) = request.kind.getter()
            && let Some(bytes) = self.unread.reservation(Recipient::Get(id))
        {
            let credit = Credit { bytes };
            let kind = QueueRequestKind::InitialCredit { consumer, credit };
            self.send_supplement(address, request.queue.id, kind);
        }
        if request.sent {
            request.retries.count(&request.kind);
        }
        let message = QueueRequest {
            session: self.id,
            id: request.retries.id(id),
            queue: request.queue.id,
            kind: self
                .attach_link(&request.kind)
                .or_else(|| self.reserved_read(id, &request.kind))
                .unwrap_or_else(|| request.kind.clone()),
        };
        if self
            .handles
            .messenger
            .send_to_worker(address, ToQueueLeader::Request(message))
            .is_err()
        {
            return self.schedule_retry(id, request);
        }
        request.sent = true;
        self.pending.insert(id, request);
    }

    /// Sends a consumer's non-default options ahead of the request that attaches it.
    fn send_consumer_options(&self, address: WorkerAddress, request: &PendingQueueRequest) {
        if let Some(consumer) = request.kind.consumer()
            && let Some(&Attachment { terms, .. }) = self.attachments.get(&consumer)
            && terms != ConsumerOptions::default()
        {
            self.send_supplement(
                address,
                request.queue.id,
                QueueRequestKind::ConsumerOptions {
                    consumer,
                    options: terms,
                },
            );
        }
    }

    /// Sends a supplement to a request, without expecting a response. It can be lost only with the
    /// link, and then both are resent.
    pub(super) fn send_supplement(
        &self,
        address: WorkerAddress,
        queue: QueueId,
        kind: QueueRequestKind,
    ) {
        let message = QueueRequest {
            session: self.id,
            id: INTERNAL_REQUEST,
            queue,
            kind,
        };
        let _ = self
            .handles
            .messenger
            .send_to_worker(address, ToQueueLeader::Request(message));
    }

    /// Schedules a retry, because the leader is unreachable or has changed. Retries continue until
    /// the request's deadline.
    pub(super) fn schedule_retry(&mut self, id: u64, mut request: PendingQueueRequest) {
        request.to = None;
        self.pending.insert(id, request);
        let inbox = self.inbox.clone();
        tasks::spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            let _ = inbox.send(InboxMessage::RetryRequest(id));
        });
    }

    /// Returns the earliest deadline of the requests that can time out.
    pub(super) fn request_deadline(&self) -> Option<Instant> {
        let requests = self.pending.values();
        requests
            .filter(|a| a.can_time_out())
            .map(|a| a.deadline)
            .min()
    }

    /// Refuses requests that have timed out, for example because their leader has lost its quorum.
    pub(super) fn refuse_overdue(&mut self, session: &mut impl QueueSession) {
        let now = Instant::now();
        let overdue = |a: &PendingQueueRequest| a.can_time_out() && a.deadline <= now;
        let ids: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, a)| overdue(a))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            if let Some(request) = self.pending.get_mut(&id) {
                request.to = None;
            }
            self.retry_request(session, id);
        }
    }

    pub(super) fn retry_request(&mut self, session: &mut impl QueueSession, id: u64) {
        if self.pending.get(&id).is_none_or(|a| a.to.is_some()) {
            return;
        }
        let Some(mut request) = self.pending.remove(&id) else {
            return;
        };
        // A request outwaits the grace period of its queue's node, unless it can succeed without it.
        if let QueueLocation::Node(node, _) = request.queue.location
            && !matches!(
                request.kind,
                QueueRequestKind::Cancel { .. } | QueueRequestKind::Delete { .. }
            )
            && self.handles.cluster.is_in_grace_period(node)
            && !self.handles.cluster.linked_peers.read().contains(&node)
        {
            request.deadline = Instant::now() + COMMAND_TIMEOUT;
        }
        let gone = self
            .handles
            .cluster
            .metadata()
            .table()
            .read()
            .queue_by_id(request.queue.id)
            .is_none();
        let is_unavailable = request.can_time_out()
            && matches!(request.queue.location, QueueLocation::Shard(shard) if self.handles.cluster.is_shard_unavailable(shard));
        if !gone && !is_unavailable && Instant::now() < request.deadline {
            return self.send_request(id, request);
        }
        if let ResponseAction::Routed = request.on_response {
            return self.handle_routing_progress(session, None);
        }
        if let ResponseAction::Reattached(consumer) = request.on_response {
            if let QueueRequestKind::Reattach { .. } = request.kind
                && !gone
            {
                let unacked = self.unacked_of(session, |c| c == consumer);
                return self.reattach(consumer, unacked);
            }
            if gone {
                return self.handle_cancelled(session, consumer);
            }
            // The queue still exists, so its leader will return or be replaced.
            return self.send_request(
                id,
                PendingQueueRequest {
                    deadline: Instant::now() + COMMAND_TIMEOUT,
                    ..request
                },
            );
        }
        let reply = match request.kind {
            QueueRequestKind::Cancel { .. } => HostReply::Done,
            QueueRequestKind::Delete {
                if_unused,
                if_empty,
                ..
            } if gone || !(if_unused || if_empty) => {
                // No leader is available to report the contents. Even if the queue is gone locally,
                // other nodes may still route to it, so go through the log, which waits for them.
                if let ResponseAction::Delete { name, messages } = request.on_response {
                    let (channel, queue) = (request.channel, request.queue.id);
                    return self.delete_without_leader(channel, id, queue, name, messages);
                }
                HostReply::MessageCount(0)
            }
            QueueRequestKind::Delete { .. } | QueueRequestKind::Purge if request.sent && !gone => {
                HostReply::Refused(Refusal::new(320, OUTCOME_UNKNOWN))
            }
            QueueRequestKind::Count
            | QueueRequestKind::EarlyCount { .. }
            | QueueRequestKind::Consume { .. }
            | QueueRequestKind::Reattach { .. }
            | QueueRequestKind::Get { .. }
            | QueueRequestKind::GetMany { .. }
            | QueueRequestKind::Purge
            | QueueRequestKind::Delete { .. }
            | QueueRequestKind::Prune { .. }
            | QueueRequestKind::ConsumerOptions { .. }
            | QueueRequestKind::InitialCredit { .. }
            | QueueRequestKind::UnackedAges { .. }
            | QueueRequestKind::Admin(_)
            | QueueRequestKind::Stream(_)
            | QueueRequestKind::Link(_)
            | QueueRequestKind::Fence => {
                if let QueueRequestKind::Consume { consumer, .. } = request.kind {
                    // The leader may have registered the consumer.
                    self.release(consumer);
                }
                HostReply::Refused(if gone {
                    Refusal::queue_deleted()
                } else {
                    Refusal::queue_down()
                })
            }
        };
        session.reply(request.channel, id, reply, self);
    }
}

fn to_reply(response: QueueResponse) -> HostReply {
    match response {
        QueueResponse::Done => HostReply::Done,
        QueueResponse::Counts {
            messages,
            consumers,
        } => HostReply::Counts {
            messages,
            consumers,
        },
        QueueResponse::MessageCount(count) => HostReply::MessageCount(count),
        QueueResponse::Empty => HostReply::Empty,
        QueueResponse::Stored(page) => HostReply::Stored(warren_session_host::StoredPage {
            records: page.records,
            next: page.next,
            order: None,
        }),
        QueueResponse::StoredInOrder(read) => HostReply::Stored(warren_session_host::StoredPage {
            records: read.page.records,
            next: read.page.next,
            order: Some(warren_session_host::PageOrder {
                positions: read.positions,
                end: read.end,
            }),
        }),
        QueueResponse::RoutedValues(end) => HostReply::Routed(end),
        QueueResponse::Refused { code, text } => HostReply::Refused(Refusal { code, text }),
        QueueResponse::GetOk { .. }
        | QueueResponse::NotLeader
        | QueueResponse::Attached { .. }
        | QueueResponse::Load(_)
        | QueueResponse::Stream(_)
        | QueueResponse::Groups(_)
        | QueueResponse::Unacked(_)
        | QueueResponse::Progress(_)
        | QueueResponse::Survey(_)
        | QueueResponse::Searched(_)
        | QueueResponse::NeedsReservation(_)
        | QueueResponse::NeedsCommit
        | QueueResponse::Routing(_)
        | QueueResponse::Browsed { .. } => HostReply::Refused(Refusal::new(
            541,
            "unexpected response from the queue leader",
        )),
    }
}
