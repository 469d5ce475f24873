//! The dynamic queue workload: attaches AMQP 1.0 links with a dynamic source or target, and uses
//! their queues through another node.
//!
//! Other connections may publish to such a queue, but not read it. A detach must delete it. The final
//! check for exclusive queues covers the links that end with their connection.

use crate::client::{Client, ClientError};
use crate::invariants::{Breach, DYNAMIC_QUEUES};
use crate::message::MessageId;
use crate::oracle::STEADY_AFTER;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use warren_amqp10::Role;
use warren_amqp091::RESOURCE_LOCKED;

const PAUSE: Duration = Duration::from_millis(200);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    while !ctx.oracle.is_stopping() {
        // The client has already checked any failure. Here it only causes a reconnect.
        let _ = visit(ctx).await;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn visit(ctx: &mut WorkloadContext) -> Result<(), ClientError> {
    let mut owner = ctx.connect_amqp10().await?;
    let node = ctx.node_other_than(owner.node());
    let mut other = ctx.connect_to(node).await?;
    loop {
        let since = ctx.oracle.now();
        let role = *ctx.pick(&[Role::Sender, Role::Receiver]);
        let queue = owner.attach_dynamic(role).await?;
        check_locked(ctx, &mut other, &queue).await?;
        other.confirm().await?;
        let sender = match role {
            Role::Sender => &mut owner,
            Role::Receiver => &mut other,
        };
        let id = sender.next_id();
        // An unroutable message is acked too, and is then missing.
        if let (_, true) = sender.publish_and_wait("", &queue).await? {
            check_arrival(ctx, &mut owner, &queue, id, since).await?;
        }
        if ctx.chance(0.3) {
            check_subscription(ctx, &mut owner).await?;
        }
        tokio::time::sleep(PAUSE).await;
        if ctx.oracle.is_stopping() || ctx.chance(0.2) {
            return if ctx.chance(0.5) {
                owner.close().await
            } else {
                Ok(())
            };
        }
        let since = ctx.oracle.now();
        owner.detach().await?;
        await_deletion(ctx, &mut other, &queue, since).await?;
    }
}

/// Checks that a message does not overtake the attach of its subscription.
async fn check_subscription(ctx: &WorkloadContext, client: &mut Client) -> Result<(), ClientError> {
    let (since, key) = (ctx.oracle.now(), format!("news.{}", ctx.host));
    ctx.oracle
        .state()
        .messages
        .register_exchange("amq.topic", "topic");
    client.start_subscription(&key);
    let (is_returned, _) = client.publish_and_wait("amq.topic", &key).await?;
    if is_returned {
        ctx.oracle.report_breach(Breach {
            description: format!("a message overtook the subscription to '{key}'"),
            steady_from: Some(since),
        });
    }
    Ok(())
}

async fn check_locked(
    ctx: &WorkloadContext,
    other: &mut Client,
    queue: &str,
) -> Result<(), ClientError> {
    match other.get(queue, false).await {
        Ok(_) => {
            let description = format_args!("another connection may read '{queue}'");
            ctx.oracle.report_violation(DYNAMIC_QUEUES, description);
            Ok(())
        }
        Err(error) if error.is_fatal() => Err(error),
        Err(_) => Ok(()),
    }
}

/// Checks that the queue, which was requested at `since`, delivers a confirmed message. The message
/// stays unsettled.
async fn check_arrival(
    ctx: &WorkloadContext,
    owner: &mut Client,
    queue: &str,
    id: MessageId,
    since: Duration,
) -> Result<(), ClientError> {
    let got = owner.get(queue, false).await?;
    let is_unreadable = got.is_none() && waits_for_disk(ctx, owner, queue).await?;
    let got = got.and_then(|got| MessageId::from_body(&got.message.body));
    // The queue is lost if its node is marked down.
    if got != Some(id) && !is_unreadable && ctx.oracle.last_disturbance() < since {
        let description = format_args!("'{queue}' delivered {got:?} instead of {id}");
        ctx.oracle.report_violation(DYNAMIC_QUEUES, description);
    }
    Ok(())
}

/// Returns whether the queue still counts a message that its node, the owner's, cannot read.
async fn waits_for_disk(
    ctx: &WorkloadContext,
    owner: &mut Client,
    queue: &str,
) -> Result<bool, ClientError> {
    if !ctx.oracle.has_read_errors(owner.node()) {
        return Ok(false);
    }
    match owner.count(queue).await {
        Ok((1.., _)) => {
            let text = format_args!("'{queue}' keeps an unreadable message");
            ctx.oracle.record(&ctx.host, text);
            Ok(true)
        }
        Err(error) if error.is_fatal() => Err(error),
        Ok(_) | Err(_) => Ok(false),
    }
}

/// Polls until the queue, whose link began to detach at `since`, is gone. The node answers the detach
/// after its first attempt to delete the queue, and repeats an attempt that a fault has defeated.
async fn await_deletion(
    ctx: &WorkloadContext,
    other: &mut Client,
    queue: &str,
    since: Duration,
) -> Result<(), ClientError> {
    loop {
        match other.count(queue).await {
            Ok(_) | Err(ClientError::ChannelClosed(RESOURCE_LOCKED, _)) => {}
            Err(error) if error.is_not_found() => return Ok(()),
            Err(error) => return Err(error),
        }
        let description = format!("queue '{queue}' has outlived its link");
        let now = ctx.oracle.now();
        if now > since + STEADY_AFTER && ctx.oracle.is_steady_for(STEADY_AFTER) {
            ctx.oracle.report_violation(DYNAMIC_QUEUES, &description);
        }
        ctx.oracle.report_breach(Breach {
            description,
            steady_from: Some(since),
        });
        tokio::time::sleep(PAUSE).await;
    }
}
