//! The parts of definitions that are kept and shown, and have no effect here: known in one place,
//! for the reports of imports and for those who declare something.
//!
//! The rules of queues are the routing table's to know; only what acts elsewhere is listed here.

use crate::{arguments, vhosts};
use axum::http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use serde_json::Value;
use warren_model::Definition;
use warren_routing::{DELAYED, DELAYED_TYPE, QUEUE_VERSION, is_rule_argument, is_rule_key};

/// Arguments of queues that have an effect without being rules.
const OF_QUEUES: [&str; 4] = [
    "x-queue-type",
    "x-quorum-initial-group-size",
    "x-queue-leader-locator",
    "x-queue-master-locator",
];
/// An argument of every exchange.
const ALTERNATE: &str = "alternate-exchange";
/// Arguments of exchanges of the type [`HASHING`].
const OF_HASHING: [&str; 2] = ["hash-header", "hash-property"];
const HASHING: &str = "x-consistent-hash";
/// Keys of policies that have an effect without being rules.
const OF_POLICIES: [&str; 4] = [
    ALTERNATE,
    "target-group-size",
    "queue-leader-locator",
    "queue-master-locator",
];

/// Names what of that which was put has no effect.
const HEADER: &str = "warren-without-effect";
/// Clients refuse longer headers than some kilobytes.
const HEADER_BYTES_MAX: usize = 4096;
/// Characters that would end a name, or cannot stand in a header.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'%');

/// The names of what is in a definition that has no effect. Names that RabbitMQ does not know count, too: they may be misspelt.
pub(crate) fn without_effect(definition: &Definition) -> Vec<String> {
    match definition {
        // Names without the prefix are somebody's notes.
        Definition::Queue(queue) => names(&queue.arguments, |name, value| {
            name.strip_prefix("x-")
                .is_none_or(|key| is_the_store(key, value))
                || OF_QUEUES.contains(&name)
                || is_rule_argument(name)
        }),
        // RabbitMQ's own arguments of exchanges have no prefix that would tell them from notes.
        Definition::Exchange(exchange) => names(&exchange.arguments, |name, _| {
            let may_hash = [HASHING, DELAYED].contains(&&*exchange.kind);
            name == ALTERNATE
                || may_hash && OF_HASHING.contains(&name)
                || exchange.kind == DELAYED && name == DELAYED_TYPE
        }),
        Definition::Policy(policy) => names(&policy.definition, |name, value| {
            OF_POLICIES.contains(&name) || is_rule_key(name) || is_the_store(name, value)
        }),
        Definition::Parameter { parameter, .. } if parameter.component == vhosts::COMPONENT => {
            Vec::new()
        }
        Definition::Parameter { parameter, .. } => {
            vec![format!("component {}", parameter.component)]
        }
        Definition::Vhost { .. }
        | Definition::VhostDetails { .. }
        | Definition::User(_)
        | Definition::Permission(_)
        | Definition::TopicPermission(_)
        | Definition::Binding(_)
        | Definition::GlobalParameter { .. }
        | Definition::VhostLimit { .. }
        | Definition::UserLimit { .. } => Vec::new(),
    }
}

/// Whether it asks for the store that every queue gets. Imports bring others.
fn is_the_store(key: &str, value: &Value) -> bool {
    key == "queue-version" && *value == QUEUE_VERSION
}

/// The names in a field table that are not spared.
fn names(entries: &[u8], is_spared: impl Fn(&str, &Value) -> bool) -> Vec<String> {
    let Value::Object(fields) = arguments::to_json(entries) else {
        return Vec::new();
    };
    let named = fields
        .into_iter()
        .filter(|(name, value)| !is_spared(name, value));
    named.map(|(name, _)| name).collect()
}

/// The header that tells who has put a definition what of it has no effect; none if all has. Names are divided by commas, and percent-encoded where they need it.
pub(crate) fn told(definition: &Definition) -> HeaderMap {
    of_objects(without_effect(definition).iter().map(String::as_str))
}

/// The same of an import: the objects in it that are passed over.
pub(crate) fn of_objects<'a>(names: impl Iterator<Item = &'a str>) -> HeaderMap {
    let mut text = String::new();
    for name in names {
        let name = percent_encode(name.as_bytes(), ESCAPED).to_string();
        if text.len() + name.len() >= HEADER_BYTES_MAX {
            break;
        }
        if !text.is_empty() {
            text.push(',');
        }
        text.push_str(&name);
    }
    let mut headers = HeaderMap::new();
    if !text.is_empty()
        && let Ok(value) = HeaderValue::from_str(&text)
    {
        headers.insert(HEADER, value);
    }
    headers
}
