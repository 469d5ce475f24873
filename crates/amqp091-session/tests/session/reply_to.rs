//! Tests for direct reply-to: the address in a channel's requests, and the lifetime of its
//! consumer.

use crate::peer::*;
use warren_amqp091::{self as wire, Properties};
use warren_amqp091_session::REPLY_TO;
use warren_model::message::Message;
use warren_session_host::ConsumerSession as _;

const ADDRESS: &str = "amq.rabbitmq.reply-to.1";
const NO_CONSUMER: &str = "PRECONDITION_FAILED - fast reply consumer does not exist";

fn caller() -> Peer {
    let mut peer = Peer::open();
    let (queue, consumer_tag) = (short(REPLY_TO), short("r"));
    peer.method(
        1,
        wire::BasicConsume {
            queue,
            ..consume("r", true)
        },
    );
    peer.expect(&[M(1, wire::BasicConsumeOk { consumer_tag }.into())]);
    peer
}

fn replying_to(name: &str) -> Vec<u8> {
    let mut list = Vec::new();
    let properties = Properties {
        correlation_id: Some(short("7")),
        reply_to: Some(short(name)),
        app_id: Some(short("app")),
        ..Properties::default()
    };
    properties.encode(&mut list);
    list
}

fn request(peer: &mut Peer, channel: u16, reply_to: &str) {
    let (publish, properties) = (wire::BasicPublish::default(), replying_to(reply_to));
    peer.send(&publish_in_pieces(
        channel,
        publish,
        &properties,
        b"ping",
        || 2,
    ));
}

fn direct_reply(body: &[u8]) -> Message<'_> {
    Message {
        exchange: b"",
        routing_key: ADDRESS.as_bytes(),
        ..message(body)
    }
}

#[test]
fn publish_on_consumer_channel_carries_reply_address() {
    let mut peer = caller();
    for (given, carried) in [(REPLY_TO, ADDRESS), ("a-queue", "a-queue")] {
        request(&mut peer, 1, given);
        let Some(Call::Publish { properties, .. }) = peer.calls().pop() else {
            panic!("no publish")
        };
        assert_eq!(properties, replying_to(carried));
    }
    peer.open_channel(2);
    request(&mut peer, 2, REPLY_TO);
    peer.expect_channel_close(2, 406, NO_CONSUMER, (60, 40));
}

#[test]
fn replies_are_dropped_after_consumer_is_cancelled() {
    let mut peer = caller();
    let consumer_tag = short("r");
    peer.session.deliver_reply(1, &direct_reply(b"pong"));
    let deliver = wire::BasicDeliver {
        consumer_tag,
        delivery_tag: 1,
        redelivered: false,
        exchange: short(""),
        routing_key: short(ADDRESS),
    };
    peer.expect(&[M(1, deliver.into()), H(1, 4, &[0, 0]), B(1, b"pong")]);
    peer.method(
        1,
        wire::BasicCancel {
            consumer_tag,
            no_wait: true,
        },
    );
    peer.reply_all();
    peer.session.deliver_reply(1, &direct_reply(b"late"));
    request(&mut peer, 1, REPLY_TO);
    peer.expect_channel_close(1, 406, NO_CONSUMER, (60, 40));
}
