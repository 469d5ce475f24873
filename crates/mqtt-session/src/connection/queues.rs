//! The queues of a session and of its shared subscriptions, and their consumers.

mod permits;

use super::order::SeenPublishes;
use super::steps::{Next, Step};
use super::{Connection, Phase, channel};
use crate::failure::Failure;
use crate::message::TTL_MAX_S;
use permits::Permits;
use std::collections::BTreeMap;
use warren_amqp091::{OwnedValue, ShortStr, Table, TableBuilder};
use warren_model::command::Destination;
use warren_model::mqtt::queues::{
    ENDS_WITH_MEMBERS_ARGUMENT, EXPIRY_REQUESTED_ARGUMENT, FORMER_DEFAULT_EXPIRY_MS,
    GROUP_LINGER_S, QOS0_BYTES_MAX, QOS0_MESSAGES_MAX, QueueKind, SHARE_PREFIX,
    has_unrequested_expiry,
};
use warren_model::update::ArgumentUpdate;
use warren_model::{Command, ConsumerOptions, QueueRef, Refusal, Subscription};
use warren_session_host::{
    Action, ConsumerProgress, ConsumerStatus, DeclareMode, Host, HostRequest, QueueDeclaration,
    QueueDescription, Topology as _,
};

/// The tag of every consumer, as in RabbitMQ.
pub(super) const CONSUMER_TAG: &[u8] = b"mqtt";
/// The default prefetch of a group's member. It is small, so that the work stays spread.
const SHARED_PREFETCH: u16 = 10;
/// The shortest expiry of a session's durable queue. It applies if the node of a session without an
/// expiry fails before it has deleted the queue.
const SESSION_EXPIRY_MIN_S: u32 = 1;
/// The shortest expiry of a queue that has yet to get its consumer. The reply to its declaration may wait
/// for the lease of an unreachable node. The queue of a shared subscription never gets a shorter one.
const DECLARED_EXPIRY_MIN_S: u32 = GROUP_LINGER_S;

/// One of the queues that a connection consumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct QueueName {
    pub(super) kind: QueueKind,
    pub(super) name: String,
}

#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) kind: QueueKind,
    pub(super) progress: ConsumerProgress,
    /// The filter of a shared subscription, with its prefix.
    pub(super) shared_filter: Box<[u8]>,
    pub(super) queue: QueueRef,
    pub(super) seen: SeenPublishes,
    /// Whether the consumer only waits for its last deliveries to be acknowledged.
    is_cancelled: bool,
}

#[derive(Debug, Default)]
pub(super) struct Queues {
    consumers: BTreeMap<u32, Consumer>,
    /// The consumers that are not cancelled, by the name of their queue.
    by_name: BTreeMap<String, u32>,
    /// Whether the session's own queues outlive the connection.
    are_durable: bool,
    pub(super) permits: Permits,
}

impl QueueName {
    /// Returns the queue of a shared subscription, unless its name would be too long.
    pub(super) fn shared(filter: &str) -> Option<Self> {
        let (kind, name) = (
            QueueKind::Shared,
            QueueKind::Shared.name(filter.strip_prefix(SHARE_PREFIX)?),
        );
        (name.len() <= ShortStr::MAX).then_some(Self { kind, name })
    }
}

impl Consumer {
    pub(super) fn status(&self, number: u32) -> ConsumerStatus<'static> {
        ConsumerStatus {
            number,
            channel: channel::MAIN,
            tag: CONSUMER_TAG,
            arguments: &[],
            no_ack: self.kind == QueueKind::Qos0,
            unacked: self.progress.unacked(),
            stalled_since_ms: self.progress.stalled_since_ms(),
        }
    }
}

impl Queues {
    #[inline]
    pub(super) fn get(&self, consumer: u32) -> Option<&Consumer> {
        self.consumers.get(&consumer)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, consumer: u32) -> Option<&mut Consumer> {
        self.consumers.get_mut(&consumer)
    }

    pub(super) fn active(&self) -> impl Iterator<Item = (u32, &Consumer)> {
        let active = self
            .consumers
            .iter()
            .filter(|(_, consumer)| !consumer.is_cancelled);
        active.map(|(number, consumer)| (*number, consumer))
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(super) fn is_open(&self, queue: &QueueName) -> bool {
        self.by_name.contains_key(&queue.name)
    }

    pub(super) fn is_active(&self, consumer: u32) -> bool {
        self.get(consumer).is_some_and(|found| !found.is_cancelled)
    }

    pub(super) fn are_durable(&self) -> bool {
        self.are_durable
    }

    pub(super) fn make_durable(&mut self) {
        self.are_durable = true;
    }

    /// Returns the consumer, unless it was cancelled before.
    pub(super) fn remove(&mut self, consumer: u32) -> Option<Consumer> {
        let removed = self
            .consumers
            .remove(&consumer)
            .filter(|removed| !removed.is_cancelled)?;
        self.by_name.retain(|_, number| *number != consumer);
        self.permits.remove(consumer);
        Some(removed)
    }

    /// Releases a cancelled consumer that has no unacknowledged deliveries.
    #[inline]
    pub(super) fn release_if_finished(&mut self, number: u32, host: &mut impl Host) {
        if self
            .get(number)
            .is_some_and(|consumer| consumer.is_cancelled && consumer.progress.unacked() == 0)
        {
            self.consumers.remove(&number);
            host.release(number);
        }
    }
}

impl Connection {
    /// Returns the number of the connection's consumers.
    pub fn consumer_count(&self) -> usize {
        self.queues.len()
    }

    pub(super) fn own_queue(&self, kind: QueueKind) -> QueueName {
        let name = kind.name(&self.client.id);
        QueueName { kind, name }
    }

    /// Returns the step that declares a queue, and then consumes it.
    pub(super) fn declare_step(&self, queue: QueueName, host: &mut impl Host) -> Step {
        let is_shared = queue.kind == QueueKind::Shared;
        let mode = if is_shared {
            DeclareMode::IfMissing
        } else {
            DeclareMode::Uncounted
        };
        let mut declaration =
            QueueDeclaration::new(&self.client.vhost, queue.name.clone(), host.session(), mode);
        let is_durable = is_shared || self.queues.are_durable;
        let mut arguments = TableBuilder::new();
        if is_durable {
            let is_quorum = self.config.settings.quorum_queues && queue.kind != QueueKind::Qos0;
            arguments.put(
                "x-queue-type",
                &if is_quorum { "quorum" } else { "classic" }.into(),
            );
            put_lifetime(
                &mut arguments,
                queue.kind,
                self.expiry_ms(DECLARED_EXPIRY_MIN_S),
            );
        } else if queue.kind == QueueKind::Qos0 {
            arguments
                .put("x-max-length", &i64::from(QOS0_MESSAGES_MAX).into())
                .put("x-max-length-bytes", &i64::from(QOS0_BYTES_MAX).into());
        }
        declaration.command.arguments = arguments.into_bytes();
        (declaration.command.durable, declaration.command.exclusive) = (is_durable, !is_durable);
        Step::run([Action::DeclareQueue(declaration)], Next::Declared(queue))
    }

    /// Returns the `x-expires` that this session needs, or `None` if it never expires.
    fn expiry_ms(&self, min_s: u32) -> Option<i64> {
        let seconds = self.client.session_expiry_s;
        (seconds < u32::MAX).then(|| i64::from(seconds.clamp(min_s, TTL_MAX_S)) * 1000)
    }

    pub(super) fn find_queue(&mut self, queue: QueueName) {
        let check = Action::CheckConsume(queue.name.clone());
        self.steps.prepend([Step::run([check], Next::Found(queue))]);
    }

    pub(super) fn consume(&mut self, queue: QueueName, found: &QueueDescription) {
        // Requests and consumers share the counter, because neither number is ever reused.
        self.last_request += 1;
        let (number, no_ack) = (self.last_request as u32, queue.kind == QueueKind::Qos0);
        let shared_filter = QueueKind::Shared
            .owner(&queue.name)
            .map(|owner| [SHARE_PREFIX, owner].concat());
        let consumer = Consumer {
            kind: queue.kind,
            progress: ConsumerProgress::default(),
            shared_filter: shared_filter.unwrap_or_default().into_bytes().into(),
            queue: found.queue,
            seen: SeenPublishes::default(),
            is_cancelled: false,
        };
        self.queues.consumers.insert(number, consumer);
        self.queues.by_name.insert(queue.name.clone(), number);
        let request = HostRequest::Consume {
            consumer: number,
            queue: found.queue,
            subscription: Subscription {
                no_ack,
                exclusive: false,
                prefetch: self.prefetch(queue.kind).into(),
                needs_permits: queue.kind == QueueKind::Shared,
            },
            terms: ConsumerOptions {
                no_ack,
                ..ConsumerOptions::default()
            },
            arguments: Vec::new(),
            tag: CONSUMER_TAG.to_vec(),
            cancel_on_failover: false,
            link_credit: false,
        };
        self.steps
            .prepend([Step::request(request, Next::Consuming(queue, number))]);
    }

    fn prefetch(&self, kind: QueueKind) -> u16 {
        let window = self.in_flight.window();
        match kind {
            QueueKind::Qos0 => 0,
            QueueKind::Qos1 => window,
            QueueKind::Shared => {
                window.min(self.config.settings.prefetch.unwrap_or(SHARED_PREFETCH))
            }
        }
    }

    /// Continues once the queue has its consumer. Only now can a shorter expiry not delete it.
    pub(super) fn handle_consuming(
        &mut self,
        queue: &QueueName,
        number: u32,
        host: &mut impl Host,
    ) {
        let Some(consumer) = self.queues.get(number) else {
            return;
        };
        host.consumer_started(&consumer.status(number));
        let id = consumer.queue.id;
        let mut steps = Vec::from_iter(self.expiry_step(queue, host));
        if queue.kind == QueueKind::Qos1 && self.queues.are_durable {
            self.packet_ids.attach(id);
            steps.extend(self.is_resuming().then(|| self.packet_ids.read_step(None)));
        }
        self.steps.prepend(steps);
    }

    /// Returns the step that gives a durable queue the session's expiry, if it has another. The queue of a
    /// shared subscription keeps the longest expiry of any member.
    pub(super) fn expiry_step(&self, queue: &QueueName, host: &mut impl Host) -> Option<Step> {
        let found = host
            .topology()
            .describe_queue(&queue.name)
            .filter(|found| !found.exclusive)?;
        let table = Table::parse(&found.arguments).unwrap_or_default();
        let current = table.get("x-expires").and_then(|ms| ms.as_integer());
        let is_unrequested = has_unrequested_expiry(&queue.name, table);
        let wanted_ms = match queue.kind {
            // That day applies while no session is a member, and this client does not change that.
            QueueKind::Shared if is_unrequested && !self.queues.are_durable => return None,
            // The former default stands for a member that never expires.
            QueueKind::Shared if is_unrequested => None,
            QueueKind::Shared => self.expiry_ms(DECLARED_EXPIRY_MIN_S),
            QueueKind::Qos0 | QueueKind::Qos1 => self.expiry_ms(SESSION_EXPIRY_MIN_S),
        };
        let [current, wanted] =
            [current, wanted_ms.map(i128::from)].map(|ms| ms.unwrap_or(i128::MAX));
        let is_covered = wanted == current || (wanted < current && queue.kind == QueueKind::Shared);
        if is_covered && !is_unrequested {
            return None;
        }
        let replaced = [
            "x-expires",
            EXPIRY_REQUESTED_ARGUMENT,
            ENDS_WITH_MEMBERS_ARGUMENT,
        ];
        let mut arguments = TableBuilder::new();
        for (name, value) in table {
            if !replaced.iter().any(|each| name == *each) {
                arguments.put_value(name.as_bytes(), &value);
            }
        }
        put_lifetime(&mut arguments, queue.kind, wanted_ms);
        let update = Command::UpdateArguments(Box::new(ArgumentUpdate {
            vhost: self.client.vhost.clone(),
            target: Destination::Queue(queue.name.clone()),
            arguments: arguments.into_bytes(),
            expected: found.arguments,
        }));
        // Another member may have changed the expiry of a shared queue at the same time.
        let is_required = queue.kind != QueueKind::Shared && self.phase <= Phase::Open;
        Some(Step::request(
            HostRequest::Propose(update),
            if is_required {
                Next::Required
            } else {
                Next::Optional
            },
        ))
    }

    /// Returns how long the session really outlives its connection. A policy may shorten that.
    pub(super) fn effective_expiry_s(&self, host: &impl Host) -> u32 {
        let own = [QueueKind::Qos0, QueueKind::Qos1].map(|kind| self.own_queue(kind));
        own.iter()
            .filter_map(|queue| host.queue_expiry_ms(&queue.name))
            .filter_map(|ms| u32::try_from(ms / 1000).ok())
            .fold(self.client.session_expiry_s, u32::min)
    }

    pub(super) fn handle_unopened_queue(
        &mut self,
        queue: &QueueName,
        refusal: Refusal,
        host: &mut impl Host,
    ) -> Result<(), Failure> {
        match &mut self.filters {
            Some(changes) => {
                changes.refuse_current(refusal);
                Ok(())
            }
            None => self.handle_unopened_session(queue, refusal, host),
        }
    }

    /// Stops the deliveries of a shared subscription. Returns the request that the caller must send.
    pub(super) fn cancel_shared(
        &mut self,
        queue: &QueueName,
        host: &mut impl Host,
    ) -> Option<HostRequest> {
        let number = self.queues.by_name.remove(&queue.name)?;
        self.queues.get_mut(number)?.is_cancelled = true;
        self.queues.permits.remove(number);
        host.consumer_cancelled(number);
        self.queues.release_if_finished(number, host);
        self.queues
            .get(number)
            .map(|_| HostRequest::Cancel { consumer: number })
    }

    /// Removes all consumers. Their queues take back the messages that are not acknowledged.
    pub(super) fn release_consumers(&mut self, host: &mut impl Host) {
        for number in std::mem::take(&mut self.queues.consumers).into_keys() {
            host.release(number);
        }
        self.queues.by_name.clear();
        self.queues.permits = Permits::default();
        self.outbox.clear();
    }
}

/// Adds the arguments that decide when a durable queue is deleted.
fn put_lifetime(arguments: &mut TableBuilder, kind: QueueKind, expiry_ms: Option<i64>) {
    if let Some(ms) = expiry_ms {
        arguments.put("x-expires", &OwnedValue::I64(ms));
    }
    if expiry_ms == Some(FORMER_DEFAULT_EXPIRY_MS) {
        arguments.put(EXPIRY_REQUESTED_ARGUMENT, &true.into());
    }
    if kind == QueueKind::Shared {
        arguments.put(ENDS_WITH_MEMBERS_ARGUMENT, &true.into());
    }
}
