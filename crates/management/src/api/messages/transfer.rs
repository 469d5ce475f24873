//! The JSON form in which `warren export` writes messages, and the handler that imports it.
//!
//! A row has the fields of a fetched message. Where JSON would change the exchange, the routing key
//! or the properties, the row also has their exact bytes in a field that ends in `_base64`, which
//! the import prefers, except for [edited properties](property_edits). `native_base64` holds the
//! native part of a message from an AMQP 1.0 sender.

use super::room::{Arrival, LossGuard};
use super::{optional_u64, parse_properties, publish_error, take_payload};
use crate::api::topology::queues;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::json::{properties, property_edits};
use crate::names::NAME_BYTES_MAX;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use warren_model::QueueRef;
use warren_model::message::{MalformedRecord, Message, Native, RECORD_HEADER};
use warren_node::{OutgoingMessage, StoredMessage, audit};
use warren_queue::headers::rewrite_for_delivery;

/// Larger bodies are written as base64, because escaping could make text exceed the request limit.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Formats a stored message as one row of an export, in the form that a consumer would receive.
///
/// # Errors
/// Fails if the record is malformed.
pub fn export_message(
    vhost: &str,
    queue: &str,
    stored: &StoredMessage,
) -> Result<Value, MalformedRecord> {
    let as_delivered = rewrite_for_delivery(&stored.record, None);
    let message = Message::read(as_delivered.as_deref().unwrap_or(&stored.record), 0)?;
    let text = str::from_utf8(message.body).ok();
    let (payload, encoding) = match text.filter(|text| text.len() <= TEXT_BYTES_MAX) {
        Some(text) => (text.to_owned(), "string"),
        None => (STANDARD.encode(message.body), "base64"),
    };
    let mut row = json!({
        "vhost": vhost, "queue": queue, "properties": properties::to_json(message.properties),
        "payload": payload, "payload_encoding": encoding,
        "exchange": String::from_utf8_lossy(message.exchange),
        "routing_key": String::from_utf8_lossy(message.routing_key),
    });
    let exact = exact_fields(
        message.exchange,
        message.routing_key,
        message.properties,
        message.native.as_bytes(),
    );
    for (name, value) in exact {
        row[name] = value;
    }
    if let Some(due_ms) = stored.due_ms {
        row["deliver_at_ms"] = due_ms.into();
    }
    Ok(row)
}

/// Returns the `_base64` fields for the parts of a message that JSON would change.
pub(super) fn exact_fields(
    exchange: &[u8],
    key: &[u8],
    list: &[u8],
    native: &[u8],
) -> Vec<(&'static str, Value)> {
    // Go through text, in which floating-point numbers may change slightly.
    let parsed = serde_json::from_str(&properties::to_json(list).to_string()).ok();
    let encoded = parsed.and_then(|fields| properties::encode(&fields).ok());
    let parts = [
        ("properties_base64", list, encoded.as_deref() != Some(list)),
        (
            "exchange_base64",
            exchange,
            str::from_utf8(exchange).is_err(),
        ),
        ("routing_key_base64", key, str::from_utf8(key).is_err()),
        ("native_base64", native, !native.is_empty()),
    ];
    let changed = parts.into_iter().filter(|(.., is_changed)| *is_changed);
    changed
        .map(|(name, bytes, _)| (name, STANDARD.encode(bytes).into()))
        .collect()
}

/// Appends exported messages to a queue. Responds once the queue has accepted all of them. If they
/// would displace others, none is added. If the queue itself refuses any, the error's field `imported`
/// has the indexes of the others.
pub(crate) async fn import(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
    mut body: JsonBody,
) -> Result<StatusCode, Error> {
    let queue = {
        let table = node.metadata().table().read();
        let view = queues::find(&table, &vhost, &name)?;
        QueueRef {
            id: view.id,
            location: view.place,
        }
    };
    let Some(Value::Array(rows)) = body.0.remove("messages") else {
        return Err(Error::bad_request("messages must be an array"));
    };
    let rows = rows.into_iter().map(ImportedMessage::parse);
    let rows = rows.collect::<Result<Vec<_>, _>>()?;
    let now_ms = node.now_ms();
    let arrivals = Vec::from_iter(rows.iter().map(|row| Some(row.arrival(queue, now_ms))));
    let mut guard = LossGuard::parse(&parameters, &body)?;
    guard.admit(&node, &arrivals, arrivals.len()).await?;
    let messages: Vec<_> = rows.iter().map(ImportedMessage::borrow).collect();
    let imported = node
        .admin()
        .import_messages(queue, &messages, guard.displacement())
        .await;
    let imported = imported.map_err(publish_error)?;
    let (actor, detail) = (
        login.audit_actor(),
        audit::count(imported.len() as u64, "message"),
    );
    audit::queue_changed(&actor, "message.import", &vhost, &name, &detail);
    if imported.len() < rows.len() {
        let context = format!("the queue accepted {detail} of {}", rows.len());
        let error = publish_error(warren_node::PublishError::Nacked).with_context(&context);
        return Err(error.with_detail("imported", imported.into()));
    }
    Ok(StatusCode::NO_CONTENT)
}

struct ImportedMessage {
    exchange: Vec<u8>,
    routing_key: Vec<u8>,
    properties: Vec<u8>,
    body: Vec<u8>,
    native: Vec<u8>,
    due_ms: u64,
}

impl ImportedMessage {
    fn parse(row: Value) -> Result<Self, Error> {
        let Value::Object(fields) = row else {
            return Err(Error::bad_request("each message must be an object"));
        };
        let mut row = JsonBody(fields);
        Ok(Self {
            exchange: short_string(&row, "exchange")?,
            routing_key: short_string(&row, "routing_key")?,
            properties: property_list(&row)?,
            native: exact(&row, "native")?.unwrap_or_default(),
            due_ms: optional_u64(&row, "deliver_at_ms")?.unwrap_or(0),
            body: take_payload(&mut row)?,
        })
    }

    fn arrival(&self, target: QueueRef, now_ms: u64) -> Arrival {
        let parts = [
            &self.exchange,
            &self.routing_key,
            &self.properties,
            &self.body,
            &self.native,
        ];
        Arrival {
            target,
            body_bytes: self.body.len() as u64,
            record_bytes: (RECORD_HEADER + parts.into_iter().map(Vec::len).sum::<usize>()) as u64,
            is_delayed: self.due_ms > now_ms,
        }
    }

    fn borrow(&self) -> (OutgoingMessage<'_>, u64) {
        let message = OutgoingMessage {
            exchange: &self.exchange,
            routing_key: &self.routing_key,
            properties: &self.properties,
            body: &self.body,
            native: Native::from_bytes(&self.native),
        };
        (message, self.due_ms)
    }
}

fn property_list(row: &JsonBody) -> Result<Vec<u8>, Error> {
    let Some(list) = exact(row, "properties")? else {
        return parse_properties(row);
    };
    // The sections of an AMQP 1.0 message must stay in step with its properties.
    let is_native = row.optional_str("native_base64")?.is_some();
    match row.0.get("properties").and_then(Value::as_object) {
        Some(edited) if !is_native => property_edits::apply(list, edited),
        Some(_) | None => Ok(list),
    }
}

/// Returns the exact bytes of the field `key`, if the row has them.
fn exact(row: &JsonBody, key: &str) -> Result<Option<Vec<u8>>, Error> {
    let key = format!("{key}_base64");
    let decoded = row.optional_str(&key)?.map(|text| STANDARD.decode(text));
    let invalid = |error| Error::bad_request(format!("{key} is not base64: {error}"));
    decoded.transpose().map_err(invalid)
}

fn short_string(row: &JsonBody, key: &str) -> Result<Vec<u8>, Error> {
    let bytes = match exact(row, key)? {
        Some(bytes) => bytes,
        None => row.required_str(key)?.into(),
    };
    if bytes.len() > NAME_BYTES_MAX {
        let (len, max) = (bytes.len(), NAME_BYTES_MAX);
        return Err(Error::bad_request(format!(
            "{key} is too long: {len} bytes, maximum {max}"
        )));
    }
    Ok(bytes)
}
