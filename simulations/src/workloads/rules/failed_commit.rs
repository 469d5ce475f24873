//! The scenario for a commit that must fail: it acknowledges a message, and publishes to a queue that
//! accepts none. The message must return to its queue, whether the client learns the result or not.

use super::{POLL_INTERVAL, Scenario, ScenarioResult};
use crate::invariants::Breach;
use crate::message::MessageId;
use crate::oracle::STEADY_AFTER;
use crate::workloads::WorkloadContext;
use warren_amqp091::OwnedTable;

pub(super) async fn run(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    let [input, full] = ["input", "full"].map(|role| format!("{}.{role}", scenario.queue));
    let node = ctx.any_node();
    let mut client = ctx.connect_to(node).await?;
    let mut refusing = OwnedTable::new();
    refusing
        .put("x-max-length", 0)
        .put("x-overflow", "reject-publish");
    client.declare_with(&full, &refusing).await?;
    client.declare_with(&input, &OwnedTable::new()).await?;
    client.select_tx().await?;
    let id = client.publish("", &input, true).await?;
    client.end_transaction(true).await?;

    let Some(got) = client.get(&input, false).await? else {
        return client.close().await;
    };
    client.ack(got.tag, false).await?;
    client.publish("", &full, true).await?;
    match client.end_transaction(true).await {
        Ok(()) => scenario.report(Breach::always("a refused message was committed".into())),
        Err(error) if error.is_fatal() => drop(client),
        // The scenario continues on another connection, however this one ends.
        Err(_) => _ = client.close().await,
    }
    while await_return(scenario, &input, id, ctx).await.is_err() {
        tokio::time::sleep(2 * POLL_INTERVAL).await;
    }
    Ok(())
}

/// Polls on a new connection. The message is left in its queue, so that this can be repeated.
async fn await_return(
    scenario: &Scenario,
    queue: &str,
    id: MessageId,
    ctx: &mut WorkloadContext,
) -> ScenarioResult {
    let (node, oracle) = (ctx.any_node(), &scenario.oracle);
    let mut client = ctx.connect_to(node).await?;
    let overdue = oracle.now() + STEADY_AFTER;
    while client.get(queue, false).await?.is_none() {
        if oracle.now() > overdue
            && oracle.is_steady_for(STEADY_AFTER)
            && !oracle.has_saturated_disks()
        {
            let description = format!("a failed commit has settled {id}");
            scenario.report(Breach::always(description));
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    client.close().await
}
