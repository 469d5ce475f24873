//! The exchanges, queues and bindings that the publish and consume workloads share.

use crate::client::{Client, ClientError};
use crate::oracle::Oracle;

/// The durable queues. They are never deleted.
pub(crate) const QUEUES: [&str; 3] = ["w.a", "w.b", "w.c"];
/// An in-memory queue, which is lost with its node.
pub(crate) const MEMORY_QUEUE: &str = "w.memory";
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
    shared || (exchange.is_empty() && QUEUES.contains(&key))
}

/// Returns whether the in-memory queue is missing while the end of a node's process is unnoticed. A
/// locator can then put the new queue on that node, with which it is lost.
fn may_create_on_dead_node(oracle: &Oracle) -> bool {
    let running = oracle.running();
    let routing = running.iter().filter(|(number, _)| oracle.routes(*number));
    let routing = Vec::from_iter(routing.map(|(_, node)| node.id()));
    let tables = running.iter().map(|(_, node)| node.metadata().table());
    let Some(newest) = tables.max_by_key(|table| table.read().index()) else {
        return false;
    };
    let table = newest.read();
    let has_dead_node = table
        .nodes()
        .any(|node| node.up && !routing.contains(&node.id));
    has_dead_node && table.queue("/", MEMORY_QUEUE).is_none()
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
    let (began, may_be_lost) = (oracle.now(), may_create_on_dead_node(oracle));
    client.declare_queue(MEMORY_QUEUE, false, false).await?;
    let during = began..oracle.now();
    let last_end = oracle.state().deletions.incarnations.last_end;
    if !may_be_lost {
        let messages = &mut oracle.state().messages;
        messages.memory_queue_declared(during, last_end);
    }
    for (queue, exchange, key) in BINDINGS {
        client.bind(queue, exchange, key).await?;
    }
    Ok(())
}
