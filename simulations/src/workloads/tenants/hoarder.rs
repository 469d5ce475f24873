//! The hoarder: in each round, a new virtual host offers the nodes several watermarks through one [`Feature`],
//! keeps what they have taken for a while, and is deleted. It may begin with a smaller dose of another feature.
//!
//! A round fails if its feature must exhaust memory or disk space, and nothing has stopped it, or if a
//! node holds far more than its watermark.

use super::connection::{Connection, Interruption, Progress};
use super::{DISK_ROOM_BYTES, MESSAGE_BYTES_MAX, WATERMARK_BYTES};
use crate::cluster::node_task::run_on;
use crate::invariants::ISOLATION;
use crate::options::node_name;
use crate::workloads::{WorkloadContext, freeze, vhost};
use rand::seq::SliceRandom as _;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::{ExchangeDeclare, Method, OwnedTable, OwnedValue, QueueDeclare, Table};
use warren_amqp091_client::{FRAME_MAX, request};
use warren_node::Node;

const WATERMARK: usize = WATERMARK_BYTES as usize;
const BODY_BYTES: usize = 16 << 10;
/// What the hoarder sends before it waits for the confirms.
const BURST_BYTES: usize = 128 << 10;
/// What a node may hold beyond its watermark: a large message that was in flight, which counts twice, and
/// the modest tenant's messages.
const OVERSHOOT_BYTES_MAX: u64 = 3 * MESSAGE_BYTES_MAX;
const FANOUT_QUEUES: usize = 20;
/// The least memory that a node needs for a timer, and for a consumer.
const TIMER_BYTES: usize = 64;
const CONSUMER_BYTES: usize = 1 << 10;
/// How long a round keeps its hoard, and how long the nodes then get to free it.
const HOLD_TIME: Duration = Duration::from_millis(1200);
const PAUSE: Duration = Duration::from_millis(300);

/// A way to make a node hold memory or disk space.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Feature {
    MemoryBacklog,
    MemoryFanout,
    ShortQueues,
    LargeMessages,
    DurableBacklog,
    DurableFanout,
    Stream,
    History,
    Delays,
    OpenTransactions,
    PartialPublishes,
    LeakedConsumers,
    UnreadDeliveries,
    DeadLettersToMemory,
    WaitingDeadLetters,
}

impl Feature {
    const ALL: [Self; 15] = [
        Self::MemoryBacklog,
        Self::MemoryFanout,
        Self::ShortQueues,
        Self::LargeMessages,
        Self::DurableBacklog,
        Self::DurableFanout,
        Self::Stream,
        Self::History,
        Self::Delays,
        Self::OpenTransactions,
        Self::PartialPublishes,
        Self::LeakedConsumers,
        Self::UnreadDeliveries,
        Self::DeadLettersToMemory,
        Self::WaitingDeadLetters,
    ];

    /// Returns the bytes to offer, and whether the nodes cannot take them all.
    fn dose(self, has_small_disks: bool) -> (usize, bool) {
        match self {
            Self::DurableBacklog
            | Self::DurableFanout
            | Self::Stream
            | Self::WaitingDeadLetters
                if has_small_disks =>
            {
                (DISK_ROOM_BYTES as usize, true)
            }
            Self::DurableBacklog
            | Self::DurableFanout
            | Self::Stream
            | Self::WaitingDeadLetters
            | Self::History
            | Self::UnreadDeliveries => (3 * WATERMARK / 2, false),
            // These wait in their durable source once the target is full.
            Self::DeadLettersToMemory => (3 * WATERMARK, false),
            Self::MemoryBacklog
            | Self::MemoryFanout
            | Self::ShortQueues
            | Self::LargeMessages
            | Self::Delays
            | Self::OpenTransactions
            | Self::PartialPublishes
            | Self::LeakedConsumers => (5 * WATERMARK, true),
        }
    }
}

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let mut features = Feature::ALL;
    features.shuffle(&mut ctx.rng);
    for (number, feature) in features.into_iter().cycle().enumerate() {
        let (name, node) = (format!("hoarder.{number}"), ctx.any_node());
        if ctx.oracle.is_stopping() || !super::create_vhost(ctx, node, &name).await {
            return;
        }
        run_round(ctx, &name, node, feature).await;
        run_on(&ctx.cluster, node, move |node| {
            vhost::delete(node, name.clone())
        })
        .await;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn run_round(ctx: &mut WorkloadContext, vhost: &str, node: usize, feature: Feature) {
    let prelude = ctx.chance(0.3).then(|| *ctx.pick(&Feature::ALL));
    let prelude = prelude.filter(|other| *other != feature);
    let has_small_disks = ctx.small_nodes.is_some_and(|nodes| nodes.have_small_disks);
    let (bytes, must_stop) = feature.dose(has_small_disks);
    let mut hoard = Hoard {
        ctx,
        vhost,
        node,
        connections: Vec::new(),
    };
    let mut outcome = Ok(());
    if let Some(other) = prelude {
        outcome = hoard.grow(other, WATERMARK / 2).await;
    }
    if outcome.is_ok() {
        outcome = hoard.grow(feature, bytes).await;
    }
    let (oracle, host) = (&hoard.ctx.oracle, &hoard.ctx.host);
    match outcome {
        Ok(()) if must_stop => {
            let description = format_args!("nothing stopped {bytes} bytes of {feature:?}");
            oracle.report_violation(ISOLATION, description);
        }
        Ok(()) => oracle.record(host, format_args!("the hoarder has finished {feature:?}")),
        Err(Interruption::Invalid(data)) => oracle.report_violation("no-internal-error", data),
        Err(stop) => oracle.record(host, format_args!("the hoarder {stop} in {feature:?}")),
    }
    tokio::time::sleep(HOLD_TIME).await;
    // The limit of the pool includes the room of the other tenants.
    for (number, node) in oracle.running() {
        let (bytes, name) = (node.alarms().memory.message_bytes(), node_name(number));
        if bytes > WATERMARK_BYTES + OVERSHOOT_BYTES_MAX {
            let description =
                format_args!("{feature:?} has left {bytes} bytes of messages on {name}");
            oracle.report_violation(ISOLATION, description);
        }
    }
}

/// One round's connections, which stay open until its end.
struct Hoard<'a> {
    ctx: &'a WorkloadContext,
    vhost: &'a str,
    node: usize,
    connections: Vec<Connection>,
}

impl Hoard<'_> {
    /// Offers the nodes about `bytes` through `feature`.
    async fn grow(&mut self, feature: Feature, bytes: usize) -> Progress {
        self.ctx.oracle.record(
            &self.ctx.host,
            format_args!("the hoarder begins {feature:?}"),
        );
        // The name of the feature's queue or exchange.
        let name = &format!("{feature:?}");
        let (none, target) = (OwnedTable::new(), &format!("{name}.target"));
        let (setup, exchange) = match feature {
            Feature::MemoryBacklog | Feature::LargeMessages => {
                (vec![declare(name, false, &none)], "")
            }
            Feature::DurableBacklog | Feature::UnreadDeliveries => {
                (vec![declare(name, true, &none)], "")
            }
            Feature::Stream => {
                let arguments = OwnedTable::from_iter([("x-queue-type", "stream")]);
                (vec![declare(name, true, &arguments)], "")
            }
            Feature::MemoryFanout => (fanout(name, FANOUT_QUEUES, false), name.as_str()),
            Feature::DurableFanout => (fanout(name, 2, true), name.as_str()),
            Feature::Delays => (fanout(name, FANOUT_QUEUES, true), name.as_str()),
            Feature::History => (vec![declare_history(name)], name.as_str()),
            Feature::DeadLettersToMemory => (
                vec![declare(target, false, &none), declare_source(name, target)],
                "",
            ),
            Feature::WaitingDeadLetters => {
                let mut full = OwnedTable::from_iter([("x-overflow", "reject-publish")]);
                full.put("x-max-length", OwnedValue::I32(1));
                (
                    vec![declare(target, true, &full), declare_source(name, target)],
                    "",
                )
            }
            Feature::ShortQueues => return self.leak_queues(name, bytes).await,
            Feature::OpenTransactions => return self.open_transactions(name, bytes).await,
            Feature::PartialPublishes => return self.begin_publishes(name, bytes).await,
            Feature::LeakedConsumers => return self.leak_consumers(name, bytes).await,
        };
        let (message, memory) = if feature == Feature::Delays {
            let headers = OwnedTable::from_iter([("x-delivery-delay", OwnedValue::I32(3_600_000))]);
            (
                publish(exchange, name, &headers, 1),
                FANOUT_QUEUES * TIMER_BYTES,
            )
        } else if feature == Feature::LargeMessages {
            (
                publish(exchange, name, &none, MESSAGE_BYTES_MAX as usize),
                MESSAGE_BYTES_MAX as usize,
            )
        } else {
            (publish(exchange, name, &none, BODY_BYTES), BODY_BYTES)
        };
        let connection = self.connect(request::confirm()).await?;
        connection.call_all(&setup).await?;
        let burst = vec![message; BURST_BYTES.div_ceil(memory)];
        for _ in 0..bytes / (burst.len() * memory) {
            connection.publish(&burst).await?;
        }
        if feature == Feature::History {
            for queue in (0..4).map(|number| format!("{name}.{number}")) {
                let bind = request::frame(request::bind(&queue, name, ""));
                connection
                    .call_all(&[declare(&queue, false, &none), bind])
                    .await?;
            }
        } else if feature == Feature::UnreadDeliveries {
            let (vhost, queue) = (self.vhost.to_owned(), name.clone());
            let task = move |node| stop_reading(node, vhost.clone(), queue.clone());
            run_on(&self.ctx.cluster, self.node, task).await;
        }
        Ok(())
    }

    /// Opens a connection, and sets the mode of its channel.
    async fn connect<'m>(&mut self, mode: impl Into<Method<'m>>) -> Progress<&mut Connection> {
        let opened = Connection::open(self.node, self.vhost).await?;
        let connection = self.connections.push_mut(opened);
        connection.call(mode).await?;
        Ok(connection)
    }

    async fn leak_queues(&mut self, name: &str, bytes: usize) -> Progress {
        let (connection, none) = (self.connect(request::confirm()).await?, OwnedTable::new());
        for burst in 0..bytes / BURST_BYTES {
            let queues = [0, 1, 2, 3].map(|number| format!("{name}.{burst}.{number}"));
            let queues = || queues.iter();
            let declares = queues().map(|queue| declare(queue, false, &none));
            connection.call_all(&Vec::from_iter(declares)).await?;
            let messages = queues().map(|queue| publish("", queue, &none, BURST_BYTES / 4));
            connection.publish(&Vec::from_iter(messages)).await?;
        }
        Ok(())
    }

    async fn open_transactions(&mut self, name: &str, bytes: usize) -> Progress {
        let none = OwnedTable::new();
        let burst = publish("", name, &none, BODY_BYTES).repeat(BURST_BYTES / BODY_BYTES);
        for _ in 0..bytes.div_ceil(WATERMARK / 2) {
            let connection = self.connect(Method::TxSelect).await?;
            connection.call_all(&[declare(name, true, &none)]).await?;
            for _ in 0..WATERMARK / 2 / BURST_BYTES {
                connection.write(&burst).await?;
                // The reply shows that the node has read the burst.
                connection.call(request::prefetch(1)).await?;
            }
        }
        Ok(())
    }

    /// Sends all but the end of many large messages. A small one after each shows whether it is blocked.
    async fn begin_publishes(&mut self, name: &str, bytes: usize) -> Progress {
        let none = OwnedTable::new();
        let large = publish("", name, &none, MESSAGE_BYTES_MAX as usize / 2);
        for _ in 0..bytes / large.len() {
            let connection = self.connect(request::confirm()).await?;
            connection.call_all(&[declare(name, false, &none)]).await?;
            connection.publish(&[publish("", name, &none, 1)]).await?;
            connection.write(&large[..large.len() - 1]).await?;
        }
        Ok(())
    }

    async fn leak_consumers(&mut self, name: &str, bytes: usize) -> Progress {
        let connection = self.connect(request::prefetch(10)).await?;
        connection
            .call_all(&[declare(name, false, &OwnedTable::new())])
            .await?;
        let tags = Vec::from_iter((0..bytes / CONSUMER_BYTES).map(|number| number.to_string()));
        for tags in tags.chunks(BURST_BYTES / CONSUMER_BYTES) {
            let consume = |tag: &String| request::frame(request::consume(name, tag, false));
            connection
                .call_all(&Vec::from_iter(tags.iter().map(consume)))
                .await?;
        }
        Ok(())
    }
}

/// Starts consumers that read nothing until the round ends.
async fn stop_reading(node: Arc<Node>, vhost: String, queue: String) -> Option<()> {
    let (consume, mut pipes) = (
        request::frame(request::consume(&queue, "c", false)),
        Vec::new(),
    );
    for _ in 0..8 {
        pipes.push(freeze::open(&node, &vhost, &consume).await?);
    }
    tokio::spawn(async move {
        tokio::time::sleep(HOLD_TIME).await;
        drop(pipes);
    });
    Some(())
}

fn declare(queue: &str, is_durable: bool, arguments: &OwnedTable) -> Vec<u8> {
    request::frame(QueueDeclare {
        arguments: Table::parse(&arguments.to_bytes()).unwrap_or_default(),
        ..request::declare_queue(queue, is_durable)
    })
}

/// Declares a durable queue that passes all but one message on to `target`.
fn declare_source(queue: &str, target: &str) -> Vec<u8> {
    let mut arguments = OwnedTable::from_iter([
        ("x-dead-letter-exchange", ""),
        ("x-dead-letter-routing-key", target),
    ]);
    declare(
        queue,
        true,
        arguments.put("x-max-length", OwnedValue::I32(1)),
    )
}

fn declare_history(exchange: &str) -> Vec<u8> {
    let arguments = OwnedTable::from_iter([("x-recent-history-length", OwnedValue::I32(200))]);
    request::frame(ExchangeDeclare {
        arguments: Table::parse(&arguments.to_bytes()).unwrap_or_default(),
        ..request::declare_exchange(exchange, "x-recent-history", true)
    })
}

fn fanout(exchange: &str, queues: usize, is_durable: bool) -> Vec<Vec<u8>> {
    let mut requests = vec![request::frame(request::declare_exchange(
        exchange, "fanout", true,
    ))];
    for queue in (0..queues).map(|number| format!("{exchange}.{number}")) {
        requests.push(declare(&queue, is_durable, &OwnedTable::new()));
        requests.push(request::frame(request::bind(&queue, exchange, "")));
    }
    requests
}

fn publish(exchange: &str, key: &str, headers: &OwnedTable, body_bytes: usize) -> Vec<u8> {
    let (headers, body) = (headers.to_bytes(), vec![0; body_bytes]);
    let headers = Table::parse(&headers).unwrap_or_default();
    request::publish(exchange, key, false, headers, &body, FRAME_MAX)
}
