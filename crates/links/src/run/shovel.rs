//! A shovel.
//!
//! A shovel with a limit stores its progress in the routing table once a second and when it stops.
//! After a crash, its successor may therefore move up to a second's worth of messages too many.

use super::pump::{Pump, Unroutable};
use super::{Endpoint, Flow, Task, Transfer, headers};
use crate::client::{CHANNEL, Delivery, Message, short, table};
use crate::definition::TransferOptions;
use crate::definition::shovel::{Destination, Limit, Shovel, Source};
use crate::definition::uri::Uris;
use crate::status::{End, Failure};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_model::link::{LinkAction, LinkChange};
use warren_protocol::{OwnedTable, QueueBind, QueueDeclare};

const TICK: Duration = Duration::from_secs(1);
const FORWARD_HEADER: &str = "x-shovelled";
const TIMESTAMP_HEADER: &str = "x-shovelled-timestamp";
/// A `queue-length` shovel ends when this many consecutive ticks find its source empty. One could
/// be a reply that overtook deliveries.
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
        queue: String::new(),
        forward_entry: OwnedTable::new(),
        deadline: shovel.lifetime.map(|lifetime| Instant::now() + lifetime),
        stored,
        empty_ticks: 0,
    };
    task.retry(&mut transfer).await;
    if let Some(stored) = transfer.store_progress() {
        // A failure only makes the successor's count less exact.
        let _ = stored.await;
    }
    if transfer.flow() == Flow::Finished {
        finish(task).await;
    }
}

/// Deletes the shovel's parameter, and waits to be stopped so that it is not started again.
async fn finish(task: &Task) {
    let (vhost, name, forwarded) = (&task.id.vhost, &task.id.name, task.status.lock().forwarded);
    tracing::info!(vhost, name, forwarded, "shovel finished");
    let delete = async {
        while let Err(error) = propose(
            task,
            LinkAction::Finish {
                revision: task.revision,
            },
        )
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

fn propose(task: &Task, action: LinkAction) -> BoxFuture<'static, Result<(), String>> {
    task.host.propose(LinkChange {
        parameter: task.id.parameter(),
        action,
    })
}

struct ShovelTransfer<'a> {
    task: &'a Task,
    shovel: &'a Shovel,
    /// The exchange and routing key that replace those of each message.
    exchange: Option<Bytes>,
    key: Option<Bytes>,
    /// The queue that is being consumed.
    queue: String,
    forward_entry: OwnedTable,
    deadline: Option<Instant>,
    /// The remaining count that was last proposed.
    stored: Option<u64>,
    empty_ticks: u32,
}

impl ShovelTransfer<'_> {
    fn remaining(&self) -> Option<u64> {
        self.task.status.lock().remaining
    }

    /// Proposes the remaining count, if it has changed.
    fn store_progress(&mut self) -> Option<BoxFuture<'static, Result<(), String>>> {
        let remaining = self.remaining().filter(|left| Some(*left) != self.stored)?;
        self.stored = Some(remaining);
        let revision = self.task.revision;
        Some(propose(
            self.task,
            LinkAction::Progress {
                revision,
                remaining,
            },
        ))
    }

    /// Declares the source, and returns its number of ready messages.
    async fn declare_source(&mut self, pump: &mut Pump) -> Result<u32, Failure> {
        match &self.shovel.source {
            Source::Queue { name, declare } => {
                self.queue.clone_from(name);
                Ok(pump
                    .source
                    .ensure_queue(durable_queue(name, declare.as_deref()))
                    .await?
                    .ready)
            }
            Source::Exchange { name, key } => {
                let exclusive = QueueDeclare {
                    exclusive: true,
                    ..QueueDeclare::default()
                };
                self.queue = pump.source.declare_queue(exclusive).await?.0;
                let bind = QueueBind {
                    queue: short(&self.queue),
                    exchange: short(name),
                    routing_key: short(key),
                    ..QueueBind::default()
                };
                pump.source.call(CHANNEL, bind).await.map(|_| 0)
            }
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

    fn rewrite_properties(&self, encoded: &[u8]) -> Result<Bytes, Failure> {
        let shovel = self.shovel;
        let mut properties = headers::parse(encoded)?;
        if let Some(overrides) = &shovel.overrides {
            properties = overrides.apply(properties);
        }
        let old = properties.headers.unwrap_or_default();
        let forward = shovel.adds_forward_header.then_some(FORWARD_HEADER);
        let timestamp = shovel.adds_timestamp_header.then_some(TIMESTAMP_HEADER);
        let added: Vec<&str> = forward.into_iter().chain(timestamp).collect();
        if added.is_empty() {
            return Ok(headers::encode(properties, properties.headers));
        }
        let mut new = headers::copy_without(old, &added);
        if let Some(key) = forward {
            new.put(
                key,
                &headers::prepend(self.forward_entry.clone(), headers::items(old, key)),
            );
        }
        if let Some(key) = timestamp {
            new.put(key, &self.task.host.unix_time().cast_signed().into());
        }
        Ok(headers::encode(properties, Some(new.as_table())))
    }

    /// Counts the ticks on which the source has nothing left. The count may never reach 0, because
    /// messages can expire, go to other consumers, or have been moved just before a crash.
    fn watch_for_empty_source(&mut self, pump: &mut Pump) {
        // Another consumer may be a dead predecessor, whose messages will be requeued.
        let counts = pump.source_counts.take();
        let is_empty = counts.is_some_and(|counts| counts.ready == 0 && counts.consumers <= 1);
        self.empty_ticks = if is_empty && pump.pending() == 0 {
            self.empty_ticks + 1
        } else {
            0
        };
        if pump.pending() == 0 {
            pump.source.send(CHANNEL, durable_queue(&self.queue, None));
        }
    }
}

/// Returns a declaration with `arguments`, or a passive one without.
fn durable_queue<'a>(name: &'a str, arguments: Option<&'a [u8]>) -> QueueDeclare<'a> {
    QueueDeclare {
        queue: short(name),
        passive: arguments.is_none(),
        durable: true,
        arguments: table(arguments.unwrap_or_default()),
        ..QueueDeclare::default()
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

    async fn prepare(&mut self, pump: &mut Pump, ends: [Endpoint<'_>; 2]) -> Result<(), Failure> {
        let shovel = self.shovel;
        (self.forward_entry, self.empty_ticks) = (self.describe(ends), 0);
        let unroutable = match &shovel.destination {
            Destination::Queue { name, declare } => {
                pump.destination
                    .ensure_queue(durable_queue(name, declare.as_deref()))
                    .await?;
                Unroutable::Fail
            }
            Destination::Exchange { .. } => Unroutable::Count,
        };
        let ready = self.declare_source(pump).await?;
        if shovel.limit == Limit::QueueLength && self.remaining().is_none() {
            // Stored first, because a successor would count the messages that have arrived since.
            let (revision, remaining) = (self.task.revision, ready.into());
            let stored = propose(
                self.task,
                LinkAction::Progress {
                    revision,
                    remaining,
                },
            )
            .await;
            stored.map_err(|error| {
                End::Source.failure(format_args!("failed to store the queue's length: {error}"))
            })?;
            self.stored = Some(remaining);
            self.task.status.lock().remaining = self.stored;
        }
        pump.quota = self.remaining();
        let prefetch = match (pump.quota.map(u16::try_from), shovel.transfer.prefetch) {
            (Some(Ok(0)), _) => return Ok(()),
            (Some(Ok(quota)), 0) => quota,
            (Some(Ok(quota)), prefetch) => quota.min(prefetch),
            (Some(Err(_)) | None, prefetch) => prefetch,
        };
        pump.configure(prefetch, unroutable).await?;
        let tag = match shovel.consumer_tag.as_str() {
            "" => format!("shovel-{}", self.task.id.name),
            tag => tag.to_owned(),
        };
        pump.consume(&self.queue, &tag, &shovel.consumer_arguments)
            .await
    }

    fn convert(&self, Delivery { mut message, .. }: Delivery) -> Result<Option<Message>, Failure> {
        let shovel = self.shovel;
        if shovel.overrides.is_some() || shovel.adds_forward_header || shovel.adds_timestamp_header
        {
            message.properties = self.rewrite_properties(&message.properties)?;
        }
        message.exchange = self.exchange.clone().unwrap_or(message.exchange);
        message.key = self.key.clone().unwrap_or(message.key);
        Ok(Some(message))
    }

    async fn before_acknowledging(&mut self, _: &mut Pump) -> Option<Duration> {
        self.empty_ticks = 0;
        None
    }

    async fn tick(&mut self, pump: &mut Pump) -> Duration {
        if let Some(stored) = self.store_progress() {
            tokio::spawn(stored);
        }
        if self.shovel.limit == Limit::QueueLength {
            self.watch_for_empty_source(pump);
        }
        TICK
    }

    fn flow(&self) -> Flow {
        let is_over = self
            .deadline
            .is_some_and(|deadline| Instant::now() >= deadline);
        match is_over || self.remaining() == Some(0) || self.empty_ticks >= EMPTY_TICKS {
            true => Flow::Finished,
            false => Flow::Continue,
        }
    }
}
