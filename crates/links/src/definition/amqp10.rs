//! The parts of a definition that only AMQP 1.0 has: addresses, and options of URIs.

use super::error::UriError::{self, InvalidOption};
use super::uri::{FRAME_MAX, decode};
use percent_encoding::utf8_percent_encode;
use warren_amqp10::MIN_MAX_FRAME_SIZE;
use warren_amqp10_client::Mechanism;
use warren_amqp091::ShortStr;
use warren_model::URL_ESCAPED;

/// The protocol of one end of a link. It has no effect on a URI without a host.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Protocol {
    #[default]
    Amqp091,
    /// With the address to attach to. An upstream has none, because it serves many queues.
    Amqp10(Option<String>),
}

impl Protocol {
    pub(crate) fn address(&self) -> Option<&str> {
        match self {
            Self::Amqp091 => None,
            Self::Amqp10(address) => address.as_deref(),
        }
    }
}

/// The meaning of an address in RabbitMQ and Warren.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Terminus {
    /// `/queues/NAME`, which the link must declare if it is missing.
    Queue(String),
    /// A queue in an older format. The broker decides whether an attach declares it.
    LegacyQueue(String),
    Exchange {
        name: String,
        key: String,
    },
    /// Only the broker knows.
    Opaque,
}

impl Terminus {
    pub(crate) fn of(address: &str) -> Self {
        Self::parse(address).unwrap_or(Self::Opaque)
    }

    fn parse(address: &str) -> Option<Self> {
        let fitting = |name: String| (name.len() <= ShortStr::MAX).then_some(name);
        let current = |segment| fitting(decode(segment).ok()?);
        let legacy = |segment: &str| fitting(segment.replace("%2F", "/"));
        let exchange = |name, key| Self::Exchange { name, key };
        Some(match address.splitn(5, '/').collect::<Vec<_>>()[..] {
            ["", _, "", ..] | ["", "amq", _, ""] => return None,
            ["", "queues", name] => Self::Queue(current(name)?),
            ["", "exchanges", name] => exchange(current(name)?, String::new()),
            ["", "exchanges", name, key] => exchange(current(name)?, current(key)?),
            [name] | ["", "queue", name] | ["", "amq", "queue", name] => {
                Self::LegacyQueue(legacy(name)?)
            }
            ["", "exchange", name] => exchange(legacy(name)?, String::new()),
            ["", "exchange", name, key] => exchange(legacy(name)?, legacy(key)?),
            ["", "topic", key] => exchange("amq.topic".to_owned(), legacy(key)?),
            _ => return None,
        })
    }
}

/// Returns the address of a queue, which is also its path in management requests.
pub(crate) fn queue_address(name: &str) -> String {
    format!("/queues/{}", utf8_percent_encode(name, URL_ESCAPED))
}

/// The options of RabbitMQ's AMQP 1.0 URIs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Amqp10Options {
    pub(crate) hostname: Option<String>,
    pub(crate) container_id: Option<String>,
    pub(crate) mechanism: Option<Mechanism>,
    pub(crate) idle_timeout_ms: Option<u32>,
    pub(crate) max_frame_size: Option<u32>,
}

impl Amqp10Options {
    /// Sets an option. Returns false if `key` is none of these.
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<bool, UriError> {
        match (key, value) {
            ("hostname" | "container_id", _) if value.len() > ShortStr::MAX => {
                return Err(InvalidOption(
                    "hostname and container_id",
                    "at most 255 bytes",
                ));
            }
            ("hostname", _) => self.hostname = Some(value.to_owned()),
            ("container_id", _) => self.container_id = Some(value.to_owned()),
            ("sasl", "plain") => self.mechanism = Some(Mechanism::Plain),
            ("sasl", "external") => self.mechanism = Some(Mechanism::External),
            ("sasl", "anon") => self.mechanism = Some(Mechanism::Anonymous),
            ("sasl", _) => return Err(InvalidOption("sasl", "plain, external or anon")),
            ("idle_time_out", _) => {
                let invalid = InvalidOption("idle_time_out", "a number of milliseconds");
                self.idle_timeout_ms = Some(value.parse().map_err(|_| invalid)?);
            }
            ("max_frame_size", _) => {
                let size = value
                    .parse()
                    .ok()
                    .filter(|size| *size >= MIN_MAX_FRAME_SIZE);
                let size = size.ok_or(InvalidOption("max_frame_size", "at least 512"))?;
                self.max_frame_size = Some(FRAME_MAX.min(size));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}
