//! `SUBSCRIBE` and `UNSUBSCRIBE`, and the subscriptions to temporary reply queues.

use super::Connection;
use super::consumers::{AckMode, Consumer, ConsumerTag};
use super::input::Handling;
use super::task::Task;
use crate::codec::Frame;
use crate::destination::{self, TEMP_QUEUE};
use crate::error::{Failure, Result, quoted};
use crate::queue_headers;
use warren_amqp091::NOT_IMPLEMENTED;
use warren_model::{ConsumerOptions, Refusal, Subscription};
use warren_session_host::{
    Action, Address, Completion, DeclareMode, Host, HostRequest, NAME_MAX, Operation,
    QueueDeclaration, Topology as _,
};

/// A subscription whose queue is being prepared.
#[derive(Debug, Default)]
pub(super) struct NewSubscription {
    pub(super) tag: ConsumerTag,
    pub(super) queue: String,
    pub(super) kind: QueueKind,
    pub(super) ack_mode: AckMode,
    pub(super) arguments: Vec<u8>,
    prefetch: u16,
    priority: i32,
}

/// The relation of a subscription to its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum QueueKind {
    /// The subscription only consumes from it.
    #[default]
    Existing,
    /// It is a `/queue/` destination.
    Declared,
    /// The subscription has bound it to an exchange.
    Bound,
}

impl Connection {
    pub(super) fn subscribe(
        &mut self,
        frame: &Frame<'_>,
        host: &mut impl Host,
    ) -> Result<Handling> {
        let address = destination::parse(frame)?;
        refuse_foreign_headers(frame)?;
        let tag = tag_of(frame)?;
        if self.consumers.find_subscribed(&tag).is_some() {
            let detail = format!(
                "A subscription identified by '{}' already exists.",
                quoted(tag.as_bytes())
            );
            return Err(Failure::new("Duplicated subscription identifier", detail));
        }
        let (queue, kind, setup) = self.plan_queue(address, frame, host)?;
        let operation = Operation::before_consuming(&queue, setup);
        let subscription = NewSubscription {
            tag,
            queue,
            kind,
            ack_mode: ack_mode(frame)?,
            arguments: queue_headers::consumer_arguments(frame)?,
            prefetch: frame.number("prefetch-count")?.unwrap_or(0),
            priority: frame.number("x-priority")?.unwrap_or(0),
        };
        Ok(Handling::Continue(Task::Resolve(
            operation,
            Box::new(subscription),
        )))
    }

    /// Returns the queue of a subscription to `address`, and the actions that create it.
    fn plan_queue(
        &self,
        address: Address<'_>,
        frame: &Frame<'_>,
        host: &mut impl Host,
    ) -> Result<(String, QueueKind, Vec<Action>)> {
        let vhost = &self.login.vhost;
        let (exchange, key, is_topic): (String, _, _) = match address {
            Address::DeclaredQueue(name) if !self.declared.contains(&name, host) => {
                let declare =
                    Action::DeclareQueue(queue_headers::named_queue(frame, vhost, &name, host)?);
                return Ok((name.into(), QueueKind::Declared, vec![declare]));
            }
            Address::Queue(name) | Address::DeclaredQueue(name) => {
                return Ok((name.into(), QueueKind::Existing, Vec::new()));
            }
            Address::Exchange { name, key } => (name.into(), key.unwrap_or_default(), false),
            Address::Topic(key) => (self.config.settings.topic_exchange.clone(), key, true),
        };
        let named = (!is_topic).then_some(exchange.as_str());
        let queue = queue_headers::subscription_queue(frame, vhost, &key, named, host)?;
        let name = queue.command.name.clone();
        let mut setup = Vec::from(queue.bound_to(exchange, key.into()));
        if let Some(Action::Bind(binding)) = setup.last() {
            // Listing needs the permissions of binding. The queue may outlive the connection, so a
            // refusal must precede its declaration.
            let permission = Action::ListBindings(binding.clone());
            // RabbitMQ's name for a durable subscription's queue ignores the exchange.
            let is_derived = frame.header("x-queue-name").is_none();
            let source = is_derived.then(|| Action::CheckSource(binding.clone()));
            setup.splice(..0, [permission].into_iter().chain(source));
        }
        Ok((name, QueueKind::Bound, setup))
    }

    /// Returns the task that creates the queue and the subscription for a `/temp-queue/` name.
    pub(super) fn subscribe_to_replies(&self, id: &[u8], host: &mut impl Host) -> Task {
        let name = format!("amq.gen-{}", host.unique_name_suffix());
        let mut queue = QueueDeclaration::new(
            &self.login.vhost,
            name.clone(),
            host.session(),
            DeclareMode::Uncounted,
        );
        let command = &mut queue.command;
        (command.exclusive, command.auto_delete, command.server_named) = (true, true, true);
        let operation = Operation::before_consuming(&name, [Action::DeclareQueue(queue)]);
        let subscription = NewSubscription {
            tag: ConsumerTag::of_id(id),
            queue: name,
            ..NewSubscription::default()
        };
        Task::Resolve(operation, Box::new(subscription))
    }

    /// Adds the consumer of a queue that has been found. Returns its number, and the request that
    /// starts it.
    pub(super) fn start_consumer(
        &mut self,
        new: &mut NewSubscription,
        found: &Completion,
        host: &mut impl Host,
    ) -> Result<(u32, HostRequest)> {
        let Completion::Description(found) = found else {
            return Err(
                Refusal::internal_error("the subscription's queue has no description").into(),
            );
        };
        if new.kind == QueueKind::Declared {
            self.declared.insert(new.queue.clone(), host);
        }
        host.topology().check_consumer(&new.queue, &new.arguments)?;
        let consumer = self.consumers.add(Consumer::new(new))?;
        let no_ack = new.ack_mode == AckMode::Auto;
        let request = HostRequest::Consume {
            consumer,
            queue: found.queue,
            subscription: Subscription {
                no_ack,
                exclusive: false,
                prefetch: if no_ack { 0 } else { new.prefetch.into() },
                needs_permits: false,
            },
            terms: ConsumerOptions {
                priority: new.priority,
                timeout_ms: None,
                no_ack,
            },
            arguments: std::mem::take(&mut new.arguments),
            tag: new.tag.as_bytes().to_vec(),
            cancel_on_failover: false,
            link_credit: false,
        };
        Ok((consumer, request))
    }

    pub(super) fn unsubscribe(&mut self, frame: &Frame<'_>) -> Result<Handling> {
        let tag = tag_of(frame)?;
        let Some((number, consumer)) = self.consumers.find_subscribed(&tag) else {
            let detail = format!(
                "UNSUBSCRIBE must refer to an existing subscription.\nSubscription '{}' not found.\n",
                quoted(tag.as_bytes())
            );
            return Err(Failure::new("No subscription found", detail));
        };
        let is_deletion =
            consumer.kind == QueueKind::Bound && queue_headers::durability(frame) == Some(true);
        let deletion = is_deletion.then(|| consumer.queue.clone());
        self.consumers.begin_cancel(number);
        Ok(Handling::Continue(Task::Cancel(number, deletion)))
    }
}

/// Refuses the headers with which clients of other brokers select, browse or keep messages. Ignoring
/// them would consume or lose messages.
fn refuse_foreign_headers(frame: &Frame<'_>) -> Result {
    let is_durable = queue_headers::durability(frame) == Some(true);
    for (name, value) in frame.headers() {
        let is_set = !value.trim_ascii().is_empty();
        let is_true = value.trim_ascii().eq_ignore_ascii_case(b"true");
        let remedy = match name {
            b"selector" if is_set => "select messages with a routing key",
            b"browser" if is_true => "use a stream",
            b"no-local" | b"activemq.noLocal" if is_true => "skip such messages in the client",
            b"activemq.subscriptionName"
            | b"durable-subscription-name"
            | b"durable-subscriber-name"
                if is_set && !is_durable =>
            {
                "use 'durable:true'"
            }
            _ => continue,
        };
        let text = format!("the header '{}' is not supported; {remedy}", quoted(name));
        return Err(Refusal::new(NOT_IMPLEMENTED, text).into());
    }
    Ok(())
}

/// Returns the tag of the subscription that a frame names by its id, or else by its destination.
fn tag_of(frame: &Frame<'_>) -> Result<ConsumerTag> {
    match (frame.header("id"), frame.header("destination")) {
        (Some(id), _) if id.starts_with(TEMP_QUEUE.as_bytes()) => Err(Failure::new(
            "Invalid id",
            format!("An 'id' cannot start with '{TEMP_QUEUE}'.\n"),
        )),
        (Some(id), _) if id.len() > NAME_MAX => {
            Err(Failure::invalid_header("id", "at most 255 bytes long"))
        }
        (Some(id), _) => Ok(ConsumerTag::of_id(id)),
        (None, _) if queue_headers::durability(frame) == Some(true) => Err(Failure::new(
            "Missing Header",
            "Header 'id' is required for durable subscriptions",
        )),
        (None, Some(destination)) => Ok(ConsumerTag::of_destination(destination)),
        (None, None) => Err(Failure::new(
            "Missing destination or id",
            "UNSUBSCRIBE must include a 'destination' or 'id' header\n",
        )),
    }
}

fn ack_mode(frame: &Frame<'_>) -> Result<AckMode> {
    match frame.header("ack") {
        None | Some(b"auto") => Ok(AckMode::Auto),
        Some(b"client") => Ok(AckMode::Cumulative),
        Some(b"client-individual") => Ok(AckMode::Individual),
        Some(_) => Err(Failure::new(
            "Processing error",
            "'ack' must be auto, client or client-individual.\n",
        )),
    }
}
