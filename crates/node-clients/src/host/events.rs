//! Reports a client's channels, consumers and purges to the event exchange, and its deliveries to
//! the firehose.

use super::SessionHost;
use warren_model::QueueId;
use warren_model::message::Message;
use warren_node_core::events::{ClientObject, Event};
use warren_node_core::publish::TracedDelivery;
use warren_session_host::{ConsumerStatus, QueueSession};

impl SessionHost {
    /// Starts or stops reporting if the event exchange has gained its first binding or lost its
    /// last. `is_new` is true if the session's objects were created just now.
    #[inline]
    pub(super) fn follow_event_bindings(&mut self, session: &impl QueueSession, is_new: bool) {
        if self.events.follow_bindings(is_new) {
            for channel in session.channel_numbers() {
                self.report_channel(channel, is_new);
            }
            for consumer in session.consumers() {
                self.report_consumer(&consumer, is_new);
            }
        }
    }

    pub(super) fn report_channel(&self, channel: u16, is_new: bool) {
        let number = self.identity.protocol.channel_number(channel);
        self.events
            .report_opened(ClientObject::Channel(channel), is_new, |info| {
                ["channel.created", "channel.closed"].map(|key| {
                    self.client_event(key)
                        .with("pid", self.channel_pid(channel))
                        .with("name", format!("{} ({number})", info.name))
                        .with("number", i32::from(number))
                        .with("connection", self.id.to_string())
                })
            });
    }

    pub(super) fn report_consumer(&self, consumer: &ConsumerStatus<'_>, is_new: bool) {
        let of_queue = self.attachments.get(&consumer.number).map(|a| {
            (
                a.queue.id,
                a.subscription.exclusive,
                a.subscription.prefetch,
            )
        });
        let of_stream = || {
            let info = self.streams.describe(consumer.number)?;
            Some((QueueId(info.queue), false, info.prefetch))
        };
        // A consumer of direct replies has no queue.
        let Some((queue, exclusive, prefetch)) = of_queue.or_else(of_stream) else {
            return;
        };
        self.events
            .report_opened(ClientObject::Consumer(consumer.number), is_new, |_| {
                let table = self.handles.cluster.metadata().table().read();
                let queue = table.queue_by_id(queue).map_or("", |queue| queue.name);
                ["consumer.created", "consumer.deleted"].map(|key| {
                    self.client_event(key)
                        .with("queue", queue)
                        .with("consumer_tag", consumer.tag)
                        .with("channel", self.channel_pid(consumer.channel))
                        .with("ack_required", !consumer.no_ack)
                        .with("exclusive", exclusive)
                        .with("prefetch_count", i64::from(prefetch))
                        .with_table("arguments", consumer.arguments)
                })
            });
    }

    pub(super) fn report_purge(&self, queue: QueueId, messages: u64) {
        self.handles.cluster.events.emit(|| {
            let table = self.handles.cluster.metadata().table().read();
            let name = table.queue_by_id(queue).map_or("", |queue| queue.name);
            self.client_event("queue.purged")
                .with("name", name)
                .with("message_count", messages.cast_signed())
        });
    }

    /// Copies a message that is being written to the client to the firehose, if that is on.
    #[inline]
    pub(super) fn trace_delivery(
        &mut self,
        consumer: u32,
        channel: u16,
        redelivered: bool,
        message: &Message<'_>,
    ) {
        if self.publisher.is_traced(self.identity.vhost())
            && let Some(queue) = self
                .streams
                .delivering
                .or_else(|| Some(self.attachments.get(&consumer)?.queue.id))
        {
            self.publisher.trace_delivery(&TracedDelivery {
                user: self.identity.user(),
                vhost: self.identity.vhost(),
                channel,
                queue,
                redelivered,
                message: *message,
            });
        }
    }

    fn channel_pid(&self, channel: u16) -> String {
        format!("{}.{channel}", self.id)
    }

    fn client_event(&self, key: &'static str) -> Event {
        Event::new(key)
            .with("vhost", self.identity.vhost())
            .with("user", self.identity.user())
            .with("node", self.handles.cluster.local.config.name.as_str())
            .by(self.identity.user())
    }
}
