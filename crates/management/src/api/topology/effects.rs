//! Identifies arguments, policy keys and parameters that Warren stores and returns but does not act
//! on.
//!
//! Import reports and the `warren-without-effect` header of PUT responses list them. The routing
//! crate knows which keys are queue settings; this module lists only the policy keys that take
//! effect elsewhere, and [`ignored_arguments`] covers arguments.

use crate::api::topology::ignored_arguments::{self, IgnoredArgument};
use crate::api::topology::vhosts;
use crate::json::arguments;
use axum::http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use serde_json::Value;
use warren_model::link::{SHOVEL, UPSTREAM, UPSTREAM_SET};
use warren_model::{Definition, FeatureLevel};
use warren_routing::{MIGRATING_QUEUE, QUEUE_VERSION, is_setting_policy_key};

/// Policy keys that take effect but are not queue settings.
const POLICY_KEYS: [&str; 5] = [
    "alternate-exchange",
    "target-group-size",
    "initial-cluster-size",
    "queue-leader-locator",
    "queue-master-locator",
];

/// Response header that lists the submitted keys or objects that have no effect.
const HEADER: &str = "warren-without-effect";
/// Clients reject headers longer than a few kilobytes.
const HEADER_BYTES_MAX: usize = 4096;
/// Characters that would act as separators or are invalid in a header.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'%');

/// Returns the keys of a definition that have no effect. Keys unknown to RabbitMQ are included,
/// since they may be misspelled.
pub(crate) fn without_effect(definition: &Definition, level: FeatureLevel) -> Vec<String> {
    let names = |all: Vec<IgnoredArgument>| all.into_iter().map(|ignored| ignored.name).collect();
    match definition {
        Definition::Queue(queue) => {
            names(ignored_arguments::of_queue(&queue.arguments, None, level))
        }
        Definition::Exchange(exchange) => names(ignored_arguments::of_exchange(
            &exchange.kind,
            &exchange.arguments,
        )),
        Definition::Policy(policy) => unsupported_keys(&policy.definition, |name, value| {
            POLICY_KEYS.contains(&name)
                || warren_links::POLICY_KEYS.contains(&name)
                || is_setting_policy_key(name)
                || is_current_queue_version(name, value)
        }),
        Definition::Parameter { parameter, .. }
            if [vhosts::COMPONENT, MIGRATING_QUEUE].contains(&&*parameter.component) =>
        {
            Vec::new()
        }
        // An import reports those of them that will not run.
        Definition::Parameter { parameter, .. }
            if [SHOVEL, UPSTREAM, UPSTREAM_SET].contains(&&*parameter.component) =>
        {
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
        | Definition::Arguments(_)
        | Definition::Author(_)
        | Definition::UserLimit { .. } => Vec::new(),
    }
}

/// Returns whether the entry selects the queue version that Warren reports for every queue. Imports
/// may contain other versions.
fn is_current_queue_version(key: &str, value: &Value) -> bool {
    key == "queue-version" && *value == QUEUE_VERSION
}

/// Returns the keys of a field table for which `is_accepted` is false.
fn unsupported_keys(entries: &[u8], is_accepted: impl Fn(&str, &Value) -> bool) -> Vec<String> {
    let Value::Object(fields) = arguments::to_json(entries) else {
        return Vec::new();
    };
    let unsupported = fields
        .into_iter()
        .filter(|(name, value)| !is_accepted(name, value));
    unsupported.map(|(name, _)| name).collect()
}

/// Builds the header that lists a definition's keys without effect, separated by commas and
/// percent-encoded where necessary. The map is empty if all keys take effect.
pub(crate) fn without_effect_header(definition: &Definition, level: FeatureLevel) -> HeaderMap {
    header_from_names(without_effect(definition, level).iter().map(String::as_str))
}

/// Builds that header from arbitrary names, such as the objects skipped by an import.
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
