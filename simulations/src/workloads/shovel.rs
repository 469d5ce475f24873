//! The workload that publishes through a shovel. Each client has its own shovel between two durable
//! queues. When the run stops, the destination must have every confirmed message.

use super::WorkloadContext;
use crate::client::{Client, ClientError, Event};
use crate::invariants::Shovels;
use crate::message::MessageId;
use crate::operator::{OperatorAction, operate};
use crate::options::node_name;
use std::collections::BTreeSet;
use std::time::Duration;
use warren_links::LinkId;
use warren_protocol::OwnedTable;

/// How long the destination may stay empty at the end while messages are missing. It covers the
/// shovel's reconnect delay.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(ctx: &mut WorkloadContext) {
    let source = format!("shovel.{}", ctx.host);
    let destination = destination_of(&source);
    let (oracle, id) = (ctx.oracle.clone(), LinkId::shovel("/", &source));
    let watch = async {
        let mut last = None;
        while !oracle.is_stopping() {
            match Shovels::find_runner(&id, &oracle.running()) {
                Ok(Some(node)) if last.replace(node) != Some(node) => {
                    oracle.record(&node_name(node), format_args!("runs shovel '{}'", id.name));
                }
                verdict => oracle.report_if_failed(Shovels::NAME, verdict.map(drop)),
            }
            tokio::time::sleep(POLL_INTERVAL / 5).await;
        }
    };
    let mut confirmed = BTreeSet::new();
    let work = async {
        let mut is_started = false;
        while let Some(mut client) = ctx.connect().await {
            is_started = is_started || start(ctx, &mut client, &source).await.is_ok();
            if is_started
                && publish(ctx, &mut client, &source, &mut confirmed)
                    .await
                    .is_ok()
            {
                let _ = client.close().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    futures::future::join(watch, work).await;
    let (count, mut missing) = (confirmed.len(), confirmed);
    let mut deadline = oracle.now() + ARRIVAL_TIMEOUT;
    while let Some(first) = missing.first().copied() {
        if oracle.now() > deadline {
            let missing = missing.len();
            let description = format_args!(
                "{missing} confirmed messages never reached '{destination}', such as {first}"
            );
            return oracle.report_violation(Shovels::NAME, description);
        }
        if matches!(collect(ctx, &destination, &mut missing).await, Ok(true)) {
            deadline = oracle.now() + ARRIVAL_TIMEOUT;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    oracle.record(
        &ctx.host,
        format_args!("all {count} confirmed messages reached '{destination}'"),
    );
}

/// Returns the name of the queue that the shovel of `source` fills.
pub(crate) fn destination_of(source: &str) -> String {
    format!("{source}.moved")
}

async fn start(
    ctx: &WorkloadContext,
    client: &mut Client,
    source: &str,
) -> Result<(), ClientError> {
    client.declare_with(source, &OwnedTable::new()).await?;
    let mut arguments = OwnedTable::new();
    if let Some(length) = ctx.shovel_destination_length {
        arguments.put("x-max-length", length);
        arguments.put("x-overflow", "reject-publish");
    }
    client
        .declare_with(&destination_of(source), &arguments)
        .await?;
    operate(
        &ctx.cluster,
        client.node(),
        source,
        OperatorAction::StartShovel,
    )
    .await
}

/// Publishes until the run stops.
async fn publish(
    ctx: &mut WorkloadContext,
    client: &mut Client,
    source: &str,
    confirmed: &mut BTreeSet<MessageId>,
) -> Result<(), ClientError> {
    client.confirm().await?;
    while !ctx.oracle.is_stopping() {
        if client.unconfirmed() < 20 {
            client.publish("", source, false).await?;
        }
        while let Some(event) = client.next_event(ctx.think).await? {
            if let Event::Confirmed(ids, true) = event {
                confirmed.extend(ids);
            }
        }
    }
    Ok(())
}

/// Empties the destination, and returns whether it had any missing message.
async fn collect(
    ctx: &mut WorkloadContext,
    destination: &str,
    missing: &mut BTreeSet<MessageId>,
) -> Result<bool, ClientError> {
    let (node, before) = (ctx.any_node(), missing.len());
    let mut client = ctx.connect_to(node).await?;
    while let Some(got) = client.get(destination, true).await? {
        if let Some(id) = MessageId::from_body(&got.body) {
            missing.remove(&id);
        }
    }
    client.close().await.map(|()| missing.len() < before)
}
