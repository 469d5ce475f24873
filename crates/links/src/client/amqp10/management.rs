//! The requests for queues that RabbitMQ 4 and Warren accept on a management link.

use crate::definition::amqp10::queue_address;
use warren_amqp10::{Encoder, SectionKind, Sections, Value, read_section, table_to_map};
use warren_client::QueueCounts;
use warren_protocol::{NOT_FOUND, PRECONDITION_FAILED, QueueDeclare};

/// A queue as the broker describes it.
pub(super) struct QueueInfo {
    pub(super) counts: QueueCounts,
    pub(super) is_stream: bool,
    /// The limit that follows from its type and arguments, where `u32::MAX` is none.
    pub(super) delivery_limit: Option<u32>,
}

/// Encodes the equivalent of `declare`. Only one request is in flight, so all have the same id.
pub(super) fn request(declare: &QueueDeclare<'_>) -> Vec<u8> {
    let mut message = Vec::new();
    let mut sections = Encoder::new(&mut message);
    sections
        .descriptor(SectionKind::Properties.descriptor())
        .list(|fields| {
            let path = queue_address(&declare.queue.to_string());
            let method = if declare.passive { "GET" } else { "PUT" };
            // message-id, user-id, to, subject and reply-to
            fields
                .string("queue")
                .value(Value::Null)
                .string(&path)
                .string(method)
                .string("$me");
        });
    let body = sections.descriptor(SectionKind::Value.descriptor());
    if declare.passive {
        body.value(Value::Null);
    } else {
        body.map(|map| {
            map.string("durable").value(Value::Bool(declare.durable));
            map.string("auto_delete")
                .value(Value::Bool(declare.auto_delete));
            table_to_map(declare.arguments, map.string("arguments"));
        });
    }
    message
}

/// Decodes a response. An error has a reply code and the broker's text.
pub(super) fn parse_response(payload: &[u8]) -> Result<QueueInfo, (u16, String)> {
    let head = Sections::head_of(payload);
    let [_, _, _, status] = head.properties.fields();
    let body = read_section(head.body.encoded).map_or(Value::Null, |(_, value, _)| value);
    match (status.as_str().unwrap_or_default(), body) {
        ("200" | "201", Value::Map(queue)) => {
            let count = |key: &[u8]| {
                let count = queue.get(key).and_then(|count| count.as_integer());
                count.map_or(0, |count| count.try_into().unwrap_or(u32::MAX))
            };
            let kind = queue.get(b"type").and_then(|kind| kind.as_str());
            let limit = match (kind, queue.get(b"arguments")) {
                (Some("classic" | "stream"), _) => Some(u32::MAX),
                // A policy can still lower an unlimited argument, so that is only a very high limit.
                (_, Some(Value::Map(arguments))) => arguments
                    .get(b"x-delivery-limit")
                    .and_then(|limit| limit.as_integer())
                    .map(|limit| u32::try_from(limit).unwrap_or(u32::MAX - 1)),
                _ => None,
            };
            Ok(QueueInfo {
                counts: QueueCounts {
                    ready: count(b"message_count"),
                    consumers: count(b"consumer_count"),
                },
                is_stream: kind == Some("stream"),
                delivery_limit: limit,
            })
        }
        (status, _) => {
            let code = if status == "404" {
                NOT_FOUND
            } else {
                PRECONDITION_FAILED
            };
            let text = body.as_str().unwrap_or_default();
            Err((
                code,
                format!("the broker refused a request: {status:.3} {text:.255}"),
            ))
        }
    }
}
