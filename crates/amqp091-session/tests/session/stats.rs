//! Tests for channel and consumer statistics.

use crate::peer::{Peer, publish, publish_outcome};
use warren_amqp091 as wire;
use warren_amqp091_session::ChannelStatus;
use warren_session_host::{
    ConsumerSession as _, HostReply, MessageCounts, ProtocolSession as _, QueueSession as _,
};

fn channel(peer: &Peer, number: u16) -> ChannelStatus {
    let found = peer.session.channels().find(|c| c.number == number);
    found.expect("the channel is open")
}

#[test]
fn session_counts_include_closed_channels() {
    let mut peer = Peer::open();
    peer.method(1, wire::ConfirmSelect { no_wait: true });
    peer.send(&publish(1, "x", "k", true, b"1"));
    peer.send(&publish(1, "void", "k", true, b"2"));
    peer.send(&publish(1, "void", "k", false, b"3"));
    assert_eq!(channel(&peer, 1).unconfirmed, 1);
    peer.session.confirm(1, 1, publish_outcome(true));
    peer.session.flush_confirms();
    peer.session.out().clear();

    let (acks, no_ack) = (peer.consume(1, "a", false), peer.consume(1, "b", true));
    peer.deliver(acks, 1, false);
    peer.deliver(acks, 2, true);
    peer.deliver(no_ack, 0, false);
    peer.method(
        1,
        wire::BasicAck {
            delivery_tag: 1,
            multiple: false,
        },
    );
    peer.method(
        1,
        wire::BasicGet {
            queue: crate::peer::short("q1"),
            no_ack: true,
        },
    );
    peer.reply(HostReply::Empty);
    let counts = MessageCounts {
        publish: 3,
        confirm: 3,
        return_unroutable: 1,
        drop_unroutable: 1,
        deliver: 2,
        deliver_no_ack: 1,
        redeliver: 1,
        ack: 1,
        get_empty: 1,
        ..MessageCounts::default()
    };
    let status = channel(&peer, 1);
    assert_eq!(status.counts, counts);
    assert_eq!(
        (status.unacked, status.unconfirmed, status.consumers),
        (1, 0, 2)
    );
    assert!(status.confirm && !status.closing);

    peer.method(1, wire::ChannelClose::default());
    assert_eq!(peer.session.channels().count(), 0);
    assert_eq!(peer.session.counts(), counts, "closed channels count, too");
}

#[test]
fn recent_counts_start_at_second_last_sample() {
    let mut peer = Peer::open();
    let recent = |peer: &Peer| channel(peer, 1).recent.publish;
    for (samples, expected) in [(0, 1), (1, 2), (1, 2), (1, 2), (2, 1)] {
        for _ in 0..samples {
            peer.session.sample_counts();
        }
        peer.send(&publish(1, "x", "k", false, b""));
        assert_eq!(recent(&peer), expected);
    }
}

#[test]
fn consumer_is_listed_only_after_consume_ok() {
    let mut peer = Peer::open();
    let tags = |peer: &Peer| -> Vec<(u16, Vec<u8>, bool)> {
        let all = peer.session.consumers();
        all.map(|c| (c.channel, c.tag.to_vec(), c.no_ack)).collect()
    };
    peer.consume(1, "a", true);
    peer.method(1, crate::peer::consume("b", false));
    assert_eq!(tags(&peer), [(1, b"a".to_vec(), true)]);
    peer.reply(HostReply::Done);
    assert_eq!(
        tags(&peer),
        [(1, b"a".to_vec(), true), (1, b"b".to_vec(), false)]
    );
}
