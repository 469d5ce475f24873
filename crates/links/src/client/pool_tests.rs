use super::pool::UNREAD_BYTES_MAX;
use super::{Connection, ConnectionPool};
use crate::definition::uri::Uri;
use crate::status::End;
use futures::FutureExt;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::sleep;
use warren_amqp091::{
    BasicAck, BasicConsume, BasicDeliver, CLASS_BASIC, ChannelClose, ConnectionClose, Method,
    parse_frame, write_content,
};
use warren_amqp091_client::{CHANNEL, Event};

/// A pool whose connections lead to pipes.
#[derive(Default)]
struct Rig {
    pool: ConnectionPool,
    brokers: Mutex<Vec<DuplexStream>>,
}

impl Rig {
    /// Joins a connection that allows three channels, and opens the link's channel.
    async fn join(&self) -> Option<Connection> {
        let connect = || {
            let (near, far) = tokio::io::duplex(2 * UNREAD_BYTES_MAX);
            self.brokers.lock().push(far);
            let connection = Connection {
                channel_max: 3,
                ..Connection::new(End::Source, Box::new(near), 1 << 20)
            };
            async { Ok(connection) }.boxed()
        };
        let uri = Uri::parse("amqp://broker?shared_connection=test").unwrap();
        let mut link = self.pool.join(End::Source, &uri, &connect).await.unwrap()?;
        send(&mut link, Method::ChannelOpen).await;
        Some(link)
    }

    /// Sends a method on the first connection. Content has a body of `size` bytes.
    async fn reply(&self, channel: u16, method: impl Into<Method<'_>>, size: usize) {
        let (method, mut out) = (method.into(), Vec::new());
        method.write(channel, &mut out);
        if method.has_content() {
            write_content(
                &mut out,
                channel,
                1 << 20,
                CLASS_BASIC,
                &[0, 0],
                &vec![0; size],
            );
        }
        {
            let broker = &mut self.brokers.lock()[0];
            let written = tokio::task::unconstrained(broker.write_all(&out)).now_or_never();
            written.unwrap().unwrap();
        }
        settle().await;
    }

    /// Returns the methods that the first connection has received, with their channels.
    fn received(&self) -> Vec<String> {
        let (mut bytes, mut seen) = (Vec::new(), Vec::new());
        let broker = &mut self.brokers.lock()[0];
        while let Some(Ok(1..)) = broker.read_buf(&mut bytes).now_or_never() {}
        let mut rest = &bytes[..];
        while let Some(frame) = parse_frame(rest, 0).unwrap() {
            rest = &rest[frame.wire_len()..];
            let name = Method::decode(frame.payload).unwrap().name();
            seen.push(format!("{} {name}", frame.channel));
        }
        seen
    }
}

/// Lets the other tasks run. The paused clock advances only when all of them are idle.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

async fn send(link: &mut Connection, method: impl Into<Method<'_>>) {
    link.send(CHANNEL, method);
    poll_fn(|cx| link.poll_io(cx, false)).await.unwrap();
    settle().await;
}

async fn next_delivery(link: &mut Connection) -> u64 {
    loop {
        match link.next_event().unwrap() {
            Some(Event::Delivered(delivery)) => return delivery.tag,
            Some(_) => {}
            None => poll_fn(|cx| link.poll_io(cx, true)).await.unwrap(),
        }
    }
}

fn deliver(delivery_tag: u64) -> BasicDeliver<'static> {
    BasicDeliver {
        delivery_tag,
        ..BasicDeliver::default()
    }
}

#[tokio::test(start_paused = true)]
async fn links_fill_a_connection_and_get_only_their_own_frames() {
    let rig = Rig::default();
    let mut links = futures::future::join_all([(); 4].map(|()| rig.join())).await;
    assert_eq!(rig.brokers.lock().len(), 2);
    assert_eq!(
        rig.received(),
        ["1 channel.open", "2 channel.open", "3 channel.open"]
    );
    rig.reply(2, deliver(7), 10).await;
    rig.reply(1, deliver(9), 10).await;
    assert_eq!(next_delivery(links[0].as_mut().unwrap()).await, 9);
    assert_eq!(next_delivery(links[1].as_mut().unwrap()).await, 7);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_sent_on_a_channel_that_the_broker_has_closed() {
    let rig = Rig::default();
    let mut link = rig.join().await.unwrap();
    let close = ChannelClose {
        reply_code: 404,
        ..ChannelClose::default()
    };
    rig.reply(1, close, 0).await;
    send(&mut link, BasicAck::default()).await;
    assert_eq!(link.reply().await.unwrap_err().reply_code, Some(404));
    link.close().await;
    settle().await;
    assert_eq!(rig.received(), ["1 channel.open", "1 channel.close-ok"]);
}

#[tokio::test(start_paused = true)]
async fn channel_of_an_aborted_link_is_reused_after_its_close() {
    let rig = Rig::default();
    drop(rig.join().await);
    let second = rig.join().await;
    rig.reply(1, deliver(1), 10).await;
    rig.reply(1, Method::ChannelCloseOk, 0).await;
    let mut third = rig.join().await.unwrap();
    assert_eq!(
        rig.received(),
        [
            "1 channel.open",
            "1 channel.close",
            "2 channel.open",
            "1 channel.open"
        ]
    );
    rig.reply(1, deliver(2), 10).await;
    assert_eq!(next_delivery(&mut third).await, 2);
    drop((second, third));
    sleep(Duration::from_secs(3)).await;
    assert_eq!(rig.received().last().unwrap(), "0 connection.close");
}

#[tokio::test(start_paused = true)]
async fn channel_limit_of_the_broker_disconnects_the_other_links_only_once() {
    let rig = Rig::default();
    let (mut first, _second) = (rig.join().await.unwrap(), rig.join().await);
    rig.reply(1, Method::ChannelOpenOk, 0).await;
    let close = ConnectionClose {
        reply_code: 530,
        class_id: 20,
        ..ConnectionClose::default()
    };
    rig.reply(0, close, 0).await;
    first.reply().await.unwrap();
    assert_eq!(first.reply().await.unwrap_err().reply_code, Some(530));
    let _links = (rig.join().await, rig.join().await);
    assert_eq!(rig.brokers.lock().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn link_that_does_not_read_is_evicted_and_stops_sharing() {
    let rig = Arc::new(Rig::default());
    let slow = tokio::spawn({
        let rig = rig.clone();
        async move {
            let mut link = rig.join().await.unwrap();
            send(&mut link, BasicConsume::default()).await;
            sleep(Duration::from_secs(60)).await;
            (
                link.reply().await.unwrap_err().reason,
                rig.join().await.is_none(),
            )
        }
    });
    settle().await;
    let mut other = rig.join().await.unwrap();
    let started = tokio::time::Instant::now();
    for tag in 1..=(UNREAD_BYTES_MAX >> 20) as u64 + 4 {
        rig.reply(1, deliver(tag), 1 << 20).await;
    }
    rig.reply(2, deliver(1), 10).await;
    assert_eq!(next_delivery(&mut other).await, 1);
    assert!(
        started.elapsed() > Duration::from_secs(4),
        "the backlog was not bounded"
    );
    let received = rig.received();
    assert_eq!(
        received[received.len() - 3..],
        ["1 basic.cancel", "1 basic.nack", "1 channel.close"]
    );
    let (reason, is_alone) = slow.await.unwrap();
    assert!(
        reason.contains("delayed the other links") && is_alone,
        "{reason}"
    );
}

#[tokio::test(start_paused = true)]
async fn oversized_frame_is_invalid_input_only_for_its_own_link() {
    let rig = Rig::default();
    let mut links = [rig.join().await.unwrap(), rig.join().await.unwrap()];
    let huge_header = [2, 0, 2, 0x7f, 0, 0, 0];
    let written = rig.brokers.lock()[0].write_all(&huge_header).now_or_never();
    written.unwrap().unwrap();
    settle().await;
    let [other, own] = &mut links;
    assert!(poll_fn(|cx| other.poll_io(cx, true)).await.is_err());
    poll_fn(|cx| own.poll_io(cx, true)).await.unwrap();
    assert!(own.next_event().is_err());
}
