//! The schemas of connections, channels and consumers.

use crate::api::schemas::{counters, message_stats, queue_name};
use crate::route::schema::{Schema, any, array, boolean, integer, object, table, text};

#[rustfmt::skip]
pub(crate) fn connection() -> Schema {
    client()
        .field("type protocol state auth_mechanism", text())
        .field("client_properties", table())
        .field("user_provided_name", any())
        .flatten(peer())
        .field("host", text().nullable())
        .field("port", integer().nullable())
        .field("channel_max frame_max timeout connected_at channels", integer())
        .field("ssl", boolean())
        .field("ssl_protocol ssl_cipher", text())
        .field("peer_cert_subject peer_cert_issuer peer_cert_validity", text().nullable())
        .flatten(counters("recv_oct send_oct"))
        .field("recv_cnt send_cnt send_pend", integer())
        .named("Connection")
}

#[rustfmt::skip]
pub(crate) fn channel() -> Schema {
    client()
        .field("state", text())
        .field("transactional confirm", boolean())
        .field("number consumer_count prefetch_count global_prefetch_count", integer())
        .field("messages_unacknowledged messages_unconfirmed", integer())
        .field("messages_uncommitted acks_uncommitted", integer())
        .field("message_stats", message_stats())
        .field("connection_details", peer().field("name", text()))
        .field("consumer_details", array(consumer()))
        .explained("publishes deliveries", array(table()), "Always empty")
        .named("Channel")
}

pub(crate) fn consumer() -> Schema {
    let channel = peer()
        .field("name connection_name node user", text())
        .field("number", integer());
    object()
        .field("consumer_tag activity_status", text())
        .field("queue", queue_name())
        .field("ack_required exclusive active", boolean())
        .field("prefetch_count consumer_timeout", integer())
        .field("arguments", table())
        .field("channel_details", channel)
        .named("Consumer")
}

fn client() -> Schema {
    object().field("name node user user_who_performed_action vhost", text())
}

pub(crate) fn peer() -> Schema {
    object()
        .field("peer_host", text().nullable())
        .field("peer_port", integer().nullable())
}
