//! `warren-bench stream`: fills a stream over the stream protocol, and optionally replays it over
//! that protocol or over AMQP. A replay checks that every message arrives once and in order.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use warren_amqp091::{BasicConsume, FrameKind, Method, OwnedTable, Table, parse_frame};
use warren_amqp091_client::request;
use warren_amqp091_client::stream::{self, StreamConnection};

use crate::cli::StreamOptions;
use crate::client::connection;
use crate::client::target::Target;

/// A fixed name keeps runs comparable, because it determines the stream's leader.
const STREAM: &str = "bench.stream";
/// The distance between the conventional ports of the two protocols, 5672 and 5552.
const PORT_DISTANCE: u16 = 120;
/// Publishing stops once the stream has this many bytes.
const STREAM_BYTES_MAX: u64 = 1 << 30;
/// The size that a Publish frame stays below.
const FRAME_BYTES_MAX: u64 = 1_000_000;
/// The chunks or messages that a consumer lets the broker send ahead.
const CREDIT: u16 = 100;
const PREFETCH: u16 = 5000;
const TIMEOUT: Duration = Duration::from_secs(30);

/// The part of a run that is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum StreamPhase {
    /// Confirmed publishes over the stream protocol
    Publish,
    /// Reading the stream from its start over the stream protocol
    Replay,
    /// Reading the stream from its start over AMQP 0-9-1
    ReplayAmqp,
}

/// Runs the benchmark and returns the messages per second of the measured phase.
pub fn run(options: &StreamOptions) -> Result<f64> {
    let mut admin = connect(options)?;
    // An interrupted run may have left the stream behind.
    admin.request(&stream::delete(STREAM))?;
    admin.require(&stream::create(STREAM), "create the stream")?;
    let rate = measure(options);
    let deleted = admin.require(&stream::delete(STREAM), "delete the stream");
    rate.and_then(|rate| Ok(deleted.map(|()| rate)?))
}

fn measure(options: &StreamOptions) -> Result<f64> {
    let (messages, publishing) = publish(options)?;
    let elapsed = match options.phase {
        StreamPhase::Publish => publishing,
        StreamPhase::Replay => replay(options, messages)?,
        StreamPhase::ReplayAmqp => replay_over_amqp(&options.urls.url[0], messages)?,
    };
    Ok(messages as f64 / elapsed.as_secs_f64())
}

/// Publishes until a limit is reached. Returns the number of messages, and the time until the last
/// was confirmed.
fn publish(options: &StreamOptions) -> Result<(u64, Duration)> {
    let mut producer = connect(options)?;
    producer.require(&stream::declare_publisher(STREAM), "declare a publisher")?;
    let size = u64::from(options.size);
    let batch = u64::from(options.batch).min(FRAME_BYTES_MAX / (size + 20));
    let mut total = options.messages.min(STREAM_BYTES_MAX / size);
    let (started, mut out) = (Instant::now(), Vec::new());
    let (mut sent, mut confirmed) = (0, 0);
    while confirmed < total {
        while sent < total && sent - confirmed < u64::from(options.window) {
            let end = total.min(sent + batch);
            stream::publish(&mut out, sent..end, size as usize);
            producer.send(&out)?;
            out.clear();
            sent = end;
        }
        confirmed += producer.receive_confirms()?;
        if started.elapsed().as_secs() >= options.seconds.into() {
            total = sent;
        }
    }
    Ok((total, started.elapsed()))
}

fn replay(options: &StreamOptions, messages: u64) -> Result<Duration> {
    let mut consumer = connect(options)?;
    let (started, mut next) = (Instant::now(), 0);
    consumer.require(&stream::subscribe(STREAM, CREDIT, &[]), "subscribe")?;
    while next < messages {
        let mut order = Ok(());
        consumer.receive_messages(|body| {
            if order.is_ok() {
                order = check_order(body, &mut next);
            }
        })?;
        order?;
    }
    Ok(started.elapsed())
}

fn replay_over_amqp(target: &Target, messages: u64) -> Result<Duration> {
    let mut consumer = connection::open(target, "warren-bench stream")?;
    let mut arguments = OwnedTable::new();
    arguments.put("x-stream-offset", "first");
    consumer.call(request::prefetch(PREFETCH))?;
    let (started, mut next) = (Instant::now(), 0);
    consumer.call(BasicConsume {
        arguments: Table::parse(&arguments.to_bytes())?,
        ..request::consume(STREAM, "", false)
    })?;
    let mut last_progress = started;
    loop {
        let acknowledged = next;
        while let Some(frame) = parse_frame(consumer.input.unread(), consumer.frame_max)? {
            if frame.kind == FrameKind::Body {
                check_order(frame.payload, &mut next)?;
            } else if frame.kind == FrameKind::Method {
                connection::ensure_not_closed(&Method::decode(frame.payload)?)?;
            }
            consumer.input.consume(frame.wire_len());
        }
        if next >= messages {
            let elapsed = started.elapsed();
            consumer.close()?;
            return Ok(elapsed);
        }
        if next > acknowledged {
            // Delivery tags count the deliveries.
            consumer.send(&request::frame(request::ack(next, true)))?;
            last_progress = Instant::now();
        }
        ensure!(
            last_progress.elapsed() < TIMEOUT,
            "no delivery after message {next}"
        );
        consumer.input.fill(&mut consumer.socket)?;
    }
}

fn check_order(body: &[u8], next: &mut u64) -> Result<()> {
    let id = stream::id_of(body);
    ensure!(
        id == Some(*next),
        "expected message {next}, but received {id:?}"
    );
    *next += 1;
    Ok(())
}

fn connect(options: &StreamOptions) -> Result<StreamConnection> {
    let target = &options.urls.url[0];
    let by_convention = target.address.port().saturating_sub(PORT_DISTANCE);
    let address = SocketAddr::new(
        target.address.ip(),
        options.stream_port.unwrap_or(by_convention),
    );
    let handshake = stream::handshake(&target.user, &target.password, &target.vhost);
    StreamConnection::open(address, &handshake, TIMEOUT)
        .with_context(|| format!("failed to connect to the stream listener at {address}"))
}
