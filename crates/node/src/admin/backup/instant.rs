//! Establishes a backup's instant.
//!
//! 1. Each shard's leader copies and pins its state.
//! 2. The coordinator copies the routing table. That is the instant.
//! 3. Each copy catches up with its shard's current position, but omits removals.
//!
//! A message that is live at the instant was either live in step 1, or has arrived by step 3.

use super::protocol::{ShardRequest, SourceError};
use super::sources::{CONCURRENT_SHARDS, OUTAGE_MAX, RETRY_DELAY, Sources};
use super::table_copy::TableCopy;
use super::{BackupError, BackupPlan, BackupScope, run_blocking};
use crate::admin::Admin;
use futures::{StreamExt as _, stream};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_backup::BackupHeader;
use warren_model::Command;
use warren_model::ring::RecoveryEpoch;
use warren_routing::Table;

/// How long a backup waits for the dead letters of deleted queues to reach their targets.
const DEAD_LETTER_WAIT: Duration = Duration::from_secs(5);

/// Leaves `sources` with a sealed copy of each shard that has queues in the scope.
pub(super) async fn establish(
    sources: &Sources,
    scope: &BackupScope,
) -> Result<(BackupHeader, TableCopy), BackupError> {
    let cluster = &sources.admin().cluster;
    let (copy, plan) = pin_and_copy_table(sources, scope).await?;
    sources.retain(|shard| plan.shards.contains_key(shard));
    let created_ms = cluster.clock.now_ms();
    let deleted_queues = await_dead_letters(sources, &copy.table, &plan, scope).await?;
    let header = BackupHeader {
        created_ms,
        cluster: cluster.cluster_name(),
        feature_level: copy.table.level().0.into(),
        non_durable_queues: plan.non_durable_queues,
        exclusive_queues: plan.exclusive_queues,
        deleted_queues,
        expected_messages: seal(sources, plan).await?,
    };
    Ok((header, copy))
}

/// Returns a table whose selected queues are all in shards that were pinned before it was copied. Other
/// shards need no quorum.
async fn pin_and_copy_table(
    sources: &Sources,
    scope: &BackupScope,
) -> Result<(TableCopy, BackupPlan), BackupError> {
    // A copy of a large table takes seconds, so the first one should be the last.
    let likely = scope.likely_shards(&sources.admin().cluster.metadata().table().read());
    // The loop reports a failure if the shard turns out to be needed.
    let _ = sources
        .ask_leaders(likely, &ShardRequest::Pin, Duration::ZERO)
        .await;
    let mut is_repeated = false;
    loop {
        let (copy, plan) = copy_table(sources.admin(), scope).await?;
        let pins = sources.pins();
        let mut missing = Vec::from_iter(plan.shards.keys().copied());
        missing.retain(|shard| !pins.contains_key(shard));
        if missing.is_empty() {
            return Ok((copy, plan));
        }
        let mut others = Vec::from_iter(copy.table.active_shards());
        others.retain(|shard| !pins.contains_key(shard) && !plan.shards.contains_key(shard));
        run_blocking(sources.admin(), || drop(copy)).await;
        sources
            .ask_leaders(missing, &ShardRequest::Pin, OUTAGE_MAX)
            .await?;
        plan.require_all(&sources.pins())?;
        if std::mem::replace(&mut is_repeated, true) {
            // Queues are being declared, so each further round could find another shard.
            sources
                .ask_leaders(others, &ShardRequest::Pin, Duration::ZERO)
                .await?;
        }
    }
}

async fn copy_table(
    admin: &Admin,
    scope: &BackupScope,
) -> Result<(TableCopy, BackupPlan), BackupError> {
    let (metadata, scope) = (admin.cluster.metadata(), scope.clone());
    // A lease is not enough: another node may route to a queue before its declaration is acknowledged.
    let barrier = metadata.propose(Command::Barrier, OUTAGE_MAX).await;
    barrier.map_err(|error| BackupError::Definitions(error.to_string()))?;
    let copy = TableCopy::new(admin, &scope).await?;
    run_blocking(admin, move || {
        BackupPlan::new(&copy.table, &scope).map(|plan| (copy, plan))
    })
    .await
}

/// A deleted queue is not in the backup, so its dead letters must arrive before step 3. Returns the
/// number of deleted queues that still have some.
async fn await_dead_letters(
    sources: &Sources,
    table: &Table,
    plan: &BackupPlan,
    scope: &BackupScope,
) -> Result<u64, BackupError> {
    let request = ShardRequest::DeletedQueues {
        table_index: table.index(),
        vhost: scope.names().0.map(str::to_owned),
    };
    // A shard whose election ends in time for step 3 must not be skipped here.
    let (needed, others) = table
        .active_shards()
        .partition(|shard| plan.shards.contains_key(shard));
    let mut pending = sources.ask_leaders(needed, &request, OUTAGE_MAX).await?;
    plan.require_all(&pending)?;
    pending.extend(
        sources
            .ask_leaders(others, &request, DEAD_LETTER_WAIT)
            .await?,
    );
    let until = Instant::now() + DEAD_LETTER_WAIT;
    loop {
        pending.retain(|_, response| response.count > 0);
        if pending.is_empty() || Instant::now() >= until {
            return Ok(pending
                .values()
                .map(|response| response.count)
                .fold(0, u64::saturating_add));
        }
        sleep(RETRY_DELAY).await;
        let shards = pending.keys().copied().collect();
        pending.extend(
            sources
                .ask_leaders(shards, &request, Duration::ZERO)
                .await?,
        );
    }
}

/// Performs step 3, and returns the number of messages.
async fn seal(sources: &Sources, mut plan: BackupPlan) -> Result<u64, BackupError> {
    let shards = plan.shards.keys().copied().collect();
    let positions = sources
        .ask_leaders(shards, &ShardRequest::Position, OUTAGE_MAX)
        .await?;
    plan.require_all(&positions)?;
    let mut requests = Vec::new();
    for (shard, (node, pinned)) in sources.pins() {
        let current = positions[&shard].position;
        // After a forced recovery, the log no longer continues the copy.
        if RecoveryEpoch::of_term(current.term) != RecoveryEpoch::of_term(pinned.term) {
            return Err(sources.failure(shard, node, &SourceError::Lost));
        }
        let (through, queues) = (
            current.index,
            plan.shards.remove(&shard).unwrap_or_default(),
        );
        requests.push(sources.ask_holder(
            shard,
            node,
            ShardRequest::Seal {
                pinned,
                through,
                queues,
            },
        ));
    }
    let (mut responses, mut messages) = (
        stream::iter(requests).buffer_unordered(CONCURRENT_SHARDS),
        0,
    );
    while let Some(response) = responses.next().await {
        messages = response?.count.saturating_add(messages);
    }
    Ok(messages)
}
