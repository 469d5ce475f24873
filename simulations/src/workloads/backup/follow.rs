//! The follow workload: keeps a continuous backup of whatever the other clients do, and of a private
//! backlog. It expects no message to survive, so it also runs beside rollbacks and shard recoveries.

use super::chain::{Chain, Setback};
use super::{RECOVERY_TIMEOUT, RETRY_DELAY, declare, delete};
use crate::client::{Client, ClientError};
use crate::invariants::Backups;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use tokio::time::sleep;
use warren_amqp091::OwnedTable;

/// The most publishes between two instants.
const STEPS_MAX: usize = 12;
/// Lets the last kept copies expire while the simulator still waits for their memory.
const LAST_COPY_AGE: Duration = Duration::from_secs(2);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let (mut chain, queues) = (Chain::default(), [format!("f.{}", ctx.host)]);
    while !ctx.oracle.is_stopping() {
        if let Some(client) = declare(ctx, &queues, &OwnedTable::new()).await {
            // The queue's shard may have no leader, and the instant must then be incomplete.
            let _ = change_backlog(ctx, client, &queues[0]).await;
        }
        if let Err(setback) = chain.advance(ctx).await {
            ctx.oracle
                .record(&ctx.host, format_args!("no instant: {setback:?}"));
            sleep(RETRY_DELAY).await;
        }
        ctx.think().await;
    }
    check_final_instant(ctx, &mut chain).await;
    delete(ctx, &queues).await;
}

async fn change_backlog(
    ctx: &mut WorkloadContext,
    mut client: Client,
    queue: &str,
) -> Result<(), ClientError> {
    client.confirm().await?;
    for _ in 0..ctx.below(STEPS_MAX + 1) {
        client.publish_and_wait("", queue).await?;
    }
    for _ in 0..ctx.below(3) {
        // A message that is not acknowledged returns with a delivery state.
        if let Some(got) = client.get(queue, false).await?
            && ctx.chance(0.5)
        {
            client.ack(got.tag, false).await?;
        }
    }
    client.close().await
}

/// Checks that the chain continues with a complete instant once the faults have ended.
pub(super) async fn check_final_instant(ctx: &mut WorkloadContext, chain: &mut Chain) {
    let until = ctx.oracle.now() + RECOVERY_TIMEOUT;
    loop {
        match chain.advance(ctx).await.map(|instant| instant.missing) {
            Ok(missing) if missing.is_empty() => return sleep(LAST_COPY_AGE).await,
            Err(Setback::LevelTooLow) => return,
            failure if ctx.oracle.now() > until => {
                let description =
                    format_args!("no instant is complete after the faults: {failure:?}");
                return ctx.oracle.report_violation(Backups::NAME, description);
            }
            Ok(_) | Err(Setback::Other(_)) => sleep(RETRY_DELAY).await,
        }
    }
}
