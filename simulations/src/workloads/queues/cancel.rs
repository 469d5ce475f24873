//! The cancellation workload: publishes delayed messages to a private queue, and lists and cancels
//! them through changing nodes. It calls the same functions as the HTTP API.

use crate::client::{Client, ClientError, Event};
use crate::cluster::node_task::run_on;
use crate::invariants::Cancellations;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use crate::workloads::stream::running_node;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_amqp091::{OwnedTable, Properties, Table};
use warren_model::QueueRef;
use warren_model::message::Message;
use warren_node::browse::{self, Bookmark, DelayedId, QueueBrowser};
use warren_node::{Node, Principal};
use warren_queue::protocol::MessageSet;

/// The shortest delay. It outlasts a run and its clock faults.
const DELAY_MS: i32 = 2_000_000_000;
/// The client stops publishing while it has this many messages.
const KEPT_MAX: usize = 20;

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let queue: Arc<str> = format!("l.{}", ctx.host).into();
    let mut model = Cancellations::default();
    while !ctx.oracle.is_stopping() {
        if model.kept.len() < KEPT_MAX
            && let Some(client) = ctx.connect().await
        {
            // A message without a confirm may or may not be listed.
            let _ = publish(ctx, client, &queue, &mut model).await;
        }
        for (message, id) in list_and_check(ctx, &queue, &mut model).await {
            if ctx.chance(0.2) && !ctx.oracle.is_stopping() {
                model.kept.remove(&message);
                let (node, name) = (running_node(ctx), queue.clone());
                let outcome = run_on(&ctx.cluster, node, move |node| {
                    cancel(node, name.clone(), id)
                });
                let outcome = outcome.await;
                let event = format_args!("'{queue}': cancel {message}: {outcome:?}");
                ctx.oracle.record(&ctx.host, event);
                model.cancelled.extend(outcome.map(|_| message));
            }
        }
        ctx.think().await;
    }
    list_and_check(ctx, &queue, &mut model).await;
}

async fn publish(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: &str,
    model: &mut Cancellations,
) -> Result<(), ClientError> {
    client.declare_with(queue, &OwnedTable::new()).await?;
    client = ctx.pick_protocol(client).await?;
    client.confirm().await?;
    for _ in 0..3 {
        let delay_ms = DELAY_MS + ctx.pick(&[0, 0, 60_000]);
        let headers = OwnedTable::from_iter([("x-delivery-delay", delay_ms)]).to_bytes();
        let properties = Properties {
            headers: Table::parse(&headers).ok(),
            ..Properties::default()
        };
        client.publish_with("", queue, false, properties).await?;
    }
    while client.unconfirmed() > 0 || client.has_events() {
        match client.next_event(Duration::from_secs(30)).await? {
            Some(Event::Confirmed(ids, true)) => model.kept.extend(ids),
            Some(_) => {}
            None => return client.report_timeout("publish"),
        }
    }
    client.close().await
}

/// Returns the delayed messages, or none if they could not be listed.
async fn list_and_check(
    ctx: &mut WorkloadContext,
    queue: &Arc<str>,
    model: &mut Cancellations,
) -> BTreeMap<MessageId, DelayedId> {
    let (node, name) = (running_node(ctx), queue.clone());
    let listed = run_on(&ctx.cluster, node, move |node| list(node, name.clone())).await;
    if let Some(listed) = &listed {
        let verdict = model
            .check(listed)
            .map_err(|error| format!("'{queue}': {error}"));
        ctx.oracle.report_if_failed(Cancellations::NAME, verdict);
    }
    listed.unwrap_or_default()
}

async fn list(node: Arc<Node>, name: Arc<str>) -> Option<BTreeMap<MessageId, DelayedId>> {
    let (queue, mut listed) = (find(&node, &name).await?, BTreeMap::new());
    let mut browser = QueueBrowser::new(node.admin(), queue, MessageSet::Delayed, Bookmark::START);
    loop {
        let batch = browser.next(8).await.ok()?;
        if batch.is_empty() {
            return Some(listed);
        }
        listed.extend(batch.iter().filter_map(|found| {
            let body = Message::read(&found.record, 0).ok()?.body;
            Some((MessageId::from_body(body)?, DelayedId::of(queue, found)))
        }));
    }
}

async fn cancel(node: Arc<Node>, name: Arc<str>, id: DelayedId) -> Option<bool> {
    let queue = find(&node, &name).await?;
    browse::cancel_delayed(node.admin(), queue, id).await.ok()
}

pub(in crate::workloads) async fn find(node: &Node, name: &str) -> Option<QueueRef> {
    let user = Principal::internal("guest");
    browse::find(node.admin(), &user, "/", name, false)
        .await
        .ok()
}
