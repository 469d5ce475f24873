//! A message that has passed a watched exchange. A sample's size is bounded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use warren_amqp091::Properties;
use warren_amqp091_session::REPLY_TO;
use warren_model::QueueId;
use warren_routing::{BindingCopy, Publish, Route, Table, cc_keys};

const BODY_BYTES_MAX: usize = 1024;
const PROPERTIES_BYTES_MAX: usize = 4096;
const ARGUMENTS_BYTES_MAX: usize = 512;
/// Maximum number of bindings, and of queues, that are named.
const NAMED_MAX: usize = 20;

/// Who sent a message to its first exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sender {
    /// The publisher's user; empty for the broker's own messages and for dead letters.
    pub user: String,
    /// The publisher's connection, if it has one.
    pub connection: Option<String>,
    /// The name that the application has given to that connection.
    pub client_name: Option<String>,
    /// The queue that has dead-lettered the message.
    pub dead_letter_queue: Option<String>,
}

/// A routed message, from which samples can be taken.
pub(crate) struct RoutedMessage<'a> {
    pub(crate) table: &'a Table,
    pub(crate) publish: Publish<'a>,
    pub(crate) body: &'a [u8],
    pub(crate) route: &'a Route,
    /// Returns whether a queue on the route gets the message.
    pub(crate) reaches: &'a dyn Fn(QueueId) -> bool,
    /// Whether it also goes to a direct reply address, which counts as one queue.
    pub(crate) is_reply: bool,
    pub(crate) sender: Sender,
    pub(crate) time_ms: u64,
}

/// A binding that a sampled message has matched.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MatchedBinding {
    /// The source exchange.
    pub source: String,
    /// The destination's name.
    pub destination: String,
    /// Whether the destination is an exchange.
    pub to_exchange: bool,
    /// The binding key.
    pub key: String,
    /// The encoded arguments, unless they are large.
    pub arguments: Vec<u8>,
}

/// A message, and its route from the watched exchange on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// When it was routed, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The first exchange of its route.
    pub exchange: String,
    /// Its own routing key.
    pub routing_key: String,
    /// The encoded properties, unless they are large. They may include `BCC`.
    #[serde(with = "in_base64")]
    pub properties: Vec<u8>,
    /// Whether it has `BCC` keys, which the bindings and queues would reveal.
    pub has_bcc: bool,
    /// The start of its body.
    #[serde(with = "in_base64")]
    pub body: Vec<u8>,
    /// The size of the whole body.
    pub body_bytes: u64,
    /// Its origin.
    pub sender: Sender,
    /// The first bindings that matched.
    pub bindings: Vec<MatchedBinding>,
    /// The number of all of them.
    pub binding_count: u64,
    /// The first queues that it reached.
    pub queues: Vec<String>,
    /// The number of all of them.
    pub queue_count: u64,
}

impl Sample {
    pub(super) fn new(message: &RoutedMessage<'_>, watched: &str) -> Self {
        let RoutedMessage { publish, body, .. } = *message;
        let keys = publish.routing_keys;
        let mut path =
            message
                .table
                .path_from((publish.vhost, watched), keys, message.route, NAMED_MAX);
        path.queues.retain(|_, id| (message.reaches)(*id));
        let headers = Properties::parse(publish.properties)
            .unwrap_or_default()
            .headers;
        let headers = headers.unwrap_or_default();
        // A dead letter is also routed by blind copies that its headers no longer list.
        let listed_keys =
            1 + cc_keys::keys(&cc_keys::from_headers(headers).unwrap_or_default()).count();
        Self {
            time_ms: message.time_ms,
            exchange: text(publish.exchange),
            routing_key: text(keys.first().copied().unwrap_or_default()),
            properties: unless_larger(publish.properties, PROPERTIES_BYTES_MAX),
            has_bcc: headers.get("BCC").is_some() || keys.len() > listed_keys,
            body: body[..body.len().min(BODY_BYTES_MAX)].to_vec(),
            body_bytes: body.len() as u64,
            sender: message.sender.clone(),
            bindings: path.bindings.iter().map(MatchedBinding::new).collect(),
            binding_count: path.binding_count as u64,
            queues: path
                .queues
                .keys()
                .copied()
                .chain(message.is_reply.then_some(REPLY_TO))
                .take(NAMED_MAX)
                .map(str::to_owned)
                .collect(),
            queue_count: path.queues.len() as u64 + u64::from(message.is_reply),
        }
    }

    /// Returns the approximate memory that the sample takes.
    pub(super) fn bytes(&self) -> usize {
        let of_binding = |binding: &MatchedBinding| {
            let names = binding.source.len() + binding.destination.len();
            size_of::<MatchedBinding>() + names + binding.key.len() + binding.arguments.len()
        };
        let queues = self
            .queues
            .iter()
            .map(|name| size_of::<String>() + name.len());
        let lists: usize = self.bindings.iter().map(of_binding).chain(queues).sum();
        let names = self.exchange.len() + self.routing_key.len();
        size_of::<Self>() + lists + names + self.properties.len() + self.body.len()
    }
}

impl MatchedBinding {
    fn new(binding: &BindingCopy) -> Self {
        Self {
            source: binding.source.to_string(),
            destination: binding.destination.to_string(),
            to_exchange: binding.to_exchange,
            key: text(&binding.key),
            arguments: unless_larger(&binding.arguments, ARGUMENTS_BYTES_MAX),
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn unless_larger(bytes: &[u8], bytes_max: usize) -> Vec<u8> {
    if bytes.len() <= bytes_max {
        bytes.to_vec()
    } else {
        Vec::new()
    }
}

mod in_base64 {
    use super::{Deserialize, Engine, STANDARD};
    use serde::de::Error;
    use serde::{Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<u8>, D::Error> {
        STANDARD
            .decode(String::deserialize(from)?)
            .map_err(D::Error::custom)
    }
}
