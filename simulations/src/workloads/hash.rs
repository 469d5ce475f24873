//! The hash workload: publishes to a consistent-hash exchange and occasionally changes its
//! bindings. Every key must be routed as long as one queue is bound. Some publishes are compared with
//! the counts of the bindings.

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::cluster::node_task::run_on;
use crate::invariants::BindingCounts;

const QUEUES: usize = 6;
/// One in this many publishes is compared with the counts.
const COUNTED_EVERY: usize = 16;

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let exchange = format!("h.{}", ctx.host);
    ctx.oracle
        .state()
        .messages
        .register_exchange(&exchange, "x-consistent-hash");
    while let Some(client) = ctx.connect().await {
        let _ = publish_and_rebind(ctx, client, &exchange).await;
        ctx.think().await;
    }
}

async fn publish_and_rebind(
    ctx: &mut WorkloadContext,
    mut client: Client,
    exchange: &str,
) -> Result<(), ClientError> {
    client
        .declare_exchange(exchange, "x-consistent-hash", true)
        .await?;
    let queue = |number: usize| format!("{exchange}.q{number}");
    // The first queue is never unbound.
    client.declare_queue(&queue(0), true, false).await?;
    client.bind(&queue(0), exchange, "2").await?;
    client.confirm().await?;
    for number in 1..=ctx.below(100) + 10 {
        if ctx.oracle.is_stopping() {
            break;
        }
        if ctx.chance(0.1) {
            let changed = queue(ctx.below(QUEUES - 1) + 1);
            change_binding(ctx, &mut client, exchange, &changed).await?;
        }
        let key = format!("key{}", ctx.below(1000));
        let began = ctx.oracle.now();
        let before = match number % COUNTED_EVERY {
            0 => read_counts(ctx, client.node(), exchange, None).await,
            _ => None,
        };
        let (returned, is_confirmed) = client.publish_and_wait(exchange, &key).await?;
        if let Some(before) = before.filter(|_| is_confirmed && !returned)
            && let Some(after) =
                read_counts(ctx, client.node(), exchange, Some(before.clone())).await
        {
            let elapsed = ctx.oracle.now() - began;
            let verdict = before.check(&after, elapsed, ctx.oracle.is_steady_for(elapsed));
            ctx.oracle.report_if_failed(BindingCounts::NAME, verdict);
        }
        if returned {
            ctx.oracle.report_violation("read-your-declares", format_args!("exchange '{exchange}' returned a message with key '{key}', although '{}' is bound to it", queue(0)));
        }
        ctx.think().await;
    }
    client.close().await
}

async fn read_counts(
    ctx: &WorkloadContext,
    node: usize,
    exchange: &str,
    previous: Option<BindingCounts>,
) -> Option<BindingCounts> {
    let exchange = exchange.to_owned();
    let read = move |node| BindingCounts::read(node, exchange.clone(), previous.clone());
    run_on(&ctx.cluster, node, read).await
}

/// Deletes a queue, or adds or removes one of its weighted bindings.
async fn change_binding(
    ctx: &mut WorkloadContext,
    client: &mut Client,
    exchange: &str,
    queue: &str,
) -> Result<(), ClientError> {
    let weight = (ctx.below(4) + 1).to_string();
    match ctx.below(3) {
        0 => client.delete_queue(queue).await,
        1 => {
            client.declare_queue(queue, true, false).await?;
            client.bind(queue, exchange, &weight).await
        }
        _ => {
            client.declare_queue(queue, true, false).await?;
            client.unbind(queue, exchange, &weight).await
        }
    }
}
