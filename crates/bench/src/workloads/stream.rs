//! `warren-bench stream`: fills a stream over the stream protocol, and optionally replays it over
//! that protocol or over AMQP. A replay checks that every message arrives once and in order.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::ValueEnum;
use warren_client::stream::{self, Frame};
use warren_client::{ReceiveBuffer, request};
use warren_protocol::{BasicConsume, FrameKind, Method, OwnedTable, Table, parse_frame};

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
    let mut admin = StreamConnection::open(options)?;
    // An interrupted run may have left the stream behind.
    admin.request(&stream::delete(STREAM))?;
    admin.require(&stream::create(STREAM), "create the stream")?;
    let rate = measure(options);
    let deleted = admin.require(&stream::delete(STREAM), "delete the stream");
    rate.and_then(|rate| deleted.map(|()| rate))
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
    let mut producer = StreamConnection::open(options)?;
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
            producer.socket.write_all(&out)?;
            out.clear();
            sent = end;
        }
        producer.receive(|frame| {
            if let Frame::Confirmed(entries) = frame {
                confirmed += u64::from(entries);
            }
            Ok(())
        })?;
        if started.elapsed().as_secs() >= options.seconds.into() {
            total = sent;
        }
    }
    Ok((total, started.elapsed()))
}

fn replay(options: &StreamOptions, messages: u64) -> Result<Duration> {
    let mut consumer = StreamConnection::open(options)?;
    let (started, mut next) = (Instant::now(), 0);
    consumer.require(&stream::subscribe(STREAM, CREDIT, &[]), "subscribe")?;
    while next < messages {
        let mut chunks = 0;
        consumer.receive(|frame| {
            let Frame::Chunk(mut bodies) = frame else {
                return Ok(());
            };
            chunks += 1;
            bodies.try_for_each(|body| check_order(body, &mut next))
        })?;
        consumer.socket.write_all(&stream::credit(chunks))?;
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
    let id = body.first_chunk().map(|id| u64::from_be_bytes(*id));
    ensure!(
        id == Some(*next),
        "expected message {next}, but received {id:?}"
    );
    *next += 1;
    Ok(())
}

/// A blocking connection of the stream protocol.
struct StreamConnection {
    socket: TcpStream,
    input: ReceiveBuffer,
}

impl StreamConnection {
    fn open(options: &StreamOptions) -> Result<Self> {
        let target = &options.urls.url[0];
        let by_convention = target.address.port().saturating_sub(PORT_DISTANCE);
        let port = options.stream_port.unwrap_or(by_convention);
        let address = SocketAddr::new(target.address.ip(), port);
        let socket = TcpStream::connect_timeout(&address, TIMEOUT)
            .with_context(|| format!("failed to connect to the stream listener at {address}"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let input = ReceiveBuffer::default();
        let mut connection = Self { socket, input };
        for request in stream::handshake(&target.user, &target.password, &target.vhost) {
            connection.require(&request, "open a connection")?;
        }
        Ok(connection)
    }

    fn require(&mut self, request: &[u8], action: &str) -> Result<()> {
        let code = self.request(request)?;
        ensure!(
            code == stream::OK,
            "failed to {action}: response code {code}"
        );
        Ok(())
    }

    /// Sends a request and returns the code of its response. Later frames stay in the buffer.
    fn request(&mut self, request: &[u8]) -> Result<u16> {
        self.socket.write_all(request)?;
        loop {
            let Some((frame, size)) = stream::parse(self.input.unread())? else {
                self.fill()?;
                continue;
            };
            let code = if let Frame::Response(code) = frame {
                Some(code)
            } else {
                None
            };
            self.input.consume(size);
            if let Some(code) = code {
                return Ok(code);
            }
        }
    }

    /// Waits for a frame, and passes all complete frames to `handle`.
    fn receive(&mut self, mut handle: impl FnMut(Frame<'_>) -> Result<()>) -> Result<()> {
        while stream::parse(self.input.unread())?.is_none() {
            self.fill()?;
        }
        while let Some((frame, size)) = stream::parse(self.input.unread())? {
            if matches!(frame, Frame::Refused | Frame::Ended) {
                bail!("the broker refused a message or withdrew the stream");
            }
            handle(frame)?;
            self.input.consume(size);
        }
        Ok(())
    }

    fn fill(&mut self) -> Result<()> {
        let read = self.input.fill(&mut self.socket)?;
        read.map(drop).context("the broker did not respond in time")
    }
}
