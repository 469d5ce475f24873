//! The throttle workload: takes the messages of a private queue with a delivery rate, through one node
//! after another. It requeues them all, so the backlog lasts. In between it holds a few, and compares
//! them with the queue's list of unacked messages.

use super::cancel::find;
use crate::client::{Client, ClientError, Event};
use crate::cluster::node_task::run_on;
use crate::invariants::{Breach, DeliveryRates};
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::OwnedTable;
use warren_model::FeatureLevel;
use warren_node::{Node, browse};

const RATE: u32 = 10;
/// The larger burst exceeds the tokens of a failover, so that a second one would show.
const BURSTS: [u32; 2] = [1, 3 * RATE];
const MESSAGES: usize = 16;
/// It leaves messages ready, and lasts for longer than any round trip in steady state.
const PREFETCH: u16 = 10;
/// A larger message may need a reservation, whose round trip can exceed the forgiven lateness.
const BODY_BYTES_MAX: usize = 256;
const HELD: u16 = 3;
/// How long a queue is used. It is long enough to include changes of leader.
const ROUND: Duration = Duration::from_secs(15);
const CONSUME_TIME: Duration = Duration::from_secs(4);
const GET_TIME: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(30);

/// One queue, from its declaration to its deletion.
struct Round {
    queue: Arc<str>,
    burst: u32,
    model: DeliveryRates,
    /// Whether a connection has failed, whose consumer may still hold messages and take tokens.
    has_failed: bool,
}

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    for number in 0.. {
        while ctx.oracle.level() < FeatureLevel::DELIVERY_RATE && !ctx.oracle.is_stopping() {
            tokio::time::sleep(10 * PAUSE).await;
        }
        let Some(client) = ctx.connect().await else {
            return;
        };
        let burst = *ctx.pick(&BURSTS);
        let mut round = Round {
            queue: format!("throttled.{}.{number}", ctx.host).into(),
            burst,
            model: DeliveryRates::new(RATE, burst),
            has_failed: false,
        };
        // The client has already checked its failures.
        if round.fill(ctx, client).await.is_ok() {
            round.work(ctx).await;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl Round {
    async fn fill(&self, ctx: &mut WorkloadContext, mut client: Client) -> Result<(), ClientError> {
        let mut arguments = OwnedTable::from_iter([
            ("x-delivery-rate", RATE.cast_signed()),
            ("x-delivery-burst", self.burst.cast_signed()),
        ]);
        if ctx.chance(0.5) {
            arguments
                .put("x-queue-type", "quorum")
                .put("x-delivery-limit", -1);
        }
        client.declare_with(&self.queue, &arguments).await?;
        client.confirm().await?;
        for _ in 0..MESSAGES {
            client.skip_bodies_above(BODY_BYTES_MAX);
            if client.publish_and_wait("", &self.queue).await? != (false, true) {
                return Err(ClientError::Disconnected);
            }
        }
        client.close().await
    }

    async fn work(&mut self, ctx: &mut WorkloadContext) {
        let end = ctx.oracle.now() + ROUND;
        while let Some(mut client) = ctx.connect().await {
            if ctx.oracle.now() >= end {
                if client.delete_queue(&self.queue).await.is_ok() {
                    let _ = client.close().await;
                }
                return;
            }
            self.has_failed |= self.take_turn(ctx, client).await.is_err();
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn take_turn(
        &mut self,
        ctx: &mut WorkloadContext,
        client: Client,
    ) -> Result<(), ClientError> {
        let mut client = ctx.pick_protocol(client).await?;
        match ctx.below(4) {
            0 => self.get(ctx, &mut client).await?,
            // The credit of a link does not limit the messages that it holds.
            1 if !client.is_amqp10() => self.hold(ctx, &mut client).await?,
            _ => self.consume(ctx, &mut client).await?,
        }
        client.close().await
    }

    async fn get(&mut self, ctx: &WorkloadContext, client: &mut Client) -> Result<(), ClientError> {
        let end = ctx.oracle.now() + GET_TIME;
        while ctx.oracle.now() < end {
            self.model.requested(ctx.oracle.now());
            match client.get(&self.queue, false).await? {
                Some(got) => {
                    self.check_delivery(ctx);
                    client.requeue(got.tag).await?;
                }
                None => tokio::time::sleep(PAUSE).await,
            }
        }
        Ok(())
    }

    async fn consume(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let (began, is_shared) = (ctx.oracle.now(), ctx.chance(0.3));
        self.model.requested(began);
        match is_shared {
            true => client.consume_shared(&self.queue, PREFETCH).await?,
            false => client.consume(&self.queue, PREFETCH).await?,
        }
        let attached = ctx.oracle.now();
        let elapsed = || ctx.oracle.now().saturating_sub(attached);
        while !self.model.has_measured(elapsed(), CONSUME_TIME) && !ctx.oracle.is_stopping() {
            if let Some(Event::Delivered(got)) = client.next_event(PAUSE).await? {
                self.check_delivery(ctx);
                client.requeue(got.tag).await?;
            }
        }
        // Without a burst, a slow round trip for each permit makes the consumer miss tokens.
        if !is_shared || self.burst > 1 {
            self.report_if_steady(ctx, began, self.model.check_reached(elapsed()));
        }
        Ok(())
    }

    /// Fills a small prefetch window, and checks that the queue lists exactly those messages.
    async fn hold(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let (began, mut held) = (ctx.oracle.now(), Vec::new());
        self.model.requested(began);
        client.consume(&self.queue, HELD).await?;
        while held.len() < HELD.into() {
            let Some(event) = client.next_event(CONSUME_TIME).await? else {
                return Ok(());
            };
            if let Event::Delivered(got) = event {
                self.check_delivery(ctx);
                held.push(got.message.body.len());
            }
        }
        let (node, queue) = (running_node(ctx), self.queue.clone());
        let task = move |node| unacked_sizes(node, queue.clone());
        if let Some(mut listed) = run_on(&ctx.cluster, node, task).await {
            // The messages are held only if the connection has lasted.
            client.prefetch(HELD).await?;
            listed.sort_unstable();
            held.sort_unstable();
            let differs = format!("bodies of {listed:?} bytes are listed, but {held:?} are held");
            self.report_if_steady(ctx, began, (listed == held).ok_or(differs));
        }
        Ok(())
    }

    fn check_delivery(&mut self, ctx: &WorkloadContext) {
        let jumps = ctx.oracle.state().clock_jumps;
        let verdict = self.model.delivered(ctx.oracle.now(), jumps);
        let verdict = verdict.map_err(|error| format!("'{}': {error}", self.queue));
        ctx.oracle.report_if_failed(DeliveryRates::NAME, verdict);
    }

    fn report_if_steady(
        &self,
        ctx: &WorkloadContext,
        began: Duration,
        verdict: Result<(), String>,
    ) {
        if let Err(error) = verdict
            && !self.has_failed
        {
            ctx.oracle.report_breach(Breach {
                description: format!("'{}': {error}", self.queue),
                steady_from: Some(began),
            });
        }
    }
}

async fn unacked_sizes(node: Arc<Node>, name: Arc<str>) -> Option<Vec<usize>> {
    let queue = find(&node, &name).await?;
    let listed = browse::unacked(node.admin(), queue, 100).await.ok()?;
    Some(listed.iter().map(|row| row.body_bytes as usize).collect())
}
