//! The link of a federated exchange, which uses the same upstream objects as RabbitMQ's.
//!
//! On the upstream, the local exchange's bindings are copied from the upstream exchange to an
//! internal *gate* exchange. The gate drops messages that may not cross, and routes the others to a
//! durable queue, which the link consumes.
//!
//! A link cannot list the bindings that it left behind. Each attempt therefore builds a new gate,
//! named with the suffix `A` or `B`, and deletes the old one afterwards.
//!
//! Invariant: a gate is deleted only while the other one has all current bindings, so a restart
//! loses no message.
//!
//! A link does not bind to an upstream exchange that picks one binding for each message. It deletes
//! the gates that an earlier release has left there, forwards their backlog, and halts.

use super::destination::Target;
use super::downstream_name::{DownstreamName, queue_name};
use super::pump::{OUTPUT_MAX, Pump, Unroutable};
use super::subscription::{Consumer, Subscription};
use super::upstream_queues::UpstreamQueues;
use super::{Endpoint, Flow, Stop, Task, Transfer, headers, upstream_type};
use crate::client::{Connection, passive_queue, short, table};
use crate::definition::TransferOptions;
use crate::definition::uri::Uris;
use crate::plan::{Federated, LinkId, LinkKind};
use crate::status::{End, Failure};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_amqp091::{
    COMMAND_INVALID, ExchangeBind, ExchangeDeclare, ExchangeDelete, ExchangeUnbind, Method,
    OwnedTable, PRECONDITION_FAILED, Properties, QueueBind, ShortStr,
};
use warren_amqp091_client::{CHANNEL, Delivery, Message};
use warren_routing::{
    BindingFilter, BindingScan, FEDERATION_UPSTREAM, HopFilter, RECEIVED_FROM, Site,
};

/// The channel for binding changes, so that they do not delay acknowledgements.
pub(super) const COMMAND_CHANNEL: u16 = 2;
/// The binding argument with one table for each link that a binding has crossed.
const BOUND_FROM: &str = "x-bound-from";
const SUFFIXES: [char; 2] = ['A', 'B'];
/// How often the routing table is checked for changed bindings.
const SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// Added to that interval for each binding, so that a large exchange is scanned less often.
const SYNC_INTERVAL_PER_BINDING: Duration = Duration::from_micros(20);
/// The time between ticks while the upstream is disconnected.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// How often the link checks that its gate still exists.
const GATE_CHECK_INTERVAL: Duration = Duration::from_secs(90);
/// Maximum number of bindings examined under one lock of the table.
const CHUNK_SIZE: usize = 4096;

/// A binding key with its arguments.
type Binding = (Box<[u8]>, Box<[u8]>);

pub(super) async fn run(task: &Task, link: &Federated) {
    let mut transfer = ExchangeTransfer {
        task,
        link,
        local: Uris::local(),
        exchange: task.id.name.clone().into(),
        filter: HopFilter {
            max_hops: link.upstream.max_hops.into(),
            downstream: Site::default(),
        },
        uri: String::new(),
        site: Site::default(),
        downstream_name: DownstreamName::read(task),
        queues: UpstreamQueues::new(String::new()),
        suffix: 'B',
        bound: BTreeSet::new(),
        table_version: 0,
        gate_checked: Instant::now(),
        lacks_gate_type: false,
        last_backlog: None,
    };
    task.retry(&mut transfer).await;
    if should_delete_queue(task, link)
        && let Err(error) = transfer.delete_upstream_objects().await
    {
        let LinkId {
            vhost,
            name,
            upstream,
            ..
        } = &task.id;
        tracing::warn!(vhost, exchange = name, upstream, %error, "failed to delete the upstream queue of a removed federation link; delete it there");
    }
}

fn should_delete_queue(task: &Task, link: &Federated) -> bool {
    let is_removed = *task.stop.borrow() == Some(Stop::Removed);
    task.id.kind == LinkKind::Exchange && is_removed && !link.upstream.keeps_queue
}

/// Warns if a link that lacks the permission to connect has been removed.
pub(super) fn warn_of_remaining_queue(task: &Task, link: &Federated) {
    if should_delete_queue(task, link) {
        tracing::warn!(
            vhost = task.id.vhost,
            exchange = task.id.name,
            upstream = task.id.upstream,
            "a federation link was removed while its author lacked a permission; if the upstream has a queue 'federation: {} -> …' for this cluster, delete it there, or it keeps collecting messages",
            task.id.upstream_name
        );
    }
}

struct ExchangeTransfer<'a> {
    task: &'a Task,
    link: &'a Federated,
    local: Uris,
    /// The local exchange's name.
    exchange: Bytes,
    filter: HopFilter,
    /// The upstream's URI in use, without credentials.
    uri: String,
    /// The upstream.
    site: Site,
    downstream_name: DownstreamName,
    queues: UpstreamQueues,
    /// The suffix of the current gate.
    suffix: char,
    /// The local bindings that have been copied to the current gate.
    bound: BTreeSet<Binding>,
    /// The version of the routing table that `bound` reflects.
    table_version: u64,
    gate_checked: Instant,
    /// Set once the upstream has closed the connection because it does not know the gate's type.
    lacks_gate_type: bool,
    /// Present while the link has no gate, and only empties its queue before it halts.
    last_backlog: Option<LastBacklog>,
}

struct LastBacklog {
    queue: String,
    is_forwarded: bool,
}

impl ExchangeTransfer<'_> {
    fn gate(&self, suffix: char) -> String {
        format!("{} {suffix}", self.queues.base_name())
    }

    fn set_sites(&mut self, upstream: &Connection, (uri, vhost): Endpoint<'_>) {
        let id = &self.task.id;
        let (cluster, cluster_id) = self.task.host.announced_identity();
        let own = Site {
            cluster: cluster.as_bytes().into(),
            cluster_id: cluster_id.as_bytes().into(),
            vhost: id.vhost.as_bytes().into(),
        };
        self.uri = uri.to_string();
        self.site = Site {
            cluster: upstream.peer.cluster_name[..].into(),
            cluster_id: upstream.peer.cluster_id[..].into(),
            vhost: vhost.as_bytes().into(),
        };
        if self.site.cluster_id.is_empty() && self.site.cluster == own.cluster && vhost == id.vhost
        {
            tracing::warn!(
                vhost,
                upstream = id.upstream,
                "a federation upstream has this cluster's name and virtual host, so forwarded messages may be dropped as loops; give each cluster its own name"
            );
        }
        self.filter.downstream = own;
    }

    /// Declares the upstream exchange like the local one, unless it exists.
    async fn ensure_exchange(&self, upstream: &mut Connection) -> Result<(), Failure> {
        let id = &self.task.id;
        if upstream.has_exchange(&id.upstream_name).await? {
            return Ok(());
        }
        let local = self
            .task
            .host
            .table()
            .exchange(&id.vhost, &id.name)
            .map(|local| {
                (
                    local.kind,
                    local.durable,
                    local.auto_delete,
                    local.arguments.to_vec(),
                )
            });
        let (kind, durable, auto_delete, arguments) =
            local.ok_or_else(|| End::Destination.failure("the exchange was deleted"))?;
        let declare = ExchangeDeclare {
            exchange: short(&id.upstream_name),
            kind: short(kind),
            durable,
            auto_delete,
            arguments: table(&arguments),
            ..ExchangeDeclare::default()
        };
        upstream.call(CHANNEL, declare).await.map(drop)
    }

    async fn replace_gate(&mut self, upstream: &mut Connection) -> Result<(), Failure> {
        let has_a = upstream.has_exchange(&self.gate('A')).await?;
        let has_b = upstream.has_exchange(&self.gate('B')).await?;
        for (suffix, exists) in [('A', has_a), ('B', has_b)] {
            if exists {
                self.queues.redirect(upstream, &self.gate(suffix)).await?;
            }
        }
        if has_a && has_b {
            // An earlier attempt was interrupted, and either gate may be incomplete.
            self.switch_gate(upstream, 'A', 'B').await?;
        }
        let (new, old) = if has_b && !has_a {
            ('A', 'B')
        } else {
            ('B', 'A')
        };
        self.declare_gate(upstream, &self.gate(new)).await?;
        self.switch_gate(upstream, new, old).await
    }

    async fn declare_gate(&mut self, upstream: &mut Connection, gate: &str) -> Result<(), Failure> {
        let (mut arguments, downstream) = (OwnedTable::new(), &self.filter.downstream);
        arguments
            .put("x-downstream-name", &downstream.cluster[..])
            .put("x-downstream-id", &downstream.cluster_id[..])
            .put("x-downstream-vhost", &downstream.vhost[..])
            .put("x-internal-purpose", "federation")
            .put("x-max-hops", self.filter.max_hops);
        let arguments = arguments.to_bytes();
        let declare = ExchangeDeclare {
            exchange: short(gate),
            kind: FEDERATION_UPSTREAM.into(),
            durable: true,
            auto_delete: true,
            internal: true,
            arguments: table(&arguments),
            ..ExchangeDeclare::default()
        };
        if !self.lacks_gate_type {
            let declared = upstream.try_call(declare, PRECONDITION_FAILED).await;
            self.lacks_gate_type =
                matches!(&declared, Err(failure) if failure.reply_code == Some(COMMAND_INVALID));
            if declared?.is_some() {
                return Ok(());
            }
        }
        // An upstream without the federation plugin sends everything, and `convert` filters it.
        upstream
            .call(
                CHANNEL,
                ExchangeDeclare {
                    kind: "fanout".into(),
                    ..declare
                },
            )
            .await
            .map(drop)
    }

    /// Gives the gate `new` all bindings, and then deletes the gate `old`.
    async fn switch_gate(
        &mut self,
        upstream: &mut Connection,
        new: char,
        old: char,
    ) -> Result<(), Failure> {
        let (gate, old_gate) = (self.gate(new), self.gate(old));
        let bind = QueueBind {
            queue: short(self.queues.current()),
            exchange: short(&gate),
            ..QueueBind::default()
        };
        upstream.call(CHANNEL, bind).await?;
        (self.suffix, self.bound) = (new, BTreeSet::new());
        for _ in 0..self.sync_bindings(upstream).await {
            upstream.reply().await?;
        }
        let delete = ExchangeDelete {
            exchange: short(&old_gate),
            ..ExchangeDelete::default()
        };
        upstream.call(CHANNEL, delete).await.map(drop)
    }

    /// Sends the binds and unbinds that make the gate match the local exchange. Returns their
    /// number.
    async fn sync_bindings(&mut self, upstream: &mut Connection) -> usize {
        let (id, host) = (&self.task.id, &self.task.host);
        self.table_version = host.table_version();
        let mut scan = BindingScan::new(&id.vhost, BindingFilter::From(&id.name));
        while host.table().copy_bindings(&mut scan, CHUNK_SIZE) {
            tokio::task::yield_now().await;
        }
        let bindings = scan.into_bindings().into_iter();
        let wanted: BTreeSet<Binding> = bindings.map(|copy| (copy.key, copy.arguments)).collect();
        let gate = self.gate(self.suffix);
        let (destination, source, no_wait) = (short(&gate), short(&id.upstream_name), false);
        let added = wanted
            .difference(&self.bound)
            .map(|binding| (true, binding));
        let removed = self
            .bound
            .difference(&wanted)
            .map(|binding| (false, binding));
        let mut requests = 0;
        for (is_added, (key, arguments)) in added.chain(removed) {
            let Some(arguments) = self.upstream_arguments(arguments) else {
                continue;
            };
            let (routing_key, arguments) =
                (ShortStr::new(key).unwrap_or_default(), table(&arguments));
            let method: Method<'_> = match is_added {
                true => ExchangeBind {
                    destination,
                    source,
                    routing_key,
                    no_wait,
                    arguments,
                }
                .into(),
                false => ExchangeUnbind {
                    destination,
                    source,
                    routing_key,
                    no_wait,
                    arguments,
                }
                .into(),
            };
            upstream.send(COMMAND_CHANNEL, method);
            requests += 1;
        }
        self.bound = wanted;
        requests
    }

    /// Returns the arguments of a local binding's copy, or `None` if it must not be copied because
    /// it has no hops left or has come from the upstream.
    fn upstream_arguments(&self, local: &[u8]) -> Option<Vec<u8>> {
        let (id, local) = (&self.task.id, table(local));
        let earlier = || headers::items(local, BOUND_FROM);
        let max_hops = self.link.upstream.max_hops;
        let hops = match earlier().next() {
            Some(latest) => (headers::integer(&latest, "hops")? - 1).min(max_hops.into()),
            None => max_hops.into(),
        };
        let hops = i16::try_from(hops).ok().filter(|hops| *hops > 0)?;
        if earlier().any(|entry| self.site.is_named_by(&entry)) {
            return None;
        }
        let mut entry = OwnedTable::new();
        self.filter.downstream.describe_binder(&mut entry);
        entry
            .put(
                "exchange",
                format!("{}:{} {}", id.vhost, id.name, self.suffix),
            )
            .put("hops", hops);
        let mut arguments = headers::copy_without(local, &[BOUND_FROM]);
        arguments.put(BOUND_FROM, &headers::prepend(entry, earlier()));
        Some(arguments.into_bytes())
    }

    async fn delete_upstream_objects(&mut self) -> Result<(), Failure> {
        let (task, link) = (self.task, self.link);
        // Without a name, the link has declared nothing.
        let Some(name) = self.downstream_name.known() else {
            return Ok(());
        };
        let [uri, _] = task.status.lock().uris(&link.upstream.uris, &self.local);
        let queue = queue_name(&task.id, name, task.endpoint(uri).1);
        let name = task.federation_name(link);
        let mut upstream = task.connect(End::Source, uri, &name).await?;
        self.queues = UpstreamQueues::new(queue);
        self.queues.delete(&mut upstream).await?;
        self.delete_gates(&mut upstream).await?;
        upstream.close().await;
        Ok(())
    }

    async fn delete_gates(&self, upstream: &mut Connection) -> Result<(), Failure> {
        for gate in SUFFIXES.map(|suffix| self.gate(suffix)) {
            let delete = ExchangeDelete {
                exchange: short(&gate),
                ..ExchangeDelete::default()
            };
            upstream.call(CHANNEL, delete).await?;
        }
        Ok(())
    }

    /// Removes the link's bindings from an upstream exchange that picks one. Consumes the messages
    /// that they have taken, and fails permanently once there are none.
    async fn withdraw(
        &mut self,
        upstream: &mut Connection,
        objection: &str,
    ) -> Result<Subscription, Failure> {
        self.delete_gates(upstream).await?;
        let Some(queue) = self.queues.with_backlog(upstream).await?.map(str::to_owned) else {
            return Err(End::Source.permanent_failure(format_args!(
                "exchange '{}' {objection}",
                self.task.id.upstream_name
            )));
        };
        let subscription = self.consume(upstream, &queue).await?;
        self.last_backlog = Some(LastBacklog {
            queue: queue.clone(),
            is_forwarded: false,
        });
        Ok(Subscription {
            watched_queue: Some(queue),
            ..subscription
        })
    }

    async fn consume(
        &self,
        upstream: &mut Connection,
        queue: &str,
    ) -> Result<Subscription, Failure> {
        let definition = &self.link.upstream;
        let consumer = Consumer {
            queue,
            tag: &definition.consumer_tag(&self.task.id.upstream),
            arguments: &[],
            prefetch: definition.transfer.prefetch,
            ack_mode: definition.transfer.ack_mode,
        };
        Ok(Subscription {
            own_queue: (!definition.keeps_queue).then(|| self.queues.current().to_owned()),
            ..consumer.start(upstream).await?
        })
    }
}

impl Transfer for ExchangeTransfer<'_> {
    fn options(&self) -> TransferOptions {
        self.link.upstream.transfer
    }

    fn ends(&self) -> (String, [&Uris; 2]) {
        (
            self.task.federation_name(self.link),
            [&self.link.upstream.uris, &self.local],
        )
    }

    fn target(&self) -> Target {
        Target::FederatedExchange
    }

    fn unroutable(&self) -> Unroutable {
        Unroutable::Drop
    }

    async fn prepare(
        &mut self,
        upstream: &mut Connection,
        endpoint: Endpoint<'_>,
    ) -> Result<Subscription, Failure> {
        let (task, (_, vhost)) = (self.task, endpoint);
        if upstream.is_amqp10() {
            return Err(End::Source.failure("only queues can be federated over AMQP 1.0; use an upstream without the key protocol"));
        }
        self.set_sites(upstream, endpoint);
        upstream.call(COMMAND_CHANNEL, Method::ChannelOpen).await?;
        let name = self.downstream_name.choose(task, upstream, vhost).await?;
        self.queues = UpstreamQueues::new(queue_name(&task.id, &name, vhost));
        self.last_backlog = None;
        if let Some(objection) = upstream_type::objection(task, upstream, vhost).await? {
            return self.withdraw(upstream, objection).await;
        }
        let arguments = &self.link.upstream.queue_arguments;
        self.queues.declare(upstream, arguments).await?;
        self.ensure_exchange(upstream).await?;
        self.replace_gate(upstream).await?;
        self.gate_checked = Instant::now();
        Ok(Subscription {
            watched_queue: self.queues.retired().map(str::to_owned),
            ..self.consume(upstream, self.queues.consumed()).await?
        })
    }

    fn convert(
        &self,
        Delivery {
            redelivered,
            message,
            ..
        }: Delivery,
    ) -> Result<Option<Message>, Failure> {
        let properties = headers::parse(&message.properties)?;
        let old = properties.headers.unwrap_or_default();
        if self
            .filter
            .refusal(old.get(RECEIVED_FROM).as_ref())
            .is_some()
        {
            return Ok(None);
        }
        let mut entry = OwnedTable::new();
        entry
            .put("uri", self.uri.as_str())
            .put("exchange", self.task.id.upstream_name.as_str())
            .put("redelivered", redelivered);
        self.site.describe_origin(&mut entry);
        let mut new = headers::copy_without(old, &[RECEIVED_FROM]);
        new.put(
            RECEIVED_FROM,
            &headers::prepend(entry, headers::items(old, RECEIVED_FROM)),
        );
        let user_id = properties
            .user_id
            .filter(|_| self.link.upstream.trusts_user_id);
        Ok(Some(Message {
            exchange: self.exchange.clone(),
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

    async fn tick(&mut self, pump: &mut Pump) -> Duration {
        let is_idle = pump.pending() == 0;
        let Some(upstream) = &mut pump.source else {
            return IDLE_INTERVAL;
        };
        // Nothing more is queued for an upstream that is not reading.
        if upstream.output_len() > OUTPUT_MAX {
            return SYNC_INTERVAL;
        }
        if let Some(backlog) = &mut self.last_backlog {
            let counts = pump.source_counts.take();
            backlog.is_forwarded = is_idle && counts.is_some_and(|counts| counts.ready == 0);
            if is_idle {
                upstream.send(COMMAND_CHANNEL, passive_queue(short(&backlog.queue)));
            }
            return SYNC_INTERVAL;
        }
        if self.table_version != self.task.host.table_version() {
            self.sync_bindings(upstream).await;
        }
        if self.gate_checked.elapsed() >= GATE_CHECK_INTERVAL {
            self.gate_checked = Instant::now();
            let gate = self.gate(self.suffix);
            let passive = ExchangeDeclare {
                exchange: short(&gate),
                passive: true,
                ..ExchangeDeclare::default()
            };
            upstream.send(COMMAND_CHANNEL, passive);
        }
        self.downstream_name.store_in_background(self.task);
        if self.queues.retired().is_some() {
            let tag = self.link.upstream.consumer_tag(&self.task.id.upstream);
            self.queues.retire(pump, &tag);
        }
        SYNC_INTERVAL
            + SYNC_INTERVAL_PER_BINDING * u32::try_from(self.bound.len()).unwrap_or(u32::MAX)
    }

    fn flow(&self) -> Flow {
        let is_forwarded = self
            .last_backlog
            .as_ref()
            .is_some_and(|backlog| backlog.is_forwarded);
        match is_forwarded || self.queues.needs_replacement() {
            true => Flow::Reconnect,
            false => Flow::Continue,
        }
    }
}
