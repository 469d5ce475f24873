//! The scenario that deletes a queue while a full target refuses its dead letters. They must all
//! arrive once the target has room, whichever leaders have failed meanwhile.

use super::{POLL_INTERVAL, Scenario, ScenarioResult};
use crate::invariants::Breach;
use crate::message::MessageId;
use crate::oracle::STEADY_AFTER;
use crate::workloads::WorkloadContext;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::sleep;
use warren_amqp091::OwnedTable;

const TARGET_LENGTH: i32 = 3;
/// The longest time for which the target stays full after the deletion.
const FULL_MS_MAX: usize = 3000;

pub(super) async fn run(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    let (target, mut missing) = (format!("{}.dead", scenario.queue), BTreeSet::new());
    // The confirmed messages must arrive whether or not the deletion took effect.
    let deleted = fill_and_delete(scenario, ctx, &target, &mut missing).await;
    if !ctx.oracle.is_stopping() {
        sleep(Duration::from_millis(ctx.below(FULL_MS_MAX) as u64)).await;
    }
    while !missing.is_empty() && drain(scenario, ctx, &target, &mut missing).await.is_err() {
        sleep(2 * POLL_INTERVAL).await;
    }
    deleted
}

async fn fill_and_delete(
    scenario: &Scenario,
    ctx: &mut WorkloadContext,
    target: &str,
    confirmed: &mut BTreeSet<MessageId>,
) -> ScenarioResult {
    let mut arguments = OwnedTable::from_iter([("x-max-length", 0)]);
    arguments.put("x-dead-letter-exchange", "");
    arguments.put("x-dead-letter-routing-key", target);
    let mut client = scenario.client(ctx, &arguments).await?;
    let mut arguments = OwnedTable::from_iter([("x-max-length", TARGET_LENGTH)]);
    arguments.put("x-overflow", "reject-publish");
    client.declare_with(target, &arguments).await?;
    // A message that is still ready goes with its queue. The last two publishes therefore only
    // commit the dead-lettering of the earlier ones.
    for remaining in (0..3 * TARGET_LENGTH).rev() {
        let id = client.next_id();
        let (is_returned, is_acked) = client.publish_and_wait("", &scenario.queue).await?;
        if is_returned || !is_acked {
            return client.close().await;
        }
        confirmed.extend((remaining >= 2).then_some(id));
        while client.count(&scenario.queue).await?.0 > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }
    client.delete_queue(&scenario.queue).await?;
    client.close().await
}

async fn drain(
    scenario: &Scenario,
    ctx: &mut WorkloadContext,
    target: &str,
    missing: &mut BTreeSet<MessageId>,
) -> ScenarioResult {
    let (node, oracle) = (ctx.any_node(), &scenario.oracle);
    let mut client = ctx.connect_to(node).await?;
    let mut arrived_at = oracle.now();
    while let Some(&id) = missing.first() {
        if let Some(got) = client.get(target, false).await? {
            missing.retain(|id| Some(*id) != MessageId::from_body(&got.message.body));
            client.ack(got.tag, false).await?;
            arrived_at = oracle.now();
            continue;
        }
        if oracle.is_steady_for(STEADY_AFTER) && oracle.now() > arrived_at + STEADY_AFTER {
            let description = format!("{id} was dead-lettered but never arrived");
            scenario.report(Breach::always(description));
        }
        sleep(POLL_INTERVAL).await;
    }
    client.delete_queue(target).await?;
    client.close().await
}
