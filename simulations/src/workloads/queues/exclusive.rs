//! The exclusive workload: declares and uses an exclusive queue, closes or drops the connection,
//! and checks that the name can be reclaimed through any node.

use crate::client::{Client, ClientError};
use crate::invariants::Exclusives;
use crate::workloads::WorkloadContext;
use std::time::Duration;

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let mut round = 0;
    while let Some(client) = ctx.connect().await {
        round += 1;
        let queue = format!("e.{}.{round}", ctx.host);
        let _ = use_queue(ctx, client, &queue).await;
        ctx.think().await;
        if ctx.chance(0.8) {
            reclaim(ctx, &queue).await;
        }
    }
}

/// Declares an exclusive queue and publishes to it. The connection is closed or dropped on return.
async fn use_queue(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: &str,
) -> Result<(), ClientError> {
    client.declare_queue(queue, false, true).await?;
    if ctx.chance(0.5) {
        ctx.oracle
            .state()
            .messages
            .register_exchange("amq.fanout", "fanout");
        client.bind(queue, "amq.fanout", "").await?;
    }
    client.confirm().await?;
    // Only this connection can delete the queue, so the message must be routable.
    let (returned, _) = client.publish_and_wait("", queue).await?;
    if returned {
        ctx.oracle.report_violation(
            "read-your-declares",
            format_args!(
                "a message for exclusive queue '{queue}' was returned to the connection that owns the queue"
            ),
        );
    }
    ctx.think().await;
    if ctx.chance(0.5) {
        client.close().await
    } else {
        ctx.abandon(client);
        Ok(())
    }
}

/// Redeclares the queue until its name is free.
async fn reclaim(ctx: &mut WorkloadContext, queue: &str) {
    let lost = ctx.oracle.now();
    while let Some(mut client) = ctx.connect().await {
        match client.declare_queue(queue, false, true).await {
            Ok(()) => {
                ctx.oracle.state().exclusives.record_reclaimed();
                return;
            }
            Err(ClientError::ChannelClosed(405, _)) => {
                let now = ctx.oracle.now();
                // Within one step, a node's clock may be ahead of the clients'.
                let steady = now.saturating_sub(ctx.oracle.last_disturbance());
                let waited = now - lost;
                let verdict = ctx
                    .oracle
                    .state()
                    .exclusives
                    .check_still_locked(queue, waited, steady);
                ctx.oracle.report_if_failed(Exclusives::NAME, verdict);
            }
            Err(ClientError::ChannelClosed(code, text)) => {
                ctx.oracle.report_violation(Exclusives::NAME, format_args!("redeclaring exclusive queue '{queue}' after its connection was lost failed with {code} {text}"));
            }
            Err(
                ClientError::TimedOut
                | ClientError::Lost(_)
                | ClientError::Disconnected
                | ClientError::ConnectionClosed(..),
            ) => {}
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
