//! Builders for the methods that clients commonly send. Flags without a parameter are false, and
//! names are truncated to 255 bytes.

use warren_amqp091::{
    BasicAck, BasicConsume, BasicPublish, BasicQos, CLASS_BASIC, CLASS_CONNECTION, ConfirmSelect,
    ConnectionClose, ExchangeDeclare, ExchangeDelete, Method, Properties, QueueBind, QueueDeclare,
    QueueDelete, REPLY_SUCCESS, ShortStr, Table, method_name, write_content,
};

use crate::CHANNEL;

/// Encodes a method frame, on channel 0 for the `connection` class and on [`CHANNEL`] otherwise.
pub fn frame<'a>(method: impl Into<Method<'a>>) -> Vec<u8> {
    let (method, mut bytes) = (method.into(), Vec::new());
    match method.class_method() {
        (CLASS_CONNECTION, _) => method.write(0, &mut bytes),
        _ => method.write(CHANNEL, &mut bytes),
    }
    bytes
}

/// Returns the name of the reply method for `request`. If the request has no reply, returns a name
/// that matches no method.
pub fn reply_name_for(request: &Method<'_>) -> &'static str {
    // This is the only method whose reply does not have the next method id.
    if let Method::ExchangeUnbind(_) = request {
        return "exchange.unbind-ok";
    }
    let (class, method) = request.class_method();
    method_name(class, method + 1).unwrap_or("reply")
}

/// Encodes a persistent message, splitting its body at `frame_max`. Empty headers are omitted.
pub fn publish(
    exchange: &str,
    key: &str,
    mandatory: bool,
    headers: Table<'_>,
    body: &[u8],
    frame_max: u32,
) -> Vec<u8> {
    let mut out = frame(BasicPublish {
        exchange: ShortStr::truncated(exchange),
        routing_key: ShortStr::truncated(key),
        mandatory,
        immediate: false,
    });
    let mut properties = Vec::new();
    Properties {
        delivery_mode: Some(2),
        headers: (!headers.is_empty()).then_some(headers),
        ..Properties::default()
    }
    .encode(&mut properties);
    write_content(&mut out, CHANNEL, frame_max, CLASS_BASIC, &properties, body);
    out
}

/// Declares an exchange of a type.
pub fn declare_exchange<'a>(name: &'a str, kind: &'a str, durable: bool) -> ExchangeDeclare<'a> {
    ExchangeDeclare {
        exchange: ShortStr::truncated(name),
        kind: ShortStr::truncated(kind),
        durable,
        ..ExchangeDeclare::default()
    }
}

/// Deletes an exchange.
pub fn delete_exchange(name: &str) -> ExchangeDelete<'_> {
    ExchangeDelete {
        exchange: ShortStr::truncated(name),
        ..ExchangeDelete::default()
    }
}

/// Declares a queue.
pub fn declare_queue(name: &str, durable: bool) -> QueueDeclare<'_> {
    QueueDeclare {
        queue: ShortStr::truncated(name),
        durable,
        ..QueueDeclare::default()
    }
}

/// Deletes a queue.
pub fn delete_queue(name: &str) -> QueueDelete<'_> {
    QueueDelete {
        queue: ShortStr::truncated(name),
        ..QueueDelete::default()
    }
}

/// Binds a queue to an exchange.
pub fn bind<'a>(queue: &'a str, exchange: &'a str, key: &'a str) -> QueueBind<'a> {
    QueueBind {
        queue: ShortStr::truncated(queue),
        exchange: ShortStr::truncated(exchange),
        routing_key: ShortStr::truncated(key),
        ..QueueBind::default()
    }
}

/// Enables publisher confirms on the channel.
pub fn confirm() -> ConfirmSelect {
    ConfirmSelect::default()
}

/// Limits the unacked deliveries of each consumer that is started afterwards; 0 means unlimited.
pub fn prefetch(prefetch_count: u16) -> BasicQos {
    BasicQos {
        prefetch_count,
        ..BasicQos::default()
    }
}

/// Starts a consumer. If `tag` is empty, the broker generates one.
pub fn consume<'a>(queue: &'a str, tag: &'a str, no_ack: bool) -> BasicConsume<'a> {
    BasicConsume {
        queue: ShortStr::truncated(queue),
        consumer_tag: ShortStr::truncated(tag),
        no_ack,
        ..BasicConsume::default()
    }
}

/// Acknowledges a delivery and, if `multiple`, all before it.
pub fn ack(delivery_tag: u64, multiple: bool) -> BasicAck {
    BasicAck {
        delivery_tag,
        multiple,
    }
}

/// Closes the connection gracefully.
pub fn close() -> ConnectionClose<'static> {
    ConnectionClose {
        reply_code: REPLY_SUCCESS,
        reply_text: "done".into(),
        ..ConnectionClose::default()
    }
}
