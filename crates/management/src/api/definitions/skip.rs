//! Skips the parts of an import that cannot be applied and are safe to omit, so that real-world
//! files import unedited and repeatedly.
//!
//! `skip_definitions` runs after parsing and before validation. It removes:
//!
//! - objects that already exist with different properties;
//! - exchanges of plugin types;
//! - the queues of MQTT's wills and clean sessions;
//! - bindings with a missing endpoint;
//! - built-in exchanges and implicit bindings.
//!
//! Every skipped object is reported, except for the built-in ones, which already exist. A
//! definition in a virtual host that does not exist is kept, so that the import is refused.
//!
//! `skip_unsupported_fields` runs before parsing and handles individual fields.

use super::pairs::rows;
use super::parse::Definitions;
use crate::api::cluster::nodes::EXCHANGE_TYPES;
use crate::api::users;
use crate::limits::CHUNK_SIZE;
use serde_json::{Map, Value as Json};
use std::collections::{HashMap, HashSet};
use warren_amqp091::{Table as FieldTable, Value};
use warren_definitions::objects::{MQTT, QUEUE_TYPE, is_built_in, normalize_queue_type, translate};
use warren_model::Definition;
use warren_model::command::{Binding, DeclareExchange, Destination};
use warren_model::mqtt::queues::{QueueKind, RABBITMQ_WILL_PREFIX};
use warren_node::Node;
use warren_routing::{Table, is_predeclared, system_exchanges};

/// The prefix of plugin exchange types. An unknown type without it is a typo and is refused.
const PLUGIN_TYPE_PREFIX: &str = "x-";
const MD5: &str = "rabbit_password_hashing_md5";

/// The decision on whether a definition stays in the import.
enum SkipDecision {
    Keep,
    /// The object exists implicitly, so it is skipped without a report.
    BuiltIn,
    /// The definition is skipped and reported with this reason.
    Skip(String),
}

/// The objects defined so far by the import, on which later definitions may depend.
#[derive(Default)]
struct ImportedObjects {
    vhosts: HashSet<String>,
    /// The virtual hosts that get a default queue type.
    typed_vhosts: HashSet<String>,
    /// Exchange names by virtual host.
    exchanges: HashMap<String, HashSet<String>>,
    queues: HashMap<String, HashSet<String>>,
}

/// Removes or rewrites the fields that would cause an entry to be refused. Returns each affected
/// object with a note for the report.
pub(super) fn skip_unsupported_fields(
    table: &Table,
    file: &mut Map<String, Json>,
) -> Vec<(String, String)> {
    let name = |row: &Json, key: &str| row[key].as_str().unwrap_or_default().to_owned();
    let mut dropped = Vec::new();
    for queue in rows(file, "queues")
        .iter_mut()
        .filter(|row| row.is_object())
    {
        normalize_queue_type(queue);
    }
    for user in rows(file, "users") {
        if user["hashing_algorithm"] != MD5 || !user["password_hash"].is_string() {
            continue;
        }
        // A password set after the first import must survive a repeated import.
        let name = name(user, "name");
        let existing = table.user(&name).filter(|u| !u.password_hash.is_empty());
        let (mut kept, consequence) = match existing {
            Some(existing) => (
                users::user_json(table, existing),
                "the user keeps the current password",
            ),
            None => (
                serde_json::json!({"password_hash": ""}),
                "the user has no password until one is set",
            ),
        };
        for key in ["password_hash", "hashing_algorithm"] {
            user[key] = kept[key].take();
        }
        let reason = format!("MD5 password hash not imported: {consequence}");
        dropped.push((format!("user '{name}'"), reason));
    }
    dropped
}

/// Translates the definitions, removes those to be skipped, and records them in
/// `definitions.dropped`.
pub(super) async fn skip_definitions(node: &Node, definitions: &mut Definitions) {
    let mut imported = ImportedObjects::default();
    let is_native_export = definitions.is_native_export;
    // Users precede all skippable definitions, so the indexes in `passwords` stay valid.
    let mut kept = Vec::with_capacity(definitions.all.len());
    let mut rest = std::mem::take(&mut definitions.all).into_iter().peekable();
    while rest.peek().is_some() {
        {
            let table = node.metadata().table().read();
            for mut definition in rest.by_ref().take(CHUNK_SIZE) {
                if let Some(note) = translate(&table, &mut definition, is_native_export) {
                    definitions.dropped.push((definition.to_string(), note));
                }
                imported.add_default_type(node, &table, &mut definition);
                match imported.decide(&table, &definition) {
                    SkipDecision::Keep => kept.push(definition),
                    SkipDecision::BuiltIn => {}
                    SkipDecision::Skip(reason) => {
                        definitions.dropped.push((definition.to_string(), reason));
                        definitions.skipped += 1;
                    }
                }
            }
        }
        tokio::task::yield_now().await;
    }
    definitions.all = kept;
}

impl ImportedObjects {
    /// Gives a queue the node's default type, unless the import has given its virtual host one.
    fn add_default_type(&mut self, node: &Node, table: &Table, definition: &mut Definition) {
        if let Definition::VhostDetails { vhost, details } = definition
            && details.default_queue_type.is_some()
        {
            self.typed_vhosts.insert(vhost.clone());
        } else if let Definition::Queue(queue) = definition
            && !self.typed_vhosts.contains(&queue.vhost)
        {
            table.add_node_default_type(queue, node.settings().default_queue_type);
        }
    }

    fn decide(&mut self, table: &Table, definition: &Definition) -> SkipDecision {
        let (vhost, name) = if let Definition::Vhost { name } = definition {
            self.vhosts.insert(name.clone());
            return SkipDecision::Keep;
        } else if let Definition::Exchange(new) = definition {
            (&new.vhost, &new.name)
        } else if let Definition::Queue(new) = definition {
            (&new.vhost, &new.name)
        } else if let Definition::Binding(new) = definition {
            if is_built_in(definition) && self.has_vhost(table, &new.vhost) {
                return SkipDecision::BuiltIn;
            }
            return self.decide_binding(table, new);
        } else {
            return SkipDecision::Keep;
        };
        if !self.has_vhost(table, vhost) {
            return SkipDecision::Keep;
        }
        if let Some(reason) = why_not_importable(definition) {
            return SkipDecision::Skip(format!("not imported: {reason}"));
        }
        let by_vhost = if let Definition::Queue(_) = definition {
            &mut self.queues
        } else {
            if is_built_in(definition) {
                return SkipDecision::BuiltIn;
            }
            &mut self.exchanges
        };
        if let Some(refusal) = table.find_conflict(definition) {
            return SkipDecision::Skip(format!("left unchanged: {}", refusal.text));
        }
        let names = by_vhost.entry(vhost.clone()).or_default();
        names.insert(name.clone());
        SkipDecision::Keep
    }

    fn decide_binding(&self, table: &Table, new: &Binding) -> SkipDecision {
        let (vhost, source) = (&new.vhost, &new.source);
        if !self.has_vhost(table, vhost) {
            return SkipDecision::Keep;
        }
        let is_imported = |by_vhost: &HashMap<String, HashSet<String>>, name: &String| {
            by_vhost
                .get(vhost)
                .is_some_and(|names| names.contains(name))
        };
        let has_exchange = |name: &String| {
            is_predeclared(name)
                || system_exchanges(vhost).contains(&name.as_str())
                || (name == warren_routing::EVENT_EXCHANGE
                    && table.event_vhost().as_ref() == Some(vhost))
                || is_imported(&self.exchanges, name)
                || table.exchange(vhost, name).is_some()
        };
        let has_destination = match &new.destination {
            Destination::Exchange(name) => has_exchange(name),
            Destination::Queue(name) => {
                let existing = table.queue(vhost, name);
                is_imported(&self.queues, name)
                    || existing.is_some_and(|queue| queue.exclusive.is_none())
            }
        };
        if source.is_empty() {
            return SkipDecision::Skip(
                "not imported: the default exchange cannot have explicit bindings".into(),
            );
        }
        if has_exchange(source) && has_destination {
            return SkipDecision::Keep;
        }
        SkipDecision::Skip(
            "not imported: the source or destination is missing or is an exclusive queue".into(),
        )
    }

    fn has_vhost(&self, table: &Table, name: &str) -> bool {
        self.vhosts.contains(name) || table.vhost_exists(name)
    }
}

/// Returns why an object of RabbitMQ cannot exist here. The queues of persistent MQTT sessions can, and
/// their clients resume them.
fn why_not_importable(definition: &Definition) -> Option<String> {
    if let Definition::Exchange(DeclareExchange { kind, .. }) = definition {
        let is_unsupported =
            kind.starts_with(PLUGIN_TYPE_PREFIX) && !EXCHANGE_TYPES.contains(&kind.as_str());
        return is_unsupported.then(|| format!("exchanges of type {kind} are not supported"));
    }
    let Definition::Queue(queue) = definition else {
        return None;
    };
    let arguments = FieldTable::parse(&queue.arguments).unwrap_or_default();
    let is_clean_session = arguments.get(QUEUE_TYPE) == Some(Value::LongStr(MQTT.as_bytes()))
        || (QueueKind::of(&queue.name).is_some() && (!queue.durable || queue.auto_delete));
    if is_clean_session {
        return Some("a clean MQTT session ends with its connection".to_owned());
    }
    // Without its dead-letter exchange, such a queue is an application's.
    let is_will = queue.name.starts_with(RABBITMQ_WILL_PREFIX)
        && arguments.get("x-dead-letter-exchange").is_some();
    is_will.then(|| "an MQTT client sets its will again when it connects".to_owned())
}
