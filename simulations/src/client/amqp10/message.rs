//! Encodes and decodes the workloads' messages as AMQP 1.0 sections.

use crate::client::WireDelivery;
use crate::message::MessageId;
use bytes::Bytes;
use rand::RngExt as _;
use rand::rngs::StdRng;
use warren_amqp10::{Encoder, SectionKind, Sections, Value};
use warren_amqp10_client::Delivery;
use warren_amqp091::{Properties, Value as HeaderValue};
use warren_amqp091_client::Message;

/// The number 1 in a longer format than an encoder would choose, which reveals any re-encoding.
const WIDE_ONE: [u8; 5] = [0x70, 0, 0, 0, 1];

/// Returns the address of a route. The workloads' names need no escaping.
pub(super) fn address(exchange: &str, key: &str) -> String {
    match (exchange, key) {
        ("", queue) => format!("/queues/{queue}"),
        (exchange, "") => format!("/exchanges/{exchange}"),
        (exchange, key) => format!("/exchanges/{exchange}/{key}"),
    }
}

/// Returns the address of a route in version 1, if it has one that declares nothing.
pub(super) fn older_address(exchange: &str, key: &str) -> Option<String> {
    match (exchange, key) {
        (_, "") => None,
        ("", queue) => Some(format!("/amq/queue/{queue}")),
        (exchange, key) => Some(format!("/exchange/{exchange}/{key}")),
    }
}

/// Encodes a durable message with the priority, the headers and the `app_id` of `properties`. It
/// also has parts that a conversion to AMQP 0-9-1 would lose.
pub(super) fn encode(
    id: MessageId,
    to: &str,
    properties: &Properties<'_>,
    rng: &mut StdRng,
) -> Vec<u8> {
    let mut payload = Vec::new();
    let out = &mut Encoder::new(&mut payload);
    let priority = properties.priority.map_or(Value::Null, Value::Ubyte);
    section(out, SectionKind::Header).fields(&[Value::Bool(true), priority]);
    section(out, SectionKind::MessageAnnotations).map(|map| write_headers(map, properties, true));

    let mut fields = [Value::Null; 11];
    let [message_id, _, to_field, subject, .., group_id] = &mut fields;
    *message_id = Value::Uuid(rng.random());
    *to_field = Value::String(to.as_bytes());
    *subject = Value::String(b"simulated");
    *group_id = properties
        .app_id
        .map_or(Value::Null, |group| Value::String(group.as_bytes()));
    section(out, SectionKind::Properties).fields(&fields);
    section(out, SectionKind::ApplicationProperties).map(|map| {
        write_headers(map.string("wide").raw(&WIDE_ONE), properties, false);
    });

    let body = id.body();
    for part in body.chunks(body.len().div_ceil(rng.random_range(1..=3))) {
        section(out, SectionKind::Data).value(Value::Binary(part));
    }
    if rng.random() {
        section(out, SectionKind::Footer).map(|map| _ = map.symbol("x-opt-wide").raw(&WIDE_ONE));
    }
    payload
}

fn section<'e, 'o>(out: &'e mut Encoder<'o>, kind: SectionKind) -> &'e mut Encoder<'o> {
    out.descriptor(kind.descriptor())
}

/// Writes the `x-` headers as annotations, or else the others as application properties. The
/// workloads' headers are integers and strings.
fn write_headers(map: &mut Encoder<'_>, properties: &Properties<'_>, annotations: bool) {
    for (name, value) in properties.headers.unwrap_or_default().iter() {
        let name = name.as_bytes();
        if name.starts_with(b"x-") != annotations {
            continue;
        }
        map.value(if annotations {
            Value::Symbol(name)
        } else {
            Value::String(name)
        });
        map.value(if let HeaderValue::LongStr(text) = value {
            Value::String(text)
        } else {
            value
                .as_integer()
                .map_or(Value::Null, |n| Value::Long(n as i64))
        });
    }
}

/// Converts a delivery, without its properties. Returns `None` if it is malformed, or lacks the
/// header or the route that the broker must add.
pub(super) fn decode(delivery: &Delivery<'_>) -> Option<WireDelivery> {
    let sections = Sections::parse(&delivery.payload).ok()?;
    let [_, _, _, first_acquirer] = sections.header?.fields();
    let annotation = |name: &[u8]| {
        sections
            .annotations
            .get(name)?
            .as_text()
            .map(Bytes::copy_from_slice)
    };
    Some(WireDelivery {
        tag: u64::from(delivery.id) + 1,
        redelivered: first_acquirer != Value::Bool(true),
        message: Message {
            native: Default::default(),
            exchange: annotation(b"x-exchange")?,
            key: annotation(b"x-routing-key")?,
            properties: Bytes::new(),
            body: Vec::from_iter(sections.body.data()).concat().into(),
        },
        ..WireDelivery::default()
    })
}
