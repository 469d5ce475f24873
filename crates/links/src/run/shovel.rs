//! A shovel.
//!
//! A shovel with a limit stores its progress in the routing table once a second and when it stops.
//! After a crash, its successor may therefore move up to a second's worth of messages too many.

use super::destination::Target;
use super::exchange_source::{ExchangeSource, with_long_timeout};
use super::pump::{Pump, Unroutable};
use super::stream_position::PositionTracker;
use super::subscription::{Consumer, Retention, Subscription};
use super::{Endpoint, Flow, Task, Transfer, destination, headers};
use crate::client::{Connection, amqp10, passive_queue, short};
use crate::definition::amqp10::Protocol;
use crate::definition::shovel::{Destination, Limit, Shovel, Source};
use crate::definition::uri::Uris;
use crate::definition::{AckMode, TransferOptions};
use crate::status::{End, Failure};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_amqp10::field_without_amqp091_form;
use warren_amqp091::{OwnedTable, OwnedValue, Table};
use warren_amqp091_client::{CHANNEL, Delivery, Message};
use warren_model::Refusal;
use warren_model::link::LinkAction;
use warren_model::message::Native;

const TICK: Duration = Duration::from_secs(1);
const FORWARD_HEADER: &str = "x-shovelled";
const TIMESTAMP_HEADER: &str = "x-shovelled-timestamp";
/// A `queue-length` shovel ends, and another leaves a former queue, when this many consecutive ticks
/// find its source empty. One could be a reply that overtook deliveries.
const EMPTY_TICKS: u32 = 2;

pub(super) async fn run(task: &Task, shovel: &Shovel) {
    let state = task.host.table().link_state(&task.id.parameter());
    let stored = state
        .filter(|state| state.revision == task.revision)
        .and_then(|state| state.remaining);
    task.status.lock().remaining = match shovel.limit {
        Limit::Unlimited => None,
        Limit::QueueLength => stored,
        Limit::Count(count) => stored.or(Some(count)),
    };
    let (exchange, key) = match &shovel.destination {
        Destination::Queue { .. } if shovel.keeps_route => (None, None),
        Destination::Queue { name, .. } => (Some(Bytes::new()), Some(name.clone().into())),
        Destination::Exchange { name, key } => {
            (name.clone().map(Bytes::from), key.clone().map(Bytes::from))
        }
    };
    let mut transfer = ShovelTransfer {
        task,
        shovel,
        exchange,
        key,
        exchange_source: ExchangeSource::new(task, shovel),
        queue: String::new(),
        tag: match shovel.consumer_tag.as_str() {
            "" => format!("shovel-{}", task.id.name),
            tag => tag.to_owned(),
        },
        consumer_arguments: Vec::new(),
        forward_entry: OwnedTable::new(),
        deadline: shovel.lifetime.map(|lifetime| Instant::now() + lifetime),
        stored,
        empty_ticks: 0,
        position: PositionTracker::new(task),
        halts_at_amqp10_fields: false,
    };
    let flow = task.retry(&mut transfer).await;
    // A failure only makes the successor repeat some messages.
    let _ = transfer.position.store().await;
    if let Some(stored) = transfer.store_progress() {
        // A failure only makes the successor's count less exact.
        let _ = stored.await;
    }
    if flow == Flow::Finished {
        finish(task).await;
    }
}

/// Deletes the shovel's parameter, and waits to be stopped so that it is not started again.
async fn finish(task: &Task) {
    let (vhost, name, forwarded) = (&task.id.vhost, &task.id.name, task.status.lock().forwarded);
    tracing::info!(vhost, name, forwarded, "shovel finished");
    let delete = async {
        while let Err(Refusal { text: error, .. }) = task
            .propose(LinkAction::Finish {
                revision: task.revision,
            })
            .await
        {
            tracing::warn!(
                vhost,
                name,
                error,
                "failed to delete a finished shovel; retrying"
            );
            sleep(TICK).await;
        }
    };
    task.unless_stopped(delete).await;
    task.stopped().await;
}

struct ShovelTransfer<'a> {
    task: &'a Task,
    shovel: &'a Shovel,
    /// The exchange and routing key that replace those of each message.
    exchange: Option<Bytes>,
    key: Option<Bytes>,
    exchange_source: Option<ExchangeSource<'a>>,
    /// The queue that is being consumed.
    queue: String,
    tag: String,
    consumer_arguments: Vec<u8>,
    forward_entry: OwnedTable,
    deadline: Option<Instant>,
    /// The remaining count that was last proposed.
    stored: Option<u64>,
    empty_ticks: u32,
    position: PositionTracker<'a>,
    /// Whether a message that would lose an AMQP 1.0 field stays in the source.
    halts_at_amqp10_fields: bool,
}

impl ShovelTransfer<'_> {
    fn remaining(&self) -> Option<u64> {
        self.task.status.lock().remaining
    }

    fn is_on_former_queue(&self) -> bool {
        let source = self.exchange_source.as_ref();
        source.is_some_and(ExchangeSource::is_on_former_queue)
    }

    /// Proposes the remaining count, if it has changed.
    fn store_progress(&mut self) -> Option<BoxFuture<'static, Result<(), Refusal>>> {
        let remaining = self.remaining().filter(|left| Some(*left) != self.stored)?;
        self.stored = Some(remaining);
        let revision = self.task.revision;
        Some(self.task.propose(LinkAction::Progress {
            revision,
            remaining,
        }))
    }

    /// Declares a source queue, and returns its number of ready messages.
    async fn declare_source(&mut self, source: &mut Connection) -> Result<u32, Failure> {
        match &self.shovel.source {
            Source::Queue { name, declare } => {
                self.queue.clone_from(name);
                let declare = destination::durable_queue(name, declare.as_deref());
                Ok(source.ensure_queue(declare).await?.ready)
            }
            Source::Exchange { .. } => Ok(0),
        }
    }

    fn describe(&self, [(source, _), (destination, _)]: [Endpoint<'_>; 2]) -> OwnedTable {
        let mut entry = OwnedTable::new();
        entry
            .put("shovelled-by", self.task.host.cluster_name())
            .put("shovel-type", "dynamic")
            .put("shovel-name", self.task.id.name.as_str())
            .put("shovel-vhost", self.task.id.vhost.as_str())
            .put("src-uri", source.to_string())
            .put("dest-uri", destination.to_string());
        for (key, value) in self.shovel.endpoints() {
            entry.put(key, value);
        }
        entry
    }

    fn rewrite_properties(&self, message: &Message) -> Result<Message, Failure> {
        let mut properties = headers::parse(&message.properties)?;
        if let Some(overrides) = &self.shovel.overrides {
            properties = overrides.apply(properties);
        }
        let old = properties.headers.unwrap_or_default();
        let added = self.added_headers(old);
        if added.is_empty() {
            return Ok(headers::rewrite(message, properties, properties.headers));
        }
        let keys: Vec<&str> = added.iter().map(|(key, _)| *key).collect();
        let mut new = headers::copy_without(old, &keys);
        for (key, value) in &added {
            new.put(key, value);
        }
        Ok(headers::rewrite(message, properties, Some(new.as_table())))
    }

    /// Returns the forward and timestamp headers, which RabbitMQ names differently in each protocol.
    fn added_headers(&self, old: Table<'_>) -> Vec<(&'static str, OwnedValue)> {
        let (shovel, mut added) = (self.shovel, Vec::new());
        let is_amqp10 = *shovel.destination_uris.protocol() != Protocol::Amqp091;
        if shovel.adds_forward_header && is_amqp10 {
            added.extend([
                ("x-opt-shovelled-by", self.task.host.cluster_name().into()),
                ("x-opt-shovel-type", "dynamic".into()),
                ("x-opt-shovel-name", self.task.id.name.as_str().into()),
            ]);
        } else if shovel.adds_forward_header {
            let earlier = headers::items(old, FORWARD_HEADER);
            added.push((
                FORWARD_HEADER,
                headers::prepend(self.forward_entry.clone(), earlier),
            ));
        }
        if shovel.adds_timestamp_header {
            let seconds = self.task.host.unix_time().cast_signed();
            added.push(match is_amqp10 {
                true => ("x-opt-shovelled-timestamp", (seconds * 1000).into()),
                false => (TIMESTAMP_HEADER, seconds.into()),
            });
        }
        added
    }

    /// Counts the ticks on which the source has nothing left. The count may never reach 0, because
    /// messages can expire, go to other consumers, or have been moved just before a crash.
    fn watch_for_empty_source(&mut self, pump: &mut Pump) {
        // Another consumer may be a dead predecessor, whose messages will be requeued. On a former
        // queue, waiting for it would hold up the new one.
        let counts = pump.source_counts.take();
        let is_empty = counts.is_some_and(|counts| {
            counts.ready == 0 && (counts.consumers <= 1 || self.is_on_former_queue())
        });
        self.empty_ticks = if is_empty && pump.pending() == 0 {
            self.empty_ticks + 1
        } else {
            0
        };
        if pump.pending() == 0
            && let Some(source) = &mut pump.source
        {
            source.send(CHANNEL, passive_queue(short(&self.queue)));
        }
    }
}

impl Transfer for ShovelTransfer<'_> {
    fn options(&self) -> TransferOptions {
        self.shovel.transfer
    }

    fn ends(&self) -> (String, [&Uris; 2]) {
        let uris = [&self.shovel.source_uris, &self.shovel.destination_uris];
        (format!("Shovel {}", self.task.id.name), uris)
    }

    fn source_queue(&self) -> Option<(&str, &[u8])> {
        match &self.shovel.source {
            Source::Queue { name, declare } => Some((name, declare.as_deref().unwrap_or_default())),
            Source::Exchange { .. } => None,
        }
    }

    fn target(&self) -> Target {
        Target::Shovel(self.shovel.destination.clone())
    }

    fn unroutable(&self) -> Unroutable {
        // In the other modes, the source has been acknowledged before a message returns.
        let awaits_confirms = self.shovel.transfer.ack_mode == AckMode::OnConfirm;
        match (&self.shovel.source, &self.shovel.destination) {
            (_, Destination::Queue { .. }) => Unroutable::MISSING_QUEUE,
            (Source::Queue { .. }, _) if awaits_confirms => Unroutable::MISSING_BINDING,
            // From an exchange, the shovel relays copies to whichever subscribers there are.
            (Source::Queue { .. } | Source::Exchange { .. }, _) => Unroutable::Count,
        }
    }

    fn connected(&mut self, ends: [Endpoint<'_>; 2]) {
        self.forward_entry = self.describe(ends);
    }

    async fn prepare(
        &mut self,
        source: &mut Connection,
        endpoint: Endpoint<'_>,
    ) -> Result<Subscription, Failure> {
        let shovel = self.shovel;
        self.empty_ticks = 0;
        let ready = self.declare_source(source).await?;
        if shovel.limit == Limit::QueueLength && self.remaining().is_none() {
            // Stored first, because a successor would count the messages that have arrived since.
            let (revision, remaining) = (self.task.revision, ready.into());
            let stored = self
                .task
                .propose(LinkAction::Progress {
                    revision,
                    remaining,
                })
                .await;
            stored.map_err(|Refusal { text: error, .. }| {
                End::Source.failure(format_args!("failed to store the queue's length: {error}"))
            })?;
            self.stored = Some(remaining);
            self.task.status.lock().remaining = self.stored;
        }
        let quota = self.remaining();
        let prefetch = match (quota.map(u16::try_from), shovel.transfer.prefetch) {
            (Some(Ok(0)), _) => return Ok(Subscription::default()),
            (Some(Ok(quota)), 0) => quota,
            (Some(Ok(quota)), prefetch) => quota.min(prefetch),
            (Some(Err(_)) | None, prefetch) => prefetch,
        };
        self.consumer_arguments = match shovel.source {
            Source::Exchange { .. } if source.is_warren() => {
                with_long_timeout(&shovel.consumer_arguments)
            }
            Source::Exchange { .. } | Source::Queue { .. } => shovel.consumer_arguments.clone(),
        };
        let consumer = Consumer {
            queue: &self.queue,
            tag: &self.tag,
            arguments: &self.consumer_arguments,
            prefetch,
            ack_mode: shovel.transfer.ack_mode,
        };
        let subscription = if let Some(exchange) = &mut self.exchange_source {
            // Boxed, because every shovel's task would otherwise have room for another connection.
            Box::pin(exchange.consume(source, endpoint.0, consumer)).await?
        } else {
            let origin = (endpoint, &shovel.source_uris);
            self.position
                .consume(source, origin, consumer, ready)
                .await?
        };
        if let Some(queue) = &subscription.own_queue {
            self.queue.clone_from(queue);
        }
        // A source that does not keep the message would lose all of it.
        self.halts_at_amqp10_fields = shovel.drops_amqp10_fields_unasked
            && shovel.transfer.ack_mode != AckMode::NoAck
            && subscription.retention != Retention::Lost;
        Ok(Subscription {
            quota,
            watched_queue: Some(self.queue.clone()),
            ..subscription
        })
    }

    fn convert(&self, Delivery { mut message, .. }: Delivery) -> Result<Option<Message>, Failure> {
        let shovel = self.shovel;
        if self.halts_at_amqp10_fields
            && let Some(field) = field_without_amqp091_form(Native::from_bytes(&message.native))
        {
            return Err(End::Source.failure(format_args!(
                "a message has the AMQP 1.0 field {field}, which AMQP 0-9-1 cannot carry; set dest-protocol to amqp10 to keep such fields, or to amqp091 to drop them"
            )));
        }
        if shovel.overrides.is_some() || shovel.adds_forward_header || shovel.adds_timestamp_header
        {
            message = self.rewrite_properties(&message)?;
        }
        if let Some(overrides) = &shovel.section_overrides {
            message = amqp10::message::amend(&message, &overrides.amendment())
                .map_err(|error| End::Source.failure(error))?;
        }
        // Another broker would also route by `CC` and `BCC`.
        if matches!(shovel.destination, Destination::Queue { .. })
            && !shovel.destination_uris.are_local()
        {
            message = headers::without_extra_keys(message);
        }
        message.exchange = self.exchange.clone().unwrap_or(message.exchange);
        message.key = self.key.clone().unwrap_or(message.key);
        Ok(Some(message))
    }

    async fn before_acknowledging(&mut self, _: &mut Pump) -> Option<Duration> {
        self.empty_ticks = 0;
        None
    }

    fn observe(&mut self, pump: &Pump) {
        self.position
            .observe(pump.next_offset(), pump.is_consuming());
    }

    async fn tick(&mut self, pump: &mut Pump) -> Duration {
        self.position.store_in_background();
        if let Some(stored) = self.store_progress() {
            tokio::spawn(stored);
        }
        if self.shovel.limit == Limit::QueueLength || self.is_on_former_queue() {
            self.watch_for_empty_source(pump);
        }
        if let Source::Exchange { .. } = self.shovel.source {
            pump.skip_while_stalled(&self.queue, &self.tag, &self.consumer_arguments);
        }
        TICK
    }

    fn flow(&self) -> Flow {
        let is_over = self
            .deadline
            .is_some_and(|deadline| Instant::now() >= deadline);
        match (
            is_over || self.remaining() == Some(0),
            self.empty_ticks >= EMPTY_TICKS,
        ) {
            (false, false) => Flow::Continue,
            (false, true) if self.is_on_former_queue() => Flow::Reconnect,
            (true, _) | (false, true) => Flow::Finished,
        }
    }
}
