//! Converts between encoded AMQP 1.0 messages and the parts of a record.

use bytes::Bytes;
use warren_amqp10::{
    Amendment, DeliveryCounts, IncomingMessage, MessageError, Sections, Value, encode_delivery,
};
use warren_amqp091::{Properties, ShortStr};
use warren_amqp091_client::{Delivery, Message};
use warren_model::message::{Message as Record, Native};

/// Decodes a delivery, apart from its tag. The route comes from the annotations that RabbitMQ and
/// Warren add. Without them, the subject is the routing key.
pub(super) fn decode(payload: &[u8]) -> Result<Delivery, MessageError> {
    let (incoming, head) = (
        IncomingMessage::parse(payload, 0)?,
        Sections::head_of(payload),
    );
    let annotation = |name: &[u8]| {
        let (Value::String(text) | Value::Binary(text)) = head.annotations.get(name)? else {
            return None;
        };
        Some(text)
    };
    let copy = |name: Option<&[u8]>| Bytes::copy_from_slice(name.unwrap_or_default());
    let [_durable, _priority, _ttl, first_acquirer] = head.header.unwrap_or_default().fields();
    Ok(Delivery {
        redelivered: first_acquirer != Value::Bool(true),
        message: Message {
            exchange: copy(annotation(b"x-exchange")),
            key: copy(
                annotation(b"x-routing-key")
                    .or(incoming.subject)
                    .filter(|key| key.len() <= ShortStr::MAX),
            ),
            properties: properties_with_user_id(&incoming).into(),
            body: Bytes::copy_from_slice(incoming.body()),
            native: Bytes::copy_from_slice(incoming.native().as_bytes()),
        },
        ..Delivery::default()
    })
}

/// Returns the failed deliveries that a message reports in its header or in an annotation.
pub(super) fn delivery_count(payload: &[u8]) -> u32 {
    let head = Sections::head_of(payload);
    let [_, _, _, _, of_header] = head.header.unwrap_or_default().fields();
    let counts = head
        .annotations
        .get(b"x-delivery-count".as_slice())
        .into_iter()
        .chain([of_header]);
    counts
        .filter_map(|count| u32::try_from(count.as_integer()?).ok())
        .max()
        .unwrap_or(0)
}

/// The conversion omits a `user-id` that is not short text, which would exempt it from the
/// destination's check.
fn properties_with_user_id(incoming: &IncomingMessage<'_>) -> Vec<u8> {
    let Some(id) = incoming.user_id else {
        return incoming.properties().to_vec();
    };
    let mut properties = Properties::parse(incoming.properties()).unwrap_or_default();
    properties.user_id = ShortStr::new(&id[..id.len().min(ShortStr::MAX)]);
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    encoded
}

/// Changes the AMQP 1.0 form of a message.
pub(crate) fn amend(message: &Message, amendment: &Amendment<'_>) -> Result<Message, MessageError> {
    Ok(decode(&amendment.apply(&encode(message))?)?.message)
}

/// Encodes a message of either protocol.
pub(super) fn encode(message: &Message) -> Vec<u8> {
    let record = Record {
        exchange: &message.exchange,
        routing_key: &message.key,
        properties: &message.properties,
        body: &message.body,
        persistent: warren_amqp091::delivery_mode(&message.properties) == Some(2),
        native: Native::from_bytes(&message.native),
    };
    encode_delivery(&record, DeliveryCounts::default(), &mut Vec::new()).to_vec()
}
