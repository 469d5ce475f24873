//! The consumer group workload: clients of the stream protocol join one group on a partition of a
//! super stream, publish to that partition, and drop their connections after a while. Each join and
//! departure may move the turn.

use super::WorkloadContext;
use crate::cluster::STREAM_PORT;
use crate::invariants::ConsumerGroups;
use crate::options::node_name;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use turmoil::net::TcpStream;
use warren_amqp091_client::stream::{self, Frame};

const SUPER_STREAM: &str = "group";
const PARTITIONS: [&str; 2] = ["group-0", "group-1"];
/// The second partition, whose turn moves when the group grows.
const STREAM: &str = PARTITIONS[1];
const PROPERTIES: [(&str, &str); 3] = [
    ("single-active-consumer", "true"),
    ("name", "workers"),
    ("super-stream", SUPER_STREAM),
];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);
/// How long after a fault the clients may still be unaware that their connections have ended.
const SETTLING_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    while !ctx.oracle.is_stopping() {
        // Any failure ends the connection, and the client tries another node.
        let _ = take_part(ctx).await;
        ctx.oracle.state().consumer_groups.stopped(&ctx.host);
        sleep(Duration::from_millis(20 + ctx.below(500) as u64)).await;
    }
}

async fn take_part(ctx: &mut WorkloadContext) -> io::Result<()> {
    let address = (node_name(ctx.any_node()), STREAM_PORT);
    let mut connection = Connection {
        socket: timeout(REQUEST_TIMEOUT, TcpStream::connect(address)).await??,
        input: Vec::new(),
    };
    let mut requests = stream::handshake("guest", "guest", "/").to_vec();
    requests.push(stream::create_super_stream(SUPER_STREAM, &PARTITIONS));
    requests.push(stream::declare_publisher(STREAM));
    requests.push(stream::subscribe(STREAM, u16::MAX, &PROPERTIES));
    for request in requests {
        timeout(REQUEST_TIMEOUT, connection.request(&request)).await??;
    }
    ctx.cover_workload();
    let now = ctx.oracle.now();
    // Each change of the turn is a commit, which saturated disks can delay for longer than a member stays.
    let steady_since = match ctx.oracle.has_saturated_disks() {
        true => now,
        false => steady_since(ctx),
    };
    let verdict = ctx.oracle.state().consumer_groups.joined(now, steady_since);
    ctx.oracle.report_if_failed(ConsumerGroups::NAME, verdict);
    // Some stay for longer than it takes to mark their node down.
    let rounds = *ctx.pick(&[5, 10, 30, 150]);
    for _ in 0..rounds {
        if ctx.oracle.is_stopping() {
            break;
        }
        // A message's id is the time of its publish.
        let (id, mut frame) = (ctx.oracle.now().as_micros() as u64, Vec::new());
        stream::publish(&mut frame, id..id + 1, 8);
        ctx.oracle.state().kept_bytes += 200;
        connection.send(&frame).await?;
        let until = Instant::now() + PUBLISH_INTERVAL;
        while let Ok(frame) = timeout_at(until, connection.receive()).await {
            handle_frame(ctx, &mut connection, &frame?).await?;
        }
    }
    Ok(())
}

async fn handle_frame(
    ctx: &mut WorkloadContext,
    connection: &mut Connection,
    frame: &[u8],
) -> io::Result<()> {
    match parse(frame)? {
        Frame::ConsumerUpdate {
            correlation,
            is_active,
        } => {
            ctx.oracle.record(
                &ctx.host,
                format_args!("group member is active: {is_active}"),
            );
            if is_active {
                let now = ctx.oracle.now();
                let is_steady = steady_since(ctx) <= now;
                let verdict = ctx
                    .oracle
                    .state()
                    .consumer_groups
                    .activated(&ctx.host, now, is_steady);
                ctx.oracle.report_if_failed(ConsumerGroups::NAME, verdict);
            } else {
                // The application finishes its work before it answers.
                sleep(Duration::from_millis(ctx.below(200) as u64)).await;
                ctx.oracle.state().consumer_groups.stopped(&ctx.host);
            }
            connection.send(&stream::answer_update(correlation)).await?;
        }
        Frame::Chunk(bodies) => {
            for id in bodies.filter_map(stream::id_of) {
                let published = Duration::from_micros(id);
                let verdict = ctx
                    .oracle
                    .state()
                    .consumer_groups
                    .delivered(&ctx.host, published);
                ctx.oracle.report_if_failed(ConsumerGroups::NAME, verdict);
                ctx.oracle.count_operation();
            }
        }
        Frame::Ended => return Err(io::ErrorKind::ConnectionAborted.into()),
        Frame::Response(_) | Frame::Confirmed(_) | Frame::Refused | Frame::Other => {}
    }
    Ok(())
}

/// Returns when steady state began, which is in the future during a fault.
fn steady_since(ctx: &WorkloadContext) -> Duration {
    let has_fault = (0..ctx.cluster.hosts()).any(|node| ctx.oracle.is_faulted(node));
    let disturbed = if has_fault {
        ctx.oracle.now()
    } else {
        ctx.oracle.last_disturbance()
    };
    disturbed + SETTLING_TIME
}

fn parse(frame: &[u8]) -> io::Result<Frame<'_>> {
    let parsed = stream::parse(frame).map_err(io::Error::other)?;
    Ok(parsed.ok_or(io::ErrorKind::UnexpectedEof)?.0)
}

struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
}

impl Connection {
    async fn request(&mut self, request: &[u8]) -> io::Result<()> {
        self.send(request).await?;
        loop {
            if let Frame::Response(code) = parse(&self.receive().await?)? {
                let is_ok = [stream::OK, stream::EXISTS].contains(&code);
                return is_ok.ok_or(io::ErrorKind::Other.into());
            }
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        timeout(REQUEST_TIMEOUT, self.socket.write_all(bytes)).await?
    }

    /// Returns the bytes of the next frame. This method is cancel safe.
    async fn receive(&mut self) -> io::Result<Vec<u8>> {
        loop {
            if let Some((_, size)) = stream::parse(&self.input).map_err(io::Error::other)? {
                return Ok(self.input.drain(..size).collect());
            }
            if self.socket.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
