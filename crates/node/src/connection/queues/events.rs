//! Reports a client's connection, channels, consumers and purges to the event exchange, and its
//! deliveries to the firehose.
//!
//! A session reports nothing while nothing is bound to the event exchange. When the first binding
//! appears, it registers the objects that are already open, so that their end is reported too.

use super::Client;
use crate::connection::events::connection_events;
use crate::connection::registry::{ConnectionInfo, RegistryEntry};
use crate::events::{ClientObject, Event, Report};
use crate::publish::TracedDelivery;
use std::sync::Arc;
use warren_model::QueueId;
use warren_model::message::Message;
use warren_session::{ConsumerStatus, Session};

/// The state that a session keeps for its events.
#[derive(Default)]
pub(super) struct ClientEvents {
    /// `None` during the handshake, and for the HTTP API's sessions, which are not reported.
    connection: Option<Arc<RegistryEntry>>,
    /// Whether the session's objects are registered with the event task.
    is_reporting: bool,
}

impl Client {
    /// Starts reporting for a connection that has completed its handshake.
    pub(crate) fn start_events(&mut self, session: &Session) {
        let Some(entry) = self.handles.registry.get(self.id.number) else {
            return;
        };
        self.publisher.firehose.connection = entry.info.name.clone();
        self.events.connection = entry.info.local.is_some().then_some(entry);
        self.follow_event_bindings(session, true);
    }

    /// Starts or stops reporting if the event exchange has gained its first binding or lost its
    /// last. `is_new` is true if the session's objects were created just now.
    #[inline]
    pub(crate) fn follow_event_bindings(&mut self, session: &Session, is_new: bool) {
        let is_wanted = self.handles.cluster.events.is_wanted() && self.events.connection.is_some();
        if is_wanted && !self.events.is_reporting {
            self.register_objects(session, is_new);
        } else if !is_wanted {
            self.end_events();
        }
    }

    #[cold]
    fn register_objects(&mut self, session: &Session, is_new: bool) {
        self.events.is_reporting = true;
        self.report_opened(ClientObject::Connection, is_new, |info| {
            connection_events(&self.handles.cluster, self.id, info)
        });
        for channel in session.channels() {
            self.report_channel(channel.number, is_new);
        }
        for consumer in session.consumers() {
            self.report_consumer(&consumer, is_new);
        }
    }

    /// Reports the end of all objects that are still open.
    pub(super) fn end_events(&mut self) {
        if std::mem::take(&mut self.events.is_reporting) {
            (self.handles.cluster.events).report(Report::SessionEnded(self.id));
        }
    }

    pub(super) fn report_channel(&self, number: u16, is_new: bool) {
        self.report_opened(ClientObject::Channel(number), is_new, |info| {
            ["channel.created", "channel.closed"].map(|key| {
                (self.client_event(key))
                    .with("pid", self.channel_pid(number))
                    .with("name", format!("{} ({number})", info.name))
                    .with("number", i32::from(number))
                    .with("connection", self.id.to_string())
            })
        });
    }

    pub(super) fn report_consumer(&self, consumer: &ConsumerStatus<'_>, is_new: bool) {
        let of_queue = (self.attachments.get(&consumer.number)).map(|a| {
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
        self.report_opened(ClientObject::Consumer(consumer.number), is_new, |_| {
            let table = self.handles.cluster.metadata().table().read();
            let queue = table.queue_by_id(queue).map_or("", |queue| queue.name);
            ["consumer.created", "consumer.deleted"].map(|key| {
                (self.client_event(key))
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

    /// Registers an object. `events` returns the events for its creation and its end.
    fn report_opened(
        &self,
        object: ClientObject,
        is_new: bool,
        events: impl FnOnce(&ConnectionInfo) -> [Event; 2],
    ) {
        if let (true, Some(connection)) = (self.events.is_reporting, &self.events.connection) {
            let [created, closed] = events(&connection.info);
            self.handles.cluster.events.report(Report::Opened {
                session: self.id,
                object,
                created: is_new.then_some(created),
                closed,
            });
        }
    }

    /// Reports the end of an object, unless it was never registered or has been reported already.
    pub(super) fn report_closed(&self, object: ClientObject) {
        if self.events.is_reporting {
            (self.handles.cluster.events).report(Report::Closed(self.id, object));
        }
    }

    pub(super) fn report_purge(&self, queue: QueueId, messages: u64) {
        self.handles.cluster.events.emit(|| {
            let table = self.handles.cluster.metadata().table().read();
            let name = table.queue_by_id(queue).map_or("", |queue| queue.name);
            (self.client_event("queue.purged"))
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
        if self.publisher.is_traced(&self.vhost)
            && let Some(queue) = (self.streams.delivering)
                .or_else(|| Some(self.attachments.get(&consumer)?.queue.id))
        {
            self.publisher.trace_delivery(&TracedDelivery {
                user: &self.user,
                vhost: &self.vhost,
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
            .with("vhost", self.vhost.as_str())
            .with("user", self.user.as_str())
            .with("node", self.handles.cluster.local.config.name.as_str())
            .by(&self.user)
    }
}
