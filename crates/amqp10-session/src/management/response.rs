//! Encodes the response to a management request.
//!
//! RabbitMQ's Go and Java clients cast each field, so its exact AMQP type matters.

use super::bindings::location;
use super::error::RequestError;
use warren_amqp10::{Encoder, SectionKind, Value, table_to_map};
use warren_amqp091::Table;
use warren_model::command::{Binding, Destination};
use warren_session_host::{QueueDescription, QueueStatus};

/// The format code of a boolean whose value is in the next byte.
const BOOLEAN: u8 = 0x56;
/// The queue type that RabbitMQ reports for a direct reply-to address.
const VOLATILE_TYPE: &str = "rabbit_volatile_queue";

/// The content of a response, which also determines its status.
#[derive(Debug)]
pub(super) enum Content {
    None,
    /// A queue, or without a description a direct reply-to address.
    Queue(QueueStatus, Option<Box<QueueDescription>>),
    /// The number of purged or deleted messages.
    Removed(u64),
    /// The common parts of some bindings, and the arguments of each.
    Bindings(Binding, Vec<Vec<u8>>),
    Error(RequestError),
}

impl Content {
    /// Returns the response to the request with the encoded `message_id`.
    pub(super) fn encode(&self, message_id: &[u8], vhost: &str) -> Vec<u8> {
        let mut message = Vec::new();
        let mut sections = Encoder::new(&mut message);
        sections.descriptor(SectionKind::Properties.descriptor());
        sections.list(|fields| {
            // message-id, user-id and to
            fields
                .value(Value::Null)
                .value(Value::Null)
                .value(Value::Null);
            // subject, reply-to and correlation-id
            fields.string(&self.status().to_string());
            fields.value(Value::Null).raw(message_id);
        });
        sections.descriptor(SectionKind::ApplicationProperties.descriptor());
        sections.map(|map| {
            map.string("http:response").string("1.1");
        });
        self.write_body(vhost, sections.descriptor(SectionKind::Value.descriptor()));
        message
    }

    fn status(&self) -> u16 {
        match self {
            Self::None => 204,
            Self::Queue(status, _) if status.created => 201,
            Self::Queue(..) | Self::Removed(_) | Self::Bindings(..) => 200,
            Self::Error(error) => error.status,
        }
    }

    fn write_body(&self, vhost: &str, body: &mut Encoder<'_>) {
        match self {
            Self::None => {
                body.value(Value::Null);
            }
            Self::Error(error) => {
                body.string(&error.text);
            }
            Self::Queue(status, queue) => body.map(|map| {
                map.string("name").string(&status.name);
                map.string("vhost").string(vhost);
                map.string("message_count")
                    .value(Value::Ulong(status.messages));
                map.string("consumer_count")
                    .value(Value::Uint(status.consumers));
                write_description(queue.as_deref(), map);
            }),
            Self::Removed(count) => body.map(|map| {
                map.string("message_count").value(Value::Ulong(*count));
            }),
            Self::Bindings(ends, found) => body.list(|list| {
                for arguments in found {
                    list.map(|map| write_binding(ends, arguments, map));
                }
            }),
        }
    }
}

fn write_description(queue: Option<&QueueDescription>, map: &mut Encoder<'_>) {
    for (name, flag) in [
        ("durable", queue.is_some_and(|queue| queue.durable)),
        ("auto_delete", queue.is_none_or(|queue| queue.auto_delete)),
        ("exclusive", queue.is_some_and(|queue| queue.exclusive)),
    ] {
        // RabbitMQ's JavaScript client reads the one-byte encoding of `true` as false.
        map.string(name).raw(&[BOOLEAN, flag.into()]);
    }
    map.string("type")
        .string(queue.map_or(VOLATILE_TYPE, |queue| queue.kind));
    write_arguments(queue.map_or(&[][..], |queue| &queue.arguments), map);
    // RabbitMQ's Python client fails if the key is absent.
    let leader = queue.and_then(|queue| queue.leader.as_deref());
    map.string("leader")
        .value(leader.map_or(Value::Null, |name| Value::String(name.as_bytes())));
    let replicas = queue.into_iter().flat_map(|queue| &queue.replicas);
    map.string("replicas")
        .string_array(replicas.map(String::as_bytes));
}

fn write_binding(ends: &Binding, arguments: &[u8], map: &mut Encoder<'_>) {
    map.string("source").string(&ends.source);
    match &ends.destination {
        Destination::Queue(name) => map.string("destination_queue").string(name),
        Destination::Exchange(name) => map.string("destination_exchange").string(name),
    };
    map.string("binding_key").value(Value::String(&ends.key));
    write_arguments(arguments, map);
    map.string("location").string(&location(ends, arguments));
}

fn write_arguments(arguments: &[u8], map: &mut Encoder<'_>) {
    let table = Table::parse(arguments).unwrap_or_default();
    table_to_map(table, map.string("arguments"));
}
