//! The parts of definitions that are kept and shown, and have no effect here: known in one place,
//! for the reports of imports and for those who declare something.
//!
//! The rules of queues are the routing table's to know; only what acts elsewhere is listed here.

use crate::{arguments, vhosts};
use axum::http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use serde_json::Value;
use warren_model::Definition;
use warren_routing::{
    DELAYED, DELAYED_TYPE, QUEUE_VERSION, is_setting_argument, is_setting_policy_key,
};

/// Arguments of queues that have an effect without being rules.
const QUEUE_ARGUMENTS: [&str; 4] = [
    "x-queue-type",
    "x-quorum-initial-group-size",
    "x-queue-leader-locator",
    "x-queue-master-locator",
];
/// An argument of every exchange.
const ALTERNATE: &str = "alternate-exchange";
/// Arguments of exchanges of the type [`CONSISTENT_HASH`].
const CONSISTENT_HASH_ARGUMENTS: [&str; 2] = ["hash-header", "hash-property"];
const CONSISTENT_HASH: &str = "x-consistent-hash";
/// Keys of policies that have an effect without being rules.
const POLICY_KEYS: [&str; 4] = [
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
        Definition::Queue(queue) => unsupported_keys(&queue.arguments, |name, value| {
            name.strip_prefix("x-")
                .is_none_or(|key| is_current_queue_version(key, value))
                || QUEUE_ARGUMENTS.contains(&name)
                || is_setting_argument(name)
        }),
        // RabbitMQ's own arguments of exchanges have no prefix that would tell them from notes.
        Definition::Exchange(exchange) => unsupported_keys(&exchange.arguments, |name, _| {
            let may_hash = [CONSISTENT_HASH, DELAYED].contains(&&*exchange.kind);
            name == ALTERNATE
                || may_hash && CONSISTENT_HASH_ARGUMENTS.contains(&name)
                || exchange.kind == DELAYED && name == DELAYED_TYPE
        }),
        Definition::Policy(policy) => unsupported_keys(&policy.definition, |name, value| {
            POLICY_KEYS.contains(&name)
                || is_setting_policy_key(name)
                || is_current_queue_version(name, value)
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
fn is_current_queue_version(key: &str, value: &Value) -> bool {
    key == "queue-version" && *value == QUEUE_VERSION
}

/// The names in a field table that are not spared.
fn unsupported_keys(entries: &[u8], is_accepted: impl Fn(&str, &Value) -> bool) -> Vec<String> {
    let Value::Object(fields) = arguments::to_json(entries) else {
        return Vec::new();
    };
    let unsupported = fields
        .into_iter()
        .filter(|(name, value)| !is_accepted(name, value));
    unsupported.map(|(name, _)| name).collect()
}

/// The header that tells who has put a definition what of it has no effect; none if all has. Names are divided by commas, and percent-encoded where they need it.
pub(crate) fn without_effect_header(definition: &Definition) -> HeaderMap {
    header_from_names(without_effect(definition).iter().map(String::as_str))
}

/// The same of an import: the objects in it that are passed over.
pub(crate) fn header_from_names<'a>(names: impl Iterator<Item = &'a str>) -> HeaderMap {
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
