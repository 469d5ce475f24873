use super::{Pump, Unroutable};
use crate::client::Connection;
use crate::definition::AckMode;
use crate::run::headers;
use crate::run::held_bytes::tests::{ALLOWANCE_BYTES, NODE_BYTES_MAX, ledger};
use crate::run::held_bytes::{ALLOWANCE_TIMEOUT, HeldBytes, LargeMessageAllowance, ReadRoom};
use crate::run::publish_turns::{PublishTurns, TURN_BYTES_MIN, TURN_MAX, TURNS_BYTES_MAX};
use crate::run::subscription::{self, Retention, Subscription, TEST_CONSUMER};
use crate::status::{End, Failure};
use futures::FutureExt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{Instant, timeout};
use warren_amqp091::{
    BasicAck, BasicDeliver, BasicNack, BasicReturn, CLASS_BASIC, ChannelClose, FrameKind, Method,
    Properties, TableBuilder, parse_frame, write_content,
};
use warren_amqp091_client::{CHANNEL, Delivery, Message};
use warren_memory::{Charge, Ledger, Pool};
use warren_model::stream::OFFSET;

/// The broker's side of one connection.
struct Broker(DuplexStream);

impl Broker {
    fn connect(end: End) -> (Connection, Self) {
        let (near, far) = tokio::io::duplex(64 << 20);
        (Connection::new(end, Box::new(near), 1 << 20), Self(far))
    }

    async fn send(&mut self, method: impl Into<Method<'_>>, body: &[u8]) {
        let (method, mut out) = (method.into(), Vec::new());
        method.write(CHANNEL, &mut out);
        if method.has_content() {
            write_content(&mut out, CHANNEL, 1 << 17, CLASS_BASIC, &[0, 0], body);
        }
        self.0.write_all(&out).await.unwrap();
    }

    /// Returns the bodies, acknowledgements and cancellations that have arrived.
    fn received(&mut self) -> Vec<String> {
        let (mut bytes, mut seen) = (Vec::new(), Vec::new());
        while matches!(self.0.read_buf(&mut bytes).now_or_never(), Some(Ok(1..))) {}
        let mut rest = &bytes[..];
        while let Some(frame) = parse_frame(rest, 0).unwrap() {
            rest = &rest[frame.wire_len()..];
            match (frame.kind, Method::decode(frame.payload)) {
                (FrameKind::Body, _) => seen.push(String::from_utf8_lossy(frame.payload).into()),
                (FrameKind::Method, Ok(Method::BasicAck(ack))) => {
                    seen.push(format!(
                        "ack {}{}",
                        if ack.multiple { "..=" } else { "" },
                        ack.delivery_tag
                    ));
                }
                (FrameKind::Method, Ok(Method::BasicCancel(_))) => seen.push("cancel".into()),
                (FrameKind::Method, Ok(Method::BasicNack(_))) => seen.push("nack".into()),
                _ => {}
            }
        }
        seen
    }
}

struct Rig {
    pump: Pump,
    source: Broker,
    destination: Broker,
    memory: Arc<Ledger>,
    other_links: Charge,
    allowance: LargeMessageAllowance,
}

fn unchanged(delivery: Delivery) -> Result<Option<Message>, Failure> {
    Ok(Some(delivery.message))
}

impl Rig {
    fn new(ack_mode: AckMode, unroutable: Unroutable) -> Self {
        Self::subscribed(ack_mode, unroutable, Subscription::default())
    }

    fn subscribed(ack_mode: AckMode, unroutable: Unroutable, subscription: Subscription) -> Self {
        let [(from, source), (to, destination)] =
            [End::Source, End::Destination].map(Broker::connect);
        let (memory, allowance) = (ledger(), LargeMessageAllowance::new(true));
        let mut pump = Pump::new(
            ack_mode,
            unroutable,
            HeldBytes::new(&memory, allowance.clone()),
        );
        pump.attach_source(from, subscription);
        pump.destination = Some(to);
        pump.request_consume("q", "tag", &[]);
        Self {
            pump,
            source,
            destination,
            other_links: memory.charge(Pool::Links),
            memory,
            allowance,
        }
    }

    /// Fills the node, and returns another link that holds the whole allowance.
    async fn exhaust_memory(&mut self) -> HeldBytes {
        self.other_links.set(NODE_BYTES_MAX as u64);
        let mut other = HeldBytes::new(&self.memory, self.allowance.clone());
        let room = poll_fn(|cx| Poll::Ready(other.poll_room(cx, ALLOWANCE_BYTES)));
        assert_eq!(room.await, ReadRoom::Available);
        other
    }

    /// Delivers a small message, a large one and another small one, and lets the link wait for the
    /// allowance until that is overdue.
    async fn wait_for_large_message(&mut self) {
        self.deliver(1..=1, 0).await;
        self.deliver(2..=2, 500_000).await;
        self.deliver(3..=3, 0).await;
        self.settle().await.unwrap();
        assert_eq!(self.destination.received(), ["m1"]);
        assert_eq!(self.pump.lack_of_memory(), None);
        let start = Instant::now();
        let woken = timeout(2 * ALLOWANCE_TIMEOUT, self.pump.wait()).await;
        assert_eq!((woken, start.elapsed()), (Ok(Ok(())), ALLOWANCE_TIMEOUT));
        self.settle().await.unwrap();
    }

    async fn deliver(&mut self, tags: std::ops::RangeInclusive<u64>, padding: usize) {
        for delivery_tag in tags {
            let body = format!("m{delivery_tag}{}", " ".repeat(padding));
            self.source
                .send(
                    BasicDeliver {
                        delivery_tag,
                        ..BasicDeliver::default()
                    },
                    body.as_bytes(),
                )
                .await;
        }
    }

    async fn confirm(&mut self, delivery_tag: u64, multiple: bool) {
        self.destination
            .send(
                BasicAck {
                    delivery_tag,
                    multiple,
                },
                b"",
            )
            .await;
    }

    /// Closes the destination's channel with `code`, connects again, and returns the failure.
    async fn fail_destination(&mut self, reply_code: u16) -> Failure {
        let close = ChannelClose {
            reply_code,
            ..ChannelClose::default()
        };
        self.destination.send(close, b"").await;
        let mut failure = self.settle().await.unwrap_err();
        self.pump.diagnose(&mut failure);
        self.pump.detach_destination();
        let (connection, broker) = Broker::connect(End::Destination);
        (self.pump.destination, self.destination) = (Some(connection), broker);
        self.settle().await.unwrap();
        failure
    }

    /// Runs the pump until it would have to wait.
    async fn settle(&mut self) -> Result<(), Failure> {
        loop {
            tokio::task::yield_now().await;
            self.pump.forward(unchanged)?;
            self.pump.acknowledge();
            if self.pump.wait().now_or_never().transpose()?.is_none() {
                return Ok(());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_message_waits_until_another_turn_expires() {
    let (mut rig, turns) = (
        Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE),
        PublishTurns::default(),
    );
    let (_unanswered, start) = (turns.request(usize::MAX), Instant::now());
    rig.pump.turns = Some(turns.clone());
    rig.deliver(1..=1, 0).await;
    rig.deliver(2..=2, TURN_BYTES_MIN).await;
    rig.deliver(3..=3, 0).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m1"]);
    rig.pump.wait().await.unwrap();
    rig.settle().await.unwrap();
    let bodies = rig.destination.received().concat();
    assert_eq!(bodies, format!("m2{}m3", " ".repeat(TURN_BYTES_MIN)));

    // The confirm ends the turn early.
    rig.confirm(3, true).await;
    rig.settle().await.unwrap();
    let mut next = turns.request(TURNS_BYTES_MAX as usize);
    poll_fn(|cx| next.poll_start(cx)).await;
    assert_eq!(start.elapsed(), TURN_MAX);
}

#[tokio::test(start_paused = true)]
async fn stopping_link_needs_no_turn_for_a_message_that_it_would_lose() {
    let (mut rig, turns) = (
        Rig::new(AckMode::NoAck, Unroutable::MISSING_QUEUE),
        PublishTurns::default(),
    );
    let _unanswered = [usize::MAX; 10].map(|bytes| turns.request(bytes));
    rig.pump.turns = Some(turns);
    rig.deliver(1..=1, TURN_BYTES_MIN).await;
    rig.settle().await.unwrap();
    assert!(rig.destination.received().is_empty());
    rig.pump.drain(unchanged).await.unwrap();
    assert_eq!(rig.pump.counts.forwarded, 1);
}

#[tokio::test]
async fn only_confirmed_deliveries_are_acknowledged() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    rig.deliver(1..=4, 0).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m1", "m2", "m3", "m4"]);
    assert!(rig.source.received().is_empty());
    rig.confirm(3, false).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.source.received(), ["ack 3"]);
    rig.confirm(2, true).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.source.received(), ["ack ..=2"]);
    assert_eq!((rig.pump.pending(), rig.pump.counts.forwarded), (1, 3));
}

#[tokio::test]
async fn nacked_messages_are_retried_in_order_one_at_first() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    rig.deliver(1..=3, 0).await;
    rig.settle().await.unwrap();
    rig.destination.received();
    rig.destination
        .send(
            BasicNack {
                delivery_tag: 3,
                multiple: true,
                requeue: false,
            },
            b"",
        )
        .await;
    rig.pump.wait().await.unwrap();
    rig.pump.forward(unchanged).unwrap();
    assert!(rig.pump.has_refusals());
    rig.pump.wait().await.unwrap();
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m1"]);
    assert!(rig.source.received().is_empty());
    rig.confirm(4, false).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m2", "m3"]);
    assert_eq!(rig.source.received(), ["ack ..=1"]);
}

#[tokio::test]
async fn messages_around_a_returned_one_are_acknowledged_before_the_failure() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_BINDING);
    rig.deliver(1..=3, 0).await;
    rig.settle().await.unwrap();
    rig.destination.send(BasicReturn::default(), b"m2").await;
    rig.confirm(2, false).await;
    rig.deliver(4..=4, 0).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m1", "m2", "m3"]);
    rig.confirm(3, true).await;
    assert_eq!(rig.settle().await.unwrap_err().end, End::Destination);
    assert_eq!(rig.pump.settled, [1, 3]);
    assert_eq!(Vec::from_iter(rig.pump.held_tags.keys()), [&2, &4]);
}

#[tokio::test]
async fn return_of_an_unknown_message_acknowledges_none() {
    for body in [&b""[..], b"other"] {
        let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_BINDING);
        rig.deliver(1..=2, 0).await;
        rig.settle().await.unwrap();
        rig.destination.send(BasicReturn::default(), body).await;
        rig.confirm(2, true).await;
        assert_eq!(rig.settle().await.unwrap_err().end, End::Destination);
        assert_eq!(rig.pump.pending(), 2);
    }
}

#[tokio::test]
async fn message_returned_by_a_missing_queue_is_not_acknowledged() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    rig.deliver(1..=1, 0).await;
    rig.settle().await.unwrap();
    rig.destination.send(BasicReturn::default(), b"m1").await;
    rig.confirm(1, false).await;
    assert_eq!(rig.settle().await.unwrap_err().end, End::Destination);
    assert!(!rig.pump.has_acknowledgements());
}

#[tokio::test]
async fn deliveries_beyond_the_quota_stay_in_the_source() {
    let limited = Subscription {
        quota: Some(2),
        ..Subscription::default()
    };
    let mut rig = Rig::subscribed(AckMode::OnPublish, Unroutable::Count, limited);
    rig.deliver(1..=4, 0).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m1", "m2"]);
    assert_eq!(rig.source.received(), ["cancel", "ack ..=2"]);
}

#[tokio::test]
async fn source_is_not_read_while_the_destination_does_not_confirm() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    rig.deliver(1..=40, 1_000_000).await;
    rig.settle().await.unwrap();
    assert!(
        (16..=18).contains(&rig.pump.pending()),
        "{}",
        rig.pump.pending()
    );
}

#[tokio::test]
async fn link_holds_little_while_other_links_fill_the_nodes_limit() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    let memory = rig.memory.clone();
    rig.other_links.set(NODE_BYTES_MAX as u64);
    rig.deliver(1..=10, 1_000_000).await;
    rig.settle().await.unwrap();
    assert!((1..=3).contains(&rig.pump.pending()));
    rig.confirm(1, false).await;
    rig.settle().await.unwrap();
    assert!((1..=3).contains(&rig.pump.pending()));
    drop(rig);
    assert_eq!(memory.used(Pool::Links), 0);
}

#[tokio::test]
async fn failed_destination_gets_the_held_messages_again_and_the_source_sees_nothing() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::Count);
    rig.deliver(1..=2, 0).await;
    rig.settle().await.unwrap();
    for code in [403, 404, 320, 541] {
        assert!(!rig.fail_destination(code).await.is_permanent);
        assert_eq!(rig.destination.received(), ["m1"]);
        assert!(rig.pump.is_recovering && rig.source.received().is_empty());
    }
    rig.confirm(1, false).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m2"]);
    assert_eq!(rig.source.received(), ["ack ..=1"]);
    assert!(!rig.pump.is_recovering);
}

#[tokio::test]
async fn refusal_is_permanent_once_it_is_known_which_message_caused_it() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    rig.deliver(1..=4, 0).await;
    rig.settle().await.unwrap();
    assert!(!rig.fail_destination(406).await.is_permanent);
    for sequence in 1..=2 {
        assert_eq!(rig.destination.received(), [format!("m{sequence}")]);
        rig.confirm(sequence, false).await;
        rig.settle().await.unwrap();
    }
    assert_eq!(rig.destination.received(), ["m3"]);
    assert!(rig.fail_destination(406).await.is_permanent);
}

#[tokio::test]
async fn oversized_message_ends_forwarding_behind_its_predecessors() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    rig.deliver(1..=1, 0).await;
    rig.deliver(2..=2, 1 << 20).await;
    rig.deliver(3..=3, 0).await;
    assert!(rig.settle().await.unwrap_err().is_permanent);
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m1"]);
    rig.confirm(1, false).await;
    rig.settle().await.unwrap();
    let closed = rig.pump.detach_source(true).unwrap().close();
    assert!(closed.now_or_never().is_none());
    assert_eq!(rig.source.received(), ["ack ..=1", "cancel", "nack"]);
}

#[tokio::test(start_paused = true)]
async fn link_halts_if_its_source_closes_during_a_long_wait_for_memory() {
    for (retention, is_permanent) in [(Retention::Requeued, true), (Retention::Lost, false)] {
        let subscription = Subscription {
            retention,
            ..Subscription::default()
        };
        let mut rig = Rig::subscribed(AckMode::OnConfirm, Unroutable::MISSING_QUEUE, subscription);
        let _other = rig.exhaust_memory().await;
        rig.wait_for_large_message().await;
        rig.source = Broker::connect(End::Source).1;
        rig.confirm(1, false).await;
        let failure = rig.settle().await.unwrap_err();
        assert_eq!(failure.is_permanent, is_permanent);
        assert_eq!(failure.reason.contains("500002 bytes"), is_permanent);
    }
}

#[tokio::test(start_paused = true)]
async fn link_that_waits_for_its_first_message_knows_its_offset() {
    let stream = Subscription {
        retention: Retention::Stream,
        may_be_stream: true,
        ..Subscription::default()
    };
    let mut rig = Rig::subscribed(AckMode::OnConfirm, Unroutable::MISSING_QUEUE, stream);
    let _other = rig.exhaust_memory().await;
    let (mut table, mut out) = (TableBuilder::new(), Vec::new());
    table.put(OFFSET, &7_i64.into());
    let properties = headers::encode(Properties::default(), Some(table.as_table()));
    let deliver = BasicDeliver {
        delivery_tag: 1,
        ..BasicDeliver::default()
    };
    Method::from(deliver).write(CHANNEL, &mut out);
    let body = vec![0_u8; 500_000];
    write_content(&mut out, CHANNEL, 1 << 17, CLASS_BASIC, &properties, &body);
    rig.source.0.write_all(&out).await.unwrap();
    rig.settle().await.unwrap();
    assert_eq!((rig.pump.pending(), rig.pump.next_offset()), (0, Some(7)));
}

#[tokio::test(start_paused = true)]
async fn link_reports_a_long_wait_for_memory_and_then_continues() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    let other = rig.exhaust_memory().await;
    rig.wait_for_large_message().await;
    assert!(rig.pump.lack_of_memory().is_some());
    drop(other);
    rig.settle().await.unwrap();
    assert_eq!(rig.pump.lack_of_memory(), None);
    assert_eq!(rig.destination.received().concat().len(), 500_002 + 2);
    rig.confirm(3, true).await;
    rig.settle().await.unwrap();
    assert_eq!((rig.pump.counts.forwarded, rig.pump.counts.dropped), (3, 0));
}

#[tokio::test]
async fn source_that_keeps_nothing_never_causes_a_halt() {
    let exclusive = Subscription {
        retention: Retention::Lost,
        ..Subscription::default()
    };
    let mut rig = Rig::subscribed(AckMode::OnConfirm, Unroutable::MISSING_QUEUE, exclusive);
    rig.deliver(1..=1, 1 << 20).await;
    rig.deliver(2..=2, 0).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.pump.counts.dropped, 1);
    assert!(!rig.fail_destination(406).await.is_permanent);
    assert_eq!(rig.destination.received(), ["m2"]);
}

#[tokio::test]
async fn messages_outlast_their_source_and_do_not_count_as_moved() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    rig.deliver(1..=2, 0).await;
    rig.settle().await.unwrap();
    rig.pump.detach_source(false);
    rig.fail_destination(320).await;
    for sequence in 1..=2 {
        assert_eq!(rig.destination.received(), [format!("m{sequence}")]);
        rig.confirm(sequence, false).await;
        rig.settle().await.unwrap();
    }
    let counts = rig.pump.counts;
    assert_eq!(
        (rig.pump.pending(), counts.forwarded, counts.moved),
        (0, 2, 0)
    );
}

#[tokio::test]
async fn unreadable_delivery_is_permanent_but_a_closed_source_is_not() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::MISSING_QUEUE);
    let timeout = ChannelClose {
        reply_code: 406,
        ..ChannelClose::default()
    };
    rig.source.send(timeout, b"").await;
    assert!(!rig.settle().await.unwrap_err().is_permanent);
    let huge_header = [2, 0, 1, 0x7f, 0, 0, 0, 0];
    rig.source.0.write_all(&huge_header).await.unwrap();
    assert!(rig.settle().await.unwrap_err().is_permanent);
}

#[tokio::test(start_paused = true)]
async fn consumer_that_is_not_yet_confirmed_returns_its_deliveries() {
    let (mut source, mut broker) = Broker::connect(End::Source);
    broker.send(Method::BasicQosOk, b"").await;
    assert!(TEST_CONSUMER.start(&mut source).now_or_never().is_none());
    subscription::abandon(source).await;
    assert_eq!(broker.received(), ["cancel", "nack"]);
}

#[tokio::test(start_paused = true)]
async fn stalled_link_skips_deliveries_and_requeues_them_once_it_has_room() {
    async fn tick(rig: &mut Rig) -> Vec<String> {
        rig.pump.skip_while_stalled("q", "tag", &[]);
        rig.settle().await.unwrap();
        rig.source.received()
    }
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::Drop);
    let other = rig.exhaust_memory().await;
    rig.wait_for_large_message().await;
    assert!(tick(&mut rig).await.is_empty());
    rig.confirm(1, false).await;
    assert_eq!(tick(&mut rig).await, ["ack ..=1"]);
    assert!(tick(&mut rig).await.is_empty() && rig.pump.lack_of_memory().is_some());

    drop(other);
    rig.settle().await.unwrap();
    assert_eq!(tick(&mut rig).await, ["cancel"]);
    rig.deliver(4..=4, 0).await;
    let cancelled = warren_amqp091::BasicCancelOk::default();
    rig.source.send(cancelled, &[]).await;
    assert!(tick(&mut rig).await.is_empty());
    assert_eq!(tick(&mut rig).await, ["nack"]);
    assert!(rig.memory.used(Pool::Links) > NODE_BYTES_MAX as u64);
    tokio::time::advance(ALLOWANCE_TIMEOUT).await;
    tick(&mut rig).await;
    assert_eq!(rig.memory.used(Pool::Links), NODE_BYTES_MAX as u64);
    rig.deliver(5..=5, 0).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m5"]);
    assert!(rig.pump.is_consuming() && rig.pump.counts.dropped == 0);
}
