//! Handlers that publish a message, get messages and purge a queue. They are meant for testing and
//! inspection, not for production traffic.
//!
//! All operations run as the calling user, who needs the `management` tag and the AMQP permissions.
//! Gets and purges use an in-process AMQP session (`LocalClient`). Fetched messages stay
//! unacknowledged and are settled together at the end, so a request that fails requeues them.
//!
//! Unlike in RabbitMQ, a get returns early with the messages fetched so far when it reaches
//! `FETCH_BYTES_MAX` or runs out of time.

pub(crate) mod amqp;
pub(crate) mod browse;
mod consume;
mod delayed;
pub(crate) mod groups;
mod holders;
mod page;
mod retained;
mod room;
pub(super) mod routes;
mod scan;
mod schemas;
mod selection;
mod settled;
mod stream;
pub(crate) mod transfer;
mod unacked;

use crate::api::messages::amqp::{FetchedMessage, LocalClient, SESSION_TIMEOUT, SettleMode};
use crate::api::topology::queues;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::json::{amqp10, footprint, properties};
use crate::names::{check_name, exchange_name};
use crate::server::bounds::reserve_message;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use warren_memory::{Charge, Pool};
use warren_model::message::{Message, Native};
use warren_node::{Node, OutgoingMessage, PublishError};

/// A request stops fetching messages once their bodies and decoded properties total this many bytes.
pub(crate) const FETCH_BYTES_MAX: usize = 16 << 20;
/// The most messages of one round trip to the queue's leader. They may exceed the memory limit.
const GET_COUNT_MAX: u16 = 128;
/// The part of the session timeout that is reserved for settling the fetched messages.
const SETTLE_TIME_RESERVE: Duration = Duration::from_secs(2);

/// Publishes a message and reports whether it was routed to a queue.
pub(crate) async fn publish(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, exchange)): PathParams<(String, String)>,
    mut body: JsonBody,
) -> Result<Json<Value>, Error> {
    let key = body.required_str("routing_key")?.to_owned();
    let properties = parse_properties(&body)?;
    let payload = take_payload(&mut body)?;
    drop(body);
    let exchange = exchange_name(&exchange);
    check_name("exchange name", exchange)?;
    check_name("routing key", &key)?;
    let message = OutgoingMessage {
        exchange: exchange.as_bytes(),
        routing_key: key.as_bytes(),
        properties: &properties,
        body: &payload,
        native: Native::NONE,
    };
    let routed = publish_as(&node, &login, &vhost, &message).await?;
    Ok(Json(json!({"routed": routed})))
}

/// Publishes with the user's permissions and waits until the queues have confirmed the message.
/// Returns false if it was unroutable.
pub(crate) async fn publish_as(
    node: &Arc<Node>,
    login: &HttpLogin,
    vhost: &str,
    message: &OutgoingMessage<'_>,
) -> Result<bool, Error> {
    let (user, actor) = (&login.principal, login.audit_actor());
    let published = warren_node::publish(node, user, &actor, vhost, message, SESSION_TIMEOUT).await;
    published.map_err(publish_error)
}

fn publish_error(error: PublishError) -> Error {
    match error {
        PublishError::Refused(refusal) => refusal.into(),
        PublishError::Blocked
        | PublishError::VhostBlocked(_)
        | PublishError::Throttled
        | PublishError::NoLease
        | PublishError::Nacked
        | PublishError::QueueFull(_)
        | PublishError::PartlyAccepted(_)
        | PublishError::Unknown(_) => Error::unavailable(error.to_string()),
    }
}

/// Encodes the `properties` field of a request body.
fn parse_properties(body: &JsonBody) -> Result<Vec<u8>, Error> {
    match body.0.get("properties") {
        None => Err(Error::bad_request("key_missing: properties")),
        Some(Value::Object(fields)) => properties::encode(fields),
        Some(Value::Array(items)) if items.is_empty() => properties::encode(&Default::default()),
        Some(other) => Err(Error::bad_request(format!(
            "properties must be an object, not {other}"
        ))),
    }
}

/// Removes the payload from the request body and decodes it.
fn take_payload(body: &mut JsonBody) -> Result<Vec<u8>, Error> {
    let encoding = body.required_str("payload_encoding")?.to_owned();
    body.required_str("payload")?;
    let Some(Value::String(mut payload)) = body.0.remove("payload") else {
        return Err(Error::bad_request("key_missing: payload"));
    };
    match encoding.as_str() {
        "string" => Ok(payload.into_bytes()),
        "base64" => {
            // The `base64` command wraps its output.
            payload.retain(|c| !c.is_ascii_whitespace());
            let decoded = STANDARD.decode(payload);
            decoded.map_err(|error| Error::bad_request(format!("payload is not base64: {error}")))
        }
        other => Err(Error::bad_request(format!(
            "unsupported payload_encoding '{other}': use string or base64"
        ))),
    }
}

/// The options of a get request.
#[derive(Debug, PartialEq, Eq)]
struct GetOptions {
    count: u64,
    settle: SettleMode,
    base64: bool,
    truncate: Option<usize>,
}

impl GetOptions {
    fn parse(body: &JsonBody) -> Result<Self, Error> {
        let settle = match body.required_str("ackmode")? {
            "ack_requeue_false" => SettleMode::Ack,
            "reject_requeue_false" => SettleMode::Reject,
            "ack_requeue_true" | "reject_requeue_true" => SettleMode::Requeue,
            other => {
                return Err(Error::bad_request(format!(
                    "unknown ackmode '{other}': use ack_requeue_true, ack_requeue_false, reject_requeue_true or reject_requeue_false"
                )));
            }
        };
        let base64 = match body.required_str("encoding")? {
            "auto" => false,
            "base64" => true,
            other => {
                return Err(Error::bad_request(format!(
                    "unsupported encoding '{other}': use auto or base64"
                )));
            }
        };
        let count =
            optional_u64(body, "count")?.ok_or_else(|| Error::bad_request("key_missing: count"))?;
        let truncate = optional_u64(body, "truncate")?;
        Ok(Self {
            count,
            settle,
            base64,
            truncate: truncate.map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX)),
        })
    }

    fn format_message(&self, fetched: FetchedMessage) -> Value {
        message_json(fetched, self.base64, self.truncate)
    }
}

/// Formats a message as RabbitMQ's API does, with at most `truncate` bytes of its body. A message
/// from AMQP 1.0 also gets the field `amqp10`.
pub(crate) fn message_json(
    fetched: FetchedMessage,
    base64: bool,
    truncate: Option<usize>,
) -> Value {
    let FetchedMessage {
        redelivered,
        exchange,
        routing_key,
        message_count,
        properties,
        mut body,
        native,
    } = fetched;
    let message = Message {
        exchange: &exchange,
        routing_key: &routing_key,
        properties: &properties,
        body: &body,
        persistent: false,
        native: Native::from_bytes(&native),
    };
    let properties = properties::to_json(&properties);
    let sections = amqp10::to_json(&message, &properties, truncate);
    let payload_bytes = body.len();
    body.truncate(truncate.unwrap_or(usize::MAX));
    let text = if base64 {
        Err(body)
    } else {
        String::from_utf8(body).map_err(std::string::FromUtf8Error::into_bytes)
    };
    let (payload, payload_encoding) = match text {
        Ok(text) => (text, "string"),
        Err(bytes) => (STANDARD.encode(bytes), "base64"),
    };
    let mut row = json!({
        "payload_bytes": payload_bytes,
        "redelivered": redelivered,
        "exchange": String::from_utf8_lossy(&exchange),
        "routing_key": String::from_utf8_lossy(&routing_key),
        "message_count": message_count,
        "properties": properties,
        "payload": payload,
        "payload_encoding": payload_encoding,
    });
    if let Some(sections) = sections {
        row["amqp10"] = sections;
    }
    row
}

/// Returns the memory of the decoded parts of a [formatted message](message_json).
fn decoded_size(row: &Value) -> usize {
    footprint::heap_size(&row["properties"]) + footprint::heap_size(&row["amqp10"])
}

/// Returns an optional non-negative integer field, which may also be given as a string.
pub(crate) fn optional_u64(body: &JsonBody, key: &str) -> Result<Option<u64>, Error> {
    let number = match body.0.get(key) {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Number(number)) => number.as_u64(),
        Some(Value::String(text)) => text.parse().ok(),
        Some(Value::Bool(_) | Value::Array(_) | Value::Object(_)) => None,
    };
    match number {
        Some(number) => Ok(Some(number)),
        None => Err(Error::bad_request(format!(
            "{key} must be a non-negative integer"
        ))),
    }
}

/// Fetches messages from a queue and settles them as `ackmode` specifies.
pub(crate) async fn get(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, queue)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<Json<Value>, Error> {
    queues::find(&node.metadata().table().read(), &vhost, &queue)?;
    let options = GetOptions::parse(&body)?;
    let kind = warren_node::ApiSession::OneRequest;
    let mut client = LocalClient::open_lossless(&node, &login, &vhost, kind).await?;
    let format = |fetched| options.format_message(fetched);
    let (rows, memory) = fetch(&mut client, &queue, options.count, &node, format).await?;
    if !rows.is_empty() {
        client.settle_all(&queue, options.settle).await?;
    }
    client.close().await;
    drop(memory);
    Ok(Json(Value::Array(rows)))
}

/// Fetches up to `count` messages without settling them. Returns them with their memory reservation.
async fn fetch(
    client: &mut LocalClient,
    queue: &str,
    count: u64,
    node: &Node,
    format: impl Fn(FetchedMessage) -> Value,
) -> Result<(Vec<Value>, Charge), Error> {
    let mut memory = node.alarms().memory.charge(Pool::HttpBodies);
    let (mut rows, mut bytes, mut has_memory) = (Vec::new(), 0, true);
    let mut largest = None;
    while (rows.len() as u64) < count
        && has_memory
        && bytes < FETCH_BYTES_MAX
        && client.time_remaining() > SETTLE_TIME_RESERVE
    {
        // The leader bounds the size of its records, but decoded headers can be a hundred times larger.
        let fitting = largest.map_or(1, |size: usize| {
            (FETCH_BYTES_MAX - bytes).div_ceil(size.max(1))
        });
        let wanted = (count - rows.len() as u64)
            .min(fitting as u64)
            .min(GET_COUNT_MAX.into());
        let batch = client.get(queue, wanted as u16).await?;
        if batch.is_empty() {
            break;
        }
        // Every fetched message is settled with the others, so it must be in the response.
        for fetched in batch {
            let (body_bytes, row) = (fetched.body.len() + fetched.native.len(), format(fetched));
            let size = body_bytes + decoded_size(&row);
            match reserve_message(&mut memory, size) {
                Ok(()) => {}
                // Ending the session requeues the messages.
                Err(error) if rows.is_empty() => return Err(error),
                Err(_) => has_memory = false,
            }
            bytes += size;
            largest = largest.max(Some(size));
            rows.push(row);
        }
    }
    Ok((rows, memory))
}

/// Removes all ready messages from a queue.
pub(crate) async fn purge(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, queue)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let mut client = LocalClient::open(&node, &login, &vhost).await?;
    client.purge(&queue).await?;
    warren_node::audit::queue_changed(&login.audit_actor(), "queue.purge", &vhost, &queue, "");
    client.close().await;
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn body(value: Value) -> JsonBody {
        JsonBody(value.as_object().unwrap().clone())
    }

    fn parse_options(change: impl FnOnce(&mut Value)) -> Result<GetOptions, Error> {
        let mut value = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
        change(&mut value);
        GetOptions::parse(&body(value))
    }

    #[test]
    fn get_options_are_parsed_and_validated() {
        let plain = parse_options(|_| {}).unwrap();
        let expected = GetOptions {
            count: 1,
            settle: SettleMode::Ack,
            base64: false,
            truncate: None,
        };
        assert_eq!(plain, expected);
        assert_eq!(parse_options(|v| v["count"] = json!("7")).unwrap().count, 7);
        assert_eq!(
            parse_options(|v| v["truncate"] = json!(5))
                .unwrap()
                .truncate,
            Some(5)
        );
        for (mode, settle) in [
            ("ack_requeue_true", SettleMode::Requeue),
            ("reject_requeue_true", SettleMode::Requeue),
            ("reject_requeue_false", SettleMode::Reject),
        ] {
            assert_eq!(
                parse_options(|v| v["ackmode"] = json!(mode))
                    .unwrap()
                    .settle,
                settle
            );
        }
        for (key, bad) in [
            ("count", json!(-1)),
            ("count", json!(1.5)),
            ("count", json!(null)),
            ("ackmode", json!("get")),
            ("encoding", json!("utf8")),
            ("truncate", json!("x")),
        ] {
            assert!(
                parse_options(|v| v[key] = bad.clone()).is_err(),
                "{key} {bad}"
            );
        }
    }

    #[test]
    fn payload_is_string_if_utf8_else_base64() {
        let render = |bytes: &[u8], change: fn(&mut Value)| {
            let fetched = FetchedMessage {
                redelivered: false,
                exchange: Vec::new(),
                routing_key: "k".into(),
                message_count: 0,
                properties: Bytes::from_static(&[0, 0]),
                body: bytes.to_vec(),
                native: Vec::new(),
            };
            let row = parse_options(change).unwrap().format_message(fetched);
            (
                row["payload"].as_str().unwrap().to_owned(),
                row["payload_encoding"].as_str().unwrap().to_owned(),
                row["payload_bytes"].as_u64().unwrap(),
            )
        };
        let row = |payload: &str, encoding: &str, bytes| (payload.into(), encoding.into(), bytes);
        assert_eq!(render("ü".as_bytes(), |_| {}), row("ü", "string", 2));
        assert_eq!(render(b"", |_| {}), row("", "string", 0));
        assert_eq!(render(b"\xff", |_| {}), row("/w==", "base64", 1));
        assert_eq!(
            render(b"a", |v| v["encoding"] = json!("base64")),
            row("YQ==", "base64", 1)
        );
        assert_eq!(
            render(b"abcd", |v| v["truncate"] = json!(2)),
            row("ab", "string", 4)
        );
        assert_eq!(
            render("aü".as_bytes(), |v| v["truncate"] = json!(2)),
            row("YcM=", "base64", 3)
        );
    }

    #[test]
    fn payload_is_decoded_by_its_encoding() {
        let read = |value: Value| take_payload(&mut body(value));
        assert_eq!(
            read(json!({"payload": "", "payload_encoding": "string"})).unwrap(),
            b""
        );
        assert_eq!(
            read(json!({"payload": "/w==", "payload_encoding": "base64"})).unwrap(),
            b"\xff"
        );
        for bad in [
            json!({"payload": "*", "payload_encoding": "base64"}),
            json!({"payload": "x", "payload_encoding": "utf8"}),
            json!({"payload": "x"}),
            json!({"payload": 1, "payload_encoding": "string"}),
            json!({"payload_encoding": "string"}),
        ] {
            assert!(read(bad.clone()).is_err(), "{bad}");
        }
    }
}
