//! A link on which the client sends: its credit, the assembly of its frames into messages, and the
//! backlog of messages that wait for the host.
//!
//! Credit is renewed once half of it is used, if the backlog is empty and fewer messages than the full
//! credit wait for their queues. A slow queue therefore stops only its own link, as long as its
//! backlog fits the connection's limit.

use super::LinkScope;
use super::declaration::ImplicitDeclaration;
use super::requests::{RequestState, run_requests};
use crate::connection::ConnectionCore;
use crate::error::{Failure, ProtocolError, Result};
use crate::limits::{
    BULK_LINK_CREDIT, BULK_MESSAGE_BYTES_MAX, BULK_RUN_MIN, LINK_CREDIT, MANAGEMENT_CREDIT,
    MESSAGE_OVERHEAD, PARTIAL_BYTES_MAX,
};
use crate::session::SessionCore;
use crate::status::IncomingLinkStatus;
use crate::terminus::{Target, recheck_target};
use crate::unconfirmed::{Outcome, PendingPublish, UnsettledId};
use std::collections::VecDeque;
use warren_amqp10::{
    Attach, AttachTarget, Flow, ReceiverSettleMode, SenderSettleMode, Transfer, condition,
};
use warren_model::QueueId;
use warren_session_host::{BufferedBytes, BufferedTotal, Host};

/// The length to which a delivery tag is cut. The standard allows 32 bytes.
const TAG_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct IncomingLink {
    handle: u32,
    pub(super) address: Option<String>,
    pub(super) destination: Destination,
    pub(super) declaration: ImplicitDeclaration,
    settle_mode: SenderSettleMode,
    outcome_mode: ReceiverSettleMode,
    pub(super) message_max: u64,
    delivery_count: u32,
    pub(super) credit: u32,
    is_renewal_scheduled: bool,
    /// The number of consecutive small messages.
    small_run: u32,
    partial: Option<BufferedMessage>,
    /// Whether the current message is dropped as it arrives, and then rejected.
    is_discarding: bool,
    backlog: VecDeque<BufferedMessage>,
    /// The sequence number of the link's first publish.
    pub(crate) first_sequence: u64,
    pub(super) unconfirmed: u32,
    pub(super) unconfirmed_bytes: u64,
    /// The number of unconfirmed publishes that the client has not settled.
    pub(super) owed_outcomes: u32,
    /// The target queue, once the link has sent to it.
    pub(super) watched: Option<QueueId>,
    /// Whether that queue is gone. The link ends once its messages have their outcomes.
    pub(crate) is_queue_deleted: bool,
    /// Whether the permission to send must be checked again, after a token renewal.
    pub(crate) needs_review: bool,
}

/// The receiver of a link's messages.
#[derive(Debug)]
pub(super) enum Destination {
    Unresolved,
    Node(Target),
    /// The management node, with the arrival number and the state of its current request.
    Management(Option<(u64, RequestState)>),
}

/// The fields of a message's transfer frames.
#[derive(Clone, Copy, Debug)]
pub(super) struct Envelope {
    id: u32,
    /// The message's place among the session's attaches and messages.
    pub(super) arrival: u64,
    outcome_mode: ReceiverSettleMode,
    pub(super) is_settled: bool,
    pub(super) format: u32,
}

impl Envelope {
    /// Returns the delivery id if the client expects an outcome.
    pub(super) fn unsettled_id(self) -> Option<UnsettledId> {
        (!self.is_settled).then_some(UnsettledId {
            id: self.id,
            mode: self.outcome_mode,
        })
    }
}

/// A complete message, in the read buffer or in the backlog.
pub(super) struct ReceivedMessage<'a> {
    pub(super) envelope: Envelope,
    pub(super) tag: &'a [u8],
    pub(super) payload: &'a [u8],
    pub(super) was_buffered: bool,
}

/// A copy of a message that is incomplete or must wait.
#[derive(Debug)]
pub(super) struct BufferedMessage {
    pub(super) envelope: Envelope,
    tag: Vec<u8>,
    pub(super) payload: Vec<u8>,
    pub(super) bytes: BufferedBytes,
}

impl BufferedMessage {
    fn new(message: &ReceivedMessage<'_>, total: &BufferedTotal) -> Self {
        Self {
            envelope: message.envelope,
            tag: message.tag.to_vec(),
            payload: message.payload.to_vec(),
            bytes: total.charge(message.payload.len() + MESSAGE_OVERHEAD),
        }
    }

    fn as_received(&self) -> ReceivedMessage<'_> {
        ReceivedMessage {
            envelope: self.envelope,
            tag: &self.tag,
            payload: &self.payload,
            was_buffered: true,
        }
    }
}

impl IncomingLink {
    pub(super) fn new(attach: &Attach<'_>, connection: &ConnectionCore) -> Self {
        let address = match attach.target {
            Some(AttachTarget::Node(target)) if !target.dynamic => target.address,
            Some(_) | None => None,
        };
        Self {
            handle: attach.handle,
            address: address.map(str::to_owned),
            destination: Destination::Unresolved,
            declaration: ImplicitDeclaration::default(),
            settle_mode: attach.snd_settle_mode,
            outcome_mode: attach.rcv_settle_mode,
            message_max: connection.config.message_max,
            delivery_count: attach.initial_delivery_count.unwrap_or(0),
            credit: LINK_CREDIT,
            is_renewal_scheduled: false,
            small_run: 0,
            partial: None,
            is_discarding: false,
            backlog: VecDeque::new(),
            first_sequence: connection.unconfirmed.next_sequence(),
            unconfirmed: 0,
            unconfirmed_bytes: 0,
            owed_outcomes: 0,
            watched: None,
            is_queue_deleted: false,
            needs_review: false,
        }
    }

    #[inline]
    pub(super) fn handle_transfer(
        &mut self,
        transfer: &Transfer<'_>,
        payload: &[u8],
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result {
        // An aborted transfer is settled by definition.
        let is_settled = transfer.settled == Some(true) && !transfer.aborted;
        if is_settled && self.settle_mode == SenderSettleMode::Unsettled {
            let text = "a transfer is settled, but the link's snd-settle-mode is unsettled";
            return Err(ProtocolError::link(condition::INVALID_FIELD, text));
        }
        if self.is_discarding {
            return self.discard(transfer, scope);
        }
        if let Some(partial) = self.partial.take() {
            return self.continue_message(partial, transfer, payload, scope.connection);
        }
        let tag = transfer.delivery_tag.unwrap_or_default();
        let message = ReceivedMessage {
            envelope: self.begin_message(transfer, scope.session)?,
            tag: &tag[..tag.len().min(TAG_BYTES_MAX)],
            payload,
            was_buffered: false,
        };
        if transfer.aborted {
            return Ok(());
        }
        self.check_size(payload.len())?;
        self.small_run = match transfer.more || payload.len() > BULK_MESSAGE_BYTES_MAX {
            true => 0,
            false => self.small_run.saturating_add(1),
        };
        if transfer.more {
            let partial = BufferedMessage::new(&message, &scope.connection.buffered.partial);
            return self.keep_partial(partial, scope.connection);
        }
        if !self.backlog.is_empty() || scope.has_request() || !self.publish(&message, scope)? {
            let total = &scope.connection.buffered.backlog;
            self.backlog
                .push_back(BufferedMessage::new(&message, total));
        }
        Ok(())
    }

    /// Gives up on the message to which `transfer` belongs. Returns false if the message is settled,
    /// because its sender would not learn of the loss.
    pub(crate) fn start_discarding(&mut self, transfer: &Transfer<'_>) -> bool {
        self.is_discarding |= self.settle_mode != SenderSettleMode::Settled
            && transfer.settled != Some(true)
            && self.is_partial_settled() != Some(true);
        self.is_discarding
    }

    #[cold]
    fn discard(&mut self, transfer: &Transfer<'_>, scope: &mut LinkScope<'_, impl Host>) -> Result {
        let envelope = match self.partial.take() {
            Some(partial) => partial.envelope,
            None => self.begin_message(transfer, scope.session)?,
        };
        self.is_discarding = transfer.more && !transfer.aborted;
        if self.is_discarding {
            self.partial = Some(BufferedMessage {
                envelope,
                tag: Vec::new(),
                payload: Vec::new(),
                bytes: scope.connection.buffered.partial.charge(MESSAGE_OVERHEAD),
            });
        } else if !transfer.aborted {
            let text = "this node is low on memory or disk space, or the virtual host has reached \
                its max-bytes limit; send the message again later";
            let outcome = Outcome::Rejected(Failure::new(condition::RESOURCE_LIMIT_EXCEEDED, text));
            scope
                .session
                .report_outcome(envelope.unsettled_id(), outcome, scope.connection);
        }
        Ok(())
    }

    /// Checks the first frame of a message, and uses one credit for it.
    #[inline]
    fn begin_message(
        &mut self,
        transfer: &Transfer<'_>,
        session: &mut SessionCore,
    ) -> Result<Envelope> {
        if transfer.resume {
            let text = "resuming a delivery is not supported";
            return Err(ProtocolError::link(condition::NOT_IMPLEMENTED, text));
        }
        let Some(id) = transfer.delivery_id else {
            let text = "the first transfer of a message has no delivery-id";
            return Err(ProtocolError::link(condition::INVALID_FIELD, text));
        };
        if self.credit == 0 {
            let text = "a transfer exceeds the link's credit";
            return Err(ProtocolError::link(
                condition::TRANSFER_LIMIT_EXCEEDED,
                text,
            ));
        }
        self.credit -= 1;
        self.delivery_count = self.delivery_count.wrapping_add(1);
        Ok(Envelope {
            id,
            arrival: session.order.next_arrival(),
            outcome_mode: transfer.rcv_settle_mode.unwrap_or(self.outcome_mode),
            is_settled: transfer
                .settled
                .unwrap_or(self.settle_mode == SenderSettleMode::Settled),
            format: transfer.message_format.unwrap_or(0),
        })
    }

    fn continue_message(
        &mut self,
        mut message: BufferedMessage,
        transfer: &Transfer<'_>,
        payload: &[u8],
        connection: &ConnectionCore,
    ) -> Result {
        let id = message.envelope.id;
        if let Some(other) = transfer.delivery_id.filter(|&other| other != id) {
            let text = format!("delivery {other} began before delivery {id} was complete");
            return Err(ProtocolError::link(condition::INVALID_FIELD, text));
        }
        if transfer.aborted {
            return Ok(());
        }
        self.check_size(message.payload.len() + payload.len())?;
        message.envelope.is_settled |= transfer.settled == Some(true);
        message.payload.extend_from_slice(payload);
        if transfer.more {
            message.bytes.add(payload.len());
            return self.keep_partial(message, connection);
        }
        let bytes = message.payload.len() + MESSAGE_OVERHEAD;
        message.bytes = connection.buffered.backlog.charge(bytes);
        self.backlog.push_back(message);
        Ok(())
    }

    fn keep_partial(&mut self, message: BufferedMessage, connection: &ConnectionCore) -> Result {
        let limit = PARTIAL_BYTES_MAX.max(connection.config.message_max.saturating_mul(2));
        if connection.buffered.partial.get() > limit {
            let text = format!("the connection's incomplete messages exceed {limit} bytes");
            return Err(ProtocolError::link(
                condition::RESOURCE_LIMIT_EXCEEDED,
                text,
            ));
        }
        self.partial = Some(message);
        Ok(())
    }

    #[inline]
    fn check_size(&self, size: usize) -> Result {
        super::check_message_size(size, Some(self.message_max))
    }

    /// Works through the backlog. Returns whether nothing is left to do.
    #[inline]
    pub(super) fn advance(
        &mut self,
        is_leaving: bool,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result<bool> {
        match &mut self.destination {
            Destination::Management(state) => run_requests(state, &mut self.backlog, scope)?,
            Destination::Node(Target::Queue { name, .. }) if self.is_queue_deleted => {
                if self.unconfirmed > 0 && !is_leaving {
                    return Ok(false);
                }
                let text = format!("queue '{name}' was deleted");
                return Err(ProtocolError::link(condition::RESOURCE_DELETED, text));
            }
            Destination::Node(target) => {
                self.declaration.keep_reply(&mut scope.reply);
                if self.needs_review
                    && let Err(refusal) = recheck_target(target, scope.host)
                {
                    return scope.ask_or_refuse(refusal).map(|()| false);
                }
                self.needs_review = false;
                self.publish_backlog(is_leaving, scope)?;
            }
            Destination::Unresolved => {}
        }
        self.schedule_credit(scope.session, scope.connection);
        Ok(!self.has_work())
    }

    #[inline]
    fn publish_backlog(
        &mut self,
        is_leaving: bool,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result {
        // An alarm may last for hours, so a leaving client gets its unsettled messages back instead.
        let may_release = is_leaving && scope.connection.pressure.is_alarm;
        while let Some(message) = self.backlog.pop_front() {
            let id = message.envelope.unsettled_id();
            if may_release && id.is_some() {
                scope
                    .session
                    .report_outcome(id, Outcome::Released, scope.connection);
            } else if !self.publish(&message.as_received(), scope)? {
                self.backlog.push_front(message);
                break;
            }
            if self.backlog.is_empty() {
                self.backlog = VecDeque::new();
            }
        }
        Ok(())
    }

    /// Releases the backlog's unsettled messages, and drops the state that only an attached link needs.
    pub(super) fn stop(&mut self, scope: &mut LinkScope<'_, impl Host>) {
        self.backlog.retain(|message| {
            let id = message.envelope.unsettled_id();
            scope
                .session
                .report_outcome(id, Outcome::Released, scope.connection);
            id.is_none()
        });
        scope.connection.suspended.remove(&scope.id());
        self.partial = None;
        if let Some(queue) = self.watched.take() {
            scope.connection.watchers.remove(&(queue, scope.id()));
            scope.host.unwatch_queue(queue);
        }
    }

    #[inline]
    pub(crate) fn complete_publish(&mut self, publish: &PendingPublish) {
        self.unconfirmed -= 1;
        self.unconfirmed_bytes -= publish.bytes;
        self.owed_outcomes -= u32::from(publish.delivery_id.is_some());
    }

    /// Returns the full credit, if the link should get it now.
    #[inline]
    fn due_credit(&self) -> Option<u32> {
        let full = match self.destination {
            Destination::Node(_) if self.small_run >= BULK_RUN_MIN => BULK_LINK_CREDIT,
            Destination::Node(_) => LINK_CREDIT,
            Destination::Management(_) => MANAGEMENT_CREDIT,
            Destination::Unresolved => return None,
        };
        let is_due = self.credit <= full / 2 && self.unconfirmed < full && self.backlog.is_empty();
        is_due.then_some(full)
    }

    #[inline]
    pub(crate) fn schedule_credit(
        &mut self,
        session: &mut SessionCore,
        connection: &mut ConnectionCore,
    ) {
        if !self.is_renewal_scheduled
            && let Some(credit) = self.due_credit()
        {
            session.widen_window(credit);
            self.is_renewal_scheduled = true;
            session.schedule_renewal(self.handle, connection);
        }
    }

    pub(crate) fn renew_credit(&mut self, session: &SessionCore, connection: &mut ConnectionCore) {
        self.is_renewal_scheduled = false;
        if let Some(credit) = self.due_credit() {
            self.credit = credit;
            self.write_flow(session, connection);
        }
    }

    pub(super) fn write_flow(&self, session: &SessionCore, connection: &mut ConnectionCore) {
        let flow = Flow {
            handle: Some(self.handle),
            delivery_count: Some(self.delivery_count),
            link_credit: Some(self.credit),
            ..Flow::default()
        };
        session.write_flow(flow, connection);
    }

    /// Returns whether a complete message has yet to take effect.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.backlog.is_empty() || matches!(self.destination, Destination::Management(Some(_)))
    }

    /// Returns the arrival number of the oldest management request without a response.
    #[inline]
    pub(super) fn oldest_request(&self) -> Option<u64> {
        match self.destination {
            Destination::Management(Some((arrival, _))) => Some(arrival),
            Destination::Management(None) => Some(self.backlog.front()?.envelope.arrival),
            Destination::Node(_) | Destination::Unresolved => None,
        }
    }

    /// Returns whether the partly received message is settled, if there is one.
    pub(crate) fn is_partial_settled(&self) -> Option<bool> {
        Some(self.partial.as_ref()?.envelope.is_settled)
    }

    pub(crate) fn is_management(&self) -> bool {
        matches!(self.destination, Destination::Management(_))
    }

    pub(super) fn is_publisher(&self) -> bool {
        matches!(self.destination, Destination::Node(_))
    }

    pub(super) fn status(&self, name: &str) -> IncomingLinkStatus {
        IncomingLinkStatus {
            handle: self.handle,
            link_name: name.to_owned(),
            max_message_size: Some(self.message_max),
            delivery_count: self.delivery_count,
            credit: self.credit,
            snd_settle_mode: match self.settle_mode {
                SenderSettleMode::Unsettled => "unsettled",
                SenderSettleMode::Settled => "settled",
                SenderSettleMode::Mixed => "mixed",
            },
            target_address: self.address.clone(),
            unconfirmed_messages: u64::from(self.unconfirmed) + self.backlog.len() as u64,
        }
    }
}
