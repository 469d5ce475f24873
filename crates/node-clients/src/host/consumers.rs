//! A session's consumers: passes deliveries and the leaders' notices to the session, and its
//! settlements and flow control to the leaders.

use super::SessionHost;
use super::attachment::ATTACHMENT_SHIFT;
use super::link_consumers::history_of;
use super::link_credit::LinkCredit;
use crate::unread::Recipient::Consumer;
use warren_model::command::QueueLocation;
use warren_model::message::{Message, preload};
use warren_model::{ConsumerId, QueueId, Refusal, Settlement};
use warren_node_core::cluster::directory::assignment::WorkerAddress;
use warren_node_core::cluster::wire::{
    ConsumerControl, ControlAction, Deliveries, QueueRequestKind, SettlementItem, ToQueueLeader,
};
use warren_node_core::events::ClientObject;
use warren_node_core::publish::BatchTarget;
use warren_node_core::publish::replies::{Recipient, ReplyAddress};
use warren_node_core::stats::connection::ConsumerInfo;
use warren_session_host::{
    CancelCause, ConsumerDelivery, ConsumerStatus, Consuming, DeliveryHistory, LinkFlow,
    Modification, QueueSession,
};

impl Consuming for SessionHost {
    #[inline]
    fn settle(&mut self, consumer: u32, position: u64, settlement: Settlement) {
        if settlement != Settlement::AutoAck {
            self.unread.record_settlement();
        }
        let Some(attachment) = self.attachments.get(&consumer) else {
            return self.streams.settle(consumer);
        };
        // Ignore settlements from an earlier attachment: that leader was lost, so the message is no
        // longer unacked.
        let target = match attachment.shard() {
            Some(shard) => Some(BatchTarget::Shard(shard)),
            None => attachment.address.map(BatchTarget::Worker),
        };
        let Some(target) = target.filter(|_| position >> ATTACHMENT_SHIFT == attachment.epoch)
        else {
            return;
        };
        let queue = attachment.queue.id;
        let position = position & ((1 << ATTACHMENT_SHIFT) - 1);
        let settled = SettlementItem {
            queue,
            consumer,
            position,
            settlement,
        };
        self.publisher.settle(target, settled);
    }

    fn credit(&mut self, consumer: u32, bytes: u32) {
        match &mut self.withheld {
            Some(withheld) => {
                let due = withheld.entry(consumer).or_default();
                *due = due.saturating_add(bytes);
            }
            None => self.return_credit(consumer, bytes),
        }
    }

    #[inline]
    fn unacked_max(&self, bytes: usize) -> u32 {
        if self.credit_awaits_acks {
            self.link_unacked_max(bytes)
        } else {
            u32::MAX
        }
    }

    fn grant(&mut self, consumer: u32, count: u32) {
        self.flush();
        self.consumer_call(consumer, ControlAction::GrantPermits(count));
    }

    fn set_needs_permits(&mut self, consumer: u32, by_leave: bool) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.subscription.needs_permits = by_leave;
        }
        self.consumer_call(consumer, ControlAction::SetNeedsPermits(by_leave));
    }

    fn release(&mut self, consumer: u32) {
        self.remove_consumer(consumer, ControlAction::Release);
    }

    fn set_link_credit(&mut self, consumer: u32, flow: LinkFlow) {
        self.update_link(consumer, flow);
    }

    fn modify(&mut self, consumer: u32, position: u64, modification: &Modification<'_>) {
        self.unread.record_settlement();
        self.send_modification(consumer, position, modification);
    }

    fn annotations_dropped(&mut self, consumer: u32) {
        self.log_dropped_annotations(consumer);
    }

    fn detach_link(&mut self, consumer: u32) {
        self.remove_consumer(consumer, ControlAction::Detach);
    }

    fn resume_link(&mut self, consumer: u32) {
        if let Some(link) = self.link_of(consumer) {
            link.resume();
            self.changed_links.insert(consumer);
        }
    }

    fn watch_queue(&mut self, queue: QueueId) {
        self.add_watch(queue);
    }

    fn unwatch_queue(&mut self, queue: QueueId) {
        self.remove_watch(queue);
    }

    fn forget(&mut self, consumer: u32) {
        self.attachments.remove(&consumer);
        // If retried unchanged, the request would claim messages that have since been requeued.
        for request in self.pending.values_mut() {
            if let QueueRequestKind::Reattach {
                consumer: attached,
                subscription,
                unacked: holds,
            } = &mut request.kind
                && *attached == consumer
            {
                *subscription = None;
                holds.clear();
            }
        }
    }

    fn open_reply_address(&mut self, consumer: u32) -> String {
        let recipient = Recipient {
            owner: self.handles.alarms.memory.owner(self.identity.vhost()),
            consumer,
            inbox: self.inbox.clone(),
            waiting_bytes: self.unread.reply_bytes.clone(),
            has_lost_reply: false.into(),
        };
        let address = ReplyAddress::open(&self.handles.publish, recipient);
        let name = address.name.clone();
        self.reply_addresses.insert(consumer, address);
        name
    }

    fn consumed_queues(&self) -> Vec<QueueId> {
        let queues = self.attachments.values().map(|a| a.queue.id);
        queues
            .chain(self.streams.streams().map(|(_, id)| id))
            .collect()
    }

    fn review_access(&mut self) -> Result<Vec<u32>, Refusal> {
        self.publisher.forget_routes();
        if let Err(Refusal { text: reason, .. }) = self.identity.check_vhost() {
            return Err(self.identity.audit_refusal(
                "connection.update-secret",
                "",
                Refusal::new(530, reason),
            ));
        }
        Ok(self.forbidden_consumers().into_keys().collect())
    }

    fn consumer_started(&mut self, consumer: &ConsumerStatus<'_>) {
        if let Some(info) = self.consumer_info(consumer) {
            self.listed.add_consumer(consumer.number, (&info).into());
        }
        self.report_consumer(consumer, true);
    }

    fn consumer_cancelled(&mut self, consumer: u32) {
        self.listed.remove_consumer(consumer);
        self.events.report_closed(ClientObject::Consumer(consumer));
    }

    #[inline]
    fn delivered(&mut self, consumer: u32, channel: u16, redelivered: bool, message: &Message<'_>) {
        self.trace_delivery(consumer, channel, redelivered, message);
    }
}

impl SessionHost {
    fn remove_consumer(&mut self, consumer: u32, action: ControlAction) {
        self.listed.remove_consumer(consumer);
        self.events.report_closed(ClientObject::Consumer(consumer));
        self.flush();
        self.consumer_call(consumer, action);
        self.abandon_link(consumer);
        self.streams.remove(consumer, None);
        self.attachments.remove(&consumer);
        self.reply_addresses.remove(&consumer);
        self.waiting_gets
            .retain(|_, get| get.kind.consumer() != Some(consumer));
    }

    /// Passes deliveries from a queue leader to the session's consumers.
    pub(super) fn handle_deliveries(
        &mut self,
        session: &mut impl QueueSession,
        deliveries: &Deliveries,
    ) {
        let mut attached: Option<(u32, u64, bool, u32, bool)> = None;
        let term = deliveries.term;
        let unreserved_max = self.handles.cluster.settings().unreserved_bytes_max;
        preload(deliveries.items.iter().filter_map(|item| {
            let block = deliveries.blocks.get(item.block as usize)?;
            Some((&block[..], item.offset))
        }));
        for item in &deliveries.items {
            if item.len > warren_model::Credit::overdraft(unreserved_max) {
                self.unread.release(Consumer(item.consumer));
            }
            if attached.is_none_or(|(consumer, ..)| consumer != item.consumer) {
                let Some(attachment) = self
                    .attachments
                    .get_mut(&item.consumer)
                    .filter(|a| term >= a.term && !a.awaits_reattach(&self.pending))
                else {
                    attached = None;
                    continue;
                };
                attached = Some((
                    item.consumer,
                    attachment.epoch << ATTACHMENT_SHIFT,
                    attachment.auto_settle,
                    attachment.window.next_batch(),
                    attachment.link.is_some(),
                ));
            }
            let Some((_, epoch_bits, auto_settle, credit_batch, is_link)) = attached else {
                continue;
            };
            if is_link
                && !self
                    .link_of(item.consumer)
                    .is_some_and(LinkCredit::admit_delivery)
            {
                continue;
            }
            if auto_settle && item.redelivered && self.was_written(item.consumer, item.position) {
                self.settle(
                    item.consumer,
                    item.position | epoch_bits,
                    Settlement::AutoAck,
                );
                let cost = warren_model::Credit::cost(item.len);
                self.credit(item.consumer, u32::try_from(cost).unwrap_or(u32::MAX));
                continue;
            }
            let Some(block) = deliveries.blocks.get(item.block as usize) else {
                continue;
            };
            match Message::read(block, item.offset) {
                Ok(message) => {
                    let delivered = ConsumerDelivery {
                        consumer: item.consumer,
                        position: item.position | epoch_bits,
                        redelivered: item.redelivered,
                        message,
                        credit_batch,
                        history: match is_link {
                            true => history_of(&block[item.offset as usize..]),
                            false => DeliveryHistory::default(),
                        },
                        order: warren_model::metadata::OrderStamp::of(
                            &block[item.offset as usize..],
                        ),
                    };
                    if session.deliver(&delivered, self) && auto_settle {
                        self.settle(item.consumer, delivered.position, Settlement::AutoAck);
                        if let Some(attachment) = self.attachments.get_mut(&item.consumer) {
                            attachment.written.record(item.position);
                        }
                    }
                }
                Err(error) => {
                    tracing::error!(%error, session = %self.id, "failed to decode a delivery")
                }
            }
        }
    }

    /// Returns whether a no-ack consumer has had a message. Only the session can return a permit or a
    /// link's credit, so such a consumer gets the repeat.
    fn was_written(&self, consumer: u32, position: u64) -> bool {
        self.attachments.get(&consumer).is_some_and(|attachment| {
            attachment.link.is_none()
                && !attachment.subscription.needs_permits
                && attachment.written.contains(position)
        })
    }

    /// Lists the session's consumers for the admin API.
    pub(crate) fn consumers(&self, session: &impl QueueSession) -> Vec<ConsumerInfo> {
        session
            .consumers()
            .filter_map(|consumer| self.consumer_info(&consumer))
            .collect()
    }

    /// Returns `None` for a consumer of direct replies, which has no queue.
    fn consumer_info(&self, consumer: &ConsumerStatus<'_>) -> Option<ConsumerInfo> {
        let now_ms = self.handles.cluster.local.started.elapsed().as_millis() as u64;
        let of_queue = self
            .attachments
            .get(&consumer.number)
            .map(|attachment| ConsumerInfo {
                queue: attachment.queue.id.0,
                exclusive: attachment.subscription.exclusive,
                prefetch: attachment.subscription.prefetch,
                active: attachment.address.is_some(),
                // An update of the queue may have ended its elections.
                single_active: attachment.single_active.filter(|_| {
                    let table = self.handles.cluster.metadata().table().read();
                    table.has_single_active_consumer(attachment.queue.id)
                }),
                timeout_ms: attachment.terms.timeout_ms,
                ..ConsumerInfo::default()
            });
        Some(ConsumerInfo {
            number: Some(consumer.number),
            channel: consumer.channel,
            tag: String::from_utf8_lossy(consumer.tag).into_owned(),
            acks: !consumer.no_ack,
            arguments: consumer.arguments.to_vec(),
            unacked: consumer.unacked,
            stalled_ms: consumer
                .stalled_since_ms
                .map_or(0, |since_ms| now_ms.saturating_sub(since_ms)),
            ..of_queue.or_else(|| self.streams.describe(consumer.number))?
        })
    }

    pub(super) fn set_single_active(&mut self, consumer: u32, active: bool) {
        if let Some(attachment) = self.attachments.get_mut(&consumer) {
            attachment.single_active = Some(active);
        }
    }

    /// Handles an acknowledgement timeout. The queue has cancelled the consumer and requeued these
    /// messages; the consumer may still hold others.
    pub(super) fn handle_ack_timeout(
        &mut self,
        session: &mut impl QueueSession,
        consumer: u32,
        positions: &[u64],
        timeout_ms: u64,
    ) {
        let Some(attachment) = self.attachments.get_mut(&consumer) else {
            return;
        };
        attachment.is_consuming = false;
        let queue = attachment.queue;
        attachment.report_lost(session, consumer, positions);
        self.log_ack_timeout(consumer, timeout_ms);
        if matches!(queue.location, QueueLocation::Shard(_)) {
            // The notice may come from an earlier leader, with the consumer already attached to its
            // successor.
            self.force_reattach(session, consumer);
        }
        session.handle_consumer_timeout(consumer, timeout_ms, self);
    }

    pub(super) fn handle_cancelled(&mut self, session: &mut impl QueueSession, consumer: u32) {
        self.end_consumer(session, consumer, CancelCause::QueueDeleted);
    }

    pub(super) fn handle_refused_reattach(
        &mut self,
        session: &mut impl QueueSession,
        consumer: u32,
        code: u16,
    ) {
        let cause = match code {
            404 => CancelCause::QueueDeleted,
            _ => CancelCause::Refused,
        };
        self.end_consumer(session, consumer, cause);
    }

    fn end_consumer(&mut self, session: &mut impl QueueSession, consumer: u32, cause: CancelCause) {
        self.attachments.remove(&consumer);
        self.streams.remove(consumer, None);
        session.cancel_with_cause(consumer, cause, self);
    }

    /// Records whether the client is reading. While it is not, its consumers get no credit, so its
    /// pending deliveries stay within their windows.
    pub(super) fn set_reading(&mut self, is_reading: bool) {
        if !is_reading {
            self.withheld.get_or_insert_default();
        } else if let Some(due) = self.withheld.take() {
            for (consumer, bytes) in due {
                self.return_credit(consumer, bytes);
            }
            self.resume_gets();
        }
    }

    /// Returns the worker that leads a consumer's queue, and that queue.
    pub(super) fn leader_of(&self, consumer: u32) -> Option<(WorkerAddress, QueueId)> {
        let attachment = self.attachments.get(&consumer)?;
        let address = match attachment.shard() {
            Some(shard) => self.handles.cluster.worker_for_shard(shard),
            None => attachment.address,
        };
        Some((address?, attachment.queue.id))
    }

    pub(super) fn consumer_call(&mut self, consumer: u32, call: ControlAction) {
        let Some((address, queue)) = self.leader_of(consumer) else {
            return;
        };
        let call = ConsumerControl {
            consumer: ConsumerId {
                session: self.id,
                number: consumer,
            },
            queue,
            action: call,
        };
        // If the leader is lost, the consumer will be reattached.
        let _ = self
            .handles
            .messenger
            .send_to_worker(address, ToQueueLeader::Consumer(call));
    }
}
