//! Describes a change that has not been applied in the form that the history uses, without secrets.

use super::format::ObjectChange;
use super::recorder::split_value;
use crate::record::{self, QueueValue};
use crate::{Limits, Table, binding_record_key};
use std::borrow::Cow;
use warren_model::{Definition, QueueId};

impl Table {
    /// Describes the import of a definition that creates or updates its object.
    pub fn describe_put(&self, definition: &Definition) -> Option<ObjectChange<'static>> {
        if let Definition::Arguments(update) = definition {
            let [before, after] = self.definitions_around(update)?;
            return between(Some(&before), Some(&after));
        }
        between(
            self.replaced_definition(definition).as_ref(),
            Some(definition),
        )
    }
}

impl ObjectChange<'static> {
    /// Describes the removal of an object.
    pub fn removal(definition: &Definition) -> Option<Self> {
        between(Some(definition), None)
    }
}

fn between(
    before: Option<&Definition>,
    after: Option<&Definition>,
) -> Option<ObjectChange<'static>> {
    let (key, _) = to_record(before.or(after)?)?;
    let split = |definition: &Definition| {
        let (_, value) = to_record(definition)?;
        let (visible, secret) = split_value(&key, &value);
        Some((Cow::Owned(visible.into_owned()), secret))
    };
    let [(before, old_secret), (after, new_secret)] =
        [before, after].map(|side| side.and_then(split).unzip());
    Some(ObjectChange {
        key: key.into(),
        before,
        after,
        secret_changed: old_secret.unwrap_or_default() != new_secret.unwrap_or_default(),
        is_auto_deleted: false,
    })
}

/// Returns the key and the value of a definition's record. That of a limit omits the other limits.
pub(crate) fn to_record(definition: &Definition) -> Option<(Vec<u8>, Vec<u8>)> {
    Some(match definition {
        Definition::Vhost { name } => (record::vhost_key(name), record::empty_value()),
        Definition::VhostDetails { vhost, details } => (
            record::vhost_details_key(vhost),
            record::vhost_details_value(details),
        ),
        Definition::User(user) => (record::user_key(&user.name), record::user_value(user)),
        Definition::Permission(granted) => (
            record::permission_key(&granted.user, &granted.vhost),
            record::permission_value(granted),
        ),
        Definition::TopicPermission(granted) => (
            record::topic_permission_key(granted),
            record::topic_permission_value(granted),
        ),
        Definition::Exchange(exchange) => (
            record::exchange_key(&exchange.vhost, &exchange.name),
            record::exchange_value(
                &exchange.kind,
                exchange.durable,
                exchange.auto_delete,
                exchange.internal,
                &exchange.arguments,
            ),
        ),
        Definition::Queue(queue) => (
            record::queue_key(&queue.vhost, &queue.name),
            record::queue_value(&QueueValue {
                id: QueueId::default(),
                place: queue.location,
                durable: queue.durable,
                auto_delete: queue.auto_delete,
                exclusive: None,
                arguments: &queue.arguments,
            }),
        ),
        Definition::Binding(binding) => (binding_record_key(binding).ok()?, record::empty_value()),
        Definition::Policy(policy) => (
            record::policy_key(&policy.vhost, policy.operator, &policy.name),
            record::policy_value(policy),
        ),
        Definition::GlobalParameter { name, value } => {
            (record::global_key(name), record::global_value(value))
        }
        Definition::Parameter { parameter, value } => (
            record::parameter_key(parameter),
            record::global_value(value),
        ),
        Definition::VhostLimit {
            vhost,
            limit,
            value,
        } => (
            record::vhost_limits_key(vhost),
            record::vhost_limits_value(&Limits::from_iter(value.map(|max| (*limit, max)))),
        ),
        Definition::UserLimit { user, limit, value } => (
            record::user_limits_key(user),
            record::user_limits_value(&Limits::from_iter(value.map(|max| (*limit, max)))),
        ),
        Definition::Author(_) | Definition::Arguments(_) => return None,
    })
}
