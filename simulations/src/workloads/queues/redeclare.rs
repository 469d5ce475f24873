//! Deletes durable queues until the node reports a failure, and then declares that queue again. The delete
//! may still commit, but not after the declare-ok.

use crate::client::{Client, ClientError};
use crate::invariants::Deletions;
use crate::workloads::WorkloadContext;
use std::time::Duration;

/// How long the client keeps deleting queues.
const ROUND: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);
/// How long the queue is watched after its declare-ok.
const WATCH_TIME: Duration = Duration::from_secs(3);

pub(super) async fn run(ctx: &mut WorkloadContext, mut client: Client) -> Result<(), ClientError> {
    let queue = format!("again.{}", client.publisher());
    let until = ctx.oracle.now() + ROUND;
    while !ctx.oracle.is_stopping() && ctx.oracle.now() < until {
        client.declare_queue(&queue, true, false).await?;
        tokio::time::sleep(PAUSE).await;
        match client.delete_queue(&queue).await {
            Ok(()) => {}
            // A closed connection has a result only if its node has waited for one.
            Err(ClientError::ConnectionClosed(_, text)) if !text.contains("to check") => break,
            Err(ClientError::ConnectionClosed(..) | ClientError::ChannelClosed(..)) => {
                return check_redeclare(ctx, &queue).await;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

async fn check_redeclare(ctx: &mut WorkloadContext, queue: &str) -> Result<(), ClientError> {
    while let Some(mut client) = ctx.connect().await {
        if client.declare_queue(queue, true, false).await.is_err() {
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        tokio::time::sleep(WATCH_TIME).await;
        // A queue without a leader gets 404 too, with another text.
        if let Err(ClientError::ChannelClosed(404, text)) = client.count(queue).await
            && text.contains("no queue")
        {
            let description =
                format_args!("an earlier delete removed '{queue}' after its declare-ok");
            ctx.oracle.report_violation(Deletions::NAME, description);
        }
        return client.delete_queue(queue).await;
    }
    Ok(())
}
