//! Finds the pruned exchanges that remain the dead-letter or alternate exchange of another object.

use super::objects::comparable_key;
use crate::arguments::{as_name, parse};
use std::collections::BTreeMap;
use warren_model::Definition;
use warren_model::command::{DeclareExchange, DeclareQueue, Policy};

/// The arguments and policy keys that name an exchange.
const KEYS: [&str; 3] = [
    "x-dead-letter-exchange",
    "dead-letter-exchange",
    "alternate-exchange",
];

/// An argument or a policy key that names an exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// A description of the queue, exchange or policy.
    pub object: String,
    /// The argument or key.
    pub key: &'static str,
    /// The exchange.
    pub exchange: String,
}

/// The references of each object, by its record key.
#[derive(Default)]
pub(super) struct References(BTreeMap<Vec<u8>, Vec<Reference>>);

impl References {
    /// Adds objects, which replace earlier ones of the same name.
    pub(super) fn add<'a>(&mut self, definitions: impl IntoIterator<Item = &'a Definition>) {
        for definition in definitions {
            if let Definition::Queue(DeclareQueue { arguments, .. })
            | Definition::Exchange(DeclareExchange { arguments, .. })
            | Definition::Policy(Policy {
                definition: arguments,
                ..
            }) = definition
            {
                let table = parse(arguments).unwrap_or_default();
                let found = KEYS.into_iter().filter_map(|key| {
                    let exchange = as_name(&table.get(key)?)?.to_owned();
                    let object = definition.to_string();
                    Some(Reference {
                        object,
                        key,
                        exchange,
                    })
                });
                self.0.insert(comparable_key(definition), found.collect());
            }
        }
    }

    /// Returns one remaining reference to each of the `removed` exchanges that has any.
    pub(super) fn dangling(mut self, removed: &[Definition]) -> Vec<Reference> {
        let mut by_exchange = BTreeMap::new();
        for definition in removed {
            self.0.remove(&comparable_key(definition));
            if let Definition::Exchange(exchange) = definition {
                by_exchange.insert(exchange.name.clone(), None);
            }
        }
        for reference in self.0.into_values().flatten() {
            if let Some(first) = by_exchange.get_mut(&reference.exchange) {
                Option::get_or_insert(first, reference);
            }
        }
        by_exchange.into_values().flatten().collect()
    }
}
