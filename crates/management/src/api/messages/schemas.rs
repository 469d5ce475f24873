//! The schemas of messages in RabbitMQ's format, and of this topic's requests.

use crate::route::schema::{
    Schema, any, array, boolean, choice, count, integer, object, range, table, text,
};

const CONTENT: &str =
    "payload payload_encoding payload_bytes redelivered exchange routing_key properties";

pub(crate) fn message() -> Schema {
    content()
        .field("message_count", integer())
        .required(&format!("{CONTENT} message_count"))
        .named("Message")
}

#[rustfmt::skip]
pub(crate) fn peeked() -> Schema {
    content()
        .explained("age_ms", integer(), "The time since the message entered the queue")
        .explained("id", text(), "Selects this ready message in a later request")
        .explained("reason", text(), "Why a parked message was dead-lettered")
        .explained("offset", count(), "The offset of a stream's message")
        .explained("timestamp_ms", count(), "The Unix time at which a stream's message was appended")
        .required(&format!("{CONTENT} age_ms"))
        .named("Peeked")
}

#[rustfmt::skip]
pub(crate) fn delayed() -> Schema {
    content()
        .explained("id", text(), "Identifies the message until its delay ends")
        .explained("age_ms", count(), "The time since the message entered the queue")
        .explained("due_ms", count(), "The Unix time at which the delay ends")
        .explained("due_in_ms", count(), "The time until the delay ends")
        .required(&format!("{CONTENT} id age_ms due_ms due_in_ms"))
        .named("DelayedMessage")
}

#[rustfmt::skip]
pub(crate) fn retained_page() -> Schema {
    let message = content()
        .explained("topic", text(), "The MQTT topic")
        .explained("qos", range(0, 2), "The QoS of the publish")
        .explained("expires_ms", count(), "The Unix time at which the message expires")
        .required(&format!("{CONTENT} topic qos"))
        .named("RetainedMessage");
    object()
        .field("messages", array(message))
        .explained("total", count(), "The number of all retained messages in the virtual host")
        .explained("next", text(), "The `after` of the next page, if more messages may match")
        .required("messages total")
        .named("RetainedMessages")
}

#[rustfmt::skip]
pub(crate) fn new_retained_deletion() -> Schema {
    object()
        .explained("filter", text(), "An MQTT topic or filter")
        .explained("after", text(), "The `next` of the previous response")
        .explained("dry_run", boolean(), "Only count the messages")
        .required("filter")
        .named("NewRetainedDeletion")
}

#[rustfmt::skip]
pub(crate) fn retained_deletion() -> Schema {
    object()
        .explained("deleted", count(), "The number of deleted messages")
        .explained("next", text(), "The `after` of the next request, if this one ran out of time")
        .required("deleted")
        .named("RetainedDeletion")
}

#[rustfmt::skip]
pub(crate) fn stream_page() -> Schema {
    object()
        .field("messages", array(peeked()))
        .explained("first_offset", count(), "The offset of the stream's oldest message")
        .explained("next_offset", count(), "The offset that the stream's next message will get")
        .explained("resume_offset", count(), "The offset at which the next page starts")
        .named("StreamMessages")
}

#[rustfmt::skip]
pub(crate) fn consumed() -> Schema {
    let message = content()
        .field("message_count", integer())
        .field("vhost queue", text())
        .explained("properties_base64", text(), "The exact bytes, if JSON would change them")
        .field("exchange_base64 routing_key_base64", text())
        .explained("native_base64", text(), "The sections of a message from an AMQP 1.0 sender")
        .required(&format!("{CONTENT} message_count vhost queue"))
        .named("ConsumedMessage");
    object()
        .field("messages", array(message))
        .explained("receipt", text(), "Continues the session once, on this node, within 30 s")
        .explained("retry_after_ms", integer(), "Set if messages are ready, but the queue's delivery rate allowed none")
        .required("messages")
        .named("Consumed")
}

#[rustfmt::skip]
pub(crate) fn new_consume() -> Schema {
    object()
        .explained("receipt", text(), "From the previous response; omit it to start a session")
        .explained("acknowledge", count(), "The number of messages to acknowledge, oldest first")
        .explained("count", range(0, 1000), "Maximum number of further messages; default 0")
        .explained("prefetch", count(), "Maximum number of unacknowledged messages; default 1000")
        .explained("close", boolean(), "Ends the session and requeues its other messages")
        .named("NewConsume")
}

#[rustfmt::skip]
fn content() -> Schema {
    let properties = object()
        .field("content_type content_encoding correlation_id reply_to expiration", text())
        .field("message_id type user_id app_id cluster_id", text())
        .field("delivery_mode priority timestamp", integer())
        .field("headers", table())
        .named("Properties");
    let sections = object()
        .field("properties application_properties message_annotations footer", table())
        .explained("body", any(), "The decoded payload, if that consists of encoded sections")
        .field("body_truncated", boolean())
        .named("Amqp10Sections");
    object()
        .field("payload payload_encoding exchange routing_key", text())
        .field("payload_bytes", integer())
        .field("redelivered", boolean())
        .field("properties", properties)
        .field("amqp10", sections)
}

pub(crate) fn routed() -> Schema {
    object()
        .field("routed", boolean())
        .required("routed")
        .named("Routed")
}

pub(crate) fn new_message() -> Schema {
    object()
        .field("properties", object())
        .field("routing_key payload", text())
        .field("payload_encoding", choice(&["string", "base64"]))
        .required("properties routing_key payload payload_encoding")
        .named("NewMessage")
}

pub(crate) fn new_messages() -> Schema {
    object()
        .field("messages", array(object()))
        .field("allow_loss", boolean())
        .required("messages")
        .named("NewMessages")
}

pub(crate) fn new_get() -> Schema {
    let modes = [
        "ack_requeue_true",
        "ack_requeue_false",
        "reject_requeue_true",
        "reject_requeue_false",
    ];
    object()
        .field("count truncate", count())
        .field("ackmode", choice(&modes))
        .field("encoding", choice(&["auto", "base64"]))
        .required("count ackmode encoding")
        .named("NewGet")
}

#[rustfmt::skip]
fn selection() -> Schema {
    object()
        .explained("id", text(), "The `id` of one browsed message")
        .field("message_id correlation_id routing_key", text())
        .explained("headers", object(), "Required headers; a number or boolean equals its text")
        .explained("body_contains", text(), "Case-sensitive text in the body")
        .field("min_age_ms max_age_ms", count())
}

pub(crate) fn new_search() -> Schema {
    selection().named("NewSearch")
}

#[rustfmt::skip]
pub(crate) fn search_page() -> Schema {
    object()
        .field("messages", array(peeked()))
        .explained("examined", count(), "The number of messages that the request has examined")
        .explained("total", count(), "The number of ready messages when it examined the first")
        .explained("more", boolean(), "Whether messages remain to be examined")
        .explained("from", text(), "The bookmark at which the next request resumes")
        .explained("unsearched", count(), "On the last page, the number of unacknowledged, delayed and parked messages")
        .required("messages examined total more")
        .named("SearchPage")
}

pub(crate) fn new_deletion() -> Schema {
    selection()
        .field("count", count())
        .field("dry_run", boolean())
        .named("NewMessageDeletion")
}

pub(crate) fn new_move() -> Schema {
    selection()
        .field("dry_run allow_loss", boolean())
        .field("queue", text())
        .field("count", count())
        .required("queue")
        .named("NewMove")
}

pub(crate) fn new_return() -> Schema {
    let reasons = ["rejected", "expired", "maxlen", "delivery_limit"];
    selection()
        .field("reason", choice(&reasons))
        .field("dry_run foreign allow_loss", boolean())
        .named("NewReturn")
}
