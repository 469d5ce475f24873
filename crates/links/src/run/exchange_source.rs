//! The queue through which a shovel consumes from an exchange.
//!
//! The queue is durable, so it collects messages while the shovel is paused, disconnected or moving
//! to another node. [`super::queue_cleanup`] deletes it. If the source does not permit that queue, the
//! shovel uses a temporary one, which ends with its connection.
//!
//! The shovel leaves its deliveries unacknowledged while its destination is down, so it raises the
//! consumer timeout. Warren lets a consumer override that, whereas RabbitMQ 4.2 reads it only from
//! the queue.

use super::destination::durable_queue;
use super::former_queues::Remains;
use super::subscription::{Consumer, Retention, Subscription};
use super::upstream_queues::deletion;
use super::{Task, headers};
use crate::client::{CONSUMER_TIMEOUT, Connection, short, table};
use crate::definition::shovel::{Shovel, Source};
use crate::definition::uri::Uri;
use crate::plan::shovel_queue::queue_name;
use crate::status::{End, Failure};
use std::collections::BTreeSet;
use warren_amqp091::{
    ACCESS_REFUSED, Method, NOT_FOUND, OwnedTable, PRECONDITION_FAILED, QueueBind, QueueDeclare,
    Value,
};
use warren_amqp091_client::CHANNEL;

/// One year. No value means "unlimited".
const TIMEOUT_MS: i64 = 365 * 24 * 60 * 60 * 1000;

pub(super) struct ExchangeSource<'a> {
    task: &'a Task,
    shovel: &'a Shovel,
    exchange: &'a str,
    key: &'a str,
    /// The name of the durable queue.
    queue: String,
    /// Whether that queue may have been declared without its binding.
    needs_binding: bool,
    /// Whether this task has consumed that queue, so that a later refusal must not abandon it.
    has_consumed: bool,
    /// Whether the consumer is on one of the shovel's [former queues](super::former_queues).
    is_on_former_queue: bool,
    /// The former queues that had only consumers left. Each is waited for once.
    awaited_queues: BTreeSet<String>,
}

impl<'a> ExchangeSource<'a> {
    /// Returns `None` for a shovel from a queue.
    pub(super) fn new(task: &'a Task, shovel: &'a Shovel) -> Option<Self> {
        let Source::Exchange { name, key } = &shovel.source else {
            return None;
        };
        Some(Self {
            task,
            shovel,
            exchange: name,
            key,
            queue: queue_name(&task.host.announced_identity().1, &task.id, shovel)?,
            needs_binding: false,
            has_consumed: false,
            is_on_former_queue: false,
            awaited_queues: BTreeSet::new(),
        })
    }

    /// Returns whether the shovel must consume again once its queue is empty.
    pub(super) fn is_on_former_queue(&self) -> bool {
        self.is_on_former_queue
    }

    /// Declares and binds a queue, and starts `consumer` on it. May replace the connection.
    pub(super) async fn consume(
        &mut self,
        source: &mut Connection,
        uri: &Uri,
        consumer: Consumer<'_>,
    ) -> Result<Subscription, Failure> {
        self.is_on_former_queue = false;
        if source.manages_queues() {
            let refusal = match self.consume_durable(source, consumer).await {
                Err(failure)
                    if failure.reply_code == Some(ACCESS_REFUSED) && !self.has_consumed =>
                {
                    failure
                }
                result => return result.inspect(|_| self.has_consumed = true),
            };
            match source.usage.counts {
                // The backlog waits until the permission returns.
                Some(counts) if counts.ready > 0 || counts.consumers > 0 => return Err(refusal),
                Some(_) => {
                    self.reconnect(source, uri).await?;
                    // If this is refused too, the queue stays until an operator deletes it.
                    let _ = source.call(CHANNEL, deletion(short(&self.queue))).await;
                }
                None => {}
            }
            self.reconnect(source, uri).await?;
        }
        let subscription = self.consume_temporary(source, consumer).await?;
        tracing::warn!(
            vhost = self.task.id.vhost,
            name = self.task.id.name,
            queue = self.queue,
            "shovel uses a temporary queue, and loses messages when it disconnects; let its source's login configure, write and read the durable queue, then restart the shovel"
        );
        Ok(subscription)
    }

    async fn consume_durable(
        &mut self,
        source: &mut Connection,
        consumer: Consumer<'_>,
    ) -> Result<Subscription, Failure> {
        let queue = self.queue.as_str();
        self.needs_binding |= declare_if_missing(source, queue).await?;
        // An AMQP 1.0 connection skips requests during an alarm, so that it can still consume.
        let reply = source.call(CHANNEL, self.binding(queue)).await?;
        self.needs_binding &= Method::decode(&reply) != Ok(Method::QueueBindOk);
        if self.needs_binding {
            return Err(source.failure("failed to bind a queue: the broker accepts no requests"));
        }
        let former = self.former_queue_with_messages(source).await?;
        self.is_on_former_queue = former.is_some();
        let queue = former.as_deref().unwrap_or(&self.queue);
        let started = Consumer { queue, ..consumer }.start(source).await;
        if started.as_ref().is_err_and(is_refusal) {
            self.task.former_queues.forget(&self.task.id, queue);
        }
        Ok(Subscription {
            own_queue: Some(queue.to_owned()),
            ..started?
        })
    }

    /// Retires the shovel's former queues, up to the first that has messages, and returns its name.
    /// The new queue must be bound, so that no message misses both.
    async fn former_queue_with_messages(
        &mut self,
        source: &mut Connection,
    ) -> Result<Option<String>, Failure> {
        let (id, former_queues) = (&self.task.id, &self.task.former_queues);
        if source.is_amqp10() {
            return Ok(None);
        }
        for former in former_queues.inherited_by(id, self.shovel) {
            match former.retire(source).await {
                Ok(Remains::Consumers) if !self.awaited_queues.insert(former.name.clone()) => {
                    continue;
                }
                Ok(Remains::Messages | Remains::Consumers) => return Ok(Some(former.name)),
                Ok(Remains::Nothing) => {}
                // The new author or login may have no right to those messages.
                Err(failure) if is_refusal(&failure) && source.is_open() => {
                    tracing::warn!(
                        vhost = id.vhost,
                        name = id.name,
                        queue = former.name,
                        reason = failure.reason,
                        "a shovel cannot empty the queue of its former source; move its messages, then delete it"
                    );
                    source.call(CHANNEL, Method::ChannelOpen).await?;
                }
                Err(failure) => return Err(failure),
            }
            former_queues.forget(id, &former.name);
        }
        Ok(None)
    }

    async fn consume_temporary(
        &self,
        source: &mut Connection,
        consumer: Consumer<'_>,
    ) -> Result<Subscription, Failure> {
        let mut name = String::new();
        // In AMQP 1.0, the broker creates the queue.
        if !source.is_amqp10() {
            let mut arguments = OwnedTable::new();
            // A backlog in memory could raise an alarm that only this shovel can end.
            if source.is_warren() {
                arguments.put("x-queue-mode", "lazy");
            }
            let arguments = arguments.to_bytes();
            let exclusive = QueueDeclare {
                arguments: table(&arguments),
                exclusive: true,
                ..QueueDeclare::default()
            };
            name = declare(source, exclusive).await?;
            source.call(CHANNEL, self.binding(&name)).await?;
        }
        let queue = name.as_str();
        Ok(Subscription {
            retention: Retention::Lost,
            own_queue: Some(queue.to_owned()),
            is_exclusive: true,
            ..Consumer { queue, ..consumer }.start(source).await?
        })
    }

    fn binding<'b>(&'b self, queue: &'b str) -> QueueBind<'b> {
        QueueBind {
            queue: short(queue),
            exchange: short(self.exchange),
            routing_key: short(self.key),
            ..QueueBind::default()
        }
    }

    /// Makes the source usable after a refusal, which ends a channel or an AMQP 1.0 session.
    async fn reconnect(&self, source: &mut Connection, uri: &Uri) -> Result<(), Failure> {
        // Closed first, because the login may be limited to one connection.
        let closed = Connection::new(End::Source, Box::new(tokio::io::empty()), 0);
        std::mem::replace(source, closed).close().await;
        let name = format!("Shovel {}", self.task.id.name);
        *source = self.task.connect(End::Source, uri, &name).await?;
        Ok(())
    }
}

pub(super) fn is_refusal(failure: &Failure) -> bool {
    matches!(failure.reply_code, Some(ACCESS_REFUSED | NOT_FOUND))
}

/// Returns whether the durable queue was missing.
pub(super) async fn declare_if_missing(
    source: &mut Connection,
    queue: &str,
) -> Result<bool, Failure> {
    if source.queue_counts(short(queue)).await?.is_some() {
        return Ok(false);
    }
    let mut arguments = OwnedTable::new();
    arguments
        .put("x-internal-purpose", "shovel")
        .put("x-queue-type", "classic");
    let arguments = arguments.to_bytes();
    declare(source, durable_queue(queue, Some(&arguments))).await?;
    Ok(true)
}

/// Declares a queue, and returns its name.
async fn declare(source: &mut Connection, queue: QueueDeclare<'_>) -> Result<String, Failure> {
    if !source.is_warren() {
        let mut extended = with_long_timeout(queue.arguments.as_bytes());
        if queue.durable {
            extended = as_quorum_queue(&extended);
        }
        let arguments = table(&extended);
        match source
            .declare_queue(QueueDeclare { arguments, ..queue })
            .await
        {
            // A broker may not support these arguments.
            Err(failure) if failure.reply_code == Some(PRECONDITION_FAILED) && source.is_open() => {
                source.call(CHANNEL, Method::ChannelOpen).await?;
            }
            declared => return Ok(declared?.0),
        }
    }
    Ok(source.declare_queue(queue).await?.0)
}

/// RabbitMQ does not replicate a classic queue, which would miss messages while its node is down.
fn as_quorum_queue(arguments: &[u8]) -> Vec<u8> {
    let mut changed = headers::copy_without(table(arguments), &["x-queue-type"]);
    changed.put_value(b"x-queue-type", &Value::LongStr(b"quorum"));
    // RabbitMQ 4 has a default limit, and RabbitMQ 3 refuses the value -1.
    changed.put_value(b"x-delivery-limit", &Value::I64(i32::MAX.into()));
    changed.as_table().as_bytes().to_vec()
}

/// Adds the timeout to the arguments of a queue or a consumer, unless they have one.
pub(super) fn with_long_timeout(arguments: &[u8]) -> Vec<u8> {
    let mut extended = headers::copy_without(table(arguments), &[]);
    if table(arguments).get(CONSUMER_TIMEOUT).is_none() {
        extended.put_value(CONSUMER_TIMEOUT.as_bytes(), &Value::I64(TIMEOUT_MS));
    }
    extended.as_table().as_bytes().to_vec()
}
