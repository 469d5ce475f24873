//! Channel handlers for the `basic` class except basic.publish: prefetch, consumers, basic.get, and
//! settlement (ack, nack, reject, recover).
//!
//! `Channel::handle_method` dispatches to them. A handler either replies at once or sends a request
//! to the host and replies when that completes.

use super::requests::Continuation;
use super::{Channel, MIN_GETTER_LIMIT};
use crate::connection::SessionCore;
use crate::consumers::ConsumerEntry;
use crate::{FrameOutcome, ProtocolError};
use warren_amqp091 as wire;
use warren_amqp091::{Method, NOT_ALLOWED, NOT_IMPLEMENTED, ShortStr};
use warren_model::{ConsumerOptions, Refusal, Settlement, Subscription};
use warren_session_host::{Host, HostRequest, REPLY_TO, Topology as _, is_reply_address};

impl Channel {
    pub(crate) fn qos(
        &mut self,
        core: &mut SessionCore,
        m: &wire::BasicQos,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if m.prefetch_size != 0 {
            let text = format!("prefetch_size!=0 ({})", m.prefetch_size);
            return Err(Refusal::new(NOT_IMPLEMENTED, text).into());
        }
        let count = u32::from(m.prefetch_count);
        if m.global {
            self.set_global_prefetch(core, count, host);
        } else {
            self.prefetch = count;
            // RabbitMQ clears the channel-wide limit here. A client that wants both limits must set
            // the per-consumer one first.
            self.set_global_prefetch(core, 0, host);
        }
        self.write_reply(core, false, Method::BasicQosOk)
    }

    /// Sets the channel-wide prefetch limit; 0 removes it.
    fn set_global_prefetch(&mut self, core: &mut SessionCore, limit: u32, host: &mut impl Host) {
        let was_limited = self.global_prefetch.limit > 0;
        self.global_prefetch.limit = limit;
        if was_limited != (limit > 0) {
            self.global_prefetch.reset_permits();
            for (&number, entry) in &mut core.consumers {
                if entry.channel == self.number && entry.active {
                    entry.set_needs_permits(limit > 0);
                    host.set_needs_permits(number, limit > 0);
                }
            }
        }
        core.grant_permits(&mut self.global_prefetch, host);
    }

    pub(crate) fn consume(
        &mut self,
        core: &mut SessionCore,
        m: &wire::BasicConsume<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !host.may_look_up()? {
            return Ok(FrameOutcome::HostBusy);
        }
        let tag = match m.consumer_tag.as_str()? {
            "" => format!("amq.ctag-{}", host.unique_name_suffix()),
            tag if self.tags.contains_key(tag.as_bytes()) => {
                let text = format!("attempt to reuse consumer tag '{tag}'");
                return Err(Refusal::new(NOT_ALLOWED, text).into());
            }
            tag => tag.to_owned(),
        };
        let tag = tag.into_bytes();
        let name = self.queue_name(m.queue)?;
        if name == REPLY_TO {
            return self.consume_replies(core, m, &tag, host);
        }
        if is_reply_address(&name) {
            let text = format!("only creator channel may consume from queue '{name}'");
            return Err(Refusal::precondition_failed(text).into());
        }
        host.topology().check_read_permission(&name)?;
        let queue = host.topology().find_queue(&name)?;
        host.topology()
            .check_consumer(&name, m.arguments.as_bytes())?;
        let by_leave = self.global_prefetch.limit > 0;
        let subscription = Subscription {
            no_ack: m.no_ack,
            exclusive: m.exclusive,
            prefetch: if m.no_ack { 0 } else { self.prefetch },
            needs_permits: by_leave,
        };
        let entry = ConsumerEntry::new(self.number, tag.clone(), m.no_ack, by_leave);
        let consumer = core.add_consumer(entry.with_arguments(m.arguments.as_bytes()))?;
        self.tags.insert(tag.clone(), consumer);
        let request = HostRequest::Consume {
            link_credit: false,
            consumer,
            queue,
            subscription,
            terms: consumer_options(m),
            arguments: m.arguments.as_bytes().to_vec(),
            tag,
            // A client without cancel notifications would never notice the cancellation and would
            // wait forever.
            cancel_on_failover: core.consumer_cancel_notify
                && m.arguments.get("x-cancel-on-ha-failover") == Some(wire::Value::Bool(true)),
        };
        self.send_request(
            core,
            m.no_wait,
            Continuation::Consumer(consumer),
            request,
            host,
        )
    }

    pub(crate) fn cancel(
        &mut self,
        core: &mut SessionCore,
        m: &wire::BasicCancel<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let tag = m.consumer_tag.as_str()?.as_bytes();
        let Some(consumer) = self.tags.remove(tag) else {
            // Like RabbitMQ, reply with cancel-ok even if the consumer does not exist.
            return self.write_reply(
                core,
                m.no_wait,
                Method::BasicCancelOk(wire::BasicCancelOk {
                    consumer_tag: m.consumer_tag,
                }),
            );
        };
        self.reply_consumer.take_if(|c| c.number == consumer);
        self.send_request(
            core,
            m.no_wait,
            Continuation::Cancelled(tag.to_vec(), consumer),
            HostRequest::Cancel { consumer },
            host,
        )
    }

    pub(crate) fn get(
        &mut self,
        core: &mut SessionCore,
        m: &wire::BasicGet<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !host.may_look_up()? {
            return Ok(FrameOutcome::HostBusy);
        }
        let name = self.queue_name(m.queue)?;
        if is_reply_address(&name) {
            let text = format!("basic.get not supported by volatile queue '{name}'");
            return Err(Refusal::new(NOT_IMPLEMENTED, text).into());
        }
        host.topology().check_read_permission(&name)?;
        let queue = host.topology().find_queue(&name)?;
        let consumer = match self.getters.get(&queue.id.0) {
            Some(&consumer) => consumer,
            None => {
                self.release_idle_getters(core, host);
                let consumer = core.add_consumer(ConsumerEntry::getter(self.number))?;
                self.getters.insert(queue.id.0, consumer);
                consumer
            }
        };
        self.send_request(
            core,
            false,
            Continuation::Get(consumer, m.no_ack),
            HostRequest::Get {
                consumer,
                queue,
                no_ack: m.no_ack,
                count: if core.gets_records {
                    self.prefetch.max(1)
                } else {
                    1
                },
            },
            host,
        )
    }

    /// Releases the getters that have no unacked messages once there are too many getters. This
    /// bounds the memory that the session and its host use for a client that calls basic.get on
    /// many different queues. Must not be called while a get is in flight.
    fn release_idle_getters(&mut self, core: &mut SessionCore, host: &mut impl Host) {
        if self.getters.len() < self.getters_max {
            return;
        }
        self.getters.retain(|_, &mut getter| {
            let has_unacked = core
                .consumers
                .get(&getter)
                .is_some_and(ConsumerEntry::has_unacked);
            if !has_unacked {
                core.consumers.remove(&getter);
                host.release(getter);
            }
            has_unacked
        });
        self.getters_max = MIN_GETTER_LIMIT.max(2 * self.getters.len());
    }

    /// Handles basic.ack, basic.nack and basic.reject. If it fails, no delivery is settled.
    pub(crate) fn settle(
        &mut self,
        core: &mut SessionCore,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if self.transaction.is_some() {
            return self.settle_at_commit(tag, multiple, settlement);
        }
        self.settle_now(core, tag, multiple, settlement, host)
    }

    #[inline]
    fn settle_now(
        &mut self,
        core: &mut SessionCore,
        tag: u64,
        multiple: bool,
        settlement: Settlement,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if multiple {
            // Tag 0 selects all deliveries. As in RabbitMQ, any other tag must itself be unacked.
            if tag != 0 && !self.unacked.contains(tag) {
                return Err(unknown_tag(tag));
            }
            let shared = &mut self.global_prefetch;
            self.unacked.take_through((tag != 0).then_some(tag), |u| {
                core.settle(&u, settlement, shared, host);
            });
        } else {
            let unacked = self.unacked.take(tag).ok_or_else(|| unknown_tag(tag))?;
            core.settle(&unacked, settlement, &mut self.global_prefetch, host);
        }
        core.grant_permits(&mut self.global_prefetch, host);
        Ok(FrameOutcome::Done)
    }

    pub(crate) fn recover(
        &mut self,
        core: &mut SessionCore,
        requeue: bool,
        reply: Option<Method<'static>>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !requeue {
            return Err(Refusal::new(NOT_IMPLEMENTED, "requeue=false").into());
        }
        if !self.unacked.is_empty() {
            self.settle_now(core, 0, true, Settlement::Requeue, host)?;
        }
        match reply {
            Some(method) => self.write_reply(core, false, method),
            None => Ok(FrameOutcome::Done),
        }
    }
}

pub(crate) fn unknown_tag(tag: u64) -> ProtocolError {
    Refusal::precondition_failed(format!("unknown delivery tag {tag}")).into()
}

/// Extracts the consumer's priority and timeout from its arguments, which the host has already
/// validated.
fn consumer_options(consume: &wire::BasicConsume<'_>) -> ConsumerOptions {
    let number = |name| consume.arguments.get(name)?.as_integer();
    let priority = number("x-priority").unwrap_or(0);
    ConsumerOptions {
        priority: priority.clamp(i32::MIN.into(), i32::MAX.into()) as i32,
        timeout_ms: number("x-consumer-timeout").and_then(|ms| u64::try_from(ms).ok()),
        no_ack: consume.no_ack,
    }
}

/// Wraps bytes that were decoded from a short string and therefore fit into one.
pub(crate) fn short(bytes: &[u8]) -> ShortStr<'_> {
    ShortStr::new(bytes).unwrap_or_default()
}
