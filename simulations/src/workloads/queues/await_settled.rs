//! The await-settled workload: marks the end of a private queue, works through its messages, and
//! polls through changing nodes whether those before the mark are finished. It calls the same
//! function as the HTTP API.

use super::cancel::find;
use crate::client::{Client, ClientError, Event};
use crate::cluster::node_task::run_on;
use crate::invariants::SettledMark;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::{OwnedTable, Properties, Table};
use warren_node::Node;
use warren_node::browse::{self, QueueMark};

/// How long a queue is used. It is long enough to include changes of leader.
const ROUND: Duration = Duration::from_secs(8);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    for number in 0.. {
        let Some(mut client) = ctx.connect().await else {
            return;
        };
        let mut round = Round {
            queue: format!("settled.{}.{number}", ctx.host).into(),
            end: ctx.oracle.now() + ROUND,
            mark: None,
            model: SettledMark::default(),
        };
        let mut arguments = OwnedTable::new();
        if ctx.chance(0.3) {
            arguments.put("x-group-by", "routing-key");
        }
        if client.declare_with(&round.queue, &arguments).await.is_ok() {
            while round.work(ctx, client).await.is_err() && ctx.oracle.now() < round.end {
                ctx.think().await;
                let Some(next) = ctx.connect().await else {
                    return;
                };
                client = next;
            }
        }
        ctx.think().await;
    }
}

/// One queue, from its declaration to its deletion.
struct Round {
    queue: Arc<str>,
    end: Duration,
    mark: Option<QueueMark>,
    model: SettledMark,
}

impl Round {
    async fn work(
        &mut self,
        ctx: &mut WorkloadContext,
        mut client: Client,
    ) -> Result<(), ClientError> {
        client.confirm().await?;
        while ctx.oracle.now() < self.end && !ctx.oracle.is_stopping() {
            if ctx.chance(0.5) {
                self.publish(ctx, &mut client).await?;
            }
            self.take_one(ctx, &mut client).await?;
            self.poll(ctx).await;
            ctx.think().await;
        }
        client.delete_queue(&self.queue).await?;
        client.close().await
    }

    async fn publish(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let delay_ms: i32 = *ctx.pick(&[0, 0, 700]);
        let headers = OwnedTable::from_iter([("x-delivery-delay", delay_ms)]).to_bytes();
        let properties = Properties {
            headers: Table::parse(&headers).ok(),
            ..Properties::default()
        };
        client
            .publish_with("", &self.queue, false, properties)
            .await?;
        while client.unconfirmed() > 0 || client.has_events() {
            match client.next_event(Duration::from_secs(30)).await? {
                Some(Event::Confirmed(ids, true)) => self.model.confirmed(ids),
                Some(_) => {}
                None => return client.report_timeout("publish"),
            }
        }
        Ok(())
    }

    /// Gets a message, polls while it is unacked, and settles it.
    async fn take_one(
        &mut self,
        ctx: &mut WorkloadContext,
        client: &mut Client,
    ) -> Result<(), ClientError> {
        let Some(got) = client.get(&self.queue, false).await? else {
            return Ok(());
        };
        let id = MessageId::from_body(&got.message.body);
        self.report(ctx, id.map_or(Ok(()), |id| self.model.check_delivery(id)));
        self.poll(ctx).await;
        if ctx.chance(0.2) {
            return client.requeue(got.tag).await;
        }
        self.model.finished(id);
        match ctx.chance(0.2) {
            true => client.reject(got.tag, false).await,
            false => client.ack(got.tag, false).await,
        }
    }

    /// Polls with the current mark, or takes a new one if the last is settled.
    async fn poll(&mut self, ctx: &mut WorkloadContext) {
        let (node, queue, mark) = (running_node(ctx), self.queue.clone(), self.mark);
        if mark.is_none() {
            self.model.mark();
        }
        let task = move |node| unfinished(node, queue.clone(), mark);
        let Some((mark, unfinished_max)) = run_on(&ctx.cluster, node, task).await else {
            return;
        };
        let event = format_args!("'{}': at most {unfinished_max} before {mark}", self.queue);
        ctx.oracle.trace(&ctx.host, event);
        self.mark = (unfinished_max > 0).then_some(mark);
        let verdict = self.model.check_bound(unfinished_max);
        self.report(ctx, verdict);
    }

    fn report(&self, ctx: &WorkloadContext, verdict: Result<(), String>) {
        let verdict = verdict.map_err(|error| format!("'{}': {error}", self.queue));
        ctx.oracle.report_if_failed(SettledMark::NAME, verdict);
    }
}

async fn unfinished(
    node: Arc<Node>,
    name: Arc<str>,
    mark: Option<QueueMark>,
) -> Option<(QueueMark, u64)> {
    let queue = find(&node, &name).await?;
    browse::unfinished_before(node.admin(), queue, mark)
        .await
        .ok()
}
