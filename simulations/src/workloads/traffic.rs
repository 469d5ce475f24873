//! The exchanges, queues and bindings that the publish and consume workloads share.

use crate::client::{Client, ClientError};
use crate::options::node_name;
use crate::oracle::Oracle;
use std::time::Duration;
use warren_model::command::QueueLocation;

/// The durable queues. They are never deleted.
pub(crate) const QUEUES: [&str; 3] = ["w.a", "w.b", "w.c"];
/// An in-memory queue, which is lost with its node.
pub(crate) const MEMORY_QUEUE: &str = "w.memory";
/// The prefix of the private queues that are drained and checked like the shared ones.
pub(crate) const DRAINED_PREFIX: &str = "drained.";
const EXCHANGES: [(&str, &str); 3] = [
    ("x.direct", "direct"),
    ("x.topic", "topic"),
    ("x.fanout", "fanout"),
];
const BINDINGS: [(&str, &str, &str); 7] = [
    ("w.a", "x.direct", "a"),
    ("w.b", "x.direct", "b"),
    ("w.a", "x.topic", "t.*.a"),
    ("w.b", "x.topic", "t.#"),
    ("w.c", "x.topic", "#.c"),
    ("w.b", "x.fanout", ""),
    ("w.c", "x.fanout", ""),
];
/// Publish targets as (exchange, routing key).
pub(crate) const TARGETS: [(&str, &str); 9] = [
    ("x.direct", "a"),
    ("x.direct", "b"),
    ("x.topic", "t.1.a"),
    ("x.topic", "t.c"),
    ("x.topic", "t"),
    ("x.fanout", "any"),
    ("", "w.a"),
    ("", "w.c"),
    ("", MEMORY_QUEUE),
];

/// The queue used by single-queue runs. `TO_ONE_QUEUE` is the exchange and routing key that reach
/// it.
pub(crate) const ONE_QUEUE: &str = "w.b";
pub(crate) const TO_ONE_QUEUE: (&str, &str) = ("x.direct", "b");

/// Returns whether a message with this exchange and key reaches only queues that are drained at the
/// end.
pub(crate) fn is_drained(exchange: &str, key: &str) -> bool {
    let shared = EXCHANGES.iter().any(|(name, _)| *name == exchange);
    shared || (exchange.is_empty() && (QUEUES.contains(&key) || key.starts_with(DRAINED_PREFIX)))
}

/// Declares all shared objects. This is idempotent.
pub(crate) async fn declare(oracle: &Oracle, client: &mut Client) -> Result<(), ClientError> {
    for (exchange, kind) in EXCHANGES {
        oracle.state().messages.register_exchange(exchange, kind);
        client.declare_exchange(exchange, kind, true).await?;
    }
    for queue in QUEUES {
        client.declare_queue(queue, true, false).await?;
    }
    let began = oracle.now();
    client.declare_queue(MEMORY_QUEUE, false, false).await?;
    record_memory_queue(oracle, client.node(), began);
    for (queue, exchange, key) in BINDINGS {
        client.bind(queue, exchange, key).await?;
    }
    Ok(())
}

/// Records a declare of the in-memory queue through the node `number`. A locator may have put the queue
/// on a node whose end is still unnoticed, and it is then lost without a further end.
fn record_memory_queue(oracle: &Oracle, number: usize, began: Duration) {
    let node = oracle.running().into_iter().find(|(n, _)| *n == number);
    let place = node.and_then(|(_, node)| {
        let table = node.metadata().table().read();
        table.queue("/", MEMORY_QUEUE).map(|queue| queue.place)
    });
    let Some(QueueLocation::Node(host, incarnation)) = place else {
        return;
    };
    if oracle.state().deletions.incarnations.running(host) != Some(incarnation) {
        return oracle.record(
            &node_name(number),
            format_args!("has '{MEMORY_QUEUE}' on a dead node"),
        );
    }
    let during = began..oracle.now();
    let last_end = oracle.state().deletions.incarnations.last_end;
    let messages = &mut oracle.state().messages;
    messages.memory_queue_declared(during, last_end);
}
