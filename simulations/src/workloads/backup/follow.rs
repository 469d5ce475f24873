//! The follow workload: keeps a continuous backup of whatever the other clients do, and of a private
//! backlog. It expects no message to survive, so it also runs beside rollbacks and shard recoveries.

use super::chain::{Chain, Setback};
use super::create::SavedBackup;
use super::{RECOVERY_TIMEOUT, RETRY_DELAY, declare, delete, restore};
use crate::client::{Client, ClientError};
use crate::invariants::Backups;
use crate::oracle::Phase;
use crate::workloads::WorkloadContext;
use std::time::Duration;
use tokio::time::sleep;
use warren_amqp091::OwnedTable;

/// The most publishes between two instants.
const STEPS_MAX: usize = 12;
/// The most rounds of publishes between a rollback of the site and the next instant.
const AWAY_ROUNDS_MAX: usize = 8;
/// Lets the last kept copies expire while the simulator still waits for their memory.
const LAST_COPY_AGE: Duration = Duration::from_secs(2);

pub(in crate::workloads) async fn run(ctx: &mut WorkloadContext) {
    let (mut chain, queues) = (Chain::default(), [format!("f.{}", ctx.host)]);
    let (mut rollbacks, mut extra_queues) = (0, Vec::new());
    while !ctx.oracle.is_stopping() {
        if let Some(client) = declare(ctx, &queues, &OwnedTable::new()).await {
            // The queue's shard may have no leader, and the instant must then be incomplete.
            let _ = change_backlog(ctx, client, &queues[0]).await;
        }
        if rollbacks < ctx.cluster.site_rollbacks() {
            rollbacks = ctx.cluster.site_rollbacks();
            reuse_numbers(ctx, &queues[0], &mut extra_queues).await;
        }
        match chain.advance(ctx).await {
            // No rollback can undo a restore from now on.
            Ok(instant) if ctx.oracle.phase() == Phase::Healing && !extra_queues.is_empty() => {
                check_restore(ctx, &instant, &queues).await;
                delete(ctx, &std::mem::take(&mut extra_queues)).await;
            }
            Ok(_) => {}
            Err(setback) => {
                ctx.oracle
                    .record(&ctx.host, format_args!("no instant: {setback:?}"));
                sleep(RETRY_DELAY).await;
            }
        }
        if rollbacks > 0 && ctx.oracle.phase() == Phase::Working && ctx.chance(0.3) {
            add_queue(ctx, &mut extra_queues).await;
        }
        ctx.think().await;
    }
    check_final_instant(ctx, &mut chain).await;
    delete(ctx, &queues).await;
}

/// Keeps the follower away for a while after a rollback, so that the new history may pass the lost one.
async fn reuse_numbers(ctx: &mut WorkloadContext, queue: &str, extra_queues: &mut Vec<String>) {
    let mut rounds = ctx.below(AWAY_ROUNDS_MAX + 1);
    while rounds > 0 && !ctx.oracle.is_stopping() {
        if let Some(client) = ctx.connect().await
            && change_backlog(ctx, client, queue).await.is_ok()
        {
            rounds -= 1;
            add_queue(ctx, extra_queues).await;
        } else {
            // The rollback may have undone the declaration.
            declare(ctx, &[queue.to_owned()], &OwnedTable::new()).await;
            sleep(RETRY_DELAY).await;
        }
    }
}

async fn add_queue(ctx: &mut WorkloadContext, queues: &mut Vec<String>) -> Option<()> {
    let name = [format!("f.{}.{}", ctx.host, queues.len())];
    queues.extend(name.clone());
    let client = declare(ctx, &name, &OwnedTable::new()).await?;
    change_backlog(ctx, client, &name[0]).await.ok()
}

async fn check_restore(
    ctx: &mut WorkloadContext,
    instant: &SavedBackup,
    queues: &[String],
) -> Option<()> {
    let targets = Vec::from_iter(queues.iter().map(|name| format!("{name}.restored")));
    declare(ctx, &targets, &OwnedTable::new()).await?;
    restore::run(ctx, instant, queues, &targets).await?;
    restore::check_ready(ctx, instant, queues, &targets).await;
    delete(ctx, &targets).await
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
