//! The dead letter workload: sends messages through a private queue, which dead-letters them by
//! rejection, expiry or overflow. Each connection may use either protocol.
//!
//! Every confirmed message must reach the target. The client checks the bytes of each AMQP 1.0 message.

use crate::client::{Client, ClientError, Event};
use crate::invariants::Messages;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_amqp091::OwnedTable;

/// The client stops publishing while this many messages are on their way.
const PENDING_MAX: usize = 8;
const PAUSE: Duration = Duration::from_millis(50);
/// The time after the faults within which the last dead letter must arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(40);

struct Route {
    source: String,
    target: String,
    arguments: OwnedTable,
    /// The confirmed messages that the target has not delivered yet.
    pending: BTreeSet<MessageId>,
    stopping_since: Option<Duration>,
}

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let mut route = Route::new(ctx);
    while !route.is_finished(ctx) {
        if route.is_overdue(ctx) {
            let description = format_args!("{:?} never reached '{}'", route.pending, route.target);
            return ctx.oracle.report_violation(Messages::NAME, description);
        }
        // The client has already checked any failure. Here it only causes a reconnect.
        let _ = route.visit(ctx).await;
        tokio::time::sleep(PAUSE).await;
    }
}

impl Route {
    fn new(ctx: &mut WorkloadContext) -> Self {
        let target = format!("dl.{}.target", ctx.host);
        let mut arguments = OwnedTable::from_iter([
            ("x-queue-type", *ctx.pick(&["classic", "quorum"])),
            ("x-dead-letter-exchange", ""),
            ("x-dead-letter-routing-key", target.as_str()),
        ]);
        if ctx.chance(0.6) {
            let (limit, value) = *ctx.pick(&[("x-max-length", 2), ("x-message-ttl", 200)]);
            arguments.put(limit, value);
        }
        Self {
            source: format!("dl.{}", ctx.host),
            target,
            arguments,
            pending: BTreeSet::new(),
            stopping_since: None,
        }
    }

    fn is_finished(&self, ctx: &WorkloadContext) -> bool {
        ctx.oracle.is_stopping() && self.pending.is_empty()
    }

    fn is_overdue(&mut self, ctx: &WorkloadContext) -> bool {
        let now = ctx.oracle.now();
        ctx.oracle.is_stopping() && now > *self.stopping_since.get_or_insert(now) + ARRIVAL_TIMEOUT
    }

    async fn visit(&mut self, ctx: &mut WorkloadContext) -> Result<(), ClientError> {
        let node = ctx.any_node();
        let mut client = ctx.connect_to(node).await?;
        client.declare_queue(&self.target, true, false).await?;
        client.declare_with(&self.source, &self.arguments).await?;
        let mut client = ctx.pick_protocol(client).await?;
        client.confirm().await?;
        if ctx.habits.has_lasting_consumers {
            return self.follow(ctx, client).await;
        }
        let end = ctx.oracle.now() + Duration::from_secs(*ctx.pick(&[1, 5]));
        while ctx.oracle.now() < end && !self.is_finished(ctx) {
            self.step(ctx, &mut client).await?;
            tokio::time::sleep(PAUSE).await;
        }
        client.close().await
    }

    /// Consumes from the target until the run ends. No voluntary reconnect hides a consumer that has
    /// stalled, and the gets reveal a dead connection.
    async fn follow(
        &mut self,
        ctx: &mut WorkloadContext,
        mut client: Client,
    ) -> Result<(), ClientError> {
        client.consume(&self.target, PENDING_MAX as u16).await?;
        // A message may reach the target before its confirm arrives.
        let mut unconfirmed = BTreeSet::new();
        while !self.is_finished(ctx) && !self.is_overdue(ctx) {
            if !ctx.oracle.is_stopping() && self.pending.len() + unconfirmed.len() < PENDING_MAX {
                unconfirmed.insert(client.publish("", &self.source, true).await?);
            }
            let mut events =
                Vec::from_iter(client.get(&self.source, false).await?.map(Event::Delivered));
            while let Some(event) = client.next_event(PAUSE).await? {
                events.push(event);
            }
            for event in events {
                match event {
                    Event::Delivered(got) if got.message.key == self.target => {
                        let arrived = MessageId::from_body(&got.message.body);
                        self.pending.retain(|id| Some(*id) != arrived);
                        unconfirmed.retain(|id| Some(*id) != arrived);
                        client.ack(got.tag, false).await?;
                    }
                    Event::Delivered(got) => client.reject(got.tag, ctx.chance(0.4)).await?,
                    Event::Returned(id) => _ = unconfirmed.remove(&id),
                    Event::Confirmed(ids, is_acked) => {
                        self.pending
                            .extend(ids.iter().filter(|id| unconfirmed.remove(*id) && is_acked));
                    }
                    Event::Cancelled => return client.close().await,
                }
            }
        }
        client.close().await
    }

    async fn step(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let id = client.next_id();
        if !ctx.oracle.is_stopping()
            && self.pending.len() < PENDING_MAX
            && client.publish_and_wait("", &self.source).await? == (false, true)
        {
            self.pending.insert(id);
        }
        if let Some(got) = client.get(&self.source, false).await? {
            client.reject(got.tag, ctx.chance(0.4)).await?;
        }
        if let Some(got) = client.get(&self.target, false).await? {
            let arrived = MessageId::from_body(&got.message.body);
            self.pending.retain(|id| Some(*id) != arrived);
            client.ack(got.tag, false).await?;
        }
        Ok(())
    }
}
