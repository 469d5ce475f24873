//! The requests for queues that RabbitMQ 4 and Warren accept on a management link.

use crate::definition::amqp10::queue_address;
use warren_amqp10::{Encoder, SectionKind, Sections, Value, read_section, table_to_map};
use warren_amqp091::{ACCESS_REFUSED, NOT_FOUND, PRECONDITION_FAILED, QueueBind, QueueDeclare};
use warren_amqp091_client::QueueCounts;

/// A queue as the broker describes it.
pub(super) struct QueueInfo {
    pub(super) counts: QueueCounts,
    pub(super) is_stream: bool,
    /// The limit that follows from its type and arguments, where `u32::MAX` is none.
    pub(super) delivery_limit: Option<u32>,
}

pub(super) fn declare(declare: &QueueDeclare<'_>) -> Vec<u8> {
    let path = queue_address(&declare.queue.to_string());
    if declare.passive {
        return request("GET", &path, |body| _ = body.value(Value::Null));
    }
    request("PUT", &path, |body| {
        body.map(|map| {
            map.string("durable").value(Value::Bool(declare.durable));
            map.string("auto_delete")
                .value(Value::Bool(declare.auto_delete));
            table_to_map(declare.arguments, map.string("arguments"));
        });
    })
}

pub(super) fn bind(bind: &QueueBind<'_>) -> Vec<u8> {
    request("POST", "/bindings", |body| {
        body.map(|map| {
            for (key, name) in [
                ("source", bind.exchange),
                ("destination_queue", bind.queue),
                ("binding_key", bind.routing_key),
            ] {
                map.string(key).value(Value::String(name.as_bytes()));
            }
            table_to_map(bind.arguments, map.string("arguments"));
        });
    })
}

pub(super) fn delete(queue: &str) -> Vec<u8> {
    let path = queue_address(queue);
    request("DELETE", &path, |body| _ = body.value(Value::Null))
}

/// Encodes a request. Only one is in flight, so all have the same id.
fn request(method: &str, path: &str, write_body: impl FnOnce(&mut Encoder<'_>)) -> Vec<u8> {
    let mut message = Vec::new();
    let mut sections = Encoder::new(&mut message);
    sections
        .descriptor(SectionKind::Properties.descriptor())
        .list(|fields| {
            // message-id, user-id, to, subject and reply-to
            fields
                .string("queue")
                .value(Value::Null)
                .string(path)
                .string(method)
                .string("$me");
        });
    write_body(sections.descriptor(SectionKind::Value.descriptor()));
    message
}

/// Decodes a response, which is empty for a binding. An error has a reply code and the broker's text.
pub(super) fn parse_response(payload: &[u8]) -> Result<Option<QueueInfo>, (u16, String)> {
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
            Ok(Some(QueueInfo {
                counts: QueueCounts {
                    ready: count(b"message_count"),
                    consumers: count(b"consumer_count"),
                },
                is_stream: kind == Some("stream"),
                delivery_limit: limit,
            }))
        }
        ("204", _) => Ok(None),
        (status, _) => {
            let code = match status {
                "403" => ACCESS_REFUSED,
                "404" => NOT_FOUND,
                _ => PRECONDITION_FAILED,
            };
            let text = body.as_str().unwrap_or_default();
            Err((
                code,
                format!("the broker refused a request: {status:.3} {text:.255}"),
            ))
        }
    }
}
