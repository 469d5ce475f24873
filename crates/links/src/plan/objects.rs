//! Visits the exchanges and queues that can be federated, with their policies. The table is locked
//! for one chunk at a time.

use super::definitions::Definitions;
use std::ops::Deref;
use warren_model::command::{Policy, QueueLocation};
use warren_protocol::Table as FieldTable;
use warren_routing::{QueueView, STREAM, Table};

/// Maximum number of objects copied under one lock of the table.
const CHUNK_SIZE: usize = 512;

/// An exchange or queue.
pub(super) struct Object {
    pub(super) name: String,
    /// For a queue, its location and type.
    pub(super) queue: Option<(QueueLocation, &'static str)>,
    can_federate: bool,
}

/// Calls `visit` for each exchange and then each queue that has a policy, in the order of their
/// names. Returns the number of objects examined.
pub(super) async fn visit_objects<'a, T: Deref<Target = Table>>(
    lock_table: &impl Fn() -> T,
    vhost: &str,
    definitions: &'a Definitions,
    mut visit: impl FnMut(&Object, &'a Policy),
) -> usize {
    if !definitions.has_federation() {
        return 0;
    }
    let mut examined = 0;
    for objects_after in [exchanges_after, queues_after] {
        let mut after = String::new();
        loop {
            let mut chunk = objects_after(&lock_table(), vhost, &after);
            examined += chunk.len();
            for object in chunk.iter().filter(|object| object.can_federate) {
                let policy = match object.queue {
                    Some((_, kind)) => definitions.policies.of_queue(&object.name, kind),
                    None => definitions.policies.of_exchange(&object.name),
                };
                if let Some(policy) = policy {
                    visit(object, policy);
                }
            }
            let Some(last) = chunk.pop() else { break };
            after = last.name;
            tokio::task::yield_now().await;
        }
    }
    examined
}

fn exchanges_after(table: &Table, vhost: &str, after: &str) -> Vec<Object> {
    let chunk = table.exchanges_after(vhost, after).take(CHUNK_SIZE);
    let objects = chunk.map(|exchange| Object {
        name: exchange.name.to_owned(),
        queue: None,
        can_federate: !exchange.internal,
    });
    objects.collect()
}

fn queues_after(table: &Table, vhost: &str, after: &str) -> Vec<Object> {
    let chunk = table.queues_after(vhost, after).take(CHUNK_SIZE);
    let objects = chunk.map(|queue| Object {
        name: queue.name.to_owned(),
        queue: Some((queue.place, queue.kind)),
        can_federate: can_federate(&queue),
    });
    objects.collect()
}

fn can_federate(queue: &QueueView<'_>) -> bool {
    let arguments = FieldTable::parse(queue.arguments).unwrap_or_default();
    queue.exclusive.is_none()
        && queue.kind != STREAM
        && arguments.get("x-internal-purpose").is_none()
}
