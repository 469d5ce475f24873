//! The definitions of federation upstreams and their sets.

use super::amqp10::Protocol;
use super::error::Problem;
use super::fields::Fields;
use super::uri::Uris;
use super::{DefinitionError, TransferOptions};
use serde_json::{Map, Value};
use std::time::Duration;
use warren_amqp091::OwnedTable;

/// The policy keys that federate an object: with one upstream, with a set, or with the upstreams
/// whose names match a pattern. A policy may have only one of them.
pub const POLICY_KEYS: [&str; 3] = [
    "federation-upstream",
    "federation-upstream-set",
    "federation-upstream-pattern",
];
const KEEP_ROUTE_KEY: &str = "keep-route";
/// The keys that a set cannot override, because they depend on who has started the upstream.
const FIXED_KEYS: [&str; 3] = ["uri", "protocol", KEEP_ROUTE_KEY];
/// The key with which a member of a set names its upstream.
pub(crate) const MEMBER_KEY: &str = "upstream";

/// The delay for `reconnect-delay` 0, which stops a shovel but means "promptly" for an upstream.
const PROMPT_RECONNECT: Duration = Duration::from_secs(1);

/// A federation upstream.
#[derive(Clone, PartialEq, Debug)]
pub struct Upstream {
    /// The upstream broker.
    pub uris: Uris,
    /// Whether messages keep their `user_id`.
    pub trusts_user_id: bool,
    pub(crate) transfer: TransferOptions,
    pub(crate) max_hops: i16,
    /// The arguments of the queue in which an exchange link collects messages upstream.
    pub(crate) queue_arguments: Vec<u8>,
    /// Whether that queue stays when the link is removed.
    pub(crate) keeps_queue: bool,
    /// Whether messages enter a federated queue unchanged, with their own exchange and routing key.
    pub(crate) keeps_route: bool,
    consumer_tag: Option<String>,
}

impl Upstream {
    pub(crate) fn parse(value: &Value) -> Result<Self, DefinitionError> {
        let mut fields = Fields::new(value)?;
        // The plan reads these two, because they are part of a link's identity.
        fields.name("exchange")?;
        fields.name("queue")?;
        // Bindings are always pipelined on their own channel, and queues are not mirrored.
        fields.flag("bind-nowait")?;
        fields.one_of("channel-use-mode", &["multiple", "single"])?;
        fields.take("ha-policy");
        let mut transfer = TransferOptions::parse(&mut fields, "prefetch-count")?;
        transfer.reconnect_delay.get_or_insert(PROMPT_RECONNECT);
        let protocol = match fields.one_of("protocol", &["amqp091", "amqp10"])? {
            Some("amqp10") => Protocol::Amqp10(None),
            Some(_) | None => Protocol::Amqp091,
        };
        let upstream = Self {
            uris: fields.uris("uri", &protocol)?,
            trusts_user_id: fields.flag("trust-user-id")?,
            transfer,
            max_hops: fields.integer("max-hops", 0..=i16::MAX)?.unwrap_or(1),
            queue_arguments: parse_queue_arguments(&mut fields)?,
            keeps_queue: fields.one_of("resource-cleanup-mode", &["default", "never"])?
                == Some("never"),
            keeps_route: fields.flag(KEEP_ROUTE_KEY)?,
            consumer_tag: fields.name("consumer-tag")?.filter(|tag| !tag.is_empty()),
        };
        fields.finish()?;
        Ok(upstream)
    }

    /// Returns the consumer tag of the links to this upstream, whose name is `name`.
    pub fn consumer_tag(&self, name: &str) -> String {
        self.consumer_tag
            .clone()
            .unwrap_or_else(|| format!("federation-link-{name}"))
    }
}

fn parse_queue_arguments(fields: &mut Fields<'_>) -> Result<Vec<u8>, DefinitionError> {
    let mut arguments = OwnedTable::new();
    arguments.put("x-internal-purpose", "federation");
    let kind = fields.one_of("queue-type", &["classic", "quorum"])?;
    arguments.put("x-queue-type", kind.unwrap_or("classic"));
    // Brokers refuse `x-expires` 0, which tools send for "not set".
    for (key, min) in [("expires", 1), ("message-ttl", 0)] {
        if let Some(ms) = fields.integer(key, 0..=i64::MAX)?.filter(|ms| *ms >= min) {
            arguments.put(&format!("x-{key}"), ms);
        }
    }
    Ok(arguments.to_bytes())
}

/// Returns an upstream's value with the keys that a member of a set overrides.
pub(crate) fn with_overrides(upstream: &Value, member: &Map<String, Value>) -> Value {
    let mut merged = upstream.clone();
    if let Value::Object(fields) = &mut merged {
        let overrides = member
            .iter()
            .filter(|(key, _)| *key != MEMBER_KEY && !FIXED_KEYS.contains(&key.as_str()));
        fields.extend(overrides.map(|(key, value)| (key.clone(), value.clone())));
    }
    merged
}

pub(super) fn check_set(value: &Value) -> Result<(), DefinitionError> {
    let invalid = || DefinitionError::of_value(Problem::NotAListOfObjects);
    let any_upstream = serde_json::json!({"uri": "amqp://"});
    for member in value.as_array().ok_or_else(invalid)? {
        let object = member.as_object().ok_or_else(invalid)?;
        if Fields::new(member)?.name(MEMBER_KEY)?.is_none() {
            return Err(DefinitionError::of_key(MEMBER_KEY, Problem::Missing));
        }
        if let Some(key) = FIXED_KEYS.into_iter().find(|key| object.contains_key(*key)) {
            return Err(DefinitionError::of_key(key, Problem::FixedInSet));
        }
        Upstream::parse(&with_overrides(&any_upstream, object))?;
    }
    Ok(())
}
