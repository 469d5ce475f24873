//! Declares exclusive queues, uses them, loses the connection with or without goodbye, and takes the same name again through some node: it must become free.

use super::WorkloadContext;
use crate::client::{Client, ClientError};
use crate::invariants::Exclusives;
use std::time::Duration;

pub(super) async fn run(ctx: &mut WorkloadContext) {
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

/// Ends with the connection gone.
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
    // Nobody but this connection can take the queue away, and it is there.
    let (returned, _) = client.publish_and_wait("", queue).await?;
    if returned {
        ctx.oracle.report_violation(
            "read-your-declares",
            format_args!(
                "a message for exclusive queue '{queue}' was returned to the connection that has it"
            ),
        );
    }
    ctx.think().await;
    if ctx.chance(0.5) {
        client.close().await
    } else {
        Ok(())
    }
}

/// Asks for the name until it is free.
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
                // Within one step, a node's time may be ahead of the clients'.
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
                ctx.oracle.report_violation(Exclusives::NAME, format_args!("the name of exclusive queue '{queue}' of a lost connection is refused with {code} {text}"));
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
