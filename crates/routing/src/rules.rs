//! A queue's [`Rules`], merged from its arguments, its policy and its operator policy.
//!
//! [`KEYS`] lists every rule under its name in policies; the argument is that name behind `x-`.
//! Where both say something, the key's [`MergeRule`] decides, as in RabbitMQ. A value of the wrong type
//! counts as absent: releases that gave it no effect may have stored it.

use crate::arguments::as_text;
use crate::queue_arguments::QUORUM;
use crate::table::Table;
use crate::view::QueueView;
use warren_model::command::DeclareQueue;
use warren_model::rules::{DeadLetterStrategy, DeadLetterTarget, DelayedRetry, Overflow};
use warren_model::{FeatureLevel, QueueSettings};
use warren_protocol::{OwnedValue, Table as FieldTable, Value};

/// Failed deliveries that a message of a quorum queue survives, unless the queue says otherwise.
const DEFAULT_DELIVERY_LIMIT: i128 = 20;
/// The first pause of a queue that asks for delayed retry, and names no minimum.
const DEFAULT_RETRY_MIN_MS: u64 = 1000;

/// Which one applies of an argument and a policy's key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MergeRule {
    /// A negative number is no limit, and yields.
    Lower,
    Higher,
    Argument,
    PolicyIfQuorum,
    /// No policy has the key: it cannot change under the queue's messages and consumers.
    ArgumentOnly,
}

const KEYS: [(&str, MergeRule); 21] = [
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
    ("single-active-consumer", MergeRule::ArgumentOnly),
];

/// Whether a queue's argument of this name sets a rule.
pub fn is_setting_argument(name: &str) -> bool {
    KEYS.iter()
        .any(|(key, _)| name.strip_prefix("x-") == Some(key))
}

/// Whether a policy's key of this name sets a rule.
pub fn is_setting_policy_key(name: &str) -> bool {
    KEYS.iter()
        .any(|(key, merge)| *key == name && *merge != MergeRule::ArgumentOnly)
}

/// Where a rule comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SettingSource {
    /// An argument of the queue.
    Argument,
    /// Its policy.
    Policy,
    /// Its operator policy.
    OperatorPolicy,
}

/// A queue's arguments beside what its policies say.
struct SettingInputs<'a> {
    arguments: FieldTable<'a>,
    policies: FieldTable<'a>,
    quorum: bool,
}

impl Table {
    /// A queue's rules. It has none before all nodes of the cluster can obey them.
    pub fn queue_settings(&self, queue: &QueueView<'_>) -> QueueSettings {
        let policies = self.policy_of_queue(queue.vhost, queue.name, queue.kind);
        let is_plain = queue.arguments.is_empty() && policies.definition.is_empty();
        if is_plain || self.level() < FeatureLevel::QUEUE_SETTINGS {
            return QueueSettings::default();
        }
        SettingInputs::new(queue, &policies.definition).to_settings()
    }

    /// Whether a queue that is declared so must live in a shard: only those have a disk.
    ///
    /// A policy does not count. It could not move the queues that are there, and one for all queues
    /// would make each temporary one wait for syncs.
    pub fn needs_disk(&self, declare: &DeclareQueue) -> bool {
        let is_lazy = || {
            let arguments = FieldTable::parse(&declare.arguments).unwrap_or_default();
            (arguments.get("x-queue-mode")).is_some_and(|mode| as_text(&mode) == Some(b"lazy"))
        };
        declare.durable || self.level() >= FeatureLevel::QUEUE_SETTINGS && is_lazy()
    }

    /// The values that make a queue's rules, by their names in policies, and where each comes from.
    pub fn setting_sources(
        &self,
        queue: &QueueView<'_>,
    ) -> Vec<(&'static str, OwnedValue, SettingSource)> {
        let policies = self.policy_of_queue(queue.vhost, queue.name, queue.kind);
        let inputs = SettingInputs::new(queue, &policies.definition);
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
        KEYS.iter().filter_map(|(key, _)| sourced(key)).collect()
    }
}

impl<'a> SettingInputs<'a> {
    fn new(queue: &QueueView<'a>, policies: &'a [u8]) -> Self {
        Self {
            arguments: FieldTable::parse(queue.arguments).unwrap_or_default(),
            policies: FieldTable::parse(policies).unwrap_or_default(),
            quorum: queue.kind == QUORUM,
        }
    }

    fn to_settings(&self) -> QueueSettings {
        let limit = self
            .value("delivery-limit")
            .and_then(|limit| limit.as_integer());
        let limit = Some(limit.unwrap_or(DEFAULT_DELIVERY_LIMIT)).filter(|_| self.quorum);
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
            single_active_consumer: self.value("single-active-consumer") == Some(Value::Bool(true)),
        }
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
        // Without a maximum RabbitMQ's pauses do not grow, which no multiplier can mean.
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
        let argument =
            arguments.find(|(name, _)| name.as_bytes().strip_prefix(b"x-") == Some(key.as_bytes()));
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
            MergeRule::Higher => policy_value > argument_value,
            MergeRule::PolicyIfQuorum => self.quorum,
            MergeRule::Argument | MergeRule::ArgumentOnly => false,
        };
        if policy_wins {
            policy.or(argument)
        } else {
            argument.or(policy)
        }
    }
}

fn as_u64(value: &Value<'_>) -> Option<u64> {
    u64::try_from(value.as_integer()?).ok()
}

/// A number of any type from 1 to 1000, in thousandths.
pub(crate) fn multiplier_thousandths(value: &Value<'_>) -> Option<u32> {
    let number = if let Value::F64(float) = *value {
        float
    } else if let Value::F32(float) = *value {
        f64::from(float)
    } else if let Value::Decimal { scale, value } = *value {
        f64::from(value) / 10f64.powi(scale.into())
    } else {
        value.as_integer()? as f64
    };
    (1.0..=1000.0)
        .contains(&number)
        .then(|| (number * 1000.0).round() as u32)
}
