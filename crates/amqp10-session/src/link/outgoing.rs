//! A link on which the client receives: its credit, drain and echo, and its consumer's state.
//!
//! The queue enforces the credit, so that surplus messages stay available to other consumers. The link
//! counts a delivery when it gets it from the queue, even if it must then wait for the session window.
//! A `flow` with that count therefore waits behind the link's earlier deliveries.

use super::{LinkScope, check_message_size};
use crate::connection::ConnectionCore;
use crate::error::{ProtocolError, Result};
use crate::limits::RESPONSE_BYTES_MAX;
use crate::session::{Custody, Outbound, SessionCore, TIMED_OUT_POSITION, host_channel, is_held};
use crate::status::OutgoingLinkStatus;
use warren_amqp10::{
    Attach, DeliveryCounts, Encoder, Flow, OwnedMap, SenderSettleMode, Value, condition,
    encode_delivery,
};
use warren_model::Settlement;
use warren_model::message::Message;
use warren_session_host::{
    ConsumerDelivery, ConsumerProgress, ConsumerStatus, Host, LinkFlow, LinkReport,
};

/// The number of a session's unsettled deliveries beyond which those of streams are not recorded.
/// Their outcomes change nothing, so a client may never settle them.
const STREAM_UNSETTLED_MAX: usize = 16_384;
/// The largest buffer for a delivery's leading sections that a connection keeps.
const SCRATCH_BYTES_MAX: usize = 4096;

/// The sender of a link's messages, with the consumer's number if the host has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Origin {
    #[default]
    Unresolved,
    Queue(u32),
    Stream(u32),
    DirectReplies(u32),
    Management,
}

#[derive(Debug, Default)]
pub(crate) struct OutgoingLink {
    handle: u32,
    pub(super) origin: Origin,
    pub(super) address: String,
    pub(crate) queue: String,
    /// The consumer tag, which is the handle in decimal.
    pub(crate) tag: Vec<u8>,
    /// The link properties as consumer arguments.
    pub(super) arguments: Vec<u8>,
    pub(super) filter: OwnedMap,
    pub(super) is_settled: bool,
    pub(super) message_max: Option<u64>,
    /// Whether the broker has answered the client's `attach`.
    pub(crate) is_attached: bool,
    delivery_count: u32,
    /// The remaining credit, and the requests that the origin has not received yet.
    flow: LinkFlow,
    /// The number of deliveries that wait for the session window.
    pub(crate) waiting: u32,
    report: Option<Report>,
    progress: ConsumerProgress,
    /// The number of timed-out deliveries that the client has not settled.
    timed_out: usize,
}

/// A `flow` for the client. A later one absorbs one that is still waiting.
#[derive(Clone, Copy, Debug, Default)]
struct Report {
    /// The number of waiting deliveries that must be written first.
    behind: u32,
    delivery_count: u32,
    credit: u32,
    available: Option<u32>,
    is_drained: bool,
    is_active: Option<bool>,
}

impl OutgoingLink {
    pub(super) fn new(attach: &Attach<'_>) -> Self {
        let source = attach.source.filter(|source| !source.dynamic);
        Self {
            handle: attach.handle,
            address: source.and_then(|s| s.address).unwrap_or("").to_owned(),
            tag: attach.handle.to_string().into_bytes(),
            is_settled: attach.snd_settle_mode == SenderSettleMode::Settled,
            message_max: attach.max_message_size.filter(|&max| max > 0),
            ..Self::default()
        }
    }

    /// Applies the flows and notices that arrived before the response to `attach`.
    pub(super) fn attached(&mut self, scope: &mut LinkScope<'_, impl Host>) {
        self.is_attached = true;
        if let Origin::Queue(consumer) | Origin::Stream(consumer) = self.origin {
            let status = self.consumer_status(consumer, scope.session.channel);
            scope.host.consumer_started(&status);
        }
        if self.report.is_some() {
            self.send_report(|_| {}, scope);
        }
        if self.flow != LinkFlow::default() {
            self.forward_flow(scope);
        }
    }

    /// Drops the link's deliveries, and returns the consumer that must be released.
    pub(super) fn stop(&self, session: &mut SessionCore) -> Option<u32> {
        let consumer = match self.origin {
            Origin::Queue(n) | Origin::Stream(n) | Origin::DirectReplies(n) => Some(n),
            Origin::Unresolved | Origin::Management => None,
        };
        if self.waiting > 0 || self.progress.unacked() > 0 {
            session.forget_deliveries(self.handle, consumer);
        }
        consumer
    }

    pub(super) fn handle_flow(&mut self, flow: &Flow<'_>, scope: &mut LinkScope<'_, impl Host>) {
        if let Some(credit) = flow.link_credit {
            let in_flight = self
                .delivery_count
                .wrapping_sub(flow.delivery_count.unwrap_or(0));
            // A count that is ahead of the broker's adds no credit.
            self.flow.credit =
                credit.saturating_sub(in_flight.cast_signed().max(0).cast_unsigned());
        }
        self.flow.drain = flow.drain;
        self.flow.echo |= flow.echo;
        if self.is_attached {
            self.forward_flow(scope);
        }
    }

    fn forward_flow(&mut self, scope: &mut LinkScope<'_, impl Host>) {
        let flow = self.flow;
        (self.flow.drain, self.flow.echo) = (false, false);
        if let Origin::Queue(consumer) | Origin::Stream(consumer) = self.origin {
            scope.host.set_link_credit(consumer, flow);
        } else if flow.drain || flow.echo {
            let report = LinkReport {
                available: 0,
                is_drained: flow.drain,
            };
            self.report(report, scope);
        }
    }

    /// Answers a drain or an echo.
    pub(crate) fn report(&mut self, state: LinkReport, scope: &mut LinkScope<'_, impl Host>) {
        if state.is_drained {
            let rest = std::mem::take(&mut self.flow.credit);
            self.delivery_count = self.delivery_count.wrapping_add(rest);
        }
        let update = |report: &mut Report| {
            report.available = Some(u32::try_from(state.available).unwrap_or(u32::MAX));
            report.is_drained |= state.is_drained;
        };
        self.send_report(update, scope);
    }

    /// Reports whether a single active consumer is the active one.
    pub(crate) fn report_activity(
        &mut self,
        is_active: bool,
        scope: &mut LinkScope<'_, impl Host>,
    ) {
        self.send_report(|report| report.is_active = Some(is_active), scope);
    }

    fn send_report(
        &mut self,
        update: impl FnOnce(&mut Report),
        scope: &mut LinkScope<'_, impl Host>,
    ) {
        let report = self.report.get_or_insert_default();
        report.behind = self.waiting;
        (report.delivery_count, report.credit) = (self.delivery_count, self.flow.credit);
        report.is_drained &= report.credit == 0;
        update(report);
        self.write_due_report(scope.session, scope.connection);
    }

    fn write_due_report(&mut self, session: &SessionCore, connection: &mut ConnectionCore) {
        let Some(report) = self.report.take_if(|r| r.behind == 0 && self.is_attached) else {
            return;
        };
        let properties = OwnedMap::new(|map| {
            if let Some(is_active) = report.is_active {
                map.symbol("rabbitmq:active").value(Value::Bool(is_active));
            }
        });
        let flow = Flow {
            handle: Some(self.handle),
            delivery_count: Some(report.delivery_count),
            link_credit: Some(report.credit),
            available: report.available,
            drain: report.is_drained,
            properties: properties.elements(),
            ..Flow::default()
        };
        session.write_flow(flow, connection);
    }

    /// Sends a message from the queue, even if the client has lowered the credit meanwhile.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        delivery: &ConsumerDelivery<'_>,
        scope: &mut LinkScope<'_, impl Host>,
    ) -> Result {
        let is_unrecorded = matches!(self.origin, Origin::Stream(_))
            && scope.session.unsettled_count() >= STREAM_UNSETTLED_MAX;
        let custody = Custody {
            consumer: delivery.consumer,
            position: delivery.position,
            since_ms: scope.host.now_ms(),
            record_len: delivery.message.record_len(),
            credit_batch: delivery.credit_batch,
            awaits_disposition: !self.is_settled && !is_unrecorded,
        };
        let counts = DeliveryCounts {
            is_first_acquirer: delivery.is_first_acquirer(),
            failures: delivery.history.failures,
            returns: delivery.history.returns,
        };
        let (message, channel) = (&delivery.message, scope.host_channel());
        let is_written = self.send_message(
            message,
            counts,
            Some(custody),
            scope.session,
            scope.connection,
        )?;
        scope.connection.counts.now.redeliver += u64::from(delivery.redelivered);
        scope
            .host
            .delivered(delivery.consumer, channel, delivery.redelivered, message);
        self.progress.record_delivery(custody.since_ms);
        if is_written {
            self.finish_delivery(custody, scope.host);
        }
        Ok(())
    }

    /// Sends a direct reply. Returns false without credit or memory, or if it is too large for the client.
    pub(crate) fn deliver_reply(
        &mut self,
        message: &Message<'_>,
        session: &mut SessionCore,
        connection: &mut ConnectionCore,
    ) -> bool {
        let has_room =
            session.can_send() || connection.buffered.responses.get() < RESPONSE_BYTES_MAX;
        let counts = DeliveryCounts {
            is_first_acquirer: true,
            ..DeliveryCounts::default()
        };
        self.flow.credit > 0
            && has_room
            && self
                .send_message(message, counts, None, session, connection)
                .is_ok()
    }

    /// Sends the response to a management request.
    pub(crate) fn send_response(
        &mut self,
        response: &[u8],
        session: &mut SessionCore,
        connection: &mut ConnectionCore,
    ) -> Result {
        if self.flow.credit == 0 {
            let text = "insufficient credit (0) for the response of the management link";
            return Err(ProtocolError::session(condition::PRECONDITION_FAILED, text));
        }
        connection.response_bytes += response.len() as u64;
        if connection
            .response_bytes
            .max(connection.buffered.responses.get())
            > RESPONSE_BYTES_MAX
        {
            let text = format!("unread management responses exceed {RESPONSE_BYTES_MAX} bytes");
            return Err(ProtocolError::session(
                condition::RESOURCE_LIMIT_EXCEEDED,
                text,
            ));
        }
        self.send(&mut [response], None, session, connection)
            .map(drop)
    }

    /// Encodes, sends and counts a message. Returns whether all its frames were written.
    #[inline]
    fn send_message(
        &mut self,
        message: &Message<'_>,
        counts: DeliveryCounts,
        custody: Option<Custody>,
        session: &mut SessionCore,
        connection: &mut ConnectionCore,
    ) -> Result<bool> {
        let mut scratch = std::mem::take(&mut connection.scratch);
        let mut parts = encode_delivery(message, counts, &mut scratch).parts();
        let is_written = self.send(&mut parts, custody, session, connection)?;
        if scratch.capacity() <= SCRATCH_BYTES_MAX {
            connection.scratch = scratch;
        }
        match self.is_settled {
            true => connection.counts.now.deliver_no_ack += 1,
            false => connection.counts.now.deliver += 1,
        }
        Ok(is_written)
    }

    #[inline]
    fn send(
        &mut self,
        parts: &mut [&[u8]],
        custody: Option<Custody>,
        session: &mut SessionCore,
        connection: &mut ConnectionCore,
    ) -> Result<bool> {
        check_message_size(parts.iter().map(|part| part.len()).sum(), self.message_max)?;
        self.delivery_count = self.delivery_count.wrapping_add(1);
        self.flow.credit = self.flow.credit.saturating_sub(1);
        let delivery = Outbound {
            handle: self.handle,
            is_settled: self.is_settled,
            custody,
        };
        let is_written = session.send(delivery, parts, connection);
        self.waiting += u32::from(!is_written);
        Ok(is_written)
    }

    /// Records that the link's oldest waiting delivery has been written.
    pub(crate) fn finish_waiting(
        &mut self,
        custody: Option<Custody>,
        session: &SessionCore,
        connection: &mut ConnectionCore,
        host: &mut impl Host,
    ) {
        self.waiting -= 1;
        if let Some(custody) = custody {
            self.finish_delivery(custody, host);
        }
        if let Some(report) = &mut self.report {
            report.behind -= 1;
            self.write_due_report(session, connection);
        }
    }

    #[inline]
    fn finish_delivery(&mut self, custody: Custody, host: &mut impl Host) {
        let (consumer, position) = (custody.consumer, custody.position);
        self.progress
            .record_written(consumer, custody.record_len, custody.credit_batch, host);
        if !custody.awaits_disposition {
            if is_held(position) {
                host.settle(consumer, position, Settlement::AutoAck);
            }
            self.record_settlement(consumer, position, host);
        }
    }

    #[inline]
    pub(crate) fn record_settlement(&mut self, consumer: u32, position: u64, host: &mut impl Host) {
        self.progress.record_settlement(consumer, host);
        if position == TIMED_OUT_POSITION {
            self.timed_out -= 1;
            if self.timed_out == 0 {
                host.resume_link(consumer);
            }
        }
    }

    /// Releases the deliveries that the queue has taken back. The link continues once the client has
    /// settled them, which shows that it is working again.
    pub(crate) fn handle_timeout(&mut self, consumer: u32, scope: &mut LinkScope<'_, impl Host>) {
        self.timed_out += scope.session.time_out_lost(consumer, scope.connection);
        if self.timed_out == 0 {
            scope.host.resume_link(consumer);
        }
    }

    pub(crate) fn is_management(&self) -> bool {
        self.origin == Origin::Management
    }

    pub(crate) fn consumer_status(&self, number: u32, channel: u16) -> ConsumerStatus<'_> {
        ConsumerStatus {
            number,
            channel: host_channel(channel),
            tag: &self.tag,
            arguments: &self.arguments,
            no_ack: self.is_settled,
            unacked: self.progress.unacked(),
            stalled_since_ms: self.progress.stalled_since_ms(),
        }
    }

    pub(super) fn status(&self, name: &str) -> OutgoingLinkStatus {
        let mut filter = Vec::new();
        if !self.filter.elements().is_empty() {
            Encoder::new(&mut filter).value(Value::Map(self.filter.elements()));
        }
        OutgoingLinkStatus {
            handle: self.handle,
            link_name: name.to_owned(),
            max_message_size: self.message_max,
            delivery_count: self.delivery_count,
            credit: self.flow.credit,
            source_address: self.address.clone(),
            queue_name: self.queue.clone(),
            send_settled: self.is_settled,
            filter,
        }
    }
}
