//! The link of a federated queue. It consumes upstream, at a low priority, only while the local
//! queue has a client that it cannot serve.
//!
//! Demand is checked periodically, and before each batch of acknowledgements, which would draw more
//! messages. The local queue thus receives about one prefetch more than its consumers take.

use super::destination::Target;
use super::pump::{Pump, Unroutable};
use super::queue_room::Limits;
use super::subscription::{self, Subscription};
use super::{Endpoint, Task, Transfer, headers};
use crate::client::{Connection, passive_queue, short, table};
use crate::definition::TransferOptions;
use crate::definition::uri::Uris;
use crate::host::LocalRouting;
use crate::plan::Federated;
use crate::status::{End, Failure};
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;
use warren_amqp091::{OwnedTable, Properties, QueueDeclare, Table, Value};
use warren_amqp091_client::{CHANNEL, Delivery, Message};
use warren_model::Backoff;
use warren_model::link::{FEDERATION_PRIORITY, ORIGINAL_ROUTING_KEY};
use warren_routing::RECEIVED_FROM;

/// The interval between checks for demand doubles between these bounds while no messages move.
const CHECK_INTERVAL: Backoff = Backoff::from_millis(5, 250);
/// How often a link that keeps routes declares the upstream queue while it is not consuming.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const VISIT_COUNT: &str = "visit-count";

pub(super) async fn run(task: &Task, link: &Federated) {
    let routing = match link.upstream.keeps_route {
        true => LocalRouting::Into(task.id.name.clone()),
        false => LocalRouting::AllKeys,
    };
    let mut transfer = QueueTransfer {
        task,
        link,
        local: Uris::local().with_routing(&routing),
        key: task.id.name.clone().into(),
        uri: String::new(),
        interval: CHECK_INTERVAL.min,
        last_used: None,
        limits: None,
    };
    task.retry(&mut transfer).await;
}

struct QueueTransfer<'a> {
    task: &'a Task,
    link: &'a Federated,
    local: Uris,
    /// The local queue's name.
    key: Bytes,
    /// The URI in use, without credentials.
    uri: String,
    interval: Duration,
    /// When the link last used the upstream queue, or `None` if it has never consumed.
    last_used: Option<Instant>,
    limits: Option<Limits>,
}

impl QueueTransfer<'_> {
    async fn follow_demand(&mut self, pump: &mut Pump) {
        let id = &self.task.id;
        self.limits = self.read_limits();
        pump.is_gated = self.limits.is_some();
        if pump.source.is_none() {
            return;
        }
        let state = self.task.host.queue_state(&id.vhost, &id.name).await;
        if !state.is_some_and(|state| state.has_demand) {
            pump.cancel();
        } else if pump.may_consume() {
            let arguments =
                OwnedTable::from_iter([("x-priority", i64::from(FEDERATION_PRIORITY))]).to_bytes();
            let tag = self.link.upstream.consumer_tag(&id.upstream);
            pump.request_consume(&id.upstream_name, &tag, &arguments);
            self.last_used = Some(Instant::now());
        }
    }

    fn read_limits(&self) -> Option<Limits> {
        let (id, table) = (&self.task.id, self.task.host.table());
        Limits::of(&table.queue_settings(&table.queue(&id.vhost, &id.name)?))
    }

    /// Keeps the upstream queue from expiring with its backlog. Its consumers have moved here, so
    /// it looks unused while they are busy.
    fn renew_upstream_queue(&mut self, pump: &mut Pump) {
        let is_due = self
            .last_used
            .is_some_and(|used| used.elapsed() >= RENEWAL_INTERVAL);
        if is_due
            && !pump.is_consuming()
            && let Some(source) = &mut pump.source
        {
            source.send(CHANNEL, passive_queue(short(&self.task.id.upstream_name)));
            self.last_used = Some(Instant::now());
        }
    }

    /// Returns whether an entry of `x-received-from` was added by a link to the same queue.
    fn is_own_entry(&self, entry: &Value<'_>) -> bool {
        let has = |entry: &Table<'_>, key, text: &str| matches!(entry.get(key), Some(Value::LongStr(found)) if found == text.as_bytes());
        matches!(entry, Value::Table(entry)
            if has(entry, "uri", &self.uri) && has(entry, "queue", &self.task.id.upstream_name))
    }
}

impl Transfer for QueueTransfer<'_> {
    fn options(&self) -> TransferOptions {
        self.link.upstream.transfer
    }

    fn ends(&self) -> (String, [&Uris; 2]) {
        (
            self.task.federation_name(self.link),
            [&self.link.upstream.uris, &self.local],
        )
    }

    fn source_queue(&self) -> Option<(&str, &[u8])> {
        Some((&self.task.id.upstream_name, &[]))
    }

    fn target(&self) -> Target {
        Target::FederatedQueue
    }

    fn unroutable(&self) -> Unroutable {
        Unroutable::MISSING_QUEUE
    }

    async fn prepare(
        &mut self,
        source: &mut Connection,
        (uri, _): Endpoint<'_>,
    ) -> Result<Subscription, Failure> {
        let id = &self.task.id;
        self.uri = uri.to_string();
        if !source.peer.has_consumer_priorities {
            return Err(End::Source.failure("the broker does not support consumer priorities"));
        }
        let local = self
            .task
            .host
            .table()
            .queue(&id.vhost, &id.name)
            .map(|queue| (queue.durable, queue.auto_delete, queue.arguments.to_vec()));
        let (durable, auto_delete, arguments) =
            local.ok_or_else(|| End::Destination.failure("the queue was deleted"))?;
        let declare = QueueDeclare {
            queue: short(&id.upstream_name),
            // A migration must not bring back a queue that was deleted upstream.
            passive: self.link.upstream.keeps_route,
            durable,
            auto_delete,
            arguments: table(&arguments),
            ..QueueDeclare::default()
        };
        source.ensure_queue(declare).await?;
        // The link would hold any further messages, out of reach of the upstream's consumers.
        let limit = self
            .read_limits()
            .and_then(|limits| u16::try_from(limits.messages.max(1)).ok());
        let configured = self.options().prefetch;
        let prefetch = limit
            .filter(|limit| configured == 0 || *limit < configured)
            .unwrap_or(configured);
        subscription::set_prefetch(source, prefetch).await?;
        Ok(Subscription::default())
    }

    fn convert(
        &self,
        Delivery {
            redelivered,
            message,
            ..
        }: Delivery,
    ) -> Result<Option<Message>, Failure> {
        if self.link.upstream.keeps_route {
            return Ok(Some(message));
        }
        let message = headers::without_extra_keys(message);
        let properties = headers::parse(&message.properties)?;
        let old = properties.headers.unwrap_or_default();
        let mut new = headers::copy_without(old, &[RECEIVED_FROM]);
        let originals = [
            (
                "x-original-exchange",
                Some(Value::LongStr(&message.exchange)),
            ),
            (ORIGINAL_ROUTING_KEY, Some(Value::LongStr(&message.key))),
        ];
        for (key, value) in originals {
            if let Some(value) = value.filter(|_| old.get(key).is_none()) {
                new.put_value(key.as_bytes(), &value);
            }
        }
        let own = headers::items(old, RECEIVED_FROM).find(|entry| self.is_own_entry(entry));
        let visits =
            own.and_then(|entry| i64::try_from(headers::integer(&entry, VISIT_COUNT)?).ok());
        let mut entry = OwnedTable::new();
        entry
            .put("uri", self.uri.as_str())
            .put("queue", self.task.id.upstream_name.as_str())
            .put("redelivered", redelivered)
            .put(VISIT_COUNT, visits.unwrap_or(0).saturating_add(1));
        let others = headers::items(old, RECEIVED_FROM).filter(|entry| !self.is_own_entry(entry));
        new.put(RECEIVED_FROM, &headers::prepend(entry, others));
        let user_id = properties
            .user_id
            .filter(|_| self.link.upstream.trusts_user_id);
        Ok(Some(Message {
            exchange: Bytes::new(),
            key: self.key.clone(),
            ..headers::rewrite(
                &message,
                Properties {
                    user_id,
                    ..properties
                },
                Some(new.as_table()),
            )
        }))
    }

    async fn release(&mut self, pump: &mut Pump) {
        let (task, id) = (self.task, &self.task.id);
        if let Some(limits) = self.limits
            && pump.pending() > 0
            && let Some(batch) = task.batches.try_begin(id)
            && let Some(state) = task.host.queue_state(&id.vhost, &id.name).await
        {
            let count = limits.admit(state, pump.waiting_sizes());
            pump.publish_batch(batch, count);
        }
    }

    async fn before_acknowledging(&mut self, pump: &mut Pump) -> Option<Duration> {
        self.follow_demand(pump).await;
        self.interval = CHECK_INTERVAL.min;
        Some(self.interval)
    }

    async fn tick(&mut self, pump: &mut Pump) -> Duration {
        self.follow_demand(pump).await;
        // Other links do not, because two queues that federate each other would never expire.
        if self.link.upstream.keeps_route {
            self.renew_upstream_queue(pump);
        }
        self.interval = CHECK_INTERVAL.after(self.interval);
        self.interval
    }
}
