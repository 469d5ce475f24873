//! The client's publishes, from their packets to their PUBACK or PUBREC.
//!
//! Most are routed at once. A retained message goes [through the store](warren_session_host::Publishing::publish_in_order), and a
//! persistent session's QoS 2 message first stores its [packet identifier](super::packet_ids). Those are
//! *held* until the host takes them, and so are the publishes that follow them.
//!
//! Invariant: publishes are routed, and acknowledged, in the order of their packets.

use super::aliases::InboundAliases;
use super::input::LARGE_PACKET_BYTES;
use super::packet_ids::{Arrival, RECEIVE_MAX};
use super::{Connection, channel};
use crate::codec::properties::TOPIC_ALIAS;
use crate::codec::{PublishPacket, kind};
use crate::failure::{Failure, reason};
use crate::message::{self, Converter, Sender};
use std::collections::VecDeque;
use warren_model::Refusal;
use warren_model::message::Message;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::queues::QueueKind;
use warren_model::mqtt::{Qos, Store};
use warren_session_host::{
    CombinedOutcome, Host, HostRequest, PendingOutcomes, Publish, PublishAttempt, PublishOutcome,
    PublishStatus, RejectReason, shrink_if_sparse,
};

/// The memory of the held publishes at which further ones stay in the backlog.
const HELD_BYTES_MAX: usize = 512 << 10;
/// How many publishes may follow a retained one through the store, instead of waiting for it. Further ones
/// wait once, and then take the direct path.
const FOLLOWERS_MAX: u16 = 256;

#[derive(Debug, Default)]
pub(super) struct Publishes {
    converter: Converter,
    aliases: InboundAliases,
    held: VecDeque<Held>,
    held_bytes: usize,
    /// The number of publishes that have followed the last retained one through the store.
    followers: u16,
    /// The sequence number of the first held publish.
    first_held: u64,
    /// The number of held publishes whose writes have all been sent.
    prepared: usize,
    responses: VecDeque<Response>,
    /// The sequence number of the first response.
    first_response: u64,
    /// The number of responses that need no further write.
    decided: usize,
    awaits_authorization: bool,
}

/// A publish that has not been routed.
#[derive(Debug)]
struct Held {
    qos: Qos,
    id: u16,
    /// The message's record. It is empty if the publish repeats a QoS 2 one.
    record: Vec<u8>,
    must_store_id: bool,
    /// Whether it must be stored before it is routed.
    must_retain: bool,
    is_in_order: bool,
    /// The writes that have no outcome yet.
    writes: u8,
    /// The reason code, once the publish has failed.
    failure: Option<u8>,
}

/// The PUBACK or PUBREC of a publish that has been routed, or has failed.
#[derive(Debug)]
struct Response {
    qos: Qos,
    id: u16,
    outcomes: PendingOutcomes,
    code: u8,
    /// Whether a queue may have the message, even if another has refused it.
    has_queue: bool,
    /// Whether the state of its packet identifier is being written.
    is_storing: bool,
    is_repeat: bool,
    /// Empty unless a queue's refusal may end the connection.
    topic: Vec<u8>,
    refusing_queue: Option<Box<str>>,
}

/// The result of passing a message to the host.
enum Submission {
    Taken {
        outcomes: u32,
        has_queue: bool,
    },
    MustWait,
    /// The user lacks a permission, and the connection stays open.
    Denied,
}

impl Held {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.record.len()
    }
}

impl Response {
    /// Describes a queue's refusal, so that an operator can find the queue that stops a publisher.
    fn describe_refusal(&self) -> Option<String> {
        let queue = self.refusing_queue.as_ref()?.escape_debug();
        let topic = String::from_utf8_lossy(&self.topic);
        let cause = match self.code {
            reason::QUOTA_EXCEEDED => {
                "is full; consume or delete the queue, or set its overflow to drop-head"
            }
            _ => "is unavailable",
        };
        Some(format!(
            "queue '{queue}' refused a message for topic '{}', because it {cause}",
            topic.escape_debug()
        ))
    }
}

impl Publishes {
    #[inline]
    pub(super) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub(super) fn held_len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    pub(super) fn is_idle(&self) -> bool {
        self.held.is_empty() && self.responses.is_empty()
    }

    /// Abandons the publishes that are not routed, and the responses to all others.
    pub(super) fn clear(&mut self) {
        *self = Self {
            first_held: self.first_held + self.held.len() as u64,
            first_response: self.next_response(),
            ..Self::default()
        };
    }

    pub(super) fn record_authorization(&mut self) {
        self.awaits_authorization = false;
    }

    pub(super) fn record_preparation(&mut self, sequence: u64, outcome: PublishOutcome<'_>) {
        let index = sequence.checked_sub(self.first_held);
        if let Some(held) = index.and_then(|index| self.held.get_mut(index as usize)) {
            held.writes -= 1;
            if outcome != PublishOutcome::Accepted {
                held.failure = Some(failure_code(outcome));
            }
        }
    }

    #[inline]
    pub(super) fn record_routing(&mut self, sequence: u64, outcome: PublishOutcome<'_>) {
        let Some(response) = self.response(sequence) else {
            return;
        };
        let is_complete = response.outcomes.record(outcome);
        response.has_queue |= matches!(outcome, PublishOutcome::Accepted | PublishOutcome::Neutral);
        if let PublishOutcome::Rejected { queue, .. } = outcome {
            response.code = failure_code(outcome);
            response.refusing_queue = Some(queue.into());
        } else if is_complete && response.outcomes.combined() == CombinedOutcome::QueueDeleted {
            // The subscribers have left meanwhile.
            response.code = reason::NO_MATCHING_SUBSCRIBERS;
        }
    }

    /// Records that the state of a response's packet identifier is stored.
    pub(super) fn record_receipt(&mut self, sequence: u64) {
        if let Some(response) = self.response(sequence) {
            response.is_storing = false;
        }
    }

    #[inline]
    fn response(&mut self, sequence: u64) -> Option<&mut Response> {
        self.responses
            .get_mut(sequence.checked_sub(self.first_response)? as usize)
    }

    #[inline]
    fn next_response(&self) -> u64 {
        self.first_response + self.responses.len() as u64
    }

    #[inline]
    fn push_response(&mut self, (qos, id): (Qos, u16), outcomes: u32, code: u8, is_repeat: bool) {
        if qos != Qos::AtMostOnce {
            self.responses.push_back(Response {
                qos,
                id,
                outcomes: PendingOutcomes::new(outcomes),
                code,
                has_queue: false,
                is_storing: false,
                is_repeat,
                topic: Vec::new(),
                refusing_queue: None,
            });
        }
    }
}

impl Connection {
    #[inline]
    pub(super) fn may_start_publish(&self) -> bool {
        let publishes = &self.publishes;
        !self.pressure.is_window_full
            && !self.client.awaits_will
            && !publishes.awaits_authorization
            && publishes.held_bytes < HELD_BYTES_MAX
            && publishes.responses.len() + publishes.held.len() <= RECEIVE_MAX.into()
    }

    #[inline]
    pub(super) fn sender(&self) -> Sender<'_> {
        Sender {
            exchange: &self.config.settings.exchange,
            publisher: self.client.id_hash,
            now_ms: Some(self.conditions.unix_ms),
            publish_id: None,
        }
    }

    /// Returns false if the publish must be passed again later.
    #[inline]
    pub(super) fn handle_publish(
        &mut self,
        packet: PublishPacket<'_>,
        host: &mut impl Host,
    ) -> Result<bool, Failure> {
        let aliases_max = self.config.settings.topic_aliases_max;
        let alias = packet.properties.number(TOPIC_ALIAS);
        let resolved = alias
            .map(|alias| {
                self.publishes
                    .aliases
                    .resolve(alias, packet.topic, aliases_max)
            })
            .transpose()?;
        let packet = PublishPacket {
            topic: resolved.as_deref().unwrap_or(packet.topic),
            ..packet
        };
        let must_wait = self.publishes.has_held() || host.has_ordered_publishes();
        if packet.retain || packet.qos == Qos::ExactlyOnce || must_wait {
            return self.hold(&packet, host).map(|()| true);
        }
        let mut converter = std::mem::take(&mut self.publishes.converter);
        // The session is borrowed mutably while it routes the message.
        let exchange = std::mem::take(&mut self.config.settings.exchange);
        let sender = Sender {
            exchange: &exchange,
            publisher: self.client.id_hash,
            now_ms: Some(self.conditions.unix_ms),
            publish_id: None,
        };
        let result = self.route(
            &converter.convert(&packet, sender),
            (packet.qos, packet.id),
            false,
            host,
        );
        converter.shrink();
        (self.publishes.converter, self.config.settings.exchange) = (converter, exchange);
        result
    }

    fn hold(&mut self, packet: &PublishPacket<'_>, host: &mut impl Host) -> Result<(), Failure> {
        let arrival = match packet.qos {
            Qos::ExactlyOnce => self
                .packet_ids
                .receive(packet.id, self.output.is_v5(), host)?,
            Qos::AtMostOnce | Qos::AtLeastOnce => Arrival::Unstored,
        };
        let is_repeat = arrival == Arrival::Repeat;
        let sender = Sender {
            publish_id: self
                .packet_ids
                .publish_id(packet.id)
                .filter(|_| packet.qos == Qos::ExactlyOnce),
            ..self.sender()
        };
        let is_retained = packet.retain && !is_repeat;
        let is_in_order = is_retained && host.orders_publishes();
        // A deletion must not wait for the end of the shortage that it relieves.
        let is_urgent = packet.payload.is_empty() && self.pressure.is_alarm;
        let held = Held {
            qos: packet.qos,
            id: packet.id,
            record: match is_repeat {
                true => Vec::new(),
                false => Converter::default().convert(packet, sender).to_record(),
            },
            must_store_id: arrival == Arrival::MustStore,
            must_retain: is_retained && (!is_in_order || is_urgent),
            is_in_order,
            writes: 0,
            failure: None,
        };
        self.publishes.held_bytes += held.bytes();
        self.publishes.held.push_back(held);
        self.is_runnable = true;
        Ok(())
    }

    /// Sends the writes of the held publishes, and routes those whose writes are committed.
    pub(super) fn route_held(&mut self, host: &mut impl Host) -> Result<(), Failure> {
        while !self.publishes.awaits_authorization
            && self.publishes.prepared < self.publishes.held.len()
            && self.prepare_next(host)?
        {
            self.publishes.prepared += 1;
        }
        while self.publishes.prepared > 0
            && !self.publishes.awaits_authorization
            && let Some(mut held) = self.publishes.held.pop_front_if(|held| held.writes == 0)
        {
            let packet = (held.qos, held.id);
            // Its publisher would neither learn of the failure, nor send the message again.
            let is_unretained =
                |code: &mut u8| packet.0 == Qos::AtMostOnce && *code != reason::NOT_AUTHORIZED;
            if held.failure.take_if(is_unretained).is_some() {
                host.count_unretained();
            }
            let follows = self.publishes.followers < FOLLOWERS_MAX && host.has_ordered_publishes();
            let is_in_order = held.is_in_order || follows;
            match (held.failure, Message::read(&held.record, 0)) {
                (Some(code), _) => self.refuse(packet, code, host),
                (None, Err(_)) => self
                    .publishes
                    .push_response(packet, 0, reason::SUCCESS, true),
                (None, Ok(message)) if self.route(&message, packet, is_in_order, host)? => {}
                (None, Ok(_)) => {
                    self.publishes.held.push_front(held);
                    break;
                }
            }
            let publishes = &mut self.publishes;
            (publishes.first_held, publishes.prepared) =
                (publishes.first_held + 1, publishes.prepared - 1);
            publishes.held_bytes -= held.bytes();
            publishes.followers = match held.is_in_order {
                true => 0,
                false => publishes.followers + u16::from(follows),
            };
            shrink_if_sparse(&mut publishes.held);
        }
        Ok(())
    }

    /// Sends the writes of the first publish that has any left. Returns false if they must wait.
    fn prepare_next(&mut self, host: &mut impl Host) -> Result<bool, Failure> {
        let index = self.publishes.prepared;
        let sequence = self.publishes.first_held + index as u64;
        if self.publishes.held[index].must_store_id {
            let status = self.store_publish_id(self.publishes.held[index].id, sequence, host);
            let Submission::Taken { .. } = self.interpret(status, host)? else {
                return Ok(false);
            };
            let held = &mut self.publishes.held[index];
            (held.must_store_id, held.writes) = (false, held.writes + 1);
        }
        let held = &self.publishes.held[index];
        let Some(message) = Message::read(&held.record, 0)
            .ok()
            .filter(|_| held.must_retain)
        else {
            return Ok(true);
        };
        let status = host.store(
            Store::Retained,
            &message::topic_of(&message),
            &to_publish(&message, channel::PREPARE, Some(sequence)),
        );
        let submission = self.interpret(status, host)?;
        let held = &mut self.publishes.held[index];
        match submission {
            Submission::Taken { .. } => held.writes += 1,
            Submission::MustWait => return Ok(false),
            Submission::Denied => held.failure = Some(reason::NOT_AUTHORIZED),
        }
        held.must_retain = false;
        Ok(true)
    }

    /// Returns false if the message must be routed again later.
    #[inline]
    fn route(
        &mut self,
        message: &Message<'_>,
        packet: (Qos, u16),
        is_in_order: bool,
        host: &mut impl Host,
    ) -> Result<bool, Failure> {
        let sequence = (packet.0 != Qos::AtMostOnce).then(|| self.publishes.next_response());
        let publish = to_publish(message, channel::MAIN, sequence);
        let status = match is_in_order {
            true => host.publish_in_order(&message::topic_of(message), &publish),
            false => host.publish(&publish),
        };
        let (outcomes, code) = match self.interpret(status, host)? {
            Submission::MustWait => return Ok(false),
            Submission::Denied => (0, reason::NOT_AUTHORIZED),
            Submission::Taken {
                outcomes,
                has_queue,
            } => {
                self.counts.now.publish += 1;
                self.counts.now.drop_unroutable += u64::from(!has_queue);
                let queues = outcomes - u32::from(is_in_order);
                let is_declined =
                    || sequence.is_some() && self.is_declined_everywhere(message, queues);
                let has_subscriber = has_queue && !is_declined();
                (
                    outcomes,
                    if has_subscriber {
                        reason::SUCCESS
                    } else {
                        reason::NO_MATCHING_SUBSCRIBERS
                    },
                )
            }
        };
        self.publishes.push_response(packet, outcomes, code, false);
        let may_disconnect = !self.output.is_v5() || packet.0 == Qos::ExactlyOnce;
        if let Some(sequence) = sequence.filter(|_| may_disconnect)
            && let Some(response) = self.publishes.response(sequence)
        {
            let part = MqttPart::read(message.native);
            message::put_topic(&mut response.topic, message, part.as_ref());
        }
        Ok(true)
    }

    /// Returns whether the only one of a message's `queues` is the client's own, which will drop it for
    /// No Local.
    #[inline]
    fn is_declined_everywhere(&self, message: &Message<'_>, queues: u32) -> bool {
        if queues != 1 || !self.subscriptions.have_options() {
            return false;
        }
        let topic = message::topic_of(message);
        [QueueKind::Qos1, QueueKind::Qos0]
            .into_iter()
            .map(|kind| self.subscriptions.matching(kind, &topic, true))
            .find(|matched| !matched.is_empty())
            .is_some_and(|matched| matched.qos.is_none())
    }

    /// Fails a publish whose write was refused.
    fn refuse(&mut self, packet: (Qos, u16), code: u8, host: &mut impl Host) {
        if code != reason::NOT_AUTHORIZED {
            let text = "a publish was dropped, because the store of retained messages or of packet identifiers is full or unavailable";
            host.channel_failed(channel::PREPARE, code.into(), text);
        }
        self.publishes.push_response(packet, 0, code, false);
    }

    #[inline]
    fn interpret(
        &mut self,
        status: PublishStatus,
        host: &mut impl Host,
    ) -> Result<Submission, Failure> {
        Ok(match PublishAttempt::new(status, host) {
            PublishAttempt::Taken {
                outcomes,
                has_queue,
            } => Submission::Taken {
                outcomes,
                has_queue,
            },
            PublishAttempt::RetryLater => Submission::MustWait,
            PublishAttempt::RetryAuthorized => {
                self.authorize(host);
                Submission::MustWait
            }
            PublishAttempt::Refused(refusal)
                if refusal.code == Refusal::ACCESS_REFUSED
                    && !self.config.settings.disconnect_on_unauthorized =>
            {
                Submission::Denied
            }
            PublishAttempt::Refused(refusal) => return Err(refusal.into()),
            PublishAttempt::Unavailable(text) => return Err(Failure::unavailable(text)),
        })
    }

    /// Has an authorization backend answer the open questions. Publishes wait meanwhile.
    pub(super) fn authorize(&mut self, host: &mut impl Host) {
        if !std::mem::replace(&mut self.publishes.awaits_authorization, true) {
            self.request(channel::AUTHORIZE, HostRequest::Authorize, host);
        }
    }

    /// Decides the responses whose outcomes are complete, and records those of QoS 2.
    pub(super) fn check_responses(&mut self) -> Result<(), Failure> {
        if self.decide_responses() {
            return Ok(());
        }
        let failed = self.publishes.responses.front();
        let text = failed
            .and_then(Response::describe_refusal)
            .unwrap_or_else(|| {
                "a store did not accept a message, because it is full or unavailable".to_owned()
            });
        Err(Failure::new(reason::QUOTA_EXCEEDED, text))
    }

    /// Returns false if the next response is a failure that the client's version cannot express, or that
    /// must not free its packet identifier. The connection must then end, so that the client sends the
    /// message again.
    #[inline]
    fn decide_responses(&mut self) -> bool {
        let publishes = &mut self.publishes;
        while let Some(response) = publishes.responses.get_mut(publishes.decided)
            && response.outcomes.is_complete()
        {
            let has_failed = response.code >= reason::UNSPECIFIED_ERROR;
            let is_exactly_once = response.qos == Qos::ExactlyOnce;
            let needs_resend = || {
                !self.output.is_v5()
                    || (is_exactly_once
                        && self.packet_ids.must_keep(response.id, response.has_queue))
            };
            if has_failed && response.code != reason::NOT_AUTHORIZED && needs_resend() {
                // The earlier publishes get their responses first.
                return publishes.decided > 0;
            }
            if is_exactly_once && !response.is_repeat {
                let sequence = publishes.first_response + publishes.decided as u64;
                response.is_storing =
                    self.packet_ids
                        .finish_routing(response.id, !has_failed, sequence);
            }
            publishes.decided += 1;
        }
        true
    }

    /// Writes the responses that are due.
    pub(super) fn write_responses(&mut self) {
        self.decide_responses();
        let (publishes, before) = (&mut self.publishes, self.counts.now.confirm);
        while publishes.decided > 0
            && let Some(response) = publishes
                .responses
                .pop_front_if(|response| !response.is_storing)
        {
            (publishes.first_response, publishes.decided) =
                (publishes.first_response + 1, publishes.decided - 1);
            let kind = if response.qos == Qos::AtLeastOnce {
                kind::PUBACK
            } else {
                kind::PUBREC
            };
            let repeats_failure = response.is_repeat && !self.packet_ids.has_received(response.id);
            let code = if repeats_failure {
                reason::UNSPECIFIED_ERROR
            } else {
                response.code
            };
            self.output.acknowledge(kind, response.id, code);
            self.counts.now.confirm += 1;
        }
        shrink_if_sparse(&mut publishes.responses);
        let ends_wait = self.counts.now.confirm > before
            && (self.input.has_backlog() || self.ending.is_requested());
        self.is_runnable |= ends_wait || !self.decide_responses() || self.packet_ids.take_news();
    }
}

#[inline]
fn to_publish<'a>(message: &Message<'a>, channel: u16, sequence: Option<u64>) -> Publish<'a> {
    Publish {
        channel,
        sequence,
        exchange: message.exchange,
        routing_key: message.routing_key,
        properties: message.properties,
        body: message.body,
        native: message.native,
        was_buffered: message.body.len() > LARGE_PACKET_BYTES,
    }
}

fn failure_code(outcome: PublishOutcome<'_>) -> u8 {
    match outcome {
        PublishOutcome::Rejected {
            reason: RejectReason::MaxLength,
            ..
        } => reason::QUOTA_EXCEEDED,
        PublishOutcome::Rejected { .. }
        | PublishOutcome::Accepted
        | PublishOutcome::Neutral
        | PublishOutcome::QueueDeleted => reason::IMPLEMENTATION_SPECIFIC_ERROR,
    }
}
