//! A node's part as a source: it holds copies of shards, and serves the coordinators' requests.
//!
//! Invariant: each copy has a task that releases it during an alarm, or when its coordinator is silent.

use super::held_copy::HeldCopy;
use super::protocol::{self, Outcome, Position, Request, Response, ShardRequest, SourceError};
use super::run_blocking;
use crate::admin::Admin;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_memory::{Charge, Pool, round_down};
use warren_model::{QueueId, ShardId};
use warren_node_core::tasks::SpawnBoxed as _;
use warren_node_shards::worker::BackupQuery;
use warren_storage::StorageError;

/// How long a copy outlasts its last renewal.
pub(super) const COPY_LEASE: Duration = Duration::from_secs(20);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
const TABLE_TIMEOUT: Duration = Duration::from_secs(1);
const COPIES_PER_SHARD_MAX: usize = 4;

/// A shard and the id of a backup.
type CopyKey = (ShardId, String);

/// The copies that this node holds.
#[derive(Default)]
pub(super) struct Copies(Mutex<BTreeMap<CopyKey, Slot>>);

struct Slot {
    pinned: Position,
    renewed: Instant,
    charge: Charge,
    /// Locked while a blocking thread works on it.
    held: Arc<tokio::sync::Mutex<HeldCopy>>,
}

/// Returns the encoded response to a peer's request, or `None` if the request is unknown.
pub(crate) async fn serve_peer(
    admin: &Arc<Admin>,
    backup: String,
    request: serde_json::Value,
) -> Option<Vec<u8>> {
    let request = serde_json::from_value(request).ok()?;
    protocol::encode(&serve(admin, backup, request).await)
}

pub(super) async fn serve(admin: &Arc<Admin>, backup: String, request: Request) -> Outcome {
    let copies = &admin.backups.copies.0;
    match request {
        Request::Shard(shard, request) => {
            return serve_shard(admin, (ShardId(shard), backup), request).await;
        }
        Request::Renew(shards) => {
            for shard in shards {
                if let Some(slot) = copies.lock().get_mut(&(ShardId(shard), backup.clone())) {
                    slot.renewed = Instant::now();
                }
            }
        }
        Request::Release => {
            let released = Vec::from_iter(copies.lock().extract_if(.., |key, _| key.1 == backup));
            admin.cluster.local.spawn_blocking(|| drop(released));
        }
    }
    Ok(Response::default())
}

async fn serve_shard(admin: &Arc<Admin>, key: CopyKey, request: ShardRequest) -> Outcome {
    let (shard, mut response) = (key.0, Response::default());
    match request {
        ShardRequest::Pin => response.position = pin(admin, key).await?,
        ShardRequest::Position => {
            let position = admin.workers.query_for_backup(shard, BackupQuery::Position);
            let (term, index) = position.await.ok_or(SourceError::Unavailable)?;
            response.position = Position { term, index };
        }
        ShardRequest::DeletedQueues { table_index, vhost } => {
            let count = count_deleted_queues(admin, shard, table_index, vhost).await;
            response.count = count.ok_or(SourceError::Unavailable)?;
        }
        ShardRequest::Seal {
            pinned,
            through,
            queues,
        } => {
            check_sealable(admin, &key, pinned, through)?;
            let seal = move |held: &mut HeldCopy| {
                held.seal(through, queues)?;
                Ok(held
                    .valid()
                    .ok()
                    .map(|copy| (copy.messages(), copy.memory_bytes())))
            };
            let (messages, memory_bytes) = with_copy(admin, &key, seal).await?;
            if let Some(slot) = admin.backups.copies.0.lock().get_mut(&key) {
                slot.charge.set(round_down(memory_bytes));
            }
            response.count = messages;
        }
        ShardRequest::Read { pass, part, bytes } => {
            let stepped_ms = admin.cluster.clock.stepped_ms();
            response.frames = with_copy(admin, &key, move |held| {
                held.read(pass, part, bytes, stepped_ms)
            })
            .await?;
        }
    }
    Ok(response)
}

async fn pin(admin: &Arc<Admin>, key: CopyKey) -> Result<Position, SourceError> {
    let copied = admin.workers.query_for_backup(key.0, BackupQuery::Copy);
    let (term, copy) = copied.await.ok_or(SourceError::Unavailable)?;
    let (pinned, memory_bytes) = (
        Position {
            term,
            index: copy.applied(),
        },
        copy.memory_bytes(),
    );
    let mut copies = admin.backups.copies.0.lock();
    if let Some(slot) = copies.get(&key) {
        return Ok(slot.pinned);
    }
    if copies.keys().filter(|(shard, _)| *shard == key.0).count() >= COPIES_PER_SHARD_MAX {
        return Err(SourceError::Busy);
    }
    let slot = copies.entry(key.clone()).or_insert(Slot {
        pinned,
        renewed: Instant::now(),
        charge: admin.alarms.memory.charge(Pool::Backups),
        held: Arc::new(HeldCopy::Pinned(Box::new(copy)).into()),
    });
    slot.charge.set(round_down(memory_bytes));
    let watched = Arc::downgrade(admin);
    admin.cluster.local.runtime.spawn_boxed(async move {
        while watched.upgrade().is_some_and(|admin| review(&admin, &key)) {
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    });
    Ok(pinned)
}

/// Releases a copy that has expired or that an alarm forbids. Returns whether its slot remains.
pub(super) fn review(admin: &Admin, key: &CopyKey) -> bool {
    let (alarms, mut copies) = (&admin.alarms, admin.backups.copies.0.lock());
    let alarm = if alarms.low().disk {
        Some(SourceError::DiskAlarm)
    } else {
        let bytes: u64 = copies.values().map(|slot| slot.charge.bytes()).sum();
        let is_excessive = bytes > *alarms.memory.bounds(Pool::Backups).start();
        (alarms.low().memory && is_excessive).then_some(SourceError::MemoryAlarm)
    };
    let Some(slot) = copies.get_mut(key) else {
        return false;
    };
    if slot.renewed.elapsed() > COPY_LEASE || admin.cluster.local.is_stopping() {
        copies.remove(key);
        return false;
    }
    if let Some(alarm) = alarm {
        slot.held = Arc::new(HeldCopy::Failed(alarm).into());
        slot.charge.set(0);
    }
    true
}

async fn count_deleted_queues(
    admin: &Admin,
    shard: ShardId,
    table_index: u64,
    vhost: Option<String>,
) -> Option<u64> {
    let metadata = admin.cluster.metadata();
    metadata
        .wait_applied(table_index, TABLE_TIMEOUT)
        .await
        .then_some(())?;
    let sources = admin
        .workers
        .query_for_backup(shard, BackupQuery::DeadLetterSources);
    let is_counted = |(id, of): &(QueueId, Arc<str>)| {
        vhost.as_deref().is_none_or(|vhost| vhost == &**of)
            && id.created_at() <= table_index
            && metadata.table().read().queue_by_id(*id).is_none()
    };
    Some(sources.await?.into_iter().filter(is_counted).count() as u64)
}

fn check_sealable(
    admin: &Admin,
    key: &CopyKey,
    pinned: Position,
    through: u64,
) -> Result<(), SourceError> {
    // A delayed request may have replaced an expired copy by one from after the backup's instant.
    if admin
        .backups
        .copies
        .0
        .lock()
        .get(key)
        .map(|slot| slot.pinned)
        != Some(pinned)
    {
        return Err(SourceError::Lost);
    }
    // After an election, this replica learns of the entries from the new leader.
    let status = admin.shards.status(key.0).ok_or(SourceError::Lost)?;
    (status.applied >= Some(through))
        .then_some(())
        .ok_or(SourceError::Unavailable)
}

/// Runs `work` on a blocking thread. It returns `None` if the copy is in the wrong state for it.
async fn with_copy<T: Send + 'static>(
    admin: &Admin,
    key: &CopyKey,
    work: impl FnOnce(&mut HeldCopy) -> Result<Option<T>, StorageError> + Send + 'static,
) -> Result<T, SourceError> {
    let held = admin
        .backups
        .copies
        .0
        .lock()
        .get(key)
        .map(|slot| slot.held.clone());
    let mut held = held.ok_or(SourceError::Lost)?.lock_owned().await;
    let (workers, shard) = (admin.workers.clone(), key.0);
    let checked = move || {
        held.valid()?;
        let result = work(&mut held).unwrap_or_else(|error| {
            // The repair lets the next attempt succeed.
            workers.report_read_error(shard, &error);
            *held = HeldCopy::Failed(SourceError::Unreadable(error.to_string()));
            None
        });
        held.valid()?;
        result.ok_or(SourceError::Lost)
    };
    run_blocking(admin, checked).await
}
