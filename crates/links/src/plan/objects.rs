//! Iterates over the exchanges and queues that can be federated, with their policies. The table is
//! locked for one chunk at a time.

use super::definitions::Definitions;
use super::link::LinkKind;
use std::ops::Deref;
use warren_amqp091::Table as FieldTable;
use warren_model::command::{Policy, QueueLocation};
use warren_routing::{BindingFilter, BindingScan, QueueView, STREAM, Table};

/// Maximum number of objects, and of bindings, examined under one lock of the table.
const CHUNK_SIZE: usize = 512;
const BINDINGS_CHUNK_SIZE: usize = 4096;
/// An exchange's link copies its bindings, so it counts once more for each such amount of them.
const BINDING_BYTES_PER_LINK: usize = 64 << 10;
/// The memory that a copied binding takes besides its key and arguments.
const BINDING_OVERHEAD: usize = 128;

/// An exchange or queue.
pub(super) struct Object {
    pub(super) name: String,
    /// For a queue, its location and type.
    pub(super) queue: Option<(QueueLocation, &'static str)>,
    pub(super) can_federate: bool,
}

impl Object {
    pub(super) fn kind(&self) -> LinkKind {
        self.queue.map_or(LinkKind::Exchange, |_| LinkKind::Queue)
    }
}

/// The exchanges and then the queues of a virtual host, in the order of their names.
pub(super) struct Objects<'a, L> {
    lock_table: &'a L,
    vhost: &'a str,
    definitions: &'a Definitions,
    chunk: std::vec::IntoIter<Object>,
    /// The kind of the next chunk and the name after which it starts, unless none is left.
    position: Option<(LinkKind, String)>,
    /// The number of objects and bindings examined.
    pub(super) examined: usize,
}

impl<'a, L: Fn() -> T, T: Deref<Target = Table>> Objects<'a, L> {
    pub(super) fn new(lock_table: &'a L, vhost: &'a str, definitions: &'a Definitions) -> Self {
        Self {
            lock_table,
            vhost,
            definitions,
            chunk: Vec::new().into_iter(),
            position: definitions
                .has_federation()
                .then(|| (LinkKind::Exchange, String::new())),
            examined: 0,
        }
    }

    /// Returns the next object that has a policy.
    pub(super) async fn next(&mut self) -> Option<(Object, &'a Policy)> {
        let policies = &self.definitions.policies;
        loop {
            for object in self.chunk.by_ref().filter(|object| object.can_federate) {
                // Matching a name can be slow.
                tokio::task::consume_budget().await;
                let policy = match object.queue {
                    Some((_, kind)) => policies.of_queue(&object.name, kind),
                    None => policies.of_exchange(&object.name),
                };
                if let Some(policy) = policy {
                    return Some((object, policy));
                }
            }
            self.read_chunk()?;
            tokio::task::yield_now().await;
        }
    }

    fn read_chunk(&mut self) -> Option<()> {
        let (kind, after) = self.position.take()?;
        let table = (self.lock_table)();
        let chunk = match kind {
            LinkKind::Exchange => exchanges_after(&table, self.vhost, &after),
            LinkKind::Queue | LinkKind::Shovel => queues_after(&table, self.vhost, &after),
        };
        self.position = match chunk.last() {
            Some(last) => Some((kind, last.name.clone())),
            None => (kind == LinkKind::Exchange).then(|| (LinkKind::Queue, String::new())),
        };
        self.examined += chunk.len();
        self.chunk = chunk.into_iter();
        Some(())
    }

    /// Returns how much each of an object's links counts towards the limit.
    pub(super) async fn weight(&mut self, object: &Object) -> usize {
        if object.queue.is_some() {
            return 1;
        }
        let mut scan = BindingScan::new(self.vhost, BindingFilter::From(&object.name));
        while (self.lock_table)().copy_bindings(&mut scan, BINDINGS_CHUNK_SIZE) {
            tokio::task::yield_now().await;
        }
        let bindings = scan.into_bindings();
        self.examined += bindings.len();
        let sizes = bindings
            .iter()
            .map(|copy| BINDING_OVERHEAD + copy.key.len() + copy.arguments.len());
        1 + sizes.sum::<usize>() / BINDING_BYTES_PER_LINK
    }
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
