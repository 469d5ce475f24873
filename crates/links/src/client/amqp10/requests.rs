//! Performs the AMQP 1.0 equivalents of a link's methods, one at a time and in order.

use super::receiver::{Consume, Receiver};
use super::sender::Sender;
use super::{Adapter, management};
use crate::client::{short, table};
use crate::definition::amqp10::{Terminus, queue_address};
use warren_amqp10::DeliveryState;
use warren_amqp10_client::CreditMode;
use warren_amqp091::{
    BasicCancelOk, BasicConsumeOk, FRAME_OVERHEAD, Method, NOT_FOUND, NOT_IMPLEMENTED,
    PRECONDITION_FAILED, QueueDeclareOk,
};
use warren_amqp091_client::{CHANNEL, Event, QueueCounts, Reply};
use warren_model::stream::OFFSET;

/// A link has only a few requests outstanding, but repeats some without waiting for the reply.
const REQUESTS_MAX: usize = 256;
/// The reply for a queue that the broker does not describe.
const UNKNOWN_COUNTS: QueueCounts = QueueCounts {
    ready: 0,
    consumers: 0,
};

/// A request, or its next step. Each starts once the client has the answers to earlier frames.
pub(super) enum Request {
    Reply(Method<'static>),
    /// Sends a management request for a queue.
    Manage {
        queue: String,
        message: Vec<u8>,
    },
    AwaitResponse {
        queue: String,
    },
    Consume(Consume),
    GrantCredit,
    Cancel,
    AwaitLastDelivery,
    ReleaseAll,
    AttachSender,
    Close,
}

impl Adapter {
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other method has an equivalent"
    )]
    pub(in crate::client) fn send(&mut self, method: &Method<'_>) {
        let request = match method {
            Method::BasicAck(ack) => {
                let first = if ack.multiple { 0 } else { ack.delivery_tag };
                if let Some(receiver) = &mut self.receiver {
                    receiver.settle(
                        &mut self.client,
                        first..=ack.delivery_tag,
                        DeliveryState::Accepted,
                    );
                }
                return;
            }
            Method::BasicNack(nack) if nack.delivery_tag == 0 && nack.requeue => {
                Request::ReleaseAll
            }
            Method::BasicQos(qos) => {
                self.prefetch = qos.prefetch_count;
                Request::Reply(Method::BasicQosOk)
            }
            Method::BasicConsume(consume) => Request::Consume(Consume {
                address: self.source_address(&consume.queue.to_string()),
                tag: consume.consumer_tag.to_string(),
                arguments: consume.arguments.as_bytes().to_vec(),
                no_ack: consume.no_ack,
            }),
            Method::BasicCancel(_) => Request::Cancel,
            Method::QueueDeclare(declare) => Request::Manage {
                queue: declare.queue.to_string(),
                message: management::declare(declare),
            },
            Method::QueueBind(bind) => Request::Manage {
                queue: bind.queue.to_string(),
                message: management::bind(bind),
            },
            Method::QueueDelete(delete) => Request::Manage {
                queue: delete.queue.to_string(),
                message: management::delete(&delete.queue.to_string()),
            },
            Method::ChannelOpen => Request::Reply(Method::ChannelOpenOk),
            Method::ConfirmSelect(_) => Request::AttachSender,
            Method::ConnectionClose(_) => Request::Close,
            _ => {
                return self.refuse(
                    NOT_IMPLEMENTED,
                    format_args!("AMQP 1.0 has no {}", method.name()),
                );
            }
        };
        if self.requests.len() < REQUESTS_MAX {
            self.requests.push_back(request);
        } else {
            self.abort("the broker does not answer requests");
        }
    }

    /// Performs requests until one must wait for the broker.
    pub(super) fn advance(&mut self) {
        while !self.client.is_waiting() {
            let is_changing = matches!(
                self.requests.front(),
                Some(Request::GrantCredit | Request::AwaitLastDelivery)
            );
            if self.receiver.as_ref().is_some_and(Receiver::is_finished)
                && !is_changing
                // A detach would delete the temporary queue.
                && !matches!(self.terminus(), Some(Terminus::Exchange { .. }))
                && let Some(finished) = self.receiver.take()
            {
                return self.client.detach(finished.link, true);
            }
            let Some(request) = self.requests.pop_front() else {
                return;
            };
            if !self.can_perform(&request) {
                return self.requests.push_front(request);
            }
            if let Some(next) = self.perform(request) {
                self.requests.push_front(next);
            }
        }
    }

    fn can_perform(&self, request: &Request) -> bool {
        match (request, self.management, &self.receiver) {
            (Request::AwaitResponse { .. }, ..) => false,
            (Request::Manage { .. }, Some((requests, _)), _) => {
                self.client.credit(requests) > 0 || !self.can_manage()
            }
            (Request::AwaitLastDelivery, _, Some(receiver)) => {
                !self.client.awaits_flow(receiver.link)
            }
            _ => true,
        }
    }

    /// Returns the request's next step.
    fn perform(&mut self, request: Request) -> Option<Request> {
        match request {
            Request::Reply(method) => self.reply(method),
            Request::Manage { queue, message } => return self.manage(queue, message),
            Request::AwaitResponse { .. } => return Some(request),
            Request::Consume(consume) => return self.consume(&consume),
            Request::GrantCredit => {
                let window = if self.prefetch == 0 {
                    u16::MAX
                } else {
                    self.prefetch
                };
                self.receiver.as_mut()?.window = window.into();
                self.reply(BasicConsumeOk::default().into());
            }
            Request::Cancel => {
                // Many other brokers never answer an echo.
                let mode = if self.follows_rabbitmq() {
                    CreditMode::Echo
                } else {
                    CreditMode::Plain
                };
                if let Some(receiver) = &mut self.receiver {
                    receiver.window = 0;
                    self.client.set_credit(receiver.link, 0, mode);
                }
                return Some(Request::AwaitLastDelivery);
            }
            Request::AwaitLastDelivery => self.reply(BasicCancelOk::default().into()),
            Request::ReleaseAll => self.receiver.as_mut()?.settle(
                &mut self.client,
                0..=u64::MAX,
                DeliveryState::Released,
            ),
            Request::AttachSender => {
                let address = self.address.as_deref().unwrap_or_default();
                self.sender = Some(Sender::attach(&mut self.client, &self.name, address));
                return Some(Request::Reply(Method::ConfirmSelectOk));
            }
            Request::Close => {
                self.receiver = None;
                self.client.close();
                return Some(Request::Reply(Method::ConnectionCloseOk));
            }
        }
        None
    }

    fn consume(&mut self, consume: &Consume) -> Option<Request> {
        // The broker would ignore the filter and deliver.
        if self.is_stream == Some(false) && table(&consume.arguments).get(OFFSET).is_some() {
            self.refuse(
                PRECONDITION_FAILED,
                format_args!("{OFFSET} requires a stream"),
            );
            return None;
        }
        // A receiver that still has unsettled deliveries continues.
        if self.receiver.is_none() {
            self.client.forget_detached();
            self.receiver = Some(Receiver::attach(&mut self.client, consume));
        }
        Some(Request::GrantCredit)
    }

    /// RabbitMQ closes the window during an alarm, which must not keep a link from consuming.
    fn can_manage(&self) -> bool {
        self.follows_rabbitmq()
            && self.client.has_window()
            && self.terminus() != Some(Terminus::Opaque)
    }

    /// A queue that the link has bound to an exchange replaces the address of that exchange.
    fn source_address(&self, queue: &str) -> String {
        let is_exchange = matches!(self.terminus(), Some(Terminus::Exchange { .. }));
        let defined = self
            .address
            .clone()
            .filter(|_| !is_exchange || queue.is_empty());
        defined.unwrap_or_else(|| queue_address(queue))
    }

    fn terminus(&self) -> Option<Terminus> {
        self.address.as_deref().map(Terminus::of)
    }

    fn manage(&mut self, queue: String, message: Vec<u8>) -> Option<Request> {
        match self.management {
            Some((requests, responses)) if self.can_manage() => {
                self.client.set_credit(responses, 1, CreditMode::Plain);
                self.client.try_send(requests, &message);
                Some(Request::AwaitResponse { queue })
            }
            // Later, the pair could be given the handle of a detached receiver.
            None if self.can_manage() && !self.has_declared => {
                self.management = Some(self.client.attach_management());
                Some(Request::Manage { queue, message })
            }
            Some(_) | None => {
                self.reply_with_counts(&queue, UNKNOWN_COUNTS);
                None
            }
        }
    }

    pub(super) fn handle_response(&mut self, payload: &[u8]) {
        let Some(Request::AwaitResponse { queue }) = self.requests.pop_front() else {
            return self.abort("the broker sent an unexpected response");
        };
        match management::parse_response(payload) {
            Ok(None) => self.reply(Method::QueueBindOk),
            Ok(Some(info)) => {
                self.is_stream = Some(info.is_stream);
                self.delivery_limit = info.delivery_limit;
                self.reply_with_counts(&queue, info.counts);
            }
            Err((NOT_FOUND, _)) if matches!(self.terminus(), Some(Terminus::LegacyQueue(_))) => {
                self.reply_with_counts(&queue, UNKNOWN_COUNTS);
            }
            Err((code, text)) => self.refuse(code, text),
        }
    }

    fn reply_with_counts(&mut self, queue: &str, counts: QueueCounts) {
        self.has_declared = true;
        let ok = QueueDeclareOk {
            queue: short(queue),
            message_count: counts.ready,
            consumer_count: counts.consumers,
        };
        self.reply(ok.into());
    }

    fn reply(&mut self, method: Method<'_>) {
        let mut frame = Vec::new();
        method.write(CHANNEL, &mut frame);
        let payload = frame[FRAME_OVERHEAD - 1..frame.len() - 1].to_vec().into();
        self.events.push_back(Ok(Event::Reply(Reply {
            name: method.name(),
            payload,
        })));
    }
}
