//! Parses the exchanges, queues and bindings of a definitions file.

use crate::exact_arguments::{EXACT_ARGUMENTS_FIELD, parse_arguments};
use crate::{Fields, Invalid};
use serde_json::{Map, Value};
use warren_model::command::{Binding, DeclareExchange, DeclareQueue, Destination, QueueLocation};
use warren_model::{Definition, SessionId, ShardId};
use warren_routing::{STREAM, Table};

/// The argument that names a queue's type.
pub const QUEUE_TYPE: &str = "x-queue-type";
/// The field with a binding's key.
const ROUTING_KEY: &str = "routing_key";
/// The fields of a binding.
pub(crate) const BINDING_FIELDS: [&str; 6] = [
    "vhost",
    "source",
    "destination",
    "destination_type",
    ROUTING_KEY,
    "arguments",
];
/// The queue type that RabbitMQ exports where none is set.
pub const UNSET: &str = "undefined";
/// The type of the queues of RabbitMQ's MQTT plugin.
pub const MQTT: &str = "rabbit_mqtt_qos0_queue";

/// Parses an entry of `exchanges`.
pub fn parse_exchange(vhost: String, body: Fields<'_>) -> Result<DeclareExchange, Invalid> {
    Ok(DeclareExchange {
        vhost,
        name: body.name("name")?,
        kind: body.required_str("type")?.to_owned(),
        durable: body.flag_or("durable", true)?,
        auto_delete: body.flag("auto_delete")?,
        internal: body.flag("internal")?,
        arguments: parse_arguments(body)?,
    })
}

/// Parses an entry of `queues`.
pub fn parse_queue(
    session: SessionId,
    vhost: String,
    body: Fields<'_>,
) -> Result<DeclareQueue, Invalid> {
    let name = body.name("name")?;
    if name.is_empty() {
        return Err(Invalid::new("the name is empty"));
    }
    Ok(DeclareQueue {
        vhost,
        durable: body.flag_or("durable", true)?,
        auto_delete: body.flag("auto_delete")?,
        exclusive: false,
        // A name that a server has generated may have the reserved prefix.
        server_named: name.starts_with("amq.gen-"),
        arguments: parse_arguments(body)?,
        name,
        session,
        // The real location is chosen when the import is committed.
        location: QueueLocation::Shard(ShardId(0)),
    })
}

/// Parses an entry of `bindings`.
pub fn parse_binding(
    session: SessionId,
    vhost: String,
    body: Fields<'_>,
) -> Result<Binding, Invalid> {
    let destination = body.name("destination")?;
    let destination = match body.required_str("destination_type")? {
        "queue" => Destination::Queue(destination),
        "exchange" => Destination::Exchange(destination),
        other => {
            return Err(Invalid::new(format!(
                "destination_type must be queue or exchange, not '{other}'"
            )));
        }
    };
    Ok(Binding {
        vhost,
        source: body.name("source")?,
        destination,
        key: parse_binding_key(body)?.into_bytes(),
        arguments: parse_arguments(body)?,
        session,
    })
}

/// A missing key is empty, as in RabbitMQ. A null one is probably `#`, which starts a YAML comment.
fn parse_binding_key(body: Fields<'_>) -> Result<String, Invalid> {
    match body.0.get(ROUTING_KEY) {
        None => check_key_is_omitted(body).map(|()| String::new()),
        Some(Value::Null) => Err(Invalid::new(
            "routing_key has no value; in YAML, quote a key that is empty or starts with #",
        )),
        Some(_) => body.name(ROUTING_KEY),
    }
}

/// Refuses a binding whose key may be misspelled or misplaced. With the empty key it would match nothing.
fn check_key_is_omitted(body: Fields<'_>) -> Result<(), Invalid> {
    let is_known = |name: &str| BINDING_FIELDS.contains(&name) || name == EXACT_ARGUMENTS_FIELD;
    if let Some(name) = body.0.keys().find(|name| !is_known(name)) {
        return Err(Invalid::new(format!(
            "{ROUTING_KEY} is missing, and the field '{name}' is unknown"
        )));
    }
    let arguments = body.0.get("arguments");
    match arguments.and_then(|arguments| arguments.get(ROUTING_KEY)) {
        Some(_) => Err(Invalid::new(format!(
            "{ROUTING_KEY} is missing; move it out of 'arguments'"
        ))),
        None => Ok(()),
    }
}

/// Makes the arguments of `queue`, which must be an object, agree with its exported `type`.
pub fn normalize_queue_type(queue: &mut Value) {
    let implied = match queue["type"].as_str() {
        Some(STREAM | "rabbit_stream_queue") => Some(STREAM),
        Some(MQTT) => Some(MQTT),
        Some(_) | None => None,
    };
    if queue["arguments"].is_null() && implied.is_some() {
        queue["arguments"] = Map::new().into();
    }
    if let Some(Value::Object(arguments)) = queue.get_mut("arguments") {
        remove_unset_type(arguments);
        if let Some(kind) = implied {
            arguments.entry(QUEUE_TYPE).or_insert_with(|| kind.into());
        }
    }
}

/// Removes `x-queue-type: undefined`, which RabbitMQ exports and treats as no type.
pub fn remove_unset_type(arguments: &mut Map<String, Value>) {
    arguments.retain(|key, value| key != QUEUE_TYPE || *value != UNSET);
}

/// Whether RabbitMQ or Warren exported the file.
pub fn is_native_export(file: &Map<String, Value>) -> bool {
    let has = |field: &str| file.contains_key(field);
    (has("rabbit_version") || has("rabbitmq_version")) && !has("lavinmq_version")
}

/// Translates LavinMQ's spellings. Returns a note if a declaration of the exchange would be refused.
/// An import keeps it, because an export of a cluster that has such an exchange must be restorable.
///
/// A restore or a migration must not start to drop, delay or reroute messages, so a native export is
/// translated only to match an exchange that a client has already declared.
pub fn translate(
    table: &Table,
    definition: &mut Definition,
    is_native_export: bool,
) -> Option<String> {
    if let Definition::Queue(queue) = definition
        && !is_native_export
    {
        table.translate_queue(queue);
    } else if let Definition::Exchange(exchange) = definition
        && (!is_native_export
            || exchange.kind == warren_routing::DELAYED_ALIAS
            || table.exchange(&exchange.vhost, &exchange.name).is_some())
    {
        table.translate_exchange(exchange);
        let refusal = table.check_supported_exchange(exchange).err()?;
        return Some(format!("argument ignored: {}", refusal.text));
    }
    None
}

/// Whether the exchange or binding exists without a declaration. Some exports list such objects.
pub fn is_built_in(definition: &Definition) -> bool {
    if let Definition::Exchange(exchange) = definition {
        return exchange.name.is_empty() || exchange.name.starts_with("amq.");
    }
    matches!(definition, Definition::Binding(Binding { source, key, destination: Destination::Queue(name), .. })
        if source.is_empty() && name.as_bytes() == key)
}
