//! Describes the objects of a change, with the field names of a definitions file.

use super::filter::read_vhost;
use super::format::ObjectChange;
use crate::record::events::{apply_to_name, user_limit_name, vhost_limit_name};
use crate::record::{Reader, Record, kind};
use serde_json::{Value, json};
use std::borrow::Cow;

/// An object of a change, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectDescription {
    /// See [`kind_name`].
    pub kind: &'static str,
    /// The virtual host, if the object belongs to one.
    pub vhost: Option<String>,
    /// A name for people. That of a binding has its ends and its key.
    pub name: String,
    /// The object's fields, unless the change created it.
    pub before: Option<Value>,
    /// The object's fields, unless the change deleted it.
    pub after: Option<Value>,
}

/// Returns the name of a kind of record, or `None` if the history does not show such records.
pub fn kind_name(kind: u8) -> Option<&'static str> {
    Some(match kind {
        kind::USER => "user",
        kind::VHOST => "vhost",
        kind::PERMISSION => "permission",
        kind::EXCHANGE => "exchange",
        kind::QUEUE => "queue",
        kind::BINDING => "binding",
        kind::POLICY => "policy",
        kind::GLOBAL => "global_parameter",
        kind::TOPIC_PERMISSION => "topic_permission",
        kind::VHOST_LIMITS => "vhost_limits",
        kind::USER_LIMITS => "user_limits",
        kind::VHOST_DETAILS => "vhost_details",
        kind::PARAMETER => "parameter",
        _ => return None,
    })
}

impl ObjectChange<'_> {
    /// Describes the object, if it is visible. `table_json` converts the entries of a field table.
    pub fn describe(&self, table_json: fn(&[u8]) -> Value) -> Option<ObjectDescription> {
        describe(
            &self.key,
            [self.before.as_deref(), self.after.as_deref()],
            table_json,
        )
    }
}

/// Describes a record, given its values before and after.
pub(super) fn describe(
    key: &[u8],
    values: [Option<&[u8]>; 2],
    table_json: fn(&[u8]) -> Value,
) -> Option<ObjectDescription> {
    let [(old_name, before), (new_name, after)] = values
        .map(|value| name_and_fields(Record::decode(key, value?).ok()?, table_json))
        .map(Option::unzip);
    Some(ObjectDescription {
        kind: kind_name(*key.first()?)?,
        vhost: read_vhost(&mut Reader(key)).map(Cow::into_owned),
        name: old_name.or(new_name)?,
        before,
        after,
    })
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other records are internal to the cluster"
)]
fn name_and_fields(record: Record<'_>, table_json: fn(&[u8]) -> Value) -> Option<(String, Value)> {
    Some(match record {
        Record::Exchange(exchange) => {
            let fields = json!({
                "type": exchange.kind, "durable": exchange.durable,
                "auto_delete": exchange.auto_delete, "internal": exchange.internal,
                "arguments": table_json(&exchange.arguments),
            });
            (exchange.name, fields)
        }
        Record::Queue { name, queue, .. } => {
            let fields = json!({
                "durable": queue.durable, "auto_delete": queue.auto_delete,
                "arguments": table_json(queue.arguments),
            });
            (name, fields)
        }
        Record::Binding(binding) => {
            let (source, destination) = (&binding.source, &binding.destination);
            let key = String::from_utf8_lossy(&binding.key);
            let fields = json!({
                "source": source, "destination": destination,
                "destination_type": if binding.to_exchange { "exchange" } else { "queue" },
                "routing_key": key, "arguments": table_json(&binding.arguments),
            });
            (format!("{source} -> {destination} [{key}]"), fields)
        }
        Record::Policy(policy) => {
            let fields = json!({
                "pattern": policy.pattern, "apply-to": apply_to_name(policy.apply_to),
                "priority": policy.priority, "definition": table_json(&policy.definition),
                "operator": policy.operator,
            });
            (policy.name, fields)
        }
        Record::Permission(granted) => (
            granted.user,
            json!({"configure": granted.configure, "write": granted.write, "read": granted.read}),
        ),
        Record::TopicPermission(granted) => (
            granted.user,
            json!({"exchange": granted.exchange, "write": granted.write, "read": granted.read}),
        ),
        Record::User(user) => (user.name, json!({"tags": user.tags})),
        Record::Vhost(name) | Record::Global { name, .. } => (name, json!({})),
        Record::Parameter(key, _) => (key.name, json!({"component": key.component})),
        Record::VhostDetails(vhost, details) => {
            let fields = json!({
                "description": details.description, "tags": details.tags,
                "default_queue_type": details.default_queue_type,
            });
            (vhost, fields)
        }
        Record::VhostLimits(vhost, limits) => {
            let named = |(limit, max)| (vhost_limit_name(limit), max);
            (vhost, limits.into_iter().map(named).collect())
        }
        Record::UserLimits(user, limits) => {
            let named = |(limit, max)| (user_limit_name(limit), max);
            (user, limits.into_iter().map(named).collect())
        }
        _ => return None,
    })
}
