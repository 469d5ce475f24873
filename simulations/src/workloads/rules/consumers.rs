//! Scenarios for consumer settings: single active consumer, consumer timeout and delayed retry.

use super::{POLL_INTERVAL, Scenario, ScenarioResult, WAIT, WAIT_MS};
use crate::client::{Client, Event};
use crate::invariants::{Breach, Deadline};
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp091::OwnedTable;

/// Tolerance for clock drift. A node reports to a new leader how long a message has been unacked,
/// using a clock that may run 1 % fast.
const DRIFT_MAX: Duration = Duration::from_millis(50);

/// Checks that two consumers, each with a prefetch of one and no acks, receive only one message in
/// total. This holds while their node is fault-free.
pub(super) async fn single_active(
    scenario: &Scenario,
    ctx: &mut WorkloadContext,
) -> ScenarioResult {
    let arguments = OwnedTable::from_iter([("x-single-active-consumer", true)]);
    let (mut client, since) = (
        scenario.client(ctx, &arguments).await?,
        scenario.oracle.now(),
    );
    for tag in ["first", "second"] {
        client
            .consume_as(tag, &scenario.queue, 1, &OwnedTable::new())
            .await?;
        client.publish("", &scenario.queue, false).await?;
    }
    if collect_consumer_tags(&mut client, 2 * WAIT).await?.len() > 1 {
        let verdict = Breach::always("two consumers were active at once".into());
        scenario.report_unless_faulted(&client, since, verdict);
    }
    client.close().await
}

/// Returns the consumer tag of each delivery, until none has arrived for `idle_timeout`.
async fn collect_consumer_tags(
    client: &mut Client,
    idle_timeout: Duration,
) -> ScenarioResult<Vec<String>> {
    let mut tags = Vec::new();
    while let Some(event) = client.next_event(idle_timeout).await? {
        if let Event::Delivered(delivery) = event {
            tags.push(String::from_utf8_lossy(&delivery.consumer).into_owned());
        }
    }
    Ok(tags)
}

/// Checks that a consumer is cancelled when it leaves a message unacked beyond its timeout.
///
/// The cancel must not be early while the consumer's node is fault-free. In steady state it must
/// not be late, and the message must be ready again.
pub(super) async fn timeout(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    const EVENT: &str = "the consumer timeout";
    let (mut client, oracle) = (
        scenario.client(ctx, &OwnedTable::new()).await?,
        &scenario.oracle,
    );
    let arguments = OwnedTable::from_iter([("x-consumer-timeout", WAIT_MS)]);
    let since = oracle.now();
    client
        .consume_as("slow", &scenario.queue, 1, &arguments)
        .await?;
    let mut deadline = Deadline {
        requested_at: oracle.now(),
        responded_at: None,
        delay: WAIT - DRIFT_MAX,
    };
    client.publish("", &scenario.queue, false).await?;
    loop {
        match client.next_event(POLL_INTERVAL).await? {
            Some(Event::Delivered(_)) => deadline.responded_at = Some(oracle.now()),
            Some(Event::Confirmed(_, false)) => return client.close().await,
            Some(Event::Confirmed(_, true) | Event::Returned(_)) => {}
            Some(Event::Cancelled) if oracle.shard_may_have_lost_quorum_since(since) => {
                return client.close().await;
            }
            Some(Event::Cancelled) => break,
            None => scenario.report(deadline.check_not_late(EVENT, oracle.now())),
        }
    }
    scenario.report_unless_faulted(
        &client,
        since,
        deadline.check_not_early(EVENT, oracle.now()),
    );
    if client.get(&scenario.queue, false).await?.is_none() {
        scenario.report(Breach::in_steady_state(
            since,
            "the message was not requeued".into(),
        ));
    }
    client.close().await
}

/// Checks that a rejected message is delayed, the second time by twice as long or by the configured
/// multiplier.
///
/// The delay must not be too short while the client's node is fault-free, nor too long in steady
/// state.
pub(super) async fn delayed_retry(
    scenario: &Scenario,
    ctx: &mut WorkloadContext,
) -> ScenarioResult {
    const EVENT: &str = "the rejected message";
    let mut arguments = OwnedTable::new();
    arguments
        .put("x-queue-type", "quorum")
        .put("x-delayed-retry-type", "failed")
        .put("x-delayed-retry-min", WAIT_MS)
        .put("x-delayed-retry-max", 3 * WAIT_MS);
    let multiplier = *ctx.pick(&[None, Some(3_u16)]);
    if let Some(multiplier) = multiplier {
        arguments.put("x-delayed-retry-multiplier", i32::from(multiplier));
    }
    let (mut client, oracle) = (scenario.client(ctx, &arguments).await?, &scenario.oracle);
    let since = oracle.now();
    client.publish_and_wait("", &scenario.queue).await?;
    let Some(mut delivery) = client.get(&scenario.queue, false).await? else {
        return client.close().await;
    };
    for times in [1, multiplier.map_or(2, u32::from)] {
        let deadline = Deadline {
            requested_at: oracle.now(),
            responded_at: Some(oracle.now()),
            delay: times * WAIT,
        };
        client.requeue(delivery.tag).await?;
        delivery = loop {
            let polled_at = oracle.now();
            if let Some(got) = client.get(&scenario.queue, false).await? {
                break got;
            }
            scenario.report(deadline.check_not_late(EVENT, polled_at));
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        scenario.report_unless_faulted(
            &client,
            since,
            deadline.check_not_early(EVENT, oracle.now()),
        );
    }
    client.close().await
}
