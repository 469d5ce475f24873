//! The schemas of the stream plugin's objects in RabbitMQ's format, and of this topic's requests.

use crate::api::clients::schemas::peer;
use crate::api::schemas::queue_name;
use crate::route::schema::{Schema, boolean, flag, int64, integer, map, object, text};

pub(crate) fn stream_publisher() -> Schema {
    client()
        .field("publisher_id published confirmed errored", integer())
        .field("reference", text())
        .named("StreamPublisher")
}

#[rustfmt::skip]
pub(crate) fn stream_consumer() -> Schema {
    client()
        .field("subscription_id credits consumed offset offset_lag", integer())
        .field("active", boolean())
        .field("activity_status", text())
        .field("properties", map(text()))
        .named("StreamConsumer")
}

fn client() -> Schema {
    object()
        .field("queue", queue_name())
        .field("connection_details", peer().field("name node user", text()))
}

pub(crate) fn tracking() -> Schema {
    object()
        .field("offsets writers", map(integer()))
        .named("Tracking")
}

pub(crate) fn new_truncation() -> Schema {
    object()
        .field("before", int64())
        .field("all", flag())
        .named("NewTruncation")
}

pub(crate) fn new_offset() -> Schema {
    object()
        .field("offset", int64())
        .required("offset")
        .named("NewOffset")
}

pub(crate) fn new_super_stream() -> Schema {
    object()
        .field("partitions", int64())
        .field("binding-keys", text())
        .field("arguments", object())
        .named("NewSuperStream")
}
