//! Warns of the dead-letter and alternate exchanges that a plan names, but that will not exist.
//!
//! The preview does that for the existing queues whose settings change, and the routing table for
//! pruned exchanges. This module covers new objects, policies and the arguments of exchanges.

use std::collections::{BTreeMap, BTreeSet};
use warren_amqp091::{Table as FieldTable, Value};
use warren_api_types::preview::Preview;
use warren_model::Definition;
use warren_model::command::Destination;
use warren_model::topology::TopologyChange;
use warren_node::Node;

/// An argument or a policy key, and the role of the exchange that it names.
type Setting = (&'static str, &'static str);

const DEAD_LETTER_ARGUMENT: Setting = ("x-dead-letter-exchange", "dead-letter");
const DEAD_LETTER_KEY: Setting = ("dead-letter-exchange", "dead-letter");
const ALTERNATE: Setting = ("alternate-exchange", "alternate");

/// Returns one warning for each missing exchange and role.
pub(super) async fn warnings(node: &Node, change: &TopologyChange) -> Vec<String> {
    let mut added = BTreeSet::new();
    for definition in &change.put {
        tokio::task::consume_budget().await;
        if let Definition::Exchange(exchange) = definition {
            added.insert(exchange.name.as_str());
        }
    }
    // The first object that names each exchange, and the number of such objects.
    let mut missing: BTreeMap<(String, &str), (&Definition, u64)> = BTreeMap::new();
    for definition in &change.put {
        tokio::task::consume_budget().await;
        for (name, role) in named_exchanges(definition) {
            let table = node.metadata().table().read();
            let will_exist =
                added.contains(name.as_str()) || table.exchange(&change.vhost, &name).is_some();
            let key = (name, role);
            if !will_exist && (missing.len() < Preview::OBJECTS_MAX || missing.contains_key(&key)) {
                missing.entry(key).or_insert((definition, 0)).1 += 1;
            }
        }
    }
    let lines = missing.into_iter().map(|((name, role), (first, count))| {
        let others = match count - 1 {
            0 => String::new(),
            others => format!(" (and {others} more)"),
        };
        format!("{first}{others} names the {role} exchange '{name}', which does not exist")
    });
    lines.collect()
}

/// Returns the exchanges that a definition names, with their roles. The default exchange is omitted.
fn named_exchanges(definition: &Definition) -> Vec<(String, &'static str)> {
    let (raw, settings) = if let Definition::Queue(queue) = definition {
        (&queue.arguments, &[DEAD_LETTER_ARGUMENT][..])
    } else if let Definition::Exchange(exchange) = definition {
        (&exchange.arguments, &[ALTERNATE][..])
    } else if let Definition::Policy(policy) = definition {
        (&policy.definition, &[DEAD_LETTER_KEY, ALTERNATE][..])
    } else if let Definition::Arguments(update) = definition
        && matches!(update.target, Destination::Exchange(_))
    {
        (&update.arguments, &[ALTERNATE][..])
    } else {
        return Vec::new();
    };
    let fields = FieldTable::parse(raw).unwrap_or_default();
    let named = settings.iter().filter_map(|&(key, role)| {
        let Value::LongStr(name) = fields.get(key)? else {
            return None;
        };
        (!name.is_empty()).then(|| (String::from_utf8_lossy(name).into_owned(), role))
    });
    named.collect()
}
