//! Tests for consumers, basic.get and settlement.

use crate::peer::{B, Call, H, M, Peer, consume, message, queue_ref, short};
use warren_amqp091 as wire;
use warren_amqp091::{BasicAck, BasicNack, BasicReject, Method};
use warren_model::{Refusal, Settlement, Subscription};
use warren_session_host::{
    ConsumerDelivery, ConsumerSession as _, GetDelivery, HostReply, HostRequest,
    ProtocolSession as _,
};

const UNKNOWN: &str = "PRECONDITION_FAILED - unknown delivery tag ";

/// Returns a peer and a consumer with five unacked deliveries: tags 1 to 5 at positions 11 to 15.
pub(crate) fn with_five_unacked() -> (Peer, u32) {
    let mut peer = Peer::open();
    let consumer = peer.consume(1, "t", false);
    for position in 11..=15 {
        peer.deliver(consumer, position, false);
    }
    peer.session.out().clear();
    (peer, consumer)
}

#[test]
fn delivery_body_is_split_at_frame_max() {
    let mut peer = Peer::open_with(&[], 4096);
    let consumer = peer.consume(1, "t", false);
    for len in [0, 1, 4087, 4088, 4089, 8176] {
        let body = vec![3; len];
        peer.session.deliver(
            &ConsumerDelivery {
                history: Default::default(),
                credit_batch: warren_model::Credit::WINDOW.bytes / 8,
                consumer,
                position: 1,
                redelivered: true,
                message: message(&body),
                order: None,
            },
            &mut peer.host,
        );
        assert!(
            crate::peer::frames(peer.session.out())
                .iter()
                .all(|s| if let B(_, body) = s {
                    body.len() <= 4088
                } else {
                    true
                })
        );
        let out = std::mem::take(peer.session.out());
        let written = crate::peer::frames(&out);
        assert!(
            matches!(written[0], M(1, Method::BasicDeliver(d)) if d.redelivered && d.consumer_tag == short("t"))
        );
        assert_eq!(written[1], H(1, len as u64, &[0, 0]));
        assert_eq!(written.len() - 2, len.div_ceil(4088));
    }
}

#[test]
fn ack_nack_and_reject_settle_selected_deliveries() {
    type Case = (Method<'static>, &'static [u64], Settlement);
    let cases: [Case; 8] = [
        (
            Method::BasicAck(BasicAck {
                delivery_tag: 3,
                multiple: false,
            }),
            &[13],
            Settlement::Accept,
        ),
        (
            Method::BasicAck(BasicAck {
                delivery_tag: 3,
                multiple: true,
            }),
            &[11, 12, 13],
            Settlement::Accept,
        ),
        (
            Method::BasicAck(BasicAck {
                delivery_tag: 0,
                multiple: true,
            }),
            &[11, 12, 13, 14, 15],
            Settlement::Accept,
        ),
        (
            Method::BasicNack(BasicNack {
                delivery_tag: 0,
                multiple: true,
                requeue: true,
            }),
            &[11, 12, 13, 14, 15],
            Settlement::Requeue,
        ),
        (
            Method::BasicNack(BasicNack {
                delivery_tag: 2,
                multiple: true,
                requeue: false,
            }),
            &[11, 12],
            Settlement::Discard,
        ),
        (
            Method::BasicReject(BasicReject {
                delivery_tag: 5,
                requeue: true,
            }),
            &[15],
            Settlement::Fail,
        ),
        (
            Method::BasicReject(BasicReject {
                delivery_tag: 5,
                requeue: false,
            }),
            &[15],
            Settlement::Discard,
        ),
        (
            Method::BasicRecoverAsync(wire::BasicRecoverAsync { requeue: true }),
            &[11, 12, 13, 14, 15],
            Settlement::Requeue,
        ),
    ];
    for (method, positions, settlement) in cases {
        let (mut peer, consumer) = with_five_unacked();
        peer.method(1, method);
        let expected: Vec<Call> = positions
            .iter()
            .map(|&p| Call::Settle(consumer, p, settlement))
            .collect();
        assert_eq!(peer.calls(), expected, "{method:?}");
        peer.expect(&[]);
    }
}

#[test]
fn unknown_delivery_tag_closes_channel_without_settling() {
    let ack = |delivery_tag, multiple| {
        Method::BasicAck(BasicAck {
            delivery_tag,
            multiple,
        })
    };
    let cases: [(&[Method<'static>], u64, (u16, u16)); 8] = [
        (&[ack(0, false)], 0, (60, 80)),
        (&[ack(3, false), ack(3, false)], 3, (60, 80)),
        (&[ack(3, false), ack(3, true)], 3, (60, 80)),
        (&[ack(99, false)], 99, (60, 80)),
        (&[ack(99, true)], 99, (60, 80)),
        (&[ack(2, true), ack(1, true)], 1, (60, 80)),
        (
            &[Method::BasicNack(BasicNack {
                delivery_tag: 6,
                multiple: true,
                requeue: true,
            })],
            6,
            (60, 120),
        ),
        (
            &[Method::BasicReject(BasicReject {
                delivery_tag: u64::MAX,
                requeue: true,
            })],
            u64::MAX,
            (60, 90),
        ),
    ];
    for (methods, tag, method) in cases {
        let (mut peer, consumer) = with_five_unacked();
        peer.open_channel(2);
        let (last, first) = methods.split_last().unwrap();
        for method in first {
            peer.method(1, *method);
        }
        peer.calls();
        peer.method(1, *last);
        peer.expect_channel_close(1, 406, &format!("{UNKNOWN}{tag}"), method);
        assert_eq!(
            peer.calls(),
            [
                Call::Release(consumer),
                Call::Request(1, HostRequest::Fence)
            ]
        );
        peer.method(2, wire::BasicQos::default());
        peer.expect(&[M(2, Method::BasicQosOk)]);
    }
    // Tag 0 with `multiple` is valid even if nothing is unacked.
    let mut peer = Peer::open();
    peer.method(1, ack(0, true));
    peer.method(
        1,
        Method::BasicNack(BasicNack {
            delivery_tag: 0,
            multiple: true,
            requeue: true,
        }),
    );
    peer.expect(&[]);
    let consumer = peer.consume(1, "t", true);
    peer.deliver(consumer, 0, false);
    peer.session.out().clear();
    peer.method(1, ack(1, false));
    peer.expect_channel_close(1, 406, &format!("{UNKNOWN}1"), (60, 80));
}

#[test]
fn get_ok_reports_remaining_messages() {
    let mut peer = Peer::open();
    peer.method(
        1,
        wire::BasicGet {
            queue: short("q1"),
            no_ack: false,
        },
    );
    let (_, id, request) = peer.host.pending.pop_front().unwrap();
    let HostRequest::Get {
        consumer,
        queue,
        no_ack: false,
        count: 1,
    } = request
    else {
        panic!("{request:?}")
    };
    assert_eq!(queue, queue_ref(1));
    let got = GetDelivery {
        position: 30,
        redelivered: true,
        remaining: 7,
        is_last: true,
        message: message(b"m"),
    };
    peer.session.deliver_get(1, id + 1, &got, &mut peer.host);
    peer.expect(&[]);
    peer.session.deliver_get(1, id, &got, &mut peer.host);
    peer.session.deliver_get(1, id, &got, &mut peer.host);
    let ok = wire::BasicGetOk {
        delivery_tag: 1,
        redelivered: true,
        exchange: short("x"),
        routing_key: short("k"),
        message_count: 7,
    };
    peer.expect(&[M(1, ok.into()), H(1, 1, &[0, 0]), B(1, b"m")]);
    peer.calls();
    // The next get reuses the consumer number. A no-ack get leaves nothing to settle.
    peer.method(
        1,
        wire::BasicGet {
            queue: short("q1"),
            no_ack: true,
        },
    );
    let (_, id, request) = peer.host.pending.pop_front().unwrap();
    assert_eq!(
        request,
        HostRequest::Get {
            consumer,
            queue,
            no_ack: true,
            count: 1,
        }
    );
    peer.session.deliver_get(
        1,
        id,
        &GetDelivery {
            remaining: u64::MAX,
            ..got
        },
        &mut peer.host,
    );
    let ok = wire::BasicGetOk {
        delivery_tag: 2,
        message_count: u32::MAX,
        ..ok
    };
    peer.expect(&[M(1, ok.into()), H(1, 1, &[0, 0]), B(1, b"m")]);
    peer.method(
        1,
        wire::BasicGet {
            queue: short("q1"),
            no_ack: false,
        },
    );
    peer.reply(HostReply::Empty);
    peer.expect(&[M(1, Method::BasicGetEmpty)]);
    peer.calls();
    peer.method(
        1,
        BasicReject {
            delivery_tag: 1,
            requeue: true,
        },
    );
    assert_eq!(peer.calls(), [Call::Settle(consumer, 30, Settlement::Fail)]);
    peer.method(1, crate::peer::close_channel(200, "", (0, 0)));
    assert_eq!(
        peer.calls(),
        [
            Call::Release(consumer),
            Call::Request(1, HostRequest::Fence)
        ]
    );
}

#[test]
fn gets_from_many_queues_keep_getters_bounded() {
    let mut peer = Peer::open();
    for n in 0..2000u64 {
        peer.host.queues.insert("q".into(), queue_ref(1000 + n));
        peer.method(
            1,
            wire::BasicGet {
                queue: short("q"),
                no_ack: false,
            },
        );
        if n == 5 {
            let (_, id, _) = peer.host.pending.pop_front().unwrap();
            peer.session.deliver_get(
                1,
                id,
                &GetDelivery {
                    position: 1,
                    redelivered: false,
                    remaining: 0,
                    is_last: true,
                    message: message(b"m"),
                },
                &mut peer.host,
            );
        } else {
            peer.reply(HostReply::Empty);
        }
    }
    let calls = peer.calls();
    let (mut getters, mut holder) = (std::collections::BTreeSet::new(), None);
    let mut most = 0;
    for call in calls {
        match call {
            Call::Request(
                1,
                HostRequest::Get {
                    consumer, queue, ..
                },
            ) => {
                getters.insert(consumer);
                most = most.max(getters.len());
                if queue == queue_ref(1005) {
                    holder = Some(consumer);
                }
            }
            Call::Release(consumer) => assert!(
                getters.remove(&consumer) && Some(consumer) != holder,
                "{consumer}"
            ),
            other => panic!("{other:?}"),
        }
    }
    assert!(most <= 64, "{most}");
    // The getter with an unacked delivery is kept, so the delivery can be settled.
    peer.method(
        1,
        BasicAck {
            delivery_tag: 1,
            multiple: false,
        },
    );
    assert_eq!(
        peer.calls(),
        [Call::Settle(holder.unwrap(), 1, Settlement::Accept)]
    );
}

#[test]
fn consumer_tags_are_unique_per_channel() {
    let mut peer = Peer::open();
    peer.open_channel(2);
    peer.consume(1, "t", false);
    peer.consume(2, "t", false);
    peer.method(
        1,
        wire::BasicConsume {
            queue: short("none"),
            ..consume("t", false)
        },
    );
    peer.expect_connection_close(
        530,
        "NOT_ALLOWED - attempt to reuse consumer tag 't'",
        (60, 20),
    );

    let mut peer = Peer::open();
    peer.method(
        1,
        wire::BasicConsume {
            exclusive: true,
            ..consume("", true)
        },
    );
    let HostRequest::Consume {
        consumer,
        queue,
        subscription,
        tag,
        ..
    } = peer.host.pending[0].2.clone()
    else {
        panic!()
    };
    assert_eq!(
        (queue, subscription),
        (
            queue_ref(1),
            Subscription {
                no_ack: true,
                exclusive: true,
                prefetch: 0,
                needs_permits: false
            }
        )
    );
    assert!(tag.starts_with(b"amq.ctag-") && tag.len() == 31);
    peer.reply(HostReply::Refused(Refusal::access_refused(
        "queue 'q1' in vhost '/' in exclusive use",
    )));
    peer.expect_channel_close(
        1,
        403,
        "ACCESS_REFUSED - queue 'q1' in vhost '/' in exclusive use",
        (60, 20),
    );
    peer.calls();
    peer.deliver(consumer, 1, false);
    peer.expect(&[]);
    // The refused consumer has left no state behind.
    peer.method(1, Method::ChannelCloseOk);
    peer.open_channel(1);
    peer.consume(1, std::str::from_utf8(&tag).unwrap(), false);
}

#[test]
fn credit_waits_while_too_many_deliveries_are_unacked() {
    let mut peer = Peer::open();
    peer.host.unacked_max = Some(2);
    let consumer = peer.consume(1, "t", false);
    let cost = message(b"body").record_len() as u32 + warren_model::Credit::OVERHEAD;
    for position in 0..3 {
        let delivery = ConsumerDelivery {
            history: Default::default(),
            credit_batch: 1,
            consumer,
            position,
            redelivered: false,
            message: message(b"body"),
            order: None,
        };
        peer.session.deliver(&delivery, &mut peer.host);
    }
    assert_eq!(peer.calls(), [Call::Credit(consumer, cost)]);
    for (delivery_tag, credit) in [(1, None), (2, Some(2 * cost)), (3, None)] {
        peer.method(
            1,
            BasicAck {
                delivery_tag,
                multiple: false,
            },
        );
        let credit = credit.map(|bytes| Call::Credit(consumer, bytes));
        assert_eq!(peer.calls().get(1), credit.as_ref());
    }
}

#[test]
fn credit_for_written_deliveries_is_returned_in_batches() {
    let mut peer = Peer::open();
    let consumer = peer.consume(1, "t", false);
    let body = vec![1; 10_000];
    let mut written = 0u64;
    for position in 0..200 {
        let delivered = ConsumerDelivery {
            history: Default::default(),
            credit_batch: warren_model::Credit::WINDOW.bytes / 8,
            consumer,
            position,
            redelivered: false,
            message: message(&body),
            order: None,
        };
        written += delivered.message.record_len() as u64 + 64;
        peer.session.deliver(&delivered, &mut peer.host);
    }
    let credits: Vec<u32> = peer
        .calls()
        .into_iter()
        .map(|c| {
            if let Call::Credit(n, bytes) = c
                && n == consumer
            {
                bytes
            } else {
                0
            }
        })
        .collect();
    assert!(
        credits.iter().all(|&c| c >= 256 * 1024) && credits.len() <= 8,
        "{credits:?}"
    );
    let total: u64 = credits.iter().map(|&c| u64::from(c)).sum();
    assert!(written - total < 256 * 1024, "{written} {total}");
}
