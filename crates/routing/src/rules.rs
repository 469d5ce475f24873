//! A queue's [`Rules`], merged from its arguments, its policy and its operator policy.
//!
//! [`KEYS`] lists every rule under its name in policies; the argument is that name behind `x-`.
//! Where both say something, the key's [`Merge`] decides, as in RabbitMQ. A value of the wrong type
//! counts as absent: releases that gave it no effect may have stored it.

use crate::arguments::as_text;
use crate::queue_arguments::QUORUM;
use crate::table::Table;
use crate::view::QueueView;
use warren_model::command::DeclareQueue;
use warren_model::rules::{DeadLetters, Overflow, Retry, Strategy};
use warren_model::{Level, Rules};
use warren_protocol::{OwnedValue, Table as FieldTable, Value};

/// Failed deliveries that a message of a quorum queue survives, unless the queue says otherwise.
const DELIVERY_LIMIT: i128 = 20;
/// The first pause of a queue that asks for delayed retry, and names no minimum.
const RETRY_MIN_MS: u64 = 1000;

/// Which one applies of an argument and a policy's key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Merge {
    /// A negative number is no limit, and yields.
    Lower,
    Higher,
    Argument,
    PolicyIfQuorum,
    /// No policy has the key: it cannot change under the queue's messages and consumers.
    ArgumentOnly,
}

const KEYS: [(&str, Merge); 21] = [
    ("message-ttl", Merge::Lower),
    ("expiry", Merge::Argument),
    ("expires", Merge::Lower),
    ("max-length", Merge::Lower),
    ("max-length-bytes", Merge::Lower),
    ("overflow", Merge::PolicyIfQuorum),
    ("queue-mode", Merge::Argument),
    ("max-in-memory-length", Merge::Lower),
    ("max-in-memory-bytes", Merge::Lower),
    ("dead-letter-exchange", Merge::Argument),
    ("dead-letter-routing-key", Merge::Argument),
    ("dead-letter-strategy", Merge::Argument),
    ("max-priority", Merge::ArgumentOnly),
    ("delivery-limit", Merge::Lower),
    ("delayed-retry-type", Merge::Argument),
    ("delayed-retry-min", Merge::Higher),
    ("delayed-retry-max", Merge::Lower),
    ("delayed-retry-multiplier", Merge::Argument),
    ("consumer-timeout", Merge::Lower),
    ("consumer-disconnected-timeout", Merge::Lower),
    ("single-active-consumer", Merge::ArgumentOnly),
];

/// Whether a queue's argument of this name sets a rule.
pub fn is_rule_argument(name: &str) -> bool {
    KEYS.iter()
        .any(|(key, _)| name.strip_prefix("x-") == Some(key))
}

/// Whether a policy's key of this name sets a rule.
pub fn is_rule_key(name: &str) -> bool {
    KEYS.iter()
        .any(|(key, merge)| *key == name && *merge != Merge::ArgumentOnly)
}

/// Where a rule comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RuleSource {
    /// An argument of the queue.
    Argument,
    /// Its policy.
    Policy,
    /// Its operator policy.
    OperatorPolicy,
}

/// A queue's arguments beside what its policies say.
struct Given<'a> {
    arguments: FieldTable<'a>,
    policies: FieldTable<'a>,
    quorum: bool,
}

impl Table {
    /// A queue's rules. It has none before all nodes of the cluster can obey them.
    pub fn rules(&self, queue: &QueueView<'_>) -> Rules {
        let policies = self.policy_of_queue(queue.vhost, queue.name, queue.kind);
        let is_plain = queue.arguments.is_empty() && policies.definition.is_empty();
        if is_plain || self.level() < Level::QUEUE_RULES {
            return Rules::default();
        }
        Given::new(queue, &policies.definition).rules()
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
        declare.durable || self.level() >= Level::QUEUE_RULES && is_lazy()
    }

    /// The values that make a queue's rules, by their names in policies, and where each comes from.
    pub fn rule_sources(
        &self,
        queue: &QueueView<'_>,
    ) -> Vec<(&'static str, OwnedValue, RuleSource)> {
        let policies = self.policy_of_queue(queue.vhost, queue.name, queue.kind);
        let given = Given::new(queue, &policies.definition);
        let operators = policies
            .operator_policy
            .and_then(|name| self.policy(queue.vhost, true, name));
        let operators = operators.and_then(|policy| FieldTable::parse(&policy.definition).ok());
        let sourced = |key| {
            let (value, mut source) = given.chosen(key)?;
            if source == RuleSource::Policy && operators.and_then(|all| all.get(key)) == Some(value)
            {
                source = RuleSource::OperatorPolicy;
            }
            Some((key, value.to_owned_value(), source))
        };
        KEYS.iter().filter_map(|(key, _)| sourced(key)).collect()
    }
}

impl<'a> Given<'a> {
    fn new(queue: &QueueView<'a>, policies: &'a [u8]) -> Self {
        Self {
            arguments: FieldTable::parse(queue.arguments).unwrap_or_default(),
            policies: FieldTable::parse(policies).unwrap_or_default(),
            quorum: queue.kind == QUORUM,
        }
    }

    fn rules(&self) -> Rules {
        let limit = self
            .value("delivery-limit")
            .and_then(|limit| limit.as_integer());
        let limit = Some(limit.unwrap_or(DELIVERY_LIMIT)).filter(|_| self.quorum);
        Rules {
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

    fn dead_letters(&self) -> Option<DeadLetters> {
        Some(DeadLetters {
            exchange: self.text("dead-letter-exchange")?.to_vec(),
            routing_key: self.text("dead-letter-routing-key").map(<[u8]>::to_vec),
            strategy: match self.text("dead-letter-strategy") {
                Some(b"at-most-once") => Some(Strategy::AtMostOnce),
                Some(b"at-least-once") => Some(Strategy::AtLeastOnce),
                Some(_) | None => None,
            },
        })
    }

    fn retry(&self) -> Option<Retry> {
        let (after_failure, after_return) = match self.text("delayed-retry-type")? {
            b"all" => (true, true),
            b"failed" => (true, false),
            b"returned" => (false, true),
            _ => return None,
        };
        let max_ms = self.number("delayed-retry-max");
        let usual_ms = max_ms.map_or(RETRY_MIN_MS, |max_ms| max_ms.min(RETRY_MIN_MS));
        let min_ms = self.number("delayed-retry-min").unwrap_or(usual_ms);
        let multiplier = self.value("delayed-retry-multiplier");
        let multiplier_thousandths = multiplier.and_then(|value| multiplier_thousandths(&value));
        // Without a maximum RabbitMQ's pauses do not grow, which no multiplier can mean.
        let unlimited = multiplier_thousandths.map_or(min_ms, |_| u64::MAX);
        Some(Retry {
            after_failure,
            after_return,
            min_ms,
            max_ms: max_ms.unwrap_or(unlimited),
            multiplier_thousandths,
        })
    }

    fn number(&self, key: &str) -> Option<u64> {
        natural(&self.value(key)?)
    }

    fn text(&self, key: &str) -> Option<&'a [u8]> {
        as_text(&self.value(key)?)
    }

    fn value(&self, key: &str) -> Option<Value<'a>> {
        self.chosen(key).map(|(value, _)| value)
    }

    fn chosen(&self, key: &str) -> Option<(Value<'a>, RuleSource)> {
        let (_, merge) = *KEYS.iter().find(|(known, _)| *known == key)?;
        let mut arguments = self.arguments.iter();
        let argument =
            arguments.find(|(name, _)| name.as_bytes().strip_prefix(b"x-") == Some(key.as_bytes()));
        let argument = argument.map(|(_, value)| (value, RuleSource::Argument));
        let policy = self
            .policies
            .get(key)
            .filter(|_| merge != Merge::ArgumentOnly);
        let policy = policy.map(|value| (value, RuleSource::Policy));
        let [of_argument, of_policy] = [argument, policy].map(|given| natural(&given?.0));
        let policy_wins = match merge {
            Merge::Lower => of_policy.unwrap_or(u64::MAX) < of_argument.unwrap_or(u64::MAX),
            Merge::Higher => of_policy > of_argument,
            Merge::PolicyIfQuorum => self.quorum,
            Merge::Argument | Merge::ArgumentOnly => false,
        };
        if policy_wins {
            policy.or(argument)
        } else {
            argument.or(policy)
        }
    }
}

fn natural(value: &Value<'_>) -> Option<u64> {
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
