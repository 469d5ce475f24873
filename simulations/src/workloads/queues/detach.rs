//! The detach workload: sends messages through a private durable queue over AMQP 1.0, and detaches
//! its links while deliveries are unsettled or in flight.
//!
//! Every confirmed message must arrive until it is accepted. While the client waits for one, it
//! neither renews its credit nor reconnects, because either would revive a link that lost its credit
//! in a failover.

use crate::client::{Client, ClientError, Event};
use crate::invariants::{Breach, Messages};
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_amqp091::OwnedTable;

const PAUSE: Duration = Duration::from_millis(100);
/// In steady state, a link with credit must get a ready message within this time.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The time after the faults within which the last message must arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Default)]
struct TrackedQueue {
    name: String,
    arguments: OwnedTable,
    /// The confirmed messages that the client has not accepted.
    pending: BTreeSet<MessageId>,
    /// A message may be accepted before its confirm arrives.
    accepted: BTreeSet<MessageId>,
    /// The messages that stay unsettled on the current link.
    held: BTreeSet<MessageId>,
    /// The message whose outcome the client awaits.
    unconfirmed: Option<MessageId>,
    stopping_since: Option<Duration>,
}

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let mut queue = TrackedQueue {
        name: format!("detach.{}", ctx.host),
        arguments: OwnedTable::from_iter([("x-queue-type", *ctx.pick(&["classic", "quorum"]))]),
        ..TrackedQueue::default()
    };
    while !queue.is_finished(ctx) {
        // The client has already checked any failure. Here it only causes a reconnect.
        let _ = queue.visit(ctx).await;
        queue.check_not_overdue(ctx);
        tokio::time::sleep(PAUSE).await;
    }
}

impl TrackedQueue {
    fn is_finished(&self, ctx: &WorkloadContext) -> bool {
        ctx.oracle.is_stopping() && self.pending.is_empty()
    }

    async fn visit(&mut self, ctx: &mut WorkloadContext) -> Result<(), ClientError> {
        let mut client = ctx.connect_amqp10().await?;
        client.declare_with(&self.name, &self.arguments).await?;
        while !self.is_finished(ctx) {
            self.use_links(ctx, &mut client).await?;
            self.detach(ctx, &mut client).await?;
        }
        client.close().await
    }

    /// Attaches a receiver, waits for the returned messages, and sends new ones one at a time.
    async fn use_links(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        (self.held, self.unconfirmed) = (BTreeSet::new(), None);
        client.consume(&self.name, 0).await?;
        self.await_arrivals(ctx, client).await?;
        for _ in 0..*ctx.pick(&[1, 4, 20]) {
            tokio::time::sleep(PAUSE).await;
            if ctx.oracle.is_stopping() {
                break;
            }
            self.unconfirmed = Some(client.publish("", &self.name, true).await?);
            self.await_arrivals(ctx, client).await?;
        }
        Ok(())
    }

    async fn detach(
        &self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        if !ctx.oracle.is_stopping() && ctx.chance(0.5) {
            // The detach races with this message's outcome and delivery.
            client.publish("", &self.name, true).await?;
            tokio::time::sleep(Duration::from_millis(ctx.below(20) as u64)).await;
        }
        let since = ctx.oracle.now();
        client.detach().await?;
        let (ready, consumers) = client.count(&self.name).await?;
        let held = self.held.intersection(&self.pending).count() as u64;
        if consumers > 0 || ready < held {
            let problem = format!(
                "has {consumers} consumers and {ready} ready messages after a detach that returned {held}"
            );
            self.report_breach(ctx, since, &problem);
        }
        Ok(())
    }

    /// Waits until the link holds every pending message.
    async fn await_arrivals(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let mut ready_since = None;
        while self.unconfirmed.is_some() || !self.pending.is_subset(&self.held) {
            if let Some(event) = client.next_event(SILENCE_MAX).await? {
                ready_since = None;
                self.handle_event(ctx, client, event).await?;
                continue;
            }
            let now = ctx.oracle.now();
            // The request also reveals a dead connection.
            let (ready, _) = client.count(&self.name).await?;
            if let Some(since) = ready_since {
                self.report_breach(ctx, since, "keeps a ready message from a link with credit");
            }
            ready_since = (ready > 0).then_some(now);
            self.check_not_overdue(ctx);
        }
        Ok(())
    }

    async fn handle_event(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
        event: Event,
    ) -> Result<(), ClientError> {
        match event {
            Event::Delivered(got) => {
                client.check_delivery(&self.name, &got);
                let id = MessageId::from_body(&got.message.body);
                if !ctx.oracle.is_stopping() && ctx.chance(0.3) {
                    self.held.extend(id);
                    return Ok(());
                }
                self.pending.retain(|pending| Some(*pending) != id);
                self.accepted.extend(id);
                client.ack(got.tag, false).await?;
            }
            Event::Confirmed(ids, is_acked) => {
                self.unconfirmed.take_if(|id| ids.contains(id));
                self.pending.extend(
                    ids.iter()
                        .filter(|id| is_acked && !self.accepted.contains(id)),
                );
            }
            Event::Returned(id) => {
                let description = format_args!("{id} was released although '{}' exists", self.name);
                ctx.oracle.report_violation(Messages::NAME, description);
            }
            Event::Cancelled => {}
        }
        Ok(())
    }

    fn check_not_overdue(&mut self, ctx: &WorkloadContext) {
        let now = ctx.oracle.now();
        if ctx.oracle.is_stopping()
            && now > *self.stopping_since.get_or_insert(now) + ARRIVAL_TIMEOUT
        {
            let description = format_args!(
                "'{}' never delivered {:?} or never confirmed {:?}",
                self.name,
                &self.pending - &self.held,
                self.unconfirmed
            );
            ctx.oracle.report_violation(Messages::NAME, description);
        }
    }

    fn report_breach(&self, ctx: &WorkloadContext, since: Duration, problem: &str) {
        ctx.oracle.report_breach(Breach {
            description: format!("queue '{}' {problem}", self.name),
            steady_from: Some(since),
        });
    }
}
