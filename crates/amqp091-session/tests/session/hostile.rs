//! Feeds randomly corrupted client streams to a session whose host replies at random times. The
//! session must never panic and must write only complete frames.

use crate::peer::{
    B, H, M, Peer, consume, frame, frames, message, opening, publish, publish_in_pieces,
    publish_outcome, queue_ref, short,
};
use warren_amqp091 as wire;
use warren_amqp091::Method;
use warren_amqp091_session::{Limits, Phase};
use warren_model::{CommandOutcome, Refusal};
use warren_session_host::{
    ConsumerDelivery, ConsumerSession as _, GetDelivery, HostReply, HostRequest,
    ProtocolSession as _, QueueSession as _,
};
use warren_test_support::Rng;

fn stream(rng: &mut Rng) -> Vec<Vec<u8>> {
    let mut frames = vec![opening(
        &["consumer_cancel_notify", "connection.blocked"],
        4096,
    )];
    for channel in 1..=3 {
        frames.push(frame(channel, Method::ChannelOpen));
    }
    for _ in 0..10 + rng.below_usize(40) {
        let channel = 1 + rng.below_usize(3) as u16;
        let queue = short(["q1", "q2", "", "none", "new"][rng.below_usize(5)]);
        let flag = rng.one_in(2);
        let tag = short(["t", "u", ""][rng.below_usize(3)]);
        let exchange = short(["x1", "void", "missing", "down", ""][rng.below_usize(5)]);
        let number = rng.below_usize(6) as u64;
        frames.push(match rng.below_usize(80) {
            0..=4 | 22..=40 => publish(
                channel,
                ["x1", "void", "fan", "missing"][rng.below_usize(4)],
                "k",
                flag,
                b"body",
            ),
            5 => publish_in_pieces(
                channel,
                wire::BasicPublish {
                    exchange,
                    mandatory: flag,
                    ..Default::default()
                },
                &[0x10, 0, 2],
                &[9; 40],
                || 1 + rng.below_usize(30),
            ),
            6 => frame(channel, wire::ConfirmSelect { no_wait: flag }),
            7 => frame(
                channel,
                wire::QueueDeclare {
                    queue,
                    passive: flag,
                    no_wait: rng.one_in(3),
                    ..Default::default()
                },
            ),
            8 => frame(
                channel,
                wire::QueueBind {
                    queue,
                    exchange: short("x1"),
                    no_wait: flag,
                    ..Default::default()
                },
            ),
            9 => frame(
                channel,
                wire::QueueUnbind {
                    queue,
                    exchange: short("x1"),
                    ..Default::default()
                },
            ),
            10 => frame(
                channel,
                wire::BasicConsume {
                    queue: short("q1"),
                    consumer_tag: tag,
                    no_ack: flag,
                    no_wait: rng.one_in(3),
                    ..Default::default()
                },
            ),
            11 => frame(
                channel,
                wire::BasicCancel {
                    consumer_tag: tag,
                    no_wait: flag,
                },
            ),
            12 => frame(
                channel,
                wire::BasicGet {
                    queue: short("q2"),
                    no_ack: flag,
                },
            ),
            13 => frame(
                channel,
                wire::BasicAck {
                    delivery_tag: number,
                    multiple: flag,
                },
            ),
            // The client closes and reopens a channel without waiting for either reply.
            21 => [
                frame(channel, wire::ChannelClose::default()),
                frame(channel, Method::ChannelOpen),
            ]
            .concat(),
            14 => frame(
                channel,
                wire::BasicNack {
                    delivery_tag: number,
                    multiple: flag,
                    requeue: rng.one_in(2),
                },
            ),
            15 => frame(
                channel,
                wire::BasicQos {
                    prefetch_size: 0,
                    prefetch_count: number as u16,
                    global: flag,
                },
            ),
            16 | 41..=50 => frame(channel, wire::BasicRecover { requeue: true }),
            17 => frame(
                channel,
                wire::ChannelClose {
                    reply_code: 200,
                    ..Default::default()
                },
            ),
            18 => frame(channel, Method::ChannelCloseOk),
            19 => frame(channel, Method::ChannelOpen),
            20 => frame(
                channel,
                wire::QueueDelete {
                    queue,
                    if_empty: flag,
                    ..Default::default()
                },
            ),
            _ => frame(
                channel,
                wire::ExchangeDeclare {
                    exchange,
                    kind: short("direct"),
                    ..Default::default()
                },
            ),
        });
    }
    if rng.one_in(4) {
        frames.push(frame(0, wire::ConnectionClose::default()));
    }
    frames
}

fn corrupt(frames: &mut Vec<Vec<u8>>, rng: &mut Rng) {
    for _ in 0..rng.below_usize(4) {
        let (at, other) = (rng.below_usize(frames.len()), rng.below_usize(frames.len()));
        match rng.below_usize(8) {
            0 => frames.swap(at, other),
            1 => {
                let copy = frames[at].clone();
                frames.insert(other, copy);
            }
            2 => drop(frames.remove(at)),
            3 => {
                let len = frames[at].len();
                frames[at].truncate(rng.below_usize(len + 1));
            }
            4 => frames[at].insert(0, rng.byte()),
            _ => {
                if !frames[at].is_empty() {
                    let len = frames[at].len();
                    let byte = rng.below_usize(len);
                    frames[at][byte] ^= 1 << rng.below_usize(8);
                }
            }
        }
        if frames.is_empty() {
            return;
        }
    }
}

fn random_reply(rng: &mut Rng, request: &HostRequest) -> HostReply {
    if rng.one_in(8) {
        return HostReply::Refused(Refusal::new([403, 404, 406, 541][rng.below_usize(4)], "no"));
    }
    if rng.one_in(60) {
        return [
            HostReply::Done,
            HostReply::Empty,
            HostReply::MessageCount(1),
            HostReply::Outcome(CommandOutcome::Retry),
        ][rng.below_usize(4)]
        .clone();
    }
    match request {
        HostRequest::Propose(warren_model::Command::DeclareQueue(_)) if rng.one_in(5) => {
            HostReply::Outcome(CommandOutcome::Retry)
        }
        HostRequest::Propose(warren_model::Command::DeclareQueue(_)) => {
            let queue = queue_ref(rng.below_usize(5) as u64);
            HostReply::Outcome(CommandOutcome::Queue {
                id: queue.id,
                location: queue.location,
                created: rng.one_in(2),
            })
        }
        HostRequest::Propose(_) => HostReply::Outcome(CommandOutcome::Done),
        HostRequest::Count(_) | HostRequest::EarlyCount(_) | HostRequest::FindReplyAddress(_) => {
            HostReply::Counts {
                messages: 1,
                consumers: 1,
            }
        }
        HostRequest::Consume { .. }
        | HostRequest::Cancel { .. }
        | HostRequest::Fence
        | HostRequest::Commit
        | HostRequest::AwaitSettlements
        | HostRequest::Authorize
        | HostRequest::AwaitCleanup(_)
        | HostRequest::DeleteTemporary(_) => HostReply::Done,
        HostRequest::Get { .. }
        | HostRequest::ReadStore { .. }
        | HostRequest::AwaitRouted(_)
        | HostRequest::ClaimClientId(_)
        | HostRequest::SetWillFate(_) => HostReply::Empty,
        HostRequest::Purge(_) | HostRequest::Delete { .. } => HostReply::MessageCount(2),
    }
}

/// Performs one random host action, such as a reply, a delivery or a confirm.
fn random_host_event(peer: &mut Peer, rng: &mut Rng) {
    let (session, host) = (&mut peer.session, &mut peer.host);
    let consumer = 1 + rng.below_usize(8) as u32;
    let number = 1 + rng.below_usize(4) as u16;
    match rng.below_usize(12) {
        0..=3 => {
            if !host.pending.is_empty() {
                let (channel, id, request) = host
                    .pending
                    .remove(rng.below_usize(host.pending.len()))
                    .unwrap();
                if matches!(request, HostRequest::Get { .. }) && rng.one_in(2) {
                    session.deliver_get(
                        channel,
                        id,
                        &GetDelivery {
                            position: 4,
                            redelivered: false,
                            remaining: 1,
                            is_last: true,
                            message: message(b"got"),
                        },
                        host,
                    );
                } else {
                    let reply = random_reply(rng, &request);
                    session.reply(channel, id, reply, host);
                }
            }
        }
        4 | 5 => {
            let delivered = ConsumerDelivery {
                history: Default::default(),
                credit_batch: warren_model::Credit::WINDOW.bytes / 8,
                consumer,
                position: rng.next_u64(),
                redelivered: false,
                message: message(&[1; 20]),
                order: None,
            };
            session.deliver(&delivered, host);
        }
        6 => session.request_permits(consumer, host),
        7 => session.return_permits(consumer, rng.next_u64() as u32, host),
        8 => session.cancel_consumer(consumer, host),
        9 => session.confirm(
            number,
            rng.below_usize(10) as u64,
            publish_outcome(rng.one_in(2)),
        ),
        10 => session.flush_confirms(),
        _ => {
            host.defer_all = rng.one_in(4);
            session.resume(host);
        }
    }
}

/// Asserts that each method with content is directly followed by its complete content.
fn check_content_frames(out: &[u8], seed: u64) {
    let written = frames(out);
    let mut written = written.iter();
    while let Some(item) = written.next() {
        match item {
            M(
                channel,
                Method::BasicDeliver(_) | Method::BasicGetOk(_) | Method::BasicReturn(_),
            ) => {
                let Some(H(same, size, _)) = written.next() else {
                    panic!("no header, seed {seed}")
                };
                assert_eq!(channel, same);
                let mut left = *size as usize;
                while left > 0 {
                    let Some(B(same, body)) = written.next() else {
                        panic!("no body, seed {seed}")
                    };
                    assert_eq!(channel, same);
                    left -= body.len();
                }
            }
            M(..) | crate::peer::Beat => {}
            H(..) | B(..) => panic!("content frame without a method, seed {seed}"),
        }
    }
}

#[test]
fn corrupt_streams_never_break_session() {
    let (mut ran_through, mut refused) = (0, 0);
    for seed in 0..6000 {
        let mut rng = Rng::new(seed);
        let mut frames = stream(&mut rng);
        corrupt(&mut frames, &mut rng);
        let bytes = frames.concat();
        let mut peer = Peer::accepted(Limits::default());
        peer.host.manual_fences = true;
        let mut out = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let (read, others) = rest.split_at((1 + rng.below_usize(300)).min(rest.len()));
            rest = others;
            peer.send(read);
            for _ in 0..rng.below_usize(6) {
                random_host_event(&mut peer, &mut rng);
            }
            peer.send(&[]);
            out.append(peer.session.out());
        }
        // Finally, the host accepts all publishes and completes all requests.
        peer.host.defer_all = false;
        peer.session.resume(&mut peer.host);
        peer.send(&[]);
        while let Some((channel, id, request)) = peer.host.pending.pop_front() {
            let reply = random_reply(&mut rng, &request);
            peer.session.reply(channel, id, reply, &mut peer.host);
            peer.send(&[]);
        }
        assert!(!peer.session.has_backlog(), "seed {seed}");
        peer.session.flush_confirms();
        out.append(peer.session.out());
        if out == wire::PROTOCOL_HEADER {
            continue;
        }
        check_content_frames(&out, seed);
        match peer.session.phase() {
            Phase::Running => ran_through += 1,
            Phase::Closing | Phase::Closed => {
                refused += 1;
                assert_eq!(peer.session.view().channels, 0, "seed {seed}");
                // All consumers have been released, and a new basic.consume does not reach the
                // host.
                peer.send(&frame(1, consume("late", false)));
                assert!(peer.host.pending.is_empty());
            }
            Phase::Ending => panic!("still ending although the fence completed, seed {seed}"),
            Phase::Header | Phase::StartOk | Phase::Login | Phase::TuneOk | Phase::Open => {}
        }
    }
    assert!(
        ran_through > 300 && refused > 300,
        "{ran_through} ran through, {refused} were refused"
    );
}
