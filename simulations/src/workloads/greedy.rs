//! The greedy workload: a tenant floods a queue without waiting for confirms, forgets it for a
//! while, and then consumes it. Each round has its own virtual host.
//!
//! Saturated disks take several seconds to write a flood. While the disks are fast, the
//! flood is small, which keeps the run short. It then goes to a virtual host with a low `max-bytes`,
//! or to an in-memory queue that may be paged. The queue must deliver every confirmed message in order.

use super::freeze::has_delivery_alarm;
use super::stream::running_node;
use super::{WorkloadContext, vhost};
use crate::client::{Client, ClientError, Event, OPERATION_TIMEOUT, WireDelivery};
use crate::cluster::node_task::run_on;
use crate::invariants::{Breach, Messages};
use crate::message::MessageId;
use crate::oracle::STEADY_AFTER;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use warren_model::Command;
use warren_model::command::{Permission, VhostLimit};
use warren_node::Node;

const LARGE_FLOOD_BYTES: usize = 3 << 20;
const SMALL_FLOOD_BYTES: usize = 100 << 10;
/// A large flood has only bodies of this size or more, since each message costs simulation time.
const LARGE_BODY_BYTES: usize = 5_000;
/// The `max-bytes` of a limited tenant.
const LIMIT_BYTES: i64 = 32 << 10;
/// The count of a virtual host's bytes lags by less than this.
const COUNT_DELAY: Duration = Duration::from_millis(3_200);
/// A node closes a connection whose publish has no outcome for this long, unless its leader holds
/// it.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(15);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PAUSE: Duration = Duration::from_millis(300);

/// The state of one round.
struct Round {
    /// The name of the virtual host and of its queue.
    name: String,
    is_limited: bool,
    is_durable: bool,
    began: Duration,
    /// When the latest publishes were sent.
    published_at: Duration,
    /// When the publisher or the consumer last received something.
    progress_at: Duration,
    confirmed: BTreeSet<MessageId>,
    received: BTreeSet<MessageId>,
    /// The latest message that arrived without the redelivered flag.
    latest: Option<MessageId>,
}

pub(super) async fn run(ctx: &mut WorkloadContext) {
    for number in 1.. {
        if ctx.oracle.is_stopping() {
            return;
        }
        let (is_large, now) = (ctx.oracle.has_saturated_disks(), ctx.oracle.now());
        let mut round = Round {
            name: format!("tenant.{}.{number}", ctx.host),
            is_limited: !is_large && ctx.chance(0.3),
            is_durable: is_large || ctx.chance(0.4),
            began: now,
            published_at: now,
            progress_at: now,
            confirmed: BTreeSet::new(),
            received: BTreeSet::new(),
            latest: None,
        };
        let (node, name, is_limited) = (running_node(ctx), round.name.clone(), round.is_limited);
        let task = move |node| create_vhost(node, name.clone(), is_limited);
        if run_on(&ctx.cluster, node, task).await.is_some() {
            // The client has already checked its failures.
            let _ = round.run(ctx).await;
        }
        let (node, name) = (running_node(ctx), round.name);
        let task = move |node| vhost::delete(node, name.clone());
        run_on(&ctx.cluster, node, task).await;
        tokio::time::sleep(PAUSE).await;
    }
}

impl Round {
    async fn run(&mut self, ctx: &mut WorkloadContext) -> Result<(), ClientError> {
        let node = ctx.any_node();
        let mut publisher = ctx.connect_in(&self.name, node).await?;
        publisher
            .declare_queue(&self.name, self.is_durable, false)
            .await?;
        publisher.confirm().await?;
        self.flood(ctx, &mut publisher).await?;
        if self.is_limited {
            self.check_limit(ctx, &mut publisher).await?;
        } else {
            self.read_confirms(ctx, &mut publisher, PAUSE).await?;
        }
        let node = ctx.any_node();
        let mut consumer = ctx.connect_in(&self.name, node).await?;
        consumer.consume(&self.name, 20).await?;
        self.drain(ctx, &mut publisher, &mut consumer).await?;
        publisher.close().await?;
        consumer.close().await
    }

    async fn flood(
        &mut self,
        ctx: &WorkloadContext,
        publisher: &mut Client,
    ) -> Result<(), ClientError> {
        let (mut bytes_left, body_bytes_min) = match ctx.oracle.has_saturated_disks() {
            true => (LARGE_FLOOD_BYTES, LARGE_BODY_BYTES),
            false => (SMALL_FLOOD_BYTES, 0),
        };
        while bytes_left > 0 {
            publisher.skip_bodies_below(body_bytes_min);
            let id = publisher.publish("", &self.name, false).await?;
            bytes_left = bytes_left.saturating_sub(id.body().len());
        }
        self.published_at = ctx.oracle.now();
        Ok(())
    }

    /// Waits until the flood has been counted, and checks that a further publish is blocked.
    async fn check_limit(
        &mut self,
        ctx: &WorkloadContext,
        publisher: &mut Client,
    ) -> Result<(), ClientError> {
        self.read_confirms(ctx, publisher, COUNT_DELAY).await?;
        let id = publisher.publish("", &self.name, false).await?;
        self.read_confirms(ctx, publisher, PAUSE).await?;
        if self.confirmed.contains(&id) {
            ctx.oracle.report_breach(Breach {
                description: format!("'{}' confirmed {id} above its max-bytes", self.name),
                steady_from: Some(self.began),
            });
        }
        Ok(())
    }

    /// Reads confirms until none has arrived for `idle`.
    async fn read_confirms(
        &mut self,
        ctx: &WorkloadContext,
        publisher: &mut Client,
        idle: Duration,
    ) -> Result<(), ClientError> {
        while let Some(event) = publisher.next_event(idle).await? {
            self.progress_at = ctx.oracle.now();
            match event {
                Event::Confirmed(ids, true) => self.confirmed.extend(ids),
                Event::Confirmed(ids, false) => ctx.report_nacks(&ids),
                Event::Delivered(_) | Event::Returned(_) | Event::Cancelled => {}
            }
            let waited = self.progress_at.saturating_sub(self.published_at);
            if waited > OUTCOME_TIMEOUT && publisher.unconfirmed() == 0 {
                let text = format_args!("a flood outlasted the publish timeout: {waited:?}");
                ctx.oracle.record(&ctx.host, text);
            }
        }
        Ok(())
    }

    /// Consumes until every publish has an outcome, and every confirmed message has arrived.
    async fn drain(
        &mut self,
        ctx: &WorkloadContext,
        publisher: &mut Client,
        consumer: &mut Client,
    ) -> Result<(), ClientError> {
        self.progress_at = ctx.oracle.now();
        while publisher.unconfirmed() > 0
            || publisher.has_events()
            || !self.confirmed.is_subset(&self.received)
        {
            if ctx.oracle.now() > self.progress_at + OPERATION_TIMEOUT {
                self.report_standstill(ctx, publisher, consumer);
                return Err(ClientError::TimedOut);
            }
            self.read_confirms(ctx, publisher, POLL_INTERVAL).await?;
            while let Some(event) = consumer.next_event(POLL_INTERVAL).await? {
                // The subscribe workload checks the reasons for which a queue is lost.
                let Event::Delivered(got) = event else {
                    return Ok(());
                };
                self.progress_at = ctx.oracle.now();
                ctx.oracle
                    .report_if_failed(Messages::NAME, self.check_delivery(&got));
                consumer.ack(got.tag, false).await?;
            }
        }
        Ok(())
    }

    fn check_delivery(&mut self, got: &WireDelivery) -> Result<(), String> {
        let queue = &self.name;
        let id = MessageId::from_body(&got.message.body)
            .ok_or_else(|| format!("queue '{queue}' delivered a damaged message"))?;
        self.received.insert(id);
        if got.redelivered {
            return Ok(());
        }
        match self.latest.replace(id).filter(|latest| *latest >= id) {
            Some(latest) => Err(format!("queue '{queue}' delivered {id} after {latest}")),
            None => Ok(()),
        }
    }

    /// Reports that neither connection has received anything, unless a fault or an alarm explains
    /// it.
    fn report_standstill(&self, ctx: &WorkloadContext, publisher: &Client, consumer: &Client) {
        let may_be_lost =
            !self.is_durable && ctx.oracle.state().deletions.incarnations.last_end >= self.began;
        if may_be_lost
            || !ctx.oracle.is_steady_for(STEADY_AFTER)
            || has_delivery_alarm(ctx, consumer.node())
        {
            return;
        }
        let description = format!(
            "queue '{}' has not delivered {} confirmed messages, and {} publishes have no outcome",
            self.name,
            self.confirmed.difference(&self.received).count(),
            publisher.unconfirmed()
        );
        ctx.oracle.report_violation(Messages::NAME, description);
    }
}

/// Creates a virtual host that `guest` may use.
pub(super) async fn create_vhost(node: Arc<Node>, vhost: String, is_limited: bool) -> Option<()> {
    let put = Command::PutVhost {
        name: vhost.clone(),
    };
    let permit = Command::SetPermission(Permission {
        user: "guest".into(),
        vhost: vhost.clone(),
        configure: ".*".into(),
        write: ".*".into(),
        read: ".*".into(),
    });
    let limit = is_limited.then_some(Command::SetVhostLimit {
        vhost,
        limit: VhostLimit::MaxBytes,
        value: Some(LIMIT_BYTES),
    });
    for command in [put, permit].into_iter().chain(limit) {
        let proposed = node.metadata().propose(command, PROPOSAL_TIMEOUT);
        proposed.await.ok()?;
    }
    Some(())
}
