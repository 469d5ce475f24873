//! Converts between MQTT's messages and stored ones, whose properties are those of AMQP 0-9-1.
//!
//! The AMQP properties follow RabbitMQ's conversion. MQTT subscribers get the original ones from the
//! message's [`MqttPart`] instead.

use crate::codec::properties::{self as property, Properties};
use crate::codec::{PublishPacket, put_binary};
use std::borrow::Cow;
use std::collections::BTreeMap;
use warren_amqp091::{self as amqp, ShortStr, TableBuilder, Value};
use warren_model::message::{Message, Native};
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::queues::PUBLISH_ID_HEADER;
use warren_model::mqtt::{Qos, topic};

const CORRELATION_HEADER: &str = "x-correlation-id";
const RESPONSE_TOPIC_HEADER: &str = "x-reply-to-topic";
/// The user properties that do not become headers, because the broker would act on those.
const RESERVED_HEADERS: [&str; 3] = ["CC", "BCC", PUBLISH_ID_HEADER];
/// The longest TTL that a queue accepts: ten years.
pub(crate) const TTL_MAX_S: u32 = 315_360_000;
/// A converter releases larger buffers after each use, since most connections are idle.
const BUFFER_BYTES_KEPT: usize = 512;

/// The facts that a publish gets from its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    pub(crate) exchange: &'a str,
    /// See [`MqttPart::publisher`].
    pub(crate) publisher: u64,
    /// The cluster's time, or `None` for a will, whose expiry begins when it is published.
    pub(crate) now_ms: Option<u64>,
    /// The value of [`PUBLISH_ID_HEADER`].
    pub(crate) publish_id: Option<&'a str>,
}

/// Converts publishes, without allocating for those that have no properties.
#[derive(Debug, Default)]
pub(crate) struct Converter {
    buffer: Vec<u8>,
}

impl Converter {
    /// Converts a publish whose topic alias is resolved.
    #[inline]
    pub(crate) fn convert<'a>(
        &'a mut self,
        publish: &PublishPacket<'a>,
        sender: Sender<'a>,
    ) -> Message<'a> {
        let (buffer, name) = (&mut self.buffer, publish.topic.as_bytes());
        buffer.clear();
        buffer.extend(topic::to_key(name));
        // With a TTL of 0, a queue would drop the message unless a subscriber's window had room at once.
        let expiry_s = publish.properties.number(property::MESSAGE_EXPIRY);
        let expiry_s = expiry_s.map(|seconds| seconds.max(1));
        let ttl_ms = expiry_s.map(|seconds| u64::from(seconds.min(TTL_MAX_S)) * 1000);
        put_amqp_properties(buffer, publish, sender, ttl_ms);
        let properties_len = buffer.len() - name.len();
        let part = MqttPart {
            qos: publish.qos,
            retain: publish.retain,
            publisher: sender.publisher,
            expires_ms: sender
                .now_ms
                .zip(expiry_s)
                .map(|(now_ms, s)| now_ms + u64::from(s) * 1000),
            topic: if topic::is_ambiguous(name) { name } else { &[] },
            properties: &[],
        };
        // The properties are the end of the part.
        part.append(buffer);
        for each in publish.properties.iter() {
            if !matches!(
                each.id,
                property::MESSAGE_EXPIRY | property::TOPIC_ALIAS | property::WILL_DELAY
            ) {
                buffer.extend_from_slice(each.encoded);
            }
        }
        let (routing_key, rest) = buffer.split_at(name.len());
        let (properties, native) = rest.split_at(properties_len);
        Message {
            exchange: sender.exchange.as_bytes(),
            routing_key,
            properties,
            body: publish.payload,
            persistent: publish.qos != Qos::AtMostOnce,
            native: Native::from_bytes(native),
        }
    }

    #[inline]
    pub(crate) fn shrink(&mut self) {
        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Vec::new();
        }
    }
}

#[inline]
fn put_amqp_properties(
    out: &mut Vec<u8>,
    publish: &PublishPacket<'_>,
    sender: Sender<'_>,
    ttl_ms: Option<u64>,
) {
    let basic = amqp::Properties {
        delivery_mode: Some(if publish.qos == Qos::AtMostOnce { 1 } else { 2 }),
        ..amqp::Properties::default()
    };
    let properties = publish.properties;
    if properties.is_empty() && sender.publish_id.is_none() {
        return basic.encode(out);
    }
    let correlation_data = properties.bytes(property::CORRELATION_DATA);
    let correlation_id = correlation_data
        .filter(|data| is_text(data))
        .and_then(ShortStr::new);
    let response_topic = properties.bytes(property::RESPONSE_TOPIC);
    let response_key = response_topic.map(|name| Vec::from_iter(topic::to_key(name)));
    let mut headers = user_headers(properties);
    if let (Some(data), None) = (correlation_data, correlation_id) {
        headers.insert(CORRELATION_HEADER, data);
    }
    headers.extend(
        response_key
            .as_deref()
            .map(|key| (RESPONSE_TOPIC_HEADER, key)),
    );
    headers.extend(
        sender
            .publish_id
            .map(|id| (PUBLISH_ID_HEADER, id.as_bytes())),
    );
    let table = to_table(headers);
    let expiration = ttl_ms.map(|ms| ms.to_string());
    let content_type = properties.bytes(property::CONTENT_TYPE);
    amqp::Properties {
        content_type: content_type
            .filter(|text| text.is_ascii())
            .and_then(ShortStr::new),
        headers: Some(table.as_table()).filter(|table| !table.is_empty()),
        correlation_id,
        expiration: expiration.as_deref().map(ShortStr::truncated),
        timestamp: ttl_ms.and(sender.now_ms).map(|ms| ms / 1000),
        ..basic
    }
    .encode(out);
}

/// Returns the first value of each user property that can be a header.
pub(crate) fn user_headers(properties: Properties<'_>) -> BTreeMap<&str, &[u8]> {
    let mut headers = BTreeMap::new();
    for (name, value) in properties.user_properties() {
        if name.len() <= ShortStr::MAX && !RESERVED_HEADERS.contains(&name) {
            headers.entry(name).or_insert(value.as_bytes());
        }
    }
    headers
}

pub(crate) fn to_table(headers: BTreeMap<&str, &[u8]>) -> TableBuilder {
    let mut table = TableBuilder::new();
    for (name, value) in headers {
        table.put_value(name.as_bytes(), &Value::LongStr(value));
    }
    table
}

/// Returns the QoS with which a message was published.
#[inline]
pub(crate) fn qos_of(message: &Message<'_>, part: Option<&MqttPart<'_>>) -> Qos {
    match part {
        Some(part) => part.qos,
        None if message.persistent => Qos::AtLeastOnce,
        None => Qos::AtMostOnce,
    }
}

/// Returns the topic of a routed message.
pub(crate) fn topic_of(message: &Message<'_>) -> Vec<u8> {
    let mut topic = Vec::new();
    put_topic(&mut topic, message, MqttPart::read(message.native).as_ref());
    topic
}

/// Replaces `out` with the topic of a routed message.
#[inline]
pub(crate) fn put_topic(out: &mut Vec<u8>, message: &Message<'_>, part: Option<&MqttPart<'_>>) {
    let key = message.routing_key;
    out.clear();
    if let Some(original) = part.and_then(|part| part.topic_for(key)) {
        return out.extend_from_slice(original);
    }
    // Only an MQTT publisher can know that its subscribers accept control characters.
    let is_acceptable = |name: &str| {
        topic::is_valid_topic(name) && (part.is_some() || !name.contains(char::is_control))
    };
    if str::from_utf8(key).is_ok_and(is_acceptable) {
        out.extend(
            key.iter()
                .map(|byte| if *byte == b'.' { b'/' } else { *byte }),
        );
    } else {
        out.extend_from_slice(topic::topic_of_key(key).as_bytes());
    }
}

/// Replaces `out` with a topic for `key` that one of `filters` matches. Returns false if the key matches
/// none of them.
///
/// Cost: linear in the number of filters.
pub(crate) fn fit_topic<'a>(
    out: &mut Vec<u8>,
    key: &[u8],
    filters: impl IntoIterator<Item = &'a [u8]>,
) -> bool {
    let mut fitted = Vec::new();
    let mut fits = |filter| put_topic_for(&mut fitted, filter, key).is_some();
    let is_found = filters.into_iter().any(&mut fits);
    if is_found {
        *out = fitted;
    }
    is_found
}

/// Copies the literal levels from the filter, with their dots, and the others from the key.
fn put_topic_for(out: &mut Vec<u8>, filter: &[u8], key: &[u8]) -> Option<()> {
    let is_dot = |byte: &u8| *byte == b'.';
    let mut words = key.split(is_dot);
    out.clear();
    for level in filter.split(|byte| *byte == b'/') {
        match level {
            b"#" => words.by_ref().for_each(|word| put_level(out, word)),
            b"+" => put_level(out, words.next()?),
            _ if level.split(is_dot).all(|word| words.next() == Some(word)) => {
                out.extend_from_slice(level);
                out.push(b'/');
            }
            _ => return None,
        }
    }
    out.pop();
    let is_valid = str::from_utf8(out).is_ok_and(topic::is_valid_topic);
    (words.next().is_none() && is_valid).then_some(())
}

/// Appends a word as a level that a wildcard matches, and a separator.
fn put_level(out: &mut Vec<u8>, word: &[u8]) {
    if !word.is_empty() {
        let level = topic::topic_of_key(word).replace('/', "_");
        match level.strip_prefix('$').filter(|_| out.is_empty()) {
            Some(rest) => out.extend(b"_".iter().chain(rest.as_bytes())),
            None => out.extend_from_slice(level.as_bytes()),
        }
    }
    out.push(b'/');
}

/// Appends the MQTT 5.0 properties of a message. `now_ms` is the cluster's time.
pub(crate) fn put_mqtt_properties(
    out: &mut Vec<u8>,
    message: &Message<'_>,
    part: Option<&MqttPart<'_>>,
    now_ms: u64,
) {
    let Some(part) = part else {
        return put_converted_properties(
            out,
            &amqp::Properties::parse(message.properties).unwrap_or_default(),
        );
    };
    out.extend_from_slice(part.properties);
    // A dead letter has lost its expiration.
    let is_expiring = |_: &u64| {
        amqp::priority_and_expiration(message.properties)
            .1
            .is_some()
    };
    if let Some(expires_ms) = part.expires_ms.filter(is_expiring) {
        let seconds = expires_ms
            .saturating_sub(now_ms)
            .div_ceil(1000)
            .clamp(1, u32::MAX.into());
        out.push(property::MESSAGE_EXPIRY);
        out.extend_from_slice(&(seconds as u32).to_be_bytes());
    }
}

fn put_converted_properties(out: &mut Vec<u8>, properties: &amqp::Properties<'_>) {
    let headers = properties.headers.unwrap_or_default();
    let header = |name| match headers.get(name) {
        Some(Value::LongStr(bytes) | Value::Bytes(bytes)) => Some(bytes),
        _ => None,
    };
    let content_type = properties.content_type.map(|text| text.as_bytes());
    let correlation_id = properties.correlation_id.map(|id| id.as_bytes());
    let response_topic = header(RESPONSE_TOPIC_HEADER).map(topic::topic_of_key);
    for (id, value) in [
        (
            property::CONTENT_TYPE,
            content_type.filter(|text| is_text(text)),
        ),
        (
            property::CORRELATION_DATA,
            correlation_id.or_else(|| header(CORRELATION_HEADER)),
        ),
        (
            property::RESPONSE_TOPIC,
            response_topic.as_deref().map(str::as_bytes),
        ),
    ] {
        if let Some(value) = value.filter(|value| value.len() <= u16::MAX.into()) {
            out.push(id);
            put_binary(out, value);
        }
    }
    for (name, value) in headers {
        let is_converted = name == CORRELATION_HEADER || name == RESPONSE_TOPIC_HEADER;
        let text = header_text(value).filter(|text| is_text(text) && is_text(name.as_bytes()));
        if let Some(text) = text.filter(|_| !is_converted) {
            out.push(property::USER_PROPERTY);
            put_binary(out, name.as_bytes());
            put_binary(out, &text);
        }
    }
}

fn header_text(value: Value<'_>) -> Option<Cow<'_, [u8]>> {
    let text = if let Value::LongStr(text) = value {
        return Some(text.into());
    } else if let Value::Bool(flag) = value {
        flag.to_string()
    } else if value == Value::Void {
        String::new()
    } else {
        value.as_integer()?.to_string()
    };
    Some(text.into_bytes().into())
}

/// Returns whether `bytes` are a valid MQTT string.
fn is_text(bytes: &[u8]) -> bool {
    bytes.len() <= u16::MAX.into() && !bytes.contains(&0) && str::from_utf8(bytes).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fitted_topic_matches_its_filter() {
        for (filter, key, expected) in [
            (
                "spBv1.0/#",
                "spBv1.0.plant.edge",
                Some("spBv1.0/plant/edge"),
            ),
            ("spBv1.0/#", "spBv1.0", Some("spBv1.0")),
            ("+/a.b/+", "x.a.b.", Some("x/a.b/")),
            ("a/+", "a.b/c#", Some("a/b_c_")),
            ("#", "$SYS.$load", Some("_SYS/$load")),
            ("a.b", "a.b.c", None),
            ("a.b/+", "a.b", None),
            ("a.b/#", "a.c", None),
        ] {
            let mut topic = b"unchanged".to_vec();
            let is_found = fit_topic(&mut topic, key.as_bytes(), [b"other", filter.as_bytes()]);
            assert_eq!(
                topic,
                expected.unwrap_or("unchanged").as_bytes(),
                "{filter} {key}"
            );
            assert_eq!(is_found, topic::matches(filter.as_bytes(), &topic));
        }
    }
}
