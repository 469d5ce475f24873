//! The consume workload: receives from the shared queues with manual acks, in no-ack mode, or with
//! `basic.get`.
//!
//! The client requeues some messages and occasionally reconnects to a random node, with or without
//! closing its connection properly. Over AMQP 1.0, it may also replace its link.

use super::{ConsumeMode, WorkloadContext, traffic};
use crate::client::{Client, ClientError, Event, WireDelivery};
use std::collections::VecDeque;
use std::time::Duration;

/// Reply code for settling an unknown delivery tag, or for an inequivalent declare.
const PRECONDITION_FAILED: u16 = 406;
/// A consumer acks its outstanding deliveries after this long without a new one.
const IDLE: Duration = Duration::from_millis(500);
/// Delay before polling an empty queue again.
const EMPTY_POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    while let Some(client) = ctx.connect().await {
        // The client has already checked other failures. Here they only cause a reconnect.
        if let Err(ClientError::ChannelClosed(code @ PRECONDITION_FAILED, text)) =
            consume(ctx, client).await
        {
            ctx.oracle.report_violation(
                "no-internal-error",
                format_args!("{} received channel error {code} {text}", ctx.host),
            );
        }
        ctx.think().await;
    }
}

async fn consume(ctx: &mut WorkloadContext, mut client: Client) -> Result<(), ClientError> {
    traffic::declare(&ctx.oracle, &mut client).await?;
    client = ctx.pick_protocol(client).await?;
    let queue = ctx.source();
    match ctx.consume_mode() {
        ConsumeMode::ManualAck => consume_with_acks(ctx, client, queue).await,
        ConsumeMode::NoAck => consume_no_ack(ctx, client, queue).await,
        ConsumeMode::Get => get(ctx, client, queue).await,
    }
}

/// Picks the time at which the client gives up this connection.
fn pick_disconnect_time(ctx: &mut WorkloadContext) -> Duration {
    ctx.oracle.now() + Duration::from_millis(ctx.below(15_000) as u64 + 200)
}

async fn consume_with_acks(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: &str,
) -> Result<(), ClientError> {
    let slow = ctx.processing_time();
    let prefetch = match *ctx.pick(&[1, 5, 50, 0]) {
        // With unlimited prefetch, a slow consumer would take the whole queue and starve the
        // others.
        0 if !slow.is_zero() => 5,
        prefetch => prefetch,
    };
    // The client's number decides, so that the workload's other choices stay independent of this.
    if client.publisher().is_multiple_of(4) {
        client.consume_shared(queue, prefetch).await?;
    } else {
        client.consume(queue, prefetch).await?;
    }
    let until = pick_disconnect_time(ctx);
    let ack_batch = *ctx.pick(&[1, 1, 4]);
    // Some consumers keep messages unacked for a while, so that unacked state exists when leaders
    // change.
    let most = if prefetch == 0 {
        30
    } else {
        usize::from(prefetch) / 2
    };
    let kept = *ctx.pick(&[0, 0, most]);
    let (mut received, mut waiting) = (VecDeque::new(), VecDeque::new());
    while ctx.oracle.now() < until && !ctx.oracle.is_stopping() {
        if ctx.should_reattach(&client) {
            client.detach().await?;
            (received, waiting) = Default::default();
            client.consume(queue, prefetch).await?;
        }
        if let Some(Event::Cancelled) =
            receive(ctx, &mut client, queue, slow, &mut received).await?
        {
            break;
        }
        let Some(got) = received.pop_front() else {
            // Do not ack with tag 0, which would also ack deliveries that are still in flight.
            if kept == 0
                && let Some(last) = waiting.drain(..).next_back()
            {
                client.ack(last, true).await?;
            }
            continue;
        };
        if ctx.chance(0.02) {
            client.requeue(got.tag).await?;
            continue;
        }
        waiting.push_back(got.tag);
        let batch = ack_batch.min(usize::from(prefetch).max(1));
        if waiting.len() < kept + batch {
            continue;
        }
        // Ack only the oldest deliveries.
        let last = waiting.drain(..batch).next_back().unwrap_or(got.tag);
        client.ack(last, ack_batch > 1).await?;
    }
    if !ctx.chance(0.5) {
        ctx.abandon(client);
        return Ok(());
    }
    if ack_batch > 1 && !waiting.is_empty() {
        // Tag 0 is safe here, because no delivery follows cancel-ok.
        client.cancel().await?;
        while let Some(event) = client.next_event(Duration::ZERO).await? {
            if let Event::Delivered(got) = event {
                client.check_delivery(queue, &got);
            }
        }
        client.ack(0, true).await?;
    }
    client.close().await
}

/// Checks each delivery that arrives within `slow` and appends it to `received`. If `received` is
/// empty, waits at least [`IDLE`] for one.
///
/// Returns the cancel event if the server cancels the consumer.
async fn receive(
    ctx: &WorkloadContext,
    client: &mut Client,
    queue: &str,
    slow: Duration,
    received: &mut VecDeque<WireDelivery>,
) -> Result<Option<Event>, ClientError> {
    let end = ctx.oracle.now() + slow;
    loop {
        let left = end.saturating_sub(ctx.oracle.now());
        let wait = match received.is_empty() {
            true => left.max(IDLE),
            false => left,
        };
        match client.next_event(wait).await? {
            Some(Event::Delivered(got)) => {
                client.check_delivery(queue, &got);
                received.push_back(got);
            }
            Some(Event::Cancelled) => return Ok(Some(Event::Cancelled)),
            Some(Event::Returned(_) | Event::Confirmed(..)) => {}
            None => return Ok(None),
        }
        if ctx.oracle.now() >= end {
            return Ok(None);
        }
    }
}

/// Consumes in no-ack mode.
async fn consume_no_ack(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: &str,
) -> Result<(), ClientError> {
    client.consume_no_ack(queue).await?;
    let until = pick_disconnect_time(ctx);
    while ctx.oracle.now() < until && !ctx.oracle.is_stopping() {
        match client.next_event(Duration::from_millis(500)).await? {
            Some(Event::Delivered(got)) => client.check_no_ack_delivery(queue, &got),
            Some(Event::Cancelled) => break,
            Some(Event::Returned(_) | Event::Confirmed(..)) | None => {}
        }
    }
    if ctx.chance(0.1) {
        return Ok(());
    }
    finish_no_ack(client, queue).await
}

/// Ends a no-ack consumer and its connection without losing a delivery.
pub(super) async fn finish_no_ack(mut client: Client, queue: &str) -> Result<(), ClientError> {
    client.cancel().await?;
    while let Some(event) = client.next_event(Duration::ZERO).await? {
        if let Event::Delivered(got) = event {
            client.check_no_ack_delivery(queue, &got);
        }
    }
    client.close().await
}

/// Polls with `basic.get`, partly in no-ack mode, or for several messages at once. Messages that need an
/// ack are acked later, requeued, or left unacked until the connection ends.
async fn get(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: &str,
) -> Result<(), ClientError> {
    let (until, no_ack) = (pick_disconnect_time(ctx), *ctx.pick(&[0.0, 0.5, 1.0]));
    let kept = *ctx.pick(&[0, 0, 3, 20]);
    let is_batched = !client.is_amqp10() && ctx.chance(0.4);
    if is_batched {
        client = client.switch_to_batched_gets().await?;
    }
    let (mut waiting, mut has_got_several) = (VecDeque::new(), false);
    while ctx.oracle.now() < until && !ctx.oracle.is_stopping() {
        let no_ack = !is_batched && ctx.chance(no_ack);
        let messages = match is_batched {
            true => client.get_many(queue, *ctx.pick(&[2, 5, 100])).await?,
            false => Vec::from_iter(client.get(queue, no_ack).await?),
        };
        for got in &messages {
            if no_ack {
                client.check_no_ack_delivery(queue, got);
            } else {
                client.check_delivery(queue, got);
                waiting.push_back(got.tag);
            }
        }
        if messages.is_empty() {
            tokio::time::sleep(EMPTY_POLL_INTERVAL).await;
        } else if messages.len() > 1 && !std::mem::replace(&mut has_got_several, true) {
            ctx.oracle.record(&ctx.host, "got several messages at once");
        }
        while waiting.len() > kept
            && let Some(tag) = waiting.pop_front()
        {
            if ctx.chance(0.05) {
                client.requeue(tag).await?;
            } else {
                client.ack(tag, false).await?;
            }
        }
    }
    if ctx.chance(0.5) {
        client.close().await
    } else {
        Ok(())
    }
}
