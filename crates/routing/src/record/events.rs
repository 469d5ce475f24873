//! Translates record changes into the events of `amq.rabbitmq.event`, with RabbitMQ's routing keys
//! and header names. Password hashes and the values of global parameters are omitted.
//!
//! Events derive from records rather than commands, so cascades and imports report each object,
//! and a command that changes nothing reports nothing.

use crate::command::apply::RecordChange;
use crate::command::members::NodeRecord;
use crate::policy::queue_arguments;
use crate::record::{BindingKey, QueueValue, Record};
use crate::vhost::limits::Limits;
use crate::vhost::system_exchanges::VHOST_FLAGS_COMPONENT;
use warren_amqp091::{OwnedTable, OwnedValue, Table as FieldTable};
use warren_model::command::{
    ApplyTo, ParameterKey, Policy, User, UserLimit, VhostDetails, VhostLimit,
};

/// An event that describes a change to the table.
#[derive(Clone, Debug, PartialEq)]
pub struct ChangeEvent {
    /// The routing key, such as `queue.created`.
    pub key: &'static str,
    /// The headers. For `parameter.set`, `value` is the parameter's JSON text, which may contain
    /// credentials.
    pub headers: OwnedTable,
}

impl ChangeEvent {
    fn new(key: &'static str) -> Self {
        let headers = OwnedTable::new();
        Self { key, headers }
    }

    fn with(mut self, name: &str, value: impl Into<OwnedValue>) -> Self {
        self.headers.put(name, value);
        self
    }

    fn with_table(self, name: &str, entries: &[u8]) -> Self {
        let table = FieldTable::parse(entries).unwrap_or_default();
        self.with(name, table.to_owned_table())
    }

    fn with_tags(self, tags: &[String]) -> Self {
        let tags = tags.iter().map(|tag| OwnedValue::from(tag.as_str()));
        self.with("tags", tags.collect::<Vec<_>>())
    }

    fn with_limits<L: Copy>(self, limits: &Limits<L>, name: fn(L) -> &'static str) -> Self {
        limits
            .iter()
            .fold(self, |event, (limit, max)| event.with(name(*limit), *max))
    }
}

impl RecordChange {
    /// Returns the events that report this change. Internal records, such as placements, have none.
    pub fn events(&self) -> Vec<ChangeEvent> {
        let [before, after] = [&self.previous, &self.value]
            .map(|value| Record::decode(&self.key, value.as_deref()?).ok());
        match (before, after) {
            // A pruned queue is reported when it is deleted.
            (Some(Record::Queue { .. }), _) if self.previous == self.value => Vec::new(),
            (Some(Record::User(before)), Some(Record::User(after))) => {
                user_updates(&before, &after)
            }
            (Some(Record::Node(before)), Some(Record::Node(after))) => {
                node_updates(&before, &after)
            }
            (None, Some(Record::User(user))) => {
                vec![user_event("user.created", &user).with_tags(&user.tags)]
            }
            (Some(_), Some(record @ Record::Queue { .. })) => {
                update_events("queue.updated", record)
            }
            (Some(_), Some(record @ Record::Exchange(_))) => {
                update_events("exchange.updated", record)
            }
            (_, Some(record)) => describe(record, true).into_iter().collect(),
            (Some(record), None) => describe(record, false).into_iter().collect(),
            (None, None) => Vec::new(),
        }
    }
}

/// An update has the headers of the object's creation.
fn update_events(key: &'static str, record: Record<'_>) -> Vec<ChangeEvent> {
    let created = describe(record, true).into_iter();
    created.map(|event| ChangeEvent { key, ..event }).collect()
}

/// Describes a record that was written if `exists`, or else deleted.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other records are internal to the cluster"
)]
fn describe(record: Record<'_>, exists: bool) -> Option<ChangeEvent> {
    let event = |written, deleted| ChangeEvent::new(if exists { written } else { deleted });
    Some(match record {
        Record::Node(node) => event("node.added", "node.deleted").with("node", node.name),
        Record::User(user) => user_event("user.deleted", &user),
        Record::Vhost(name) => event("vhost.created", "vhost.deleted").with("name", name),
        Record::VhostDetails(vhost, details) => {
            let details = if exists { details } else { Default::default() };
            vhost_details_event(vhost, details)
        }
        Record::Permission(permission) => event("permission.created", "permission.deleted")
            .with("user", permission.user)
            .with("vhost", permission.vhost)
            .with("configure", permission.configure)
            .with("write", permission.write)
            .with("read", permission.read),
        Record::TopicPermission(permission) => {
            event("topic.permission.created", "topic.permission.deleted")
                .with("user", permission.user)
                .with("vhost", permission.vhost)
                .with("exchange", permission.exchange)
                .with("write", permission.write)
                .with("read", permission.read)
        }
        Record::Exchange(exchange) => event("exchange.created", "exchange.deleted")
            .with("vhost", exchange.vhost)
            .with("name", exchange.name)
            .with("type", exchange.kind)
            .with("durable", exchange.durable)
            .with("auto_delete", exchange.auto_delete)
            .with("internal", exchange.internal)
            .with_table("arguments", &exchange.arguments),
        Record::Queue { vhost, name, queue } => {
            let event = event("queue.created", "queue.deleted").with("vhost", &*vhost);
            with_queue(event.with("name", name), &queue)
        }
        Record::Binding(binding) => {
            with_binding(event("binding.created", "binding.deleted"), &binding)
        }
        Record::Policy(policy) => with_policy(event("policy.set", "policy.cleared"), policy),
        Record::VhostLimits(vhost, limits) => event("vhost.limits.set", "vhost.limits.cleared")
            .with("name", "limits")
            .with("vhost", vhost)
            .with_limits(&limits, vhost_limit_name),
        Record::UserLimits(user, limits) => event("user.limits.set", "user.limits.cleared")
            .with("name", "limits")
            .with("user", user)
            .with_limits(&limits, user_limit_name),
        Record::Global { name, .. } => event("parameter.set", "parameter.cleared")
            .with("component", "global")
            .with("name", name),
        Record::Parameter(key, value) => return parameter_event(key, exists.then_some(value)),
        _ => return None,
    })
}

fn user_event(key: &'static str, user: &User) -> ChangeEvent {
    ChangeEvent::new(key).with("name", user.name.as_str())
}

fn user_updates(before: &User, after: &User) -> Vec<ChangeEvent> {
    let mut events = Vec::new();
    if before.password_hash != after.password_hash {
        let key = match after.password_hash.is_empty() {
            true => "user.password.cleared",
            false => "user.password.changed",
        };
        events.push(user_event(key, after));
    }
    if before.tags != after.tags {
        events.push(user_event("user.tags.set", after).with_tags(&after.tags));
    }
    events
}

/// Reports a node that restarted before it was marked down as going down and coming up.
fn node_updates(before: &NodeRecord, after: &NodeRecord) -> Vec<ChangeEvent> {
    let is_unchanged = before.up == after.up && before.incarnation == after.incarnation;
    let steps = [("node.down", before.up), ("node.up", after.up)].into_iter();
    steps
        .filter(|(_, applies)| *applies && !is_unchanged)
        .map(|(key, _)| ChangeEvent::new(key).with("node", after.name.as_str()))
        .collect()
}

fn vhost_details_event(vhost: String, details: VhostDetails) -> ChangeEvent {
    let queue_type = details.default_queue_type.as_deref();
    ChangeEvent::new("vhost.updated")
        .with("name", vhost)
        .with("description", details.description)
        .with_tags(&details.tags)
        .with(
            "default_queue_type",
            queue_type.unwrap_or(queue_arguments::DEFAULT_TYPE),
        )
}

fn parameter_event(key: ParameterKey, value: Option<String>) -> Option<ChangeEvent> {
    if key.component == VHOST_FLAGS_COMPONENT {
        // A flag is deleted only with its virtual host.
        let event = ChangeEvent::new("vhost.updated").with("name", key.vhost);
        return Some(event.with(&key.name, value? == "true"));
    }
    let event = match value {
        Some(value) => ChangeEvent::new("parameter.set").with("value", value),
        None => ChangeEvent::new("parameter.cleared"),
    };
    let event = event.with("vhost", key.vhost);
    Some(
        event
            .with("component", key.component)
            .with("name", key.name),
    )
}

fn with_queue(event: ChangeEvent, queue: &QueueValue<'_>) -> ChangeEvent {
    let kind = queue_arguments::type_name(queue.arguments);
    let owner = queue.exclusive.map(|session| session.to_string());
    event
        .with("type", format!("rabbit_{kind}_queue"))
        .with("durable", queue.durable)
        .with("auto_delete", queue.auto_delete)
        .with("exclusive", owner.is_some())
        .with("owner_pid", owner.unwrap_or_default())
        .with_table("arguments", queue.arguments)
}

fn with_binding(event: ChangeEvent, binding: &BindingKey<'_>) -> ChangeEvent {
    let destination_kind = match binding.to_exchange {
        true => "exchange",
        false => "queue",
    };
    event
        .with("vhost", &*binding.vhost)
        .with("source_name", &*binding.source)
        .with("source_kind", "exchange")
        .with("destination_name", &*binding.destination)
        .with("destination_kind", destination_kind)
        .with("routing_key", &*binding.key)
        .with_table("arguments", &binding.arguments)
}

/// Returns the name by which operators set a virtual host's limit.
pub fn vhost_limit_name(limit: VhostLimit) -> &'static str {
    match limit {
        VhostLimit::MaxConnections => "max-connections",
        VhostLimit::MaxQueues => "max-queues",
        VhostLimit::MaxBytes => "max-bytes",
        VhostLimit::MaxPublishRate => "max-publish-rate",
        VhostLimit::MaxPublishByteRate => "max-publish-byte-rate",
    }
}

/// Returns the name by which operators set a user's limit.
pub fn user_limit_name(limit: UserLimit) -> &'static str {
    match limit {
        UserLimit::MaxConnections => "max-connections",
        UserLimit::MaxChannels => "max-channels",
    }
}

pub(crate) fn apply_to_name(apply_to: ApplyTo) -> &'static str {
    match apply_to {
        ApplyTo::All => "all",
        ApplyTo::Exchanges => "exchanges",
        ApplyTo::Queues => "queues",
        ApplyTo::ClassicQueues => "classic_queues",
        ApplyTo::QuorumQueues => "quorum_queues",
        ApplyTo::Streams => "streams",
    }
}

fn with_policy(event: ChangeEvent, policy: Policy) -> ChangeEvent {
    event
        .with("vhost", policy.vhost)
        .with("name", policy.name)
        .with("operator", policy.operator)
        .with("pattern", policy.pattern)
        .with("apply-to", apply_to_name(policy.apply_to))
        .with("priority", policy.priority)
        .with_table("definition", &policy.definition)
}
