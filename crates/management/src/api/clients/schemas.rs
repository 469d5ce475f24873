//! The schemas of connections, channels and consumers.

use crate::api::schemas::{counters, message_stats, queue_name};
use crate::route::schema::{
    Schema, any, array, boolean, choice, either, int64, integer, object, table, text,
};

#[rustfmt::skip]
pub(crate) fn connection() -> Schema {
    client()
        .field("type protocol state auth_mechanism", text())
        .field("client_properties", table())
        .explained("container_id", text(), "Only for AMQP 1.0")
        .field("message_stats", message_stats())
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
        .field("user_provided_name", text())
        .field("consumer_details", array(consumer()))
        .explained("publishes deliveries", array(table()), "Always empty")
        .named("Channel")
}

#[rustfmt::skip]
pub(crate) fn session() -> Schema {
    let incoming = link()
        .field("snd_settle_mode", choice(&["mixed", "settled", "unsettled"]))
        .field("target_address", text().nullable())
        .field("unconfirmed_messages", int64());
    let outgoing = link()
        .field("source_address queue_name", text())
        .field("send_settled", boolean())
        .field("filter", array(object().field("name descriptor value", any())));
    object()
        .field("channel_number handle_max next_incoming_id incoming_window next_outgoing_id", int64())
        .field("remote_incoming_window remote_outgoing_window outgoing_unsettled_deliveries", int64())
        .field("incoming_links", array(incoming))
        .field("outgoing_links", array(outgoing))
        .named("AmqpSession")
}

fn link() -> Schema {
    object()
        .field("link_name", text())
        .field("handle delivery_count credit", int64())
        .field(
            "max_message_size",
            either(integer(), choice(&["unlimited"])),
        )
}

pub(crate) fn consumer() -> Schema {
    let channel = peer()
        .field("name connection_name node user protocol", text())
        .field("number", integer());
    object()
        .field("consumer_tag activity_status", text())
        .field("queue", queue_name())
        .field("ack_required exclusive active", boolean())
        .field("prefetch_count consumer_timeout", integer())
        .field("arguments", table())
        .field("channel_details", channel)
        .field("user_provided_name", text())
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
