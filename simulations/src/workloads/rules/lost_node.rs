//! The scenario for `x-consumer-disconnected-timeout`. A consumer leaves a message unacked for a
//! while. If its node is killed in that time, a client on another node polls for the message.
//!
//! The message must not arrive early while the killed node stays down and the queue keeps its
//! leader. Only that leader knows which consumer had the message.

use super::{POLL_INTERVAL, Scenario, ScenarioResult};
use crate::client::{Client, ClientError, Event};
use crate::invariants::Deadline;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::OwnedTable;
use warren_model::command::QueueLocation;

const EVENT: &str = "the disconnected consumer's message";
/// Longer than it takes to mark a node down, which is when the message would be requeued without
/// this setting.
const TIMEOUT_MS: i32 = 5000;
const TIMEOUT: Duration = Duration::from_millis(TIMEOUT_MS as u64);
/// How long the consumer waits for its node to be killed.
const KILL_WAIT: Duration = Duration::from_secs(4);

pub(super) async fn run(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    let mut arguments = OwnedTable::new();
    arguments
        .put("x-queue-type", "quorum")
        .put("x-consumer-disconnected-timeout", TIMEOUT_MS);
    let (mut holder, oracle) = (scenario.client(ctx, &arguments).await?, &scenario.oracle);
    let (since, leader) = (oracle.now(), leader_of(scenario));
    holder.publish_and_wait("", &scenario.queue).await?;
    holder
        .consume_as("lost", &scenario.queue, 1, &OwnedTable::new())
        .await?;
    let Some(Event::Delivered(_)) = holder.next_event(KILL_WAIT).await? else {
        return holder.close().await;
    };
    let killed = match holder.next_event(KILL_WAIT).await {
        Ok(_) => return holder.close().await,
        Err(ClientError::Lost(_)) => oracle.killed_at(holder.node()),
        Err(failure) => return Err(failure),
    };
    let (Some(killed), Some((node, _))) = (killed, leader) else {
        return Ok(());
    };
    let deadline = Deadline {
        requested_at: killed,
        responded_at: Some(oracle.now()),
        delay: TIMEOUT,
    };
    let other = ctx.node_other_than(holder.node());
    let mut observer = ctx.connect_to(other).await?;
    let has_arrived = poll_for_message(scenario, &mut observer, &deadline).await?;
    let has_same_leader = leader_of(scenario) == leader && !oracle.was_faulted_since(node, since);
    if has_arrived && has_same_leader && oracle.killed_at(holder.node()) == Some(killed) {
        scenario.report(deadline.check_not_early(EVENT, oracle.now()));
    }
    observer.close().await
}

/// Polls until the message arrives or the run stops. Returns whether it arrived.
async fn poll_for_message(
    scenario: &Scenario,
    observer: &mut Client,
    deadline: &Deadline,
) -> ScenarioResult<bool> {
    while !scenario.oracle.is_stopping() {
        let polled_at = scenario.oracle.now();
        if observer.get(&scenario.queue, false).await?.is_some() {
            return Ok(true);
        }
        scenario.report(deadline.check_not_late(EVENT, polled_at));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(false)
}

/// Returns the node that leads the scenario's queue in the latest term, and that term.
fn leader_of(scenario: &Scenario) -> Option<(usize, u64)> {
    let leaders = scenario
        .oracle
        .running()
        .into_iter()
        .filter_map(|(number, node)| {
            let location = node
                .metadata()
                .table()
                .read()
                .queue("/", &scenario.queue)?
                .place;
            let QueueLocation::Shard(shard) = location else {
                return None;
            };
            Some((number, node.shard_status(shard)?.leading?))
        });
    leaders.max_by_key(|(_, term)| *term)
}
