use super::pump::{Pump, Unroutable};
use crate::client::{CHANNEL, Connection, Delivery, Message};
use crate::definition::AckMode;
use crate::status::{End, Failure};
use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use warren_protocol::{
    BasicAck, BasicDeliver, BasicNack, BasicReturn, CLASS_BASIC, FrameKind, Method, parse_frame,
    write_content,
};

/// The broker's side of one connection.
struct Broker(DuplexStream);

impl Broker {
    async fn send(&mut self, method: impl Into<Method<'_>>, body: &[u8]) {
        let (method, mut out) = (method.into(), Vec::new());
        method.write(CHANNEL, &mut out);
        if method.has_content() {
            write_content(&mut out, CHANNEL, 1 << 20, CLASS_BASIC, &[0, 0], body);
        }
        self.0.write_all(&out).await.unwrap();
    }

    /// Returns the bodies, acknowledgements and cancellations that have arrived.
    fn received(&mut self) -> Vec<String> {
        let (mut bytes, mut seen) = (Vec::new(), Vec::new());
        while self.0.read_buf(&mut bytes).now_or_never().is_some() {}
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
}

fn unchanged(delivery: Delivery) -> Result<Option<Message>, Failure> {
    Ok(Some(delivery.message))
}

impl Rig {
    async fn new(ack_mode: AckMode, unroutable: Unroutable) -> Self {
        let [(from, mut source), (to, mut destination)] =
            [End::Source, End::Destination].map(|end| {
                let (near, far) = tokio::io::duplex(64 << 20);
                (Connection::new(end, Box::new(near), 1 << 20), Broker(far))
            });
        let mut pump = Pump::new(from, to, ack_mode);
        source.send(Method::BasicQosOk, b"").await;
        destination.send(Method::ConfirmSelectOk, b"").await;
        pump.configure(0, unroutable).await.unwrap();
        pump.request_consume("q", "tag", &[]);
        Self {
            pump,
            source,
            destination,
        }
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

#[tokio::test]
async fn only_confirmed_deliveries_are_acknowledged() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::Fail).await;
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
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::Fail).await;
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
async fn message_returned_by_a_missing_queue_is_not_acknowledged() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::Fail).await;
    rig.deliver(1..=1, 0).await;
    rig.settle().await.unwrap();
    rig.destination.send(BasicReturn::default(), b"m1").await;
    rig.confirm(1, false).await;
    assert_eq!(rig.settle().await.unwrap_err().end, End::Destination);
    assert!(!rig.pump.has_acknowledgements());
}

#[tokio::test]
async fn deliveries_beyond_the_quota_stay_in_the_source() {
    let mut rig = Rig::new(AckMode::OnPublish, Unroutable::Count).await;
    rig.pump.quota = Some(2);
    rig.deliver(1..=4, 0).await;
    rig.settle().await.unwrap();
    assert_eq!(rig.destination.received(), ["m1", "m2"]);
    assert_eq!(rig.source.received(), ["cancel", "ack ..=2"]);
}

#[tokio::test]
async fn source_is_not_read_while_the_destination_does_not_confirm() {
    let mut rig = Rig::new(AckMode::OnConfirm, Unroutable::Fail).await;
    rig.deliver(1..=40, 1_000_000).await;
    rig.settle().await.unwrap();
    assert!(
        (16..=18).contains(&rig.pump.pending()),
        "{}",
        rig.pump.pending()
    );
}
