//! The scenario for `x-expires`. An unused queue must never be deleted early, and in steady state
//! it must not be deleted late, unless the deletion waits for a slow entry of the metadata log.
//!
//! A mandatory publish does not count as using the queue, so its return shows that the queue has
//! been deleted.

use super::{POLL_INTERVAL, Scenario, ScenarioResult, WAIT, WAIT_MS};
use crate::client::Event;
use crate::invariants::{Breach, Deadline};
use crate::workloads::WorkloadContext;
use std::collections::VecDeque;
use std::time::Duration;
use warren_amqp091::OwnedTable;

const EVENT: &str = "the queue's expiry";

pub(super) async fn run(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    let (queue, oracle) = (&scenario.queue, &scenario.oracle);
    let used = |requested_at| Deadline {
        requested_at,
        responded_at: Some(oracle.now()),
        delay: WAIT,
    };
    let (arguments, requested_at) = (
        OwnedTable::from_iter([("x-expires", WAIT_MS)]),
        oracle.now(),
    );
    let mut client = scenario.client(ctx, &arguments).await?;
    let mut deadline = used(requested_at);
    for _ in 0..ctx.below(3) {
        // Half of the uses race with the deletion.
        let race = WAIT - Duration::from_millis(20) + Duration::from_millis(ctx.below(40) as u64);
        client.next_event(*ctx.pick(&[WAIT / 2, race])).await?;
        let requested_at = oracle.now();
        if ctx.chance(0.5) {
            client.declare_with(queue, &arguments).await?;
        } else if let Err(failure) = client.get(queue, false).await {
            if failure.is_not_found() {
                scenario.report(deadline.check_not_early(EVENT, oracle.now()));
            }
            return Err(failure);
        }
        deadline = used(requested_at);
    }
    // A publish makes a new leader open the queue. The long pause checks that the queue also
    // expires without one.
    let pause = *ctx.pick(&[2 * POLL_INTERVAL, WAIT + Deadline::LATE_MAX + POLL_INTERVAL]);
    loop {
        client.next_event(pause).await?;
        let requested_at = oracle.now();
        let (is_gone, _) = client.publish_and_wait("", queue).await?;
        if is_gone {
            scenario.report(deadline.check_not_early(EVENT, oracle.now()));
            return client.close().await;
        }
        let verdict = deadline.check_not_late(EVENT, requested_at);
        if verdict.is_err() && oracle.state().slow_entries.explains_delay(requested_at) {
            let event = format_args!("the expiry of '{queue}' waits for a slow entry");
            oracle.record(&ctx.host, event);
        } else {
            scenario.report(verdict);
        }
    }
}

/// Keeps declaring queues, and subscribes to each just after it should have expired. Whether the
/// client gets the old queue or a new one, no deletion may cancel its consumer.
pub(super) async fn use_again(scenario: &Scenario, ctx: &mut WorkloadContext) -> ScenarioResult {
    let (oracle, since) = (&scenario.oracle, scenario.oracle.now());
    let arguments = OwnedTable::from_iter([("x-expires", WAIT_MS)]);
    let mut client = scenario.client(ctx, &arguments).await?;
    let (mut unused, mut count) = (VecDeque::new(), 0);
    while !oracle.is_stopping() {
        count += 1;
        let queue = format!("{}.{count}", scenario.queue);
        client.declare_with(&queue, &arguments).await?;
        unused.push_back((oracle.now() + WAIT, queue));
        let expired = unused.partition_point(|(at, _)| *at <= oracle.now());
        for (_, queue) in unused.drain(..expired) {
            client.declare_with(&queue, &arguments).await?;
            client
                .consume_as(&queue, &queue, 1, &OwnedTable::new())
                .await?;
        }
        if client.next_event(2 * POLL_INTERVAL).await? == Some(Event::Cancelled) {
            let verdict = Breach::always("a queue expired although it had a consumer".into());
            scenario.report_unless_faulted(&client, since, verdict);
            break;
        }
    }
    client.close().await
}
