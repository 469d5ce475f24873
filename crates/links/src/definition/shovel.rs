//! The definition of a shovel.

use super::amqp10::{Protocol, Terminus};
use super::error::Problem;
use super::fields::Fields;
use super::overrides::PropertyOverrides;
use super::section_overrides::SectionOverrides;
use super::uri::{Uri, Uris};
use super::{AckMode, DefinitionError, TransferOptions};
use crate::host::LocalRouting;
use serde_json::Value;
use std::collections::BTreeSet;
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
/// Enough for an exchange and a routing key whose bytes are all percent-encoded.
const ADDRESS_BYTES_MAX: usize = 2048;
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
    pub(crate) section_overrides: Option<SectionOverrides>,
    pub(crate) adds_forward_header: bool,
    pub(crate) adds_timestamp_header: bool,
    /// Whether messages enter the destination queue with their own exchange and routing key.
    pub(crate) keeps_route: bool,
    /// Whether messages cross a network in AMQP 0-9-1 only because that is the default.
    pub(crate) drops_amqp10_fields_unasked: bool,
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
    /// An exchange, through a queue that belongs to the shovel.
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
        let source_uris = parse_uris(&mut fields, ["src-uri", "src-protocol", "src-address"])?;
        let destination_uris =
            parse_uris(&mut fields, ["dest-uri", "dest-protocol", "dest-address"])?;
        let overrides = fields
            .take("dest-publish-properties")
            .map(PropertyOverrides::parse);
        let overrides = overrides.transpose();
        let lifetime_s = fields.integer("src-delete-after-duration", 0..=u32::MAX)?;
        let mut shovel = Self {
            source: parse_source(&mut fields, source_uris.protocol())?,
            destination: parse_destination(&mut fields, destination_uris.protocol())?,
            section_overrides: match destination_uris.protocol() {
                Protocol::Amqp091 => None,
                Protocol::Amqp10(_) => SectionOverrides::parse(&mut fields)?,
            },
            drops_amqp10_fields_unasked: !destination_uris.are_local()
                && *destination_uris.protocol() == Protocol::Amqp091
                && value["dest-protocol"] != "amqp091",
            source_uris,
            destination_uris,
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
        let routing = shovel.local_routing()?;
        shovel.destination_uris = shovel.destination_uris.with_routing(&routing);
        // AMQP 1.0 has no standard request for the length of a queue.
        if shovel.limit == Limit::QueueLength && *shovel.source_uris.protocol() != Protocol::Amqp091
        {
            let problem = Problem::Expected("never or a number if src-protocol is amqp10".into());
            return Err(DefinitionError::of_key("src-delete-after", problem));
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
            // A stalled shovel must be able to return deliveries to its temporary queue.
            (AckMode::NoAck, _) if matches!(shovel.source, Source::Exchange { .. }) => {
                shovel.transfer.ack_mode = AckMode::OnPublish;
            }
            (AckMode::NoAck, Limit::Unlimited) | (AckMode::OnConfirm | AckMode::OnPublish, _) => {}
        }
        Ok(shovel)
    }

    fn local_routing(&self) -> Result<LocalRouting, DefinitionError> {
        match (&self.destination, self.keeps_route) {
            (Destination::Exchange { .. }, false) => Ok(LocalRouting::AllKeys),
            (Destination::Queue { .. }, false) => Ok(LocalRouting::KeyOnly),
            (Destination::Queue { name, .. }, true) if self.destination_uris.are_local() => {
                Ok(LocalRouting::Into(name.clone()))
            }
            (_, true) => Err(DefinitionError::of_key(
                KEEP_ROUTE_KEY,
                Problem::NoLocalQueue,
            )),
        }
    }

    /// Returns the source, if both ends are queues of one local virtual host.
    pub(crate) fn source_within_vhost(&self) -> Option<String> {
        let (Source::Queue { name, .. }, Destination::Queue { .. }) =
            (&self.source, &self.destination)
        else {
            return None;
        };
        let vhost = self.source_uris.pick(0).vhost_or("/");
        let mut uris = self.source_uris.iter().chain(self.destination_uris.iter());
        uris.all(|uri| uri.address.is_none() && uri.vhost_or("/") == vhost)
            .then(|| name.clone())
    }

    /// Returns whether the definition alone shows that messages would return to the source queue
    /// without end. A shovel with a limit ends by itself, and can rewrite the messages of a queue.
    pub(super) fn feeds_its_source(&self) -> bool {
        let destination = match &self.destination {
            Destination::Queue { name, .. } => Some(name),
            // The default exchange routes by the queue's name.
            Destination::Exchange { name, key } => {
                key.as_ref().filter(|_| name.as_deref() == Some(""))
            }
        };
        let sources: BTreeSet<_> = self.source_uris.iter().map(Uri::site).collect();
        let mut destinations = self.destination_uris.iter();
        !self.has_limit()
            && matches!(&self.source, Source::Queue { name, .. } if Some(name) == destination)
            && destinations.any(|uri| sources.contains(&uri.site()))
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
            || self
                .section_overrides
                .as_ref()
                .is_some_and(SectionOverrides::sets_user_id)
    }

    /// Returns the keys that name the queues, exchanges, routing keys and addresses, with their values.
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
        let addresses = [
            ("src-address", &self.source_uris),
            ("dest-address", &self.destination_uris),
        ];
        let addresses = addresses
            .into_iter()
            .filter_map(|(key, uris)| Some((key, uris.protocol().address()?)));
        all.filter_map(|(key, value)| Some((key, value?.as_str())))
            .chain(addresses)
            .collect()
    }
}

/// Parses the URIs of one end, with their protocol and address.
fn parse_uris(
    fields: &mut Fields<'_>,
    [uri_key, protocol_key, address_key]: [&'static str; 3],
) -> Result<Uris, DefinitionError> {
    if fields.one_of(protocol_key, &["amqp091", "amqp10", "local"])? != Some("amqp10") {
        return fields.uris(uri_key, &Protocol::Amqp091);
    }
    let invalid = |problem| DefinitionError::of_key(address_key, problem);
    let expected = format!("a string of 1 to {ADDRESS_BYTES_MAX} bytes");
    let address = fields.convert(address_key, expected, |value| {
        value
            .as_str()
            .filter(|text| (1..=ADDRESS_BYTES_MAX).contains(&text.len()))
    })?;
    let address = address.ok_or_else(|| invalid(Problem::NoAddress(protocol_key)))?;
    let uris = fields.uris(uri_key, &Protocol::Amqp10(Some(address.to_owned())))?;
    // In the older format, the routing key can depend on each message's subject.
    let needs_broker =
        Terminus::of(address) == Terminus::Opaque || address.starts_with("/exchange/");
    if needs_broker && uris.iter().any(|uri| uri.address.is_none()) {
        let expected = "/queues/QUEUE or /exchanges/EXCHANGE/KEY if a URI has no host";
        return Err(invalid(Problem::Expected(expected.into())));
    }
    Ok(uris)
}

fn parse_source(fields: &mut Fields<'_>, protocol: &Protocol) -> Result<Source, DefinitionError> {
    let arguments = fields.table("src-queue-args")?;
    let declare = (!fields.flag("src-predeclared")?).then_some(arguments);
    if let Some(address) = protocol.address() {
        return Ok(match Terminus::of(address) {
            Terminus::Queue(name) | Terminus::LegacyQueue(name) => Source::Queue { name, declare },
            Terminus::Exchange { name, key } => Source::Exchange { name, key },
            Terminus::Opaque => Source::Queue {
                name: address.to_owned(),
                declare,
            },
        });
    }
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

fn parse_destination(
    fields: &mut Fields<'_>,
    protocol: &Protocol,
) -> Result<Destination, DefinitionError> {
    let arguments = fields.table("dest-queue-args")?;
    let declare = (!fields.flag("dest-predeclared")?).then_some(arguments);
    if let Some(address) = protocol.address() {
        return Ok(match Terminus::of(address) {
            Terminus::Queue(name) | Terminus::LegacyQueue(name) => {
                Destination::Queue { name, declare }
            }
            Terminus::Exchange { name, key } => Destination::Exchange {
                name: Some(name),
                key: Some(key),
            },
            Terminus::Opaque => Destination::Queue {
                name: address.to_owned(),
                declare,
            },
        });
    }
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
