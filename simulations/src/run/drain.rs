//! Drains the shared queues and some private ones at the end of a run, then checks that every confirmed message was
//! delivered and acknowledged.

use crate::client::{Client, ClientError, Event};
use crate::invariants::{MessageSpans, Messages};
use crate::oracle::{Oracle, Phase};
use crate::workloads::traffic::{DRAINED_PREFIX, MEMORY_QUEUE, QUEUES};
use std::sync::Arc;
use std::time::Duration;

/// This client's name in the timeline.
pub(crate) const HOST: &str = "drain";
/// A queue counts as empty after this long without a delivery.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to keep retrying to drain a queue.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until all clients have finished, then drains the queues.
pub(crate) async fn run(oracle: Oracle, spans: Arc<MessageSpans>) {
    while oracle.phase() < Phase::Checking {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let private = oracle.state().private_queues.clone();
    let durable = Vec::from_iter(QUEUES.into_iter().chain(private.iter().map(String::as_str)));
    for queue in durable.iter().copied().chain([MEMORY_QUEUE]) {
        let begun = oracle.now();
        while let Err(failure) = drain(&oracle, queue).await {
            // Retry, because the last faults may still break a connection.
            if oracle.now() > begun + DRAIN_TIMEOUT {
                oracle.report_violation(
                    "serves-again",
                    format_args!(
                        "failed to drain queue '{queue}' at the end of the run: {failure}"
                    ),
                );
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    let verdict = oracle.state().messages.check_drained(&durable);
    oracle.report_if_failed(Messages::NAME, verdict);
    let last_end = oracle.state().deletions.incarnations.last_end;
    let verdict = oracle
        .state()
        .messages
        .check_memory_queue(MEMORY_QUEUE, last_end);
    oracle.report_if_failed(Messages::NAME, verdict);
    let steady_since = oracle.state().steady_state.began();
    match spans.check(&[&durable[..], &[MEMORY_QUEUE]].concat(), steady_since) {
        Ok(0) => {}
        Ok(copies) => oracle.record(HOST, format_args!("{copies} copies have one final span")),
        Err(description) => oracle.report_violation(MessageSpans::NAME, description),
    }
    oracle.mark_drained();
}

async fn drain(oracle: &Oracle, queue: &str) -> Result<(), ClientError> {
    let node = oracle.running().first().map_or(0, |(node, _)| *node);
    let mut client = Client::connect(oracle, HOST, node, 0, None).await?;
    if !queue.starts_with(DRAINED_PREFIX) {
        client
            .declare_queue(queue, queue != MEMORY_QUEUE, false)
            .await?;
    }
    client.consume(queue, 100).await?;
    loop {
        match client.next_event(IDLE_TIMEOUT).await? {
            Some(Event::Delivered(got)) => {
                client.check_delivery(queue, &got);
                client.ack(got.tag, false).await?;
            }
            Some(Event::Returned(_) | Event::Confirmed(..) | Event::Cancelled) => {}
            None => break,
        }
    }
    client.close().await
}
