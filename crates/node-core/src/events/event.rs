//! [`Event`], and its encoding as message properties.

use super::redact;
use rkyv::{Archive, Deserialize, Serialize};
use std::net::SocketAddr;
use warren_amqp091::{OwnedTable, OwnedValue, Properties, Table, header_frame_len};
use warren_routing::ChangeEvent;

/// The header that names the user who caused an event.
const AUTHOR: &str = "user_who_performed_action";
/// RabbitMQ's name for the broker as the author of a change.
const BROKER_USER: &str = "rmq-internal";
/// The header that lists the headers which did not fit in a frame.
const OMITTED: &str = "x-omitted-headers";

/// An event for `amq.rabbitmq.event`: a routing key and headers.
///
/// For example: `Event::new("shovel.worker.status").with("name", "orders")`.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct Event {
    key: String,
    /// Raw field table entries.
    headers: Vec<u8>,
}

impl Event {
    /// Creates an event without headers. Its timestamp is added when it is published.
    pub fn new(key: &'static str) -> Self {
        Self {
            key: key.to_owned(),
            headers: Vec::new(),
        }
    }

    /// Creates the event for a login of `user` from `peer`, which failed if `error` is set.
    pub fn login(user: &str, peer: SocketAddr, protocol: &str, error: Option<&str>) -> Self {
        let event = match error {
            None => Self::new("user.authentication.success"),
            Some(error) => Self::new("user.authentication.failure").with("error", error),
        };
        event
            .with("name", user)
            .with("protocol", protocol)
            .with_peer(peer)
    }

    /// Returns the routing key.
    pub fn key(&self) -> &str {
        &self.key
    }

    /// Adds a header. Its name must be at most 255 bytes long.
    #[must_use]
    pub fn with(mut self, name: &'static str, value: impl Into<OwnedValue>) -> Self {
        self.put(name.as_bytes(), &value.into());
        self
    }

    /// Names the user who caused the event.
    #[must_use]
    pub fn by(self, user: &str) -> Self {
        self.with(AUTHOR, user)
    }

    /// Adds the headers `peer_host` and `peer_port`.
    #[must_use]
    pub fn with_peer(self, peer: SocketAddr) -> Self {
        self.with("peer_host", peer.ip().to_canonical().to_string())
            .with("peer_port", i32::from(peer.port()))
    }

    /// Adds the headers `host` and `port`, for the address that a client connected to.
    #[must_use]
    pub fn with_local(self, local: SocketAddr) -> Self {
        self.with("host", local.ip().to_canonical().to_string())
            .with("port", i32::from(local.port()))
    }

    /// Adds a header whose value is the table with these raw entries.
    pub fn with_table(self, name: &'static str, entries: &[u8]) -> Self {
        let table = Table::parse(entries).unwrap_or_default();
        self.with(name, table.to_owned_table())
    }

    /// Converts a change that `author` requested, or that the broker made by itself.
    pub(crate) fn from_change(change: &ChangeEvent, author: Option<&str>) -> Self {
        let mut event = Self::new(change.key);
        for (name, value) in &change.headers.entries {
            if let (b"value", OwnedValue::LongStr(json)) = (&name[..], value) {
                event.put(name, &redact::parameter_value(json));
            } else {
                event.put(name, value);
            }
        }
        event.by(author.unwrap_or(BROKER_USER))
    }

    /// Returns the approximate size in memory.
    pub(crate) fn size(&self) -> usize {
        size_of::<Self>() + self.key.len() + self.headers.len()
    }

    /// Returns the properties of the message for an event that happened at `at_ms`.
    pub(crate) fn properties(&self, at_ms: u64, frame_max: u32) -> Vec<u8> {
        let mut headers = Table::parse(&self.headers)
            .unwrap_or_default()
            .to_owned_table();
        headers.put("timestamp_in_ms", at_ms.cast_signed());
        let properties = Properties {
            delivery_mode: Some(2),
            timestamp: Some(at_ms / 1000),
            ..Properties::default()
        };
        encode_within_frame(properties, &headers, frame_max)
    }

    /// Adds a header, unless its value nests too deeply to be a header's value.
    fn put(&mut self, name: &[u8], value: &OwnedValue) {
        let entry = encode_entry(name, value);
        if Table::parse(&entry).is_ok() {
            self.headers.extend(entry);
        }
    }
}

fn encode_entry(name: &[u8], value: &OwnedValue) -> Vec<u8> {
    let mut entry = [&[name.len() as u8], name].concat();
    value.encode(&mut entry);
    entry
}

/// Encodes the properties of a message that the broker composes from a client's data. Headers that
/// nest too deeply are omitted and listed in [`OMITTED`]. So are the largest ones while the result
/// exceeds `frame_max` (0 means unlimited), because most consumers disconnect on such a frame.
pub(crate) fn encode_within_frame(
    properties: Properties<'_>,
    headers: &OwnedTable,
    frame_max: u32,
) -> Vec<u8> {
    let encode = |entries: &[u8]| {
        let (headers, mut encoded) = (Some(Table::parse(entries).ok()?), Vec::new());
        Properties {
            headers,
            ..properties
        }
        .encode(&mut encoded);
        (frame_max == 0 || header_frame_len(encoded.len()) <= frame_max as usize).then_some(encoded)
    };
    if let Some(encoded) = encode(&headers.to_bytes()) {
        return encoded;
    }
    let entries = headers.entries.iter();
    let mut kept: Vec<_> = entries
        .map(|(name, value)| (name, encode_entry(name, value)))
        .collect();
    kept.sort_by_cached_key(|(_, entry)| (Table::parse(entry).is_err(), entry.len()));
    let mut omitted = Vec::new();
    while let Some((name, _)) = kept.pop() {
        omitted.push(OwnedValue::from(&name[..]));
        let mut entries = encode_entry(OMITTED.as_bytes(), &omitted.clone().into());
        entries.extend(kept.iter().flat_map(|(_, entry)| entry));
        if let Some(encoded) = encode(&entries) {
            return encoded;
        }
    }
    encode(&[]).unwrap_or_default()
}
