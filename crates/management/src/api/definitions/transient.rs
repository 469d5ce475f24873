//! Selects the part of a definitions file that returns at each start.
//!
//! The broker itself deletes non-durable and auto-delete objects, so their absence is no operator's
//! decision. Without them and their bindings, publishes would be confirmed and dropped.

use crate::limits::CHUNK_SIZE;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::Definition;
use warren_model::command::{Binding, Destination};
use warren_node::Node;
use warren_routing::{CheckResult, Table};

/// The lists of a file that can have such objects.
pub(super) const LISTS: [&str; 3] = ["exchanges", "queues", "bindings"];

/// Returns the missing transient objects and the missing bindings of transient objects, for each
/// virtual host that still exists. Bindings must follow their ends in `definitions`.
pub(super) async fn find_missing(
    node: &Node,
    definitions: &[Definition],
) -> BTreeMap<String, Vec<Definition>> {
    let (mut selection, mut by_vhost) = (Selection::default(), BTreeMap::<_, Vec<_>>::new());
    for chunk in definitions.chunks(CHUNK_SIZE) {
        {
            let table = node.metadata().table().read();
            for definition in chunk {
                if let Some(vhost) = selection.select(&table, definition)
                    && table.vhost_exists(vhost)
                {
                    by_vhost
                        .entry(vhost.to_owned())
                        .or_default()
                        .push(definition.clone());
                }
            }
        }
        tokio::task::yield_now().await;
    }
    by_vhost
}

/// The virtual host and name of each object that has been selected.
#[derive(Default)]
struct Selection<'a> {
    exchanges: BTreeSet<(&'a str, &'a str)>,
    queues: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Selection<'a> {
    /// Returns the virtual host of a definition that must be restored.
    fn select(&mut self, table: &Table, definition: &'a Definition) -> Option<&'a str> {
        let (vhost, is_selected) = if let Definition::Exchange(new) = definition {
            let is_lost = (!new.durable || new.auto_delete)
                && table.exchange(&new.vhost, &new.name).is_none();
            (
                &new.vhost,
                is_lost && self.exchanges.insert((&new.vhost, &new.name)),
            )
        } else if let Definition::Queue(new) = definition {
            let is_lost =
                (!new.durable || new.auto_delete) && table.queue(&new.vhost, &new.name).is_none();
            (
                &new.vhost,
                is_lost && self.queues.insert((&new.vhost, &new.name)),
            )
        } else if let Definition::Binding(new) = definition {
            let exists = || matches!(table.check_bind(new), CheckResult::Equivalent(_));
            (&new.vhost, self.has_transient_end(table, new) && !exists())
        } else {
            return None;
        };
        is_selected.then_some(vhost.as_str())
    }

    /// An end may exist already because an earlier file or a client has declared it again.
    fn has_transient_end(&self, table: &Table, binding: &Binding) -> bool {
        let vhost = binding.vhost.as_str();
        let is_transient_exchange = |name: &str| match table.exchange(vhost, name) {
            Some(exchange) => !exchange.durable || exchange.auto_delete,
            None => self.exchanges.contains(&(vhost, name)),
        };
        let is_transient_queue = |name: &str| match table.queue(vhost, name) {
            Some(queue) => !queue.durable || queue.auto_delete,
            None => self.queues.contains(&(vhost, name)),
        };
        is_transient_exchange(&binding.source)
            || match &binding.destination {
                Destination::Exchange(name) => is_transient_exchange(name),
                Destination::Queue(name) => is_transient_queue(name),
            }
    }
}
