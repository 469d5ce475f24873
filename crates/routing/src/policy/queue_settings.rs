//! Computes a queue's effective settings ([`QueueSettings`]) from its arguments, policy and
//! operator policy. The queue's leader enforces them.
//!
//! [`KEYS`] lists each setting by its policy key. The corresponding argument is that key prefixed
//! with `x-`, unless the key has the prefix itself. If both are set, the key's [`MergeRule`] picks
//! one, as in RabbitMQ. A value of the wrong type is treated as absent, because releases that
//! ignored the setting may have stored one.

use crate::arguments::{as_name, as_text};
use crate::command::aliases::{KEY_HEADER, argument};
use crate::policy::delivery_rate;
use crate::policy::former_expiry::without_former_expiry;
use crate::policy::group_by::group_by_argument;
use crate::policy::queue_arguments::{QUORUM, STREAM, type_name};
use crate::policy::restored_copy::is_restored_copy;
use crate::policy::session_queues::{
    add_implicit_settings, is_session_queue, remove_default_delivery_limit,
};
use crate::policy::stream_arguments;
use crate::table::Table;
use crate::table::view::QueueView;
use warren_amqp091::{OwnedValue, Table as FieldTable, Value};
use warren_model::command::DeclareQueue;
use warren_model::delivery_rate::DeliveryRate;
use warren_model::group_by::GroupBy;
use warren_model::queue_settings::{
    DeadLetterStrategy, DeadLetterTarget, Deduplication, DelayedRetry, Overflow, PriorityScale,
};
use warren_model::{QueueId, QueueSettings};

/// Default number of failed deliveries that a message in a quorum queue survives.
pub(super) const DEFAULT_DELIVERY_LIMIT: i128 = 20;
/// Default for the first retry delay when `delayed-retry-min` is not set.
const DEFAULT_RETRY_MIN_MS: u64 = 1000;

/// Decides whether the argument or the policy wins when both set a key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MergeRule {
    /// The lower value wins. A negative value means unlimited and always loses.
    Lower,
    Higher,
    /// The slower delivery rate wins.
    Slower,
    Argument,
    PolicyIfQuorum,
    /// Policies cannot set the key, as in RabbitMQ. Only an update of the queue changes it.
    ArgumentOnly,
}

const KEYS: [(&str, MergeRule); 30] = [
    ("message-ttl", MergeRule::Lower),
    ("expiry", MergeRule::Argument),
    ("expires", MergeRule::Lower),
    ("max-length", MergeRule::Lower),
    ("max-length-bytes", MergeRule::Lower),
    ("overflow", MergeRule::PolicyIfQuorum),
    ("queue-mode", MergeRule::Argument),
    ("max-in-memory-length", MergeRule::Lower),
    ("max-in-memory-bytes", MergeRule::Lower),
    ("dead-letter-exchange", MergeRule::Argument),
    ("dead-letter-routing-key", MergeRule::Argument),
    ("dead-letter-strategy", MergeRule::Argument),
    ("max-priority", MergeRule::ArgumentOnly),
    ("delivery-limit", MergeRule::Lower),
    ("delayed-retry-type", MergeRule::Argument),
    ("delayed-retry-min", MergeRule::Higher),
    ("delayed-retry-max", MergeRule::Lower),
    ("delayed-retry-multiplier", MergeRule::Argument),
    ("consumer-timeout", MergeRule::Lower),
    ("consumer-disconnected-timeout", MergeRule::Lower),
    (DeliveryRate::POLICY_KEY, MergeRule::Slower),
    (DeliveryRate::BURST_POLICY_KEY, MergeRule::Lower),
    ("single-active-consumer", MergeRule::ArgumentOnly),
    (GroupBy::POLICY_KEY, MergeRule::Argument),
    ("max-age", MergeRule::Argument),
    ("stream-max-segment-size-bytes", MergeRule::Argument),
    // RabbitMQ's deduplication plugin keeps the prefix in its policy keys.
    ("x-message-deduplication", MergeRule::Argument),
    ("x-cache-size", MergeRule::Lower),
    ("x-cache-ttl", MergeRule::Argument),
    (KEY_HEADER.native, MergeRule::ArgumentOnly),
];

fn is_argument_for(argument: &[u8], key: &str) -> bool {
    argument.strip_prefix(b"x-") == Some(key.trim_start_matches("x-").as_bytes())
}

/// Returns the queue arguments that control queue settings.
pub fn setting_arguments() -> impl Iterator<Item = String> {
    KEYS.iter()
        .map(|(key, _)| format!("x-{}", key.trim_start_matches("x-")))
}

/// Returns whether `name` is a policy key that controls a queue setting.
pub fn is_setting_policy_key(name: &str) -> bool {
    KEYS.iter()
        .any(|(key, merge)| *key == name && *merge != MergeRule::ArgumentOnly)
}

/// The origin of a queue setting's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SettingSource {
    /// An argument of the queue.
    Argument,
    /// The queue's policy.
    Policy,
    /// The queue's operator policy.
    OperatorPolicy,
}

/// The inputs to a queue's settings: its arguments and its merged policy definition.
struct SettingInputs<'a> {
    arguments: FieldTable<'a>,
    policies: FieldTable<'a>,
    quorum: bool,
    stream: bool,
}

impl Table {
    /// Returns a queue's effective settings.
    pub fn queue_settings(&self, queue: &QueueView<'_>) -> QueueSettings {
        if let Some(settings) = self.history_settings(queue.id) {
            return settings;
        }
        let policies = self.policy_for_settings(queue);
        let mut settings = settings_of(
            queue.kind,
            &without_former_expiry(queue.name, queue.arguments, self.level()),
            &policies.definition,
        );
        let is_exclusive = queue.exclusive.is_some();
        add_implicit_settings(&mut settings, (queue.name, is_exclusive), self.level());
        let configured = (queue.arguments, &policies.definition[..]);
        remove_default_delivery_limit(
            &mut settings,
            (queue.name, queue.kind),
            configured,
            self.level(),
        );
        if let Some(linger_ms) = self.abandoned_group_expiry_ms(queue) {
            settings.expires_ms = Some(settings.expires_ms.unwrap_or(linger_ms).min(linger_ms));
        }
        delivery_rate::remove_below_level(&mut settings, self.level());
        settings.expires_ms.take_if(|_| self.is_migrating(queue));
        if is_restored_copy(queue.arguments) {
            (settings.is_inert, settings.delivery_limit) = (true, None);
        }
        settings
    }

    /// Returns the header in which a queue looks for keys if it deduplicates. Unlike
    /// [`Self::queue_settings`], this evaluates no policies.
    pub fn deduplication_header(&self, queue: QueueId) -> &str {
        let named = || {
            let arguments = &self.queues[self.find_queue_id(queue)?].arguments;
            key_header(FieldTable::parse(arguments).ok()?)
        };
        named().unwrap_or(Deduplication::HEADER)
    }

    /// Returns whether a queue delivers to one consumer at a time. This evaluates no policies either.
    pub fn has_single_active_consumer(&self, queue: QueueId) -> bool {
        self.queue_by_id(queue).is_some_and(|queue| {
            let may_be_resumed = queue.exclusive.is_none() && queue.kind != STREAM;
            argument(queue.arguments, "x-single-active-consumer") == Some(Value::Bool(true))
                || (may_be_resumed && is_session_queue(queue.name))
        })
    }

    /// Returns the policy key, value and origin of each setting that is configured for a queue.
    pub fn setting_sources(
        &self,
        queue: &QueueView<'_>,
    ) -> Vec<(&'static str, OwnedValue, SettingSource)> {
        let policies = self.policy_for_settings(queue);
        let arguments = without_former_expiry(queue.name, queue.arguments, self.level());
        let inputs = SettingInputs::new(queue.kind, &arguments, &policies.definition);
        let operator_definition = policies
            .operator_policy
            .and_then(|name| self.policy(queue.vhost, true, name));
        let operator_definition =
            operator_definition.and_then(|policy| FieldTable::parse(&policy.definition).ok());
        let sourced = |key| {
            let (value, mut source) = inputs.resolve(key)?;
            if source == SettingSource::Policy
                && operator_definition.and_then(|all| all.get(key)) == Some(value)
            {
                source = SettingSource::OperatorPolicy;
            }
            Some((key, value.to_owned_value(), source))
        };
        let keys = KEYS.iter().map(|(key, _)| *key);
        let active = keys.filter(|key| delivery_rate::is_key_active(key, self.level()));
        active.filter_map(sourced).collect()
    }
}

/// Returns whether the declared queue must be placed in a shard, the only location with disk storage.
///
/// Policies are ignored. A policy could not move existing queues, and one that matched all queues would
/// make every temporary queue wait for disk syncs.
pub fn needs_disk(declare: &DeclareQueue) -> bool {
    declare.durable
        || argument(&declare.arguments, "x-queue-mode")
            .is_some_and(|mode| as_text(&mode) == Some(b"lazy"))
}

/// Returns the priorities of a queue with these arguments. No policy can change them.
pub fn priority_scale(arguments: &[u8]) -> PriorityScale {
    settings_of(type_name(arguments), arguments, &[]).priority_scale()
}

/// Computes the settings of a queue of this type from its arguments and its merged policy definition.
pub(super) fn settings_of(kind: &str, arguments: &[u8], policies: &[u8]) -> QueueSettings {
    if arguments.is_empty() && policies.is_empty() {
        return QueueSettings::default();
    }
    SettingInputs::new(kind, arguments, policies).to_settings()
}

/// Returns the policy key and the value of each configured setting, and whether it is an argument.
pub(super) fn configured_settings<'a>(
    kind: &str,
    arguments: &'a [u8],
    policies: &'a [u8],
) -> impl Iterator<Item = (&'static str, Value<'a>, bool)> + use<'a> {
    let inputs = SettingInputs::new(kind, arguments, policies);
    KEYS.iter().filter_map(move |(key, _)| {
        let (value, source) = inputs.resolve(key)?;
        Some((*key, value, source == SettingSource::Argument))
    })
}

impl<'a> SettingInputs<'a> {
    fn new(kind: &str, arguments: &'a [u8], policies: &'a [u8]) -> Self {
        Self {
            arguments: FieldTable::parse(arguments).unwrap_or_default(),
            policies: FieldTable::parse(policies).unwrap_or_default(),
            quorum: kind == QUORUM,
            stream: kind == STREAM,
        }
    }

    fn to_settings(&self) -> QueueSettings {
        if self.stream {
            return QueueSettings {
                stream: Some(stream_arguments::settings(|key| self.value(key))),
                ..QueueSettings::default()
            };
        }
        let limit = self
            .value("delivery-limit")
            .and_then(|limit| limit.as_integer());
        let limit = self.quorum.then(|| limit.unwrap_or(DEFAULT_DELIVERY_LIMIT));
        QueueSettings {
            quorum: self.quorum,
            message_ttl_ms: self.number("message-ttl"),
            exact_expiry: self.text("expiry") == Some(b"exact"),
            expires_ms: self.number("expires"),
            length_max: self.number("max-length"),
            bytes_max: self.number("max-length-bytes"),
            overflow: match self.text("overflow") {
                Some(b"reject-publish") => Overflow::RejectPublish,
                Some(b"reject-publish-dlx") => Overflow::RejectPublishDlx,
                Some(_) | None => Overflow::DropHead,
            },
            memory_length_max: match self.text("queue-mode") {
                Some(b"lazy") => Some(0),
                Some(_) | None => self.number("max-in-memory-length"),
            },
            memory_bytes_max: self.number("max-in-memory-bytes"),
            dead_letters: self.dead_letters(),
            priority_max: self
                .number("max-priority")
                .map(|max| max.clamp(1, 255) as u8),
            delivery_limit: limit.and_then(|limit| u32::try_from(limit).ok()),
            retry: self.retry(),
            consumer_timeout_ms: self.number("consumer-timeout"),
            disconnected_timeout_ms: self.number("consumer-disconnected-timeout"),
            delivery_rate: self.delivery_rate(),
            default_prefetch: None,
            keeps_last_values: false,
            store: None,
            is_inert: false,
            exempt_bytes: 0,
            single_active_consumer: self.value("single-active-consumer") == Some(Value::Bool(true)),
            group_by: self.text(GroupBy::POLICY_KEY).and_then(GroupBy::parse),
            stream: None,
            deduplication_header: key_header(self.arguments).map(Box::from),
            deduplication: self.deduplication(),
        }
    }

    fn delivery_rate(&self) -> Option<DeliveryRate> {
        let rate = DeliveryRate::from_value(&self.value(DeliveryRate::POLICY_KEY)?)?;
        let burst = self.value(DeliveryRate::BURST_POLICY_KEY);
        let burst = burst.as_ref().and_then(DeliveryRate::burst_from_value);
        Some(rate.with_burst(burst.unwrap_or(1)))
    }

    fn deduplication(&self) -> Option<Deduplication> {
        let positive = |key| self.number(key).filter(|number| *number > 0);
        (self.value("x-message-deduplication")? == Value::Bool(true)).then(|| Deduplication {
            ttl_ms: positive("x-cache-ttl"),
            keys_max: positive("x-cache-size").map_or(Deduplication::DEFAULT_KEYS, |size| {
                size.min(Deduplication::KEYS_MAX.into()) as u32
            }),
        })
    }

    fn dead_letters(&self) -> Option<DeadLetterTarget> {
        Some(DeadLetterTarget {
            exchange: self.text("dead-letter-exchange")?.to_vec(),
            routing_key: self.text("dead-letter-routing-key").map(<[u8]>::to_vec),
            strategy: match self.text("dead-letter-strategy") {
                Some(b"at-most-once") => Some(DeadLetterStrategy::AtMostOnce),
                Some(b"at-least-once") => Some(DeadLetterStrategy::AtLeastOnce),
                Some(_) | None => None,
            },
        })
    }

    fn retry(&self) -> Option<DelayedRetry> {
        let (after_failure, after_return) = match self.text("delayed-retry-type")? {
            b"all" => (true, true),
            b"failed" => (true, false),
            b"returned" => (false, true),
            _ => return None,
        };
        let max_ms = self.number("delayed-retry-max");
        let default_min_ms = max_ms.map_or(DEFAULT_RETRY_MIN_MS, |max_ms| {
            max_ms.min(DEFAULT_RETRY_MIN_MS)
        });
        let min_ms = self.number("delayed-retry-min").unwrap_or(default_min_ms);
        let multiplier = self.value("delayed-retry-multiplier");
        let multiplier_thousandths = multiplier.and_then(|value| multiplier_thousandths(&value));
        // In RabbitMQ the delay does not grow unless a maximum is set. An explicit multiplier
        // implies growth, so it lifts that cap.
        let unlimited = multiplier_thousandths.map_or(min_ms, |_| u64::MAX);
        Some(DelayedRetry {
            after_failure,
            after_return,
            min_ms,
            max_ms: max_ms.unwrap_or(unlimited),
            multiplier_thousandths,
        })
    }

    fn number(&self, key: &str) -> Option<u64> {
        as_u64(&self.value(key)?)
    }

    fn text(&self, key: &str) -> Option<&'a [u8]> {
        as_text(&self.value(key)?)
    }

    fn value(&self, key: &str) -> Option<Value<'a>> {
        self.resolve(key).map(|(value, _)| value)
    }

    fn resolve(&self, key: &str) -> Option<(Value<'a>, SettingSource)> {
        let (_, merge) = *KEYS.iter().find(|(name, _)| *name == key)?;
        let mut arguments = self.arguments.iter();
        let argument = arguments.find(|(name, _)| is_argument_for(name.as_bytes(), key));
        let argument = argument.filter(|(_, value)| self.takes_effect(key, value));
        let argument = argument.map(|(_, value)| (value, SettingSource::Argument));
        let policy = self
            .policies
            .get(key)
            .filter(|_| merge != MergeRule::ArgumentOnly);
        let policy = policy.map(|value| (value, SettingSource::Policy));
        let [argument_value, policy_value] =
            [argument, policy].map(|candidate| as_u64(&candidate?.0));
        let policy_wins = match merge {
            MergeRule::Lower => {
                policy_value.unwrap_or(u64::MAX) < argument_value.unwrap_or(u64::MAX)
            }
            MergeRule::Slower => {
                let [argument, policy] =
                    [argument, policy].map(|candidate| DeliveryRate::from_value(&candidate?.0));
                (policy.zip(argument)).is_some_and(|(policy, other)| policy.is_slower_than(other))
            }
            MergeRule::Higher => policy_value > argument_value,
            MergeRule::PolicyIfQuorum => self.quorum,
            MergeRule::Argument | MergeRule::ArgumentOnly => false,
        };
        // A stream's policy always takes precedence over its arguments, as in RabbitMQ.
        if policy_wins || self.stream {
            policy.or(argument)
        } else {
            argument.or(policy)
        }
    }

    /// Whether a new queue could have this argument, which an earlier release stored without a check.
    fn takes_effect(&self, key: &str, value: &Value<'_>) -> bool {
        match key {
            GroupBy::POLICY_KEY => group_by_argument(self.arguments).is_ok(),
            DeliveryRate::POLICY_KEY => !self.stream && DeliveryRate::from_value(value).is_some(),
            DeliveryRate::BURST_POLICY_KEY => {
                !self.stream && DeliveryRate::burst_from_value(value).is_some()
            }
            _ => true,
        }
    }
}

fn key_header(arguments: FieldTable<'_>) -> Option<&str> {
    as_name(&arguments.get(KEY_HEADER.native)?)
}

fn as_u64(value: &Value<'_>) -> Option<u64> {
    u64::try_from(value.as_integer()?).ok()
}

/// Converts a value of any numeric type to thousandths. Returns `None` unless it is between 1
/// and 1000.
pub(crate) fn multiplier_thousandths(value: &Value<'_>) -> Option<u32> {
    let number = warren_model::units::number(value)?;
    (1.0..=1000.0)
        .contains(&number)
        .then(|| (number * 1000.0).round() as u32)
}
