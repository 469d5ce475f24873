//! The definition of a shovel.

use super::error::Problem;
use super::fields::Fields;
use super::overrides::PropertyOverrides;
use super::uri::Uris;
use super::{AckMode, DefinitionError, TransferOptions};
use serde_json::Value;
use std::time::Duration;

/// Older spellings of keys, each with the current one.
const ALIASES: [(&str, &str); 5] = [
    ("prefetch-count", "src-prefetch-count"),
    ("delete-after", "src-delete-after"),
    ("add-forward-headers", "dest-add-forward-headers"),
    ("add-timestamp-header", "dest-add-timestamp-header"),
    ("publish-properties", "dest-publish-properties"),
];
const KEEP_ROUTE_KEY: &str = "dest-keep-route";
/// Shorter lifetimes are raised to this, as in RabbitMQ.
const LIFETIME_MIN_S: u32 = 60;

/// A shovel.
#[derive(Clone, PartialEq, Debug)]
pub struct Shovel {
    /// The broker to consume from.
    pub source_uris: Uris,
    /// What to consume.
    pub source: Source,
    /// The broker to publish to.
    pub destination_uris: Uris,
    /// Where to publish.
    pub destination: Destination,
    pub(crate) transfer: TransferOptions,
    pub(crate) consumer_tag: String,
    pub(crate) consumer_arguments: Vec<u8>,
    pub(crate) limit: Limit,
    /// How long the shovel runs before it deletes itself.
    pub(crate) lifetime: Option<Duration>,
    pub(crate) overrides: Option<PropertyOverrides>,
    pub(crate) adds_forward_header: bool,
    pub(crate) adds_timestamp_header: bool,
    /// Whether messages enter the destination queue with their own exchange and routing key.
    pub(crate) keeps_route: bool,
}

/// What a shovel consumes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// A queue.
    Queue {
        /// Name.
        name: String,
        /// The arguments with which a missing queue is declared, or `None` if it is not declared.
        declare: Option<Vec<u8>>,
    },
    /// An exchange, through an exclusive queue.
    Exchange {
        /// Name.
        name: String,
        /// Binding key.
        key: String,
    },
}

/// Where a shovel publishes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Destination {
    /// A queue, through the default exchange.
    Queue {
        /// Name.
        name: String,
        /// The arguments with which a missing queue is declared, or `None` if it is not declared.
        declare: Option<Vec<u8>>,
    },
    /// An exchange.
    Exchange {
        /// The name, or `None` to keep each message's exchange.
        name: Option<String>,
        /// The routing key, or `None` to keep each message's key.
        key: Option<String>,
    },
}

/// How many messages a shovel moves before it deletes itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Limit {
    Unlimited,
    /// As many as are ready when it first starts.
    QueueLength,
    Count(u64),
}

impl Shovel {
    pub(crate) fn parse(value: &Value) -> Result<Self, DefinitionError> {
        let mut fields = Fields::new(value)?;
        for (old, new) in ALIASES {
            fields.alias(old, new);
        }
        for key in ["src-protocol", "dest-protocol"] {
            fields.one_of(key, &["amqp091", "local"]).map_err(|error| {
                match value[key].as_str() {
                    Some("amqp10") => DefinitionError::of_key(key, Problem::Amqp10),
                    Some(_) | None => error,
                }
            })?;
        }
        let overrides = fields
            .take("dest-publish-properties")
            .map(PropertyOverrides::parse);
        let overrides = overrides.transpose();
        let lifetime_s = fields.integer("src-delete-after-duration", 0..=u32::MAX)?;
        let mut shovel = Self {
            source_uris: fields.uris("src-uri")?,
            destination_uris: fields.uris("dest-uri")?,
            source: parse_source(&mut fields)?,
            destination: parse_destination(&mut fields)?,
            transfer: TransferOptions::parse(&mut fields, "src-prefetch-count")?,
            consumer_tag: fields.name("src-consumer-name")?.unwrap_or_default(),
            consumer_arguments: fields.table("src-consumer-args")?,
            limit: parse_limit(&mut fields)?,
            lifetime: lifetime_s.map(|s| Duration::from_secs(s.max(LIFETIME_MIN_S).into())),
            overrides: overrides
                .map_err(|cause| {
                    DefinitionError::of_key(
                        "dest-publish-properties",
                        Problem::Nested(cause.into()),
                    )
                })?
                .flatten(),
            adds_forward_header: fields.flag("dest-add-forward-headers")?,
            adds_timestamp_header: fields.flag("dest-add-timestamp-header")?,
            keeps_route: fields.flag(KEEP_ROUTE_KEY)?,
        };
        fields.finish()?;
        if shovel.keeps_route {
            shovel.destination_uris = shovel.uris_of_target_queue()?;
        }
        // The shovel's exclusive queue would stay until the last link has left the connection.
        if matches!(shovel.source, Source::Exchange { .. })
            && shovel.source_uris.shares_connections()
        {
            return Err(DefinitionError::of_key(
                "src-exchange",
                Problem::Conflict("shared_connection"),
            ));
        }
        // Without acknowledgements, the deliveries beyond the limit would be lost.
        match (shovel.transfer.ack_mode, shovel.limit) {
            (AckMode::NoAck, Limit::Count(_)) => {
                return Err(DefinitionError::of_key(
                    "src-delete-after",
                    Problem::CountWithoutAcks,
                ));
            }
            (AckMode::NoAck, Limit::QueueLength) => shovel.transfer.ack_mode = AckMode::OnPublish,
            (AckMode::NoAck, Limit::Unlimited) | (AckMode::OnConfirm | AckMode::OnPublish, _) => {}
        }
        Ok(shovel)
    }

    fn uris_of_target_queue(&self) -> Result<Uris, DefinitionError> {
        let uris = match &self.destination {
            Destination::Queue { name, .. } => {
                self.destination_uris.clone().with_target_queue(name)
            }
            Destination::Exchange { .. } => None,
        };
        uris.ok_or_else(|| DefinitionError::of_key(KEEP_ROUTE_KEY, Problem::NoLocalQueue))
    }

    /// Returns whether the shovel deletes itself after a number of messages.
    pub fn has_limit(&self) -> bool {
        self.limit != Limit::Unlimited
    }

    /// Returns whether the shovel replaces the `user_id` of messages.
    pub fn sets_user_id(&self) -> bool {
        self.overrides
            .as_ref()
            .is_some_and(PropertyOverrides::sets_user_id)
    }

    /// Returns the keys that name the queues, exchanges and routing keys, with their values.
    pub fn endpoints(&self) -> Vec<(&'static str, &str)> {
        let source = match &self.source {
            Source::Queue { name, .. } => vec![("src-queue", Some(name))],
            Source::Exchange { name, key } => {
                vec![
                    ("src-exchange", Some(name)),
                    ("src-exchange-key", Some(key)),
                ]
            }
        };
        let destination = match &self.destination {
            Destination::Queue { name, .. } => vec![("dest-queue", Some(name))],
            Destination::Exchange { name, key } => {
                vec![
                    ("dest-exchange", name.as_ref()),
                    ("dest-exchange-key", key.as_ref()),
                ]
            }
        };
        let all = source.into_iter().chain(destination);
        all.filter_map(|(key, value)| Some((key, value?.as_str())))
            .collect()
    }
}

fn parse_source(fields: &mut Fields<'_>) -> Result<Source, DefinitionError> {
    let arguments = fields.table("src-queue-args")?;
    let declare = (!fields.flag("src-predeclared")?).then_some(arguments);
    let key = fields.name("src-exchange-key")?.unwrap_or_default();
    match (fields.queue("src-queue")?, fields.name("src-exchange")?) {
        (Some(name), None) => Ok(Source::Queue { name, declare }),
        (None, Some(name)) => Ok(Source::Exchange { name, key }),
        (Some(_), Some(_)) => Err(DefinitionError::of_key(
            "src-queue",
            Problem::Conflict("src-exchange"),
        )),
        (None, None) => Err(DefinitionError::of_value(Problem::NoSource)),
    }
}

fn parse_destination(fields: &mut Fields<'_>) -> Result<Destination, DefinitionError> {
    let arguments = fields.table("dest-queue-args")?;
    let declare = (!fields.flag("dest-predeclared")?).then_some(arguments);
    let key = fields.name("dest-exchange-key")?;
    match (fields.queue("dest-queue")?, fields.name("dest-exchange")?) {
        (Some(name), None) => Ok(Destination::Queue { name, declare }),
        (None, name) => Ok(Destination::Exchange { name, key }),
        (Some(_), Some(_)) => Err(DefinitionError::of_key(
            "dest-queue",
            Problem::Conflict("dest-exchange"),
        )),
    }
}

fn parse_limit(fields: &mut Fields<'_>) -> Result<Limit, DefinitionError> {
    let key = "src-delete-after";
    let Some(value) = fields.take(key) else {
        return Ok(Limit::Unlimited);
    };
    match (value.as_str(), value.as_u64()) {
        (Some("never"), _) => Ok(Limit::Unlimited),
        (Some("queue-length"), _) => Ok(Limit::QueueLength),
        (_, Some(count)) => Ok(Limit::Count(count)),
        (_, None) => Err(DefinitionError::of_key(
            key,
            Problem::Expected("never, queue-length or an integer of at least 0".into()),
        )),
    }
}
