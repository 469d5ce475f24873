//! The freeze workload: consumers of a private queue stop reading, and later resume or disconnect. The
//! queue must then still have every confirmed message, and other clients must keep receiving meanwhile.
//!
//! A simulated TCP connection buffers any number of bytes, so these consumers use short pipes on their
//! node's host.

use super::WorkloadContext;
use super::stream::running_node;
use crate::client::{Client, ClientError, Event, OPERATION_TIMEOUT};
use crate::cluster::node_task::run_on_within;
use crate::invariants::Messages;
use crate::message::MessageId;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use warren_amqp091::{BasicGet, OwnedTable, ShortStr};
use warren_amqp091_client::{FRAME_MAX, Handshake, Limit, Login, request};
use warren_node::Node;

/// Takes a few small messages.
const PIPE_BYTES: usize = 2048;
const MESSAGES: usize = 60;
/// A node closes the frozen consumers behind its delivery alarm after 30 s, and their successors too.
const DELIVERY_ALARM_MAX: Duration = Duration::from_secs(60);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let mut round = 0;
    while let Some(client) = ctx.connect().await {
        round += 1;
        let queue = format!("z.{}.{round}", ctx.host).into();
        // The client has already checked its failures.
        let _ = run_round(ctx, client, queue).await;
        ctx.think().await;
    }
}

async fn run_round(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: Arc<str>,
) -> Result<(), ClientError> {
    let since = ctx.oracle.now();
    let mut missing = fill(&mut client, &queue).await?;
    client.close().await?;
    let (node, name) = (running_node(ctx), queue.clone());
    let (pause, resumes) = (
        Duration::from_millis(*ctx.pick(&[200, 1500])),
        ctx.chance(0.5),
    );
    let pause = ctx.habits.first_freeze.take().unwrap_or(pause);
    let timeout = pause + Duration::from_secs(3);
    run_on_within(&ctx.cluster, node, timeout, move |node| {
        freeze(node, name.clone(), pause, resumes)
    })
    .await;

    let client = ctx.connect().await.ok_or(ClientError::Disconnected)?;
    let mut client = ctx.pick_protocol(client).await?;
    client.consume(&queue, 0).await?;
    let excused_until = ctx.oracle.now() + DELIVERY_ALARM_MAX;
    while !missing.is_empty() {
        let Some(Event::Delivered(got)) = client.next_event(Duration::from_secs(10)).await? else {
            // A consumer that has yet to show that it reads may wait for those of other queues.
            if has_delivery_alarm(ctx, client.node()) && ctx.oracle.now() < excused_until {
                continue;
            }
            // A fault can delay the release of the frozen consumers for longer.
            if ctx.oracle.last_disturbance() + crate::oracle::STEADY_AFTER <= since {
                let description = format_args!(
                    "'{queue}' did not deliver {missing:?} after its frozen consumers left"
                );
                ctx.oracle.report_violation(Messages::NAME, description);
            }
            break;
        };
        let id = MessageId::from_body(&got.message.body);
        missing.retain(|other| Some(*other) != id);
        client.ack(got.tag, false).await?;
    }
    client.close().await
}

pub(super) fn has_delivery_alarm(ctx: &WorkloadContext, host: usize) -> bool {
    let running = ctx.oracle.running();
    let mut nodes = running.iter();
    nodes.any(|(other, node)| *other == host && node.has_delivery_alarm())
}

/// Returns the messages that were confirmed.
async fn fill(client: &mut Client, queue: &str) -> Result<Vec<MessageId>, ClientError> {
    client.declare_with(queue, &OwnedTable::new()).await?;
    client.confirm().await?;
    for _ in 0..MESSAGES {
        client.publish("", queue, false).await?;
    }
    let mut confirmed = Vec::new();
    while client.unconfirmed() > 0 || client.has_events() {
        match client.next_event(OPERATION_TIMEOUT).await? {
            Some(Event::Confirmed(ids, true)) => confirmed.extend(ids),
            Some(_) => {}
            None => return client.report_timeout("publish"),
        }
    }
    Ok(confirmed)
}

async fn freeze(node: Arc<Node>, queue: Arc<str>, pause: Duration, resumes: bool) -> Option<()> {
    let get = BasicGet {
        queue: ShortStr::truncated(&queue),
        no_ack: false,
    };
    let consume = [
        request::frame(request::prefetch(15)),
        request::frame(request::consume(&queue, "frozen", false)),
    ]
    .concat();
    let mut pipes = vec![open(&node, "/", &request::frame(get).repeat(15)).await?];
    for _ in 0..3 {
        pipes.push(open(&node, "/", &consume).await?);
    }
    tokio::time::sleep(pause).await;
    for pipe in pipes.iter_mut().filter(|_| resumes) {
        let mut sink = tokio::io::sink();
        // The connection stays open, so only the timeout ends the copy.
        let _ = tokio::time::timeout(Duration::from_millis(100), tokio::io::copy(pipe, &mut sink))
            .await;
    }
    Some(())
}

/// Opens a connection, and sends `requests` without reading their responses.
pub(super) async fn open(node: &Arc<Node>, vhost: &str, requests: &[u8]) -> Option<DuplexStream> {
    let (mut near, far) = tokio::io::duplex(PIPE_BYTES);
    tokio::spawn(node.clone().serve(far, (Ipv4Addr::LOCALHOST, 0).into()));
    let mut handshake = Handshake::new(Login {
        vhost: ShortStr::truncated(vhost),
        channel_max: Limit::Exactly(1),
        frame_max: Limit::Exactly(FRAME_MAX),
        heartbeat_s: Limit::Exactly(0),
        ..Login::guest()
    });
    while let Some((bytes, reply)) = handshake.step() {
        near.write_all(&bytes).await.ok()?;
        if reply.is_some() {
            let (_kind, _channel) = (near.read_u8().await.ok()?, near.read_u16().await.ok()?);
            let mut payload = vec![0; near.read_u32().await.ok()? as usize];
            near.read_exact(&mut payload).await.ok()?;
            let _frame_end = near.read_u8().await.ok()?;
            handshake.handle_reply(&payload).ok()?;
        }
    }
    near.write_all(requests).await.ok()?;
    Some(near)
}
