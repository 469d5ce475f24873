//! Lets a link's [`Connection`](super::Connection) speak AMQP 1.0.
//!
//! Links describe their work in AMQP 0-9-1 methods and events. The [`Adapter`] translates both, without
//! I/O, so that retries, halts, limits and stream positions have one implementation.
//!
//! | Method | AMQP 1.0 |
//! |---|---|
//! | `queue.declare`, `queue.bind`, `queue.delete` | A [`management`] request, if the broker has those |
//! | `basic.qos`, `basic.consume`, `basic.cancel` | A [`receiver`] and its credit |
//! | `basic.ack`, `basic.nack` | `accepted`, `released` |
//! | `confirm.select` | A [`sender`] |

mod management;
pub(crate) mod message;
mod receiver;
mod requests;
mod sender;

use super::Peer;
use crate::definition::uri::Uri;
use crate::status::{End, Failure};
use bytes::{Buf, Bytes, BytesMut};
use receiver::Receiver;
use requests::Request;
use sender::Sender;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use warren_amqp10::{DeliveryState, METADATA_BYTES_MAX, MessageError, condition};
use warren_amqp10_client::{self as wire, Client, LinkId, Options};
use warren_amqp091::{
    ACCESS_REFUSED, CONNECTION_FORCED, CONTENT_TOO_LARGE, INTERNAL_ERROR, NOT_ALLOWED, NOT_FOUND,
    PRECONDITION_FAILED,
};
use warren_amqp091_client::{Delivery, Event, Message};

/// `unsettled-state`. A queue that an attach declares is durable only if the terminus is.
const DURABLE_TERMINUS: u32 = 2;
/// A link's memory limits apply between frames, so these are no larger than in AMQP 0-9-1.
const FRAME_SIZE_DEFAULT: u32 = 128 * 1024;

pub(super) struct Adapter {
    client: Client,
    end: End,
    name: String,
    /// The address from the definition. Without one, each method names its queue.
    address: Option<String>,
    message_max: u64,
    requests: VecDeque<Request>,
    events: VecDeque<Result<Event, Failure>>,
    /// The links for requests and for responses.
    management: Option<(LinkId, LinkId)>,
    has_declared: bool,
    receiver: Option<Receiver>,
    sender: Option<Sender>,
    prefetch: u16,
    last_tag: u64,
    /// `None` unless the broker has described the queue.
    pub(super) is_stream: Option<bool>,
    pub(super) delivery_limit: Option<u32>,
    /// The failed deliveries of the last delivered message.
    pub(super) delivery_count: u32,
    /// Why the last delivery was skipped, unless its size was the reason.
    pub(super) decode_error: Option<MessageError>,
    /// Whether the connection is unusable.
    pub(super) has_ended: bool,
}

impl Adapter {
    /// Creates an adapter, whose first output starts the login.
    pub(super) fn new(
        end: End,
        uri: &Uri,
        name: &str,
        properties: &[(&str, &str)],
        message_max: u64,
    ) -> Self {
        let given = &uri.options.amqp10;
        let host = uri.address.as_ref().filter(|_| uri.vhost.is_none());
        let options = Options {
            properties,
            mechanism: uri.amqp10_mechanism(),
            user: &uri.user,
            password: &uri.password,
            vhost: uri.vhost_or("/"),
            hostname: given
                .hostname
                .as_deref()
                .or(host.map(|address| address.host.as_str())),
            idle_timeout_ms: Some(idle_timeout_ms(uri)).filter(|ms| *ms > 0),
            max_frame_size: given
                .max_frame_size
                .unwrap_or(uri.options.frame_max.min(FRAME_SIZE_DEFAULT)),
            message_max: message_max.saturating_add(METADATA_BYTES_MAX as u64),
            ..Options::guest(given.container_id.as_deref().unwrap_or(name))
        };
        Self {
            client: Client::new(&options),
            end,
            name: name.to_owned(),
            address: uri.protocol.address().map(str::to_owned),
            message_max,
            requests: VecDeque::new(),
            events: VecDeque::new(),
            management: None,
            has_declared: false,
            receiver: None,
            sender: None,
            prefetch: 0,
            last_tag: 0,
            is_stream: None,
            delivery_limit: None,
            delivery_count: 0,
            decode_error: None,
            has_ended: false,
        }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn peer(&self) -> Peer {
        Peer {
            cluster_name: self.property("cluster_name").to_vec(),
            cluster_id: self.property("warren_cluster_id").to_vec(),
            has_consumer_priorities: self.follows_rabbitmq(),
        }
    }

    fn property(&self, key: &str) -> &[u8] {
        let value = self
            .client
            .broker()
            .properties
            .elements()
            .get(key.as_bytes());
        value.and_then(|value| value.as_text()).unwrap_or_default()
    }

    /// Returns whether the broker maps AMQP 1.0 to queues and exchanges as RabbitMQ 4 does.
    pub(super) fn follows_rabbitmq(&self) -> bool {
        self.client.broker().has_link_pairs && !self.property("cluster_name").is_empty()
    }

    pub(super) fn can_publish(&self) -> bool {
        !self.has_ended
            && self
                .sender
                .as_ref()
                .is_some_and(|sender| sender.can_send(&self.client))
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.sender
            .as_ref()
            .is_some_and(|sender| sender.is_blocked(&self.client))
    }

    pub(super) fn publish(&mut self, message: &Message) {
        if !self
            .sender
            .as_mut()
            .is_some_and(|sender| sender.send(&mut self.client, message))
        {
            self.abort("the session has used all of its delivery ids");
        }
    }

    pub(super) fn skip_bodies(&mut self) {
        self.client.set_message_max(0);
    }

    pub(super) fn keep_bodies(&mut self) {
        self.client
            .set_message_max(self.message_max.saturating_add(METADATA_BYTES_MAX as u64));
    }

    /// Moves the frames that are due to `out`.
    pub(super) fn flush(&mut self, out: &mut Vec<u8>) {
        self.advance();
        if let Some(receiver) = &self.receiver {
            receiver.renew_credit(&mut self.client);
        }
        let frames = std::mem::take(self.client.poll_output());
        match out.is_empty() {
            true => *out = frames,
            false => out.extend(frames),
        }
    }

    /// Returns whether [`Self::next_event`] has a result without further input.
    pub(super) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    pub(super) fn next_event(&mut self, input: &mut BytesMut) -> Result<Option<Event>, Failure> {
        let mut rest = &input[..];
        while self.events.is_empty() {
            let handled = self.client.handle_input(&mut rest);
            let needs_input = handled == Ok(None);
            match handled {
                Ok(Some(wire::Event::Delivered(delivery))) => self.receive(&delivery),
                Ok(Some(wire::Event::Settled(ids, outcome))) => self.confirm(ids, outcome),
                Ok(None) => {}
                Err(error) => return Err(self.end_with(&error)),
            }
            self.advance();
            if needs_input {
                break;
            }
        }
        input.advance(input.len() - rest.len());
        self.events.pop_front().transpose()
    }

    fn receive(&mut self, delivery: &wire::Delivery<'_>) {
        if self
            .management
            .is_some_and(|(_, responses)| responses == delivery.link)
        {
            return self.handle_response(&delivery.payload);
        }
        // The broker requeues the deliveries of a link that is being detached.
        let Some(receiver) = &mut self.receiver else {
            return;
        };
        self.last_tag += 1;
        let (tag, size, limit) = (self.last_tag, delivery.skipped_bytes, self.message_max);
        receiver.record_delivery(&mut self.client, tag, delivery.id);
        let decoded = message::decode(&delivery.payload);
        self.delivery_count = match &decoded {
            Ok(decoded) if decoded.redelivered => message::delivery_count(&delivery.payload),
            Ok(_) | Err(_) => 0,
        };
        self.decode_error = decoded.as_ref().err().copied().filter(|_| size == 0);
        self.events.push_back(Ok(match decoded {
            Ok(delivery) => Event::Delivered(Delivery { tag, ..delivery }),
            Err(_) => Event::Oversized { tag, size, limit },
        }));
    }

    fn confirm(&mut self, ids: RangeInclusive<u32>, outcome: DeliveryState<'_>) {
        if let DeliveryState::Rejected(Some(error)) = outcome
            && let code @ (PRECONDITION_FAILED | CONTENT_TOO_LARGE | ACCESS_REFUSED) =
                reply_code(error.condition)
        {
            let text = error.description.unwrap_or_default();
            return self.refuse(
                code,
                format_args!(
                    "the broker rejected a message: {} {text:.255}",
                    error.condition
                ),
            );
        }
        // Other brokers release a message that the sender should try again.
        let is_unroutable = outcome == DeliveryState::Released && self.follows_rabbitmq();
        let refused = outcome != DeliveryState::Accepted && !is_unroutable;
        let Some(sender) = &mut self.sender else {
            return;
        };
        for tag in sender.take_settled(ids) {
            self.events
                .extend(is_unroutable.then(|| Ok(Event::Returned(Bytes::new()))));
            self.events.push_back(Ok(Event::Confirm {
                tag,
                multiple: false,
                refused,
            }));
        }
    }

    /// Reports a failure that leaves the connection usable, like the close of a channel.
    fn refuse(&mut self, code: u16, reason: impl ToString) {
        self.events.push_back(Err(Failure {
            reply_code: Some(code),
            ..self.end.failure(reason)
        }));
    }

    fn abort(&mut self, reason: &str) {
        self.has_ended = true;
        self.refuse(CONNECTION_FORCED, reason);
    }

    fn end_with(&mut self, error: &wire::Error) -> Failure {
        (self.has_ended, self.receiver) = (true, None);
        self.client.close();
        let reply_code = match error {
            wire::Error::Login(_) => ACCESS_REFUSED,
            wire::Error::Ended { condition, .. } => reply_code(condition),
            wire::Error::Violation(_) => NOT_ALLOWED,
        };
        Failure {
            reply_code: Some(reply_code),
            ..self.end.failure(format_args!("{:.512}", error.to_string()))
        }
    }
}

/// Returns how long the broker may be silent, or 0 for no limit.
pub(super) fn idle_timeout_ms(uri: &Uri) -> u32 {
    let of_heartbeat = u32::from(uri.options.heartbeat_s) * 1000;
    uri.options.amqp10.idle_timeout_ms.unwrap_or(of_heartbeat)
}

/// Returns the AMQP 0-9-1 code to which a link reacts in the right way for an error condition.
fn reply_code(condition: &str) -> u16 {
    match condition {
        condition::INTERNAL_ERROR => INTERNAL_ERROR,
        condition::NOT_FOUND | condition::RESOURCE_DELETED => NOT_FOUND,
        condition::UNAUTHORIZED_ACCESS => ACCESS_REFUSED,
        condition::MESSAGE_SIZE_EXCEEDED => CONTENT_TOO_LARGE,
        condition::DECODE_ERROR | condition::INVALID_FIELD | condition::PRECONDITION_FAILED => {
            PRECONDITION_FAILED
        }
        condition::CONNECTION_FORCED => CONNECTION_FORCED,
        _ => NOT_ALLOWED,
    }
}
