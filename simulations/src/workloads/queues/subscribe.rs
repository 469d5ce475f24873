//! The subscribe workload: consumes from an auto-delete queue, while a client of another node publishes
//! to it. Unless a node restarts or is marked down, the queue stays and has each confirmed message once.
//!
//! That also holds for a no-ack consumer, and against deletes with `if-unused`. Some rounds
//! [declare a queue again](super::redeclare) after its delete has failed.

use crate::client::{Client, ClientError, Event};
use crate::invariants::Deletions;
use crate::message::MessageId;
use crate::workloads::WorkloadContext;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinHandle;

const EXCHANGE: &str = "amq.direct";
/// Longer than the grace period, so that a round can span a pause.
const ROUND: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(40);
const CLEANUP_INTERVAL: Duration = Duration::from_millis(500);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    while let Some(subscriber) = ctx.connect().await {
        if ctx.chance(0.15) {
            let _ = super::redeclare::run(ctx, subscriber).await;
            continue;
        }
        let since = ctx.oracle.now();
        let durable = ctx.chance(0.2);
        let may_choose_stopping_node =
            !durable && ctx.oracle.may_be_unaware_of_stop(subscriber.node());
        if let Ok(Some(problem)) = subscribe(ctx, subscriber, durable).await
            && !may_choose_stopping_node
        {
            // The oracle may observe the end of an incarnation a moment after the client.
            tokio::time::sleep(PAUSE).await;
            if ctx.oracle.state().deletions.incarnations.last_end < since {
                ctx.oracle.report_violation(Deletions::NAME, problem);
            }
        }
        ctx.think().await;
    }
}

/// Runs one round. Returns the description of a loss, if there is one.
async fn subscribe(
    ctx: &mut WorkloadContext,
    mut subscriber: Client,
    durable: bool,
) -> Result<Option<String>, ClientError> {
    let queue = format!("sub.{}", subscriber.publisher());
    subscriber.declare_auto_delete(&queue, durable).await?;
    let no_ack = ctx.chance(0.5);
    if no_ack {
        subscriber.consume_no_ack(&queue).await?;
    } else {
        subscriber.consume(&queue, 0).await?;
    }
    subscriber.bind(&queue, EXCHANGE, &queue).await?;
    let node = ctx.node_other_than(subscriber.node());
    let mut publisher = ctx.connect_to(node).await?;
    if ctx.chance(0.5) {
        // With a second queue, messages are confirmed while they wait for the first.
        let own = format!("{queue}.own");
        publisher.declare_queue(&own, false, true).await?;
        publisher.bind(&own, EXCHANGE, &queue).await?;
    }
    publisher.confirm().await?;
    let (mut received, mut missing) = (BTreeSet::new(), BTreeSet::new());
    let until = ctx.oracle.now() + ROUND;
    let _cleanup = match ctx.chance(0.5) {
        true => Some(Cleanup::start(ctx.connect_to(node).await?, queue.clone())),
        false => None,
    };
    while !ctx.oracle.is_stopping() && ctx.oracle.now() < until {
        publisher.publish(EXCHANGE, &queue, false).await?;
        while let Some(event) = publisher.next_event(PAUSE).await? {
            if let Event::Confirmed(ids, true) = event {
                missing.extend(ids.into_iter().filter(|id| !received.contains(id)));
            }
        }
        while let Some(event) = subscriber.next_event(PAUSE).await? {
            let Event::Delivered(got) = event else {
                return Ok(Some(format!("the consumer of '{queue}' was cancelled")));
            };
            let Some(id) = MessageId::from_body(&got.message.body) else {
                continue;
            };
            if !received.insert(id) && !got.redelivered {
                let description = format_args!("'{queue}' had message {id} twice");
                ctx.oracle.report_violation(Deletions::NAME, description);
            }
            missing.remove(&id);
            if let Some(skipped) = missing.first().filter(|first| **first < id) {
                return Ok(Some(format!("'{queue}' delivered {id} without {skipped}")));
            }
            if !no_ack {
                subscriber.ack(got.tag, false).await?;
            }
        }
    }
    Ok(None)
}

/// A client that keeps deleting a queue with `if-unused`, until this is dropped.
struct Cleanup(JoinHandle<()>);

impl Cleanup {
    fn start(mut client: Client, queue: String) -> Self {
        Self(tokio::task::spawn_local(async move {
            while let Err(ClientError::ChannelClosed(..)) =
                client.delete_queue_if(&queue, true, false).await
            {
                tokio::time::sleep(CLEANUP_INTERVAL).await;
            }
        }))
    }
}

impl Drop for Cleanup {
    fn drop(&mut self) {
        self.0.abort();
    }
}
