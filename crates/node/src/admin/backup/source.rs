//! A node's part as a source: it holds copies of shards, and serves the coordinators' requests.
//!
//! After an instant of a continuous backup, a copy is *kept*: it pins no data, and the next instant is
//! compared with it.
//!
//! Invariant: each copy has a task that releases it during an alarm, or when its coordinator is silent.

use super::held_copy::HeldCopy;
use super::protocol::{self, Outcome, Position, Request, Response, ShardRequest, SourceError};
use super::{DISK_ALARM_GRACE, run_blocking};
use crate::admin::Admin;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_memory::{Charge, Pool, round_down};
use warren_model::ring::RecoveryEpoch;
use warren_model::{QueueId, ShardId};
use warren_node_core::tasks::SpawnBoxed as _;
use warren_node_shards::worker::BackupQuery;
use warren_shard_store::backup::{KeptCopy, ReplicaIdentity};
use warren_shard_store::repair::DamagedSource;
use warren_storage::StorageError;

/// How long a copy outlasts its last renewal.
pub(super) const COPY_LEASE: Duration = Duration::from_secs(20);
/// How long a kept copy waits for the next instant.
pub(super) const KEPT_LEASE: Duration = Duration::from_secs(60);
const WATCH_INTERVAL: Duration = Duration::from_millis(500);
const TABLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit for the copies that are being read, and that for the kept ones.
const COPIES_PER_SHARD_MAX: usize = 4;

/// A shard and the id of a backup.
type CopyKey = (ShardId, String);

/// The copies that this node holds.
#[derive(Default)]
pub(super) struct Copies(Mutex<BTreeMap<CopyKey, Slot>>);

struct Slot {
    pinned: Position,
    lineage: Lineage,
    renewed: Instant,
    /// A disk alarm releases the copy only from this time on.
    spared_until: Instant,
    charge: Charge,
    /// Locked while a blocking thread works on it.
    held: Arc<tokio::sync::Mutex<HeldCopy>>,
    /// Succeeds `held`.
    kept: Option<Arc<KeptCopy>>,
}

/// Two copies with the same lineage have the same frame for each message that both hold.
#[derive(Clone, PartialEq)]
struct Lineage {
    replica: ReplicaIdentity,
    epoch: RecoveryEpoch,
    stepped_ms: i64,
}

impl Copies {
    fn with_slot<T>(
        &self,
        key: &CopyKey,
        visit: impl FnOnce(&mut Slot) -> T,
    ) -> Result<T, SourceError> {
        self.0
            .lock()
            .get_mut(key)
            .map(visit)
            .ok_or(SourceError::Lost)
    }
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
            let is_released =
                |key: &CopyKey, slot: &mut Slot| key.1 == backup && slot.kept.is_none();
            let released = Vec::from_iter(copies.lock().extract_if(.., is_released));
            admin.cluster.local.spawn_blocking(|| drop(released));
        }
    }
    Ok(Response::default())
}

async fn serve_shard(admin: &Arc<Admin>, key: CopyKey, request: ShardRequest) -> Outcome {
    let (shard, mut response) = (key.0, Response::default());
    match request {
        ShardRequest::Pin => return pin(admin, key, Duration::ZERO).await,
        ShardRequest::PinBriefly => return pin(admin, key, DISK_ALARM_GRACE).await,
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
            salvages,
        } => {
            check_sealable(admin, &key, pinned, through)?;
            return seal(admin, &key, move |held| {
                held.seal(through, queues, salvages)
            })
            .await;
        }
        ShardRequest::Compare {
            pinned,
            through,
            comparison,
        } => {
            let lineage = check_sealable(admin, &key, pinned, through)?;
            let since = comparison.since.clone();
            let kept = since.and_then(|since| kept_copy(admin, &(shard, since), &lineage));
            if kept.is_none() && comparison.needs_kept_copy {
                return Err(SourceError::NotKept);
            }
            let compare = move |held: &mut HeldCopy| {
                held.compare(through, comparison, kept.as_deref(), lineage.stepped_ms)
            };
            return seal(admin, &key, compare).await;
        }
        ShardRequest::Keep { replaces } => keep(admin, &key, replaces).await?,
        ShardRequest::Read { pass, part, bytes } => {
            let copies = &admin.backups.copies;
            let stepped_ms = copies.with_slot(&key, |slot| slot.lineage.stepped_ms)?;
            let read = move |held: &mut HeldCopy| held.read(pass, part, bytes, stepped_ms);
            return with_copy(admin, &key, read).await;
        }
    }
    Ok(response)
}

async fn pin(admin: &Arc<Admin>, key: CopyKey, grace: Duration) -> Outcome {
    let copied = admin.workers.query_for_backup(key.0, BackupQuery::Copy);
    let (term, copy, duration) = copied.await.ok_or(SourceError::Unavailable)?;
    let response = |position| Response {
        position,
        copy_us: Some(duration.as_micros() as u64),
        ..Response::default()
    };
    let (pinned, memory_bytes) = (
        Position {
            term,
            index: copy.applied(),
        },
        copy.memory_bytes(),
    );
    let mut copies = admin.backups.copies.0.lock();
    if let Some(slot) = copies.get(&key) {
        return Ok(response(slot.pinned));
    }
    let being_read = slots_of(&copies, key.0).filter(|(_, slot)| slot.kept.is_none());
    if being_read.count() >= COPIES_PER_SHARD_MAX {
        return Err(SourceError::Busy);
    }
    let slot = copies.entry(key.clone()).or_insert(Slot {
        pinned,
        lineage: Lineage {
            replica: copy.replica(),
            epoch: RecoveryEpoch::of_term(term),
            stepped_ms: admin.cluster.clock.stepped_ms(),
        },
        renewed: Instant::now(),
        spared_until: Instant::now() + grace,
        charge: admin.alarms.memory.charge(Pool::Backups),
        held: Arc::new(HeldCopy::Pinned(Box::new(copy)).into()),
        kept: None,
    });
    slot.charge.set(round_down(memory_bytes));
    let watched = Arc::downgrade(admin);
    admin.cluster.local.runtime.spawn_boxed(async move {
        while watched.upgrade().is_some_and(|admin| review(&admin, &key)) {
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    });
    Ok(response(pinned))
}

fn slots_of(
    copies: &BTreeMap<CopyKey, Slot>,
    shard: ShardId,
) -> impl Iterator<Item = (&CopyKey, &Slot)> {
    let later = copies.range((shard, String::new())..);
    later.take_while(move |(key, _)| key.0 == shard)
}

async fn seal(
    admin: &Admin,
    key: &CopyKey,
    work: impl FnOnce(&mut HeldCopy) -> Result<(), StorageError> + Send + 'static,
) -> Outcome {
    let sealed = with_copy(admin, key, |held| work(held).map(|()| held.sealed()));
    let (response, memory_bytes) = sealed.await?;
    let charge = |slot: &mut Slot| slot.charge.set(round_down(memory_bytes));
    admin.backups.copies.with_slot(key, charge)?;
    Ok(response)
}

fn kept_copy(admin: &Admin, key: &CopyKey, lineage: &Lineage) -> Option<Arc<KeptCopy>> {
    let usable = |slot: &mut Slot| slot.kept.clone().filter(|_| slot.lineage == *lineage);
    admin.backups.copies.with_slot(key, usable).ok()?
}

async fn keep(admin: &Admin, key: &CopyKey, replaces: Option<String>) -> Result<(), SourceError> {
    let copies = &admin.backups.copies;
    let mut held = copies
        .with_slot(key, |slot| slot.held.clone())?
        .lock_owned()
        .await;
    let take = move || held.take_kept().map(|kept| (kept.memory_bytes(), kept));
    let (memory_bytes, kept) = run_blocking(admin, take).await.ok_or(SourceError::Lost)?;
    copies.with_slot(key, |slot| {
        (slot.kept, slot.renewed) = (Some(Arc::new(kept)), Instant::now());
        slot.charge.set(round_down(memory_bytes));
    })?;
    let mut copies = copies.0.lock();
    let replaced = replaces.and_then(|backup| copies.remove(&(key.0, backup)));
    // A follower that fails to store its instants leaves their copies behind.
    let all = slots_of(&copies, key.0).filter(|(_, slot)| slot.kept.is_some());
    let mut by_age = Vec::from_iter(all.map(|(key, slot)| (slot.renewed, key.clone())));
    by_age.sort();
    let excess = by_age.iter().rev().skip(COPIES_PER_SHARD_MAX);
    let released = Vec::from_iter(
        excess
            .filter_map(|(_, key)| copies.remove(key))
            .chain(replaced),
    );
    drop(copies);
    admin.cluster.local.spawn_blocking(|| drop(released));
    Ok(())
}

/// Releases a copy that has expired or that an alarm forbids. Returns whether its slot remains.
pub(super) fn review(admin: &Admin, key: &CopyKey) -> bool {
    let (alarms, mut copies) = (&admin.alarms, admin.backups.copies.0.lock());
    let low = alarms.low();
    let being_read = copies.values().filter(|slot| slot.kept.is_none());
    let lacks_memory = low.memory
        && being_read.map(|slot| slot.charge.bytes()).sum::<u64>()
            > *alarms.memory.bounds(Pool::Backups).start();
    let Some(slot) = copies.get_mut(key) else {
        return false;
    };
    let is_over = match slot.kept {
        Some(_) => slot.renewed.elapsed() > KEPT_LEASE || low.memory,
        None => slot.renewed.elapsed() > COPY_LEASE,
    };
    if is_over || admin.cluster.local.is_stopping() {
        let released = copies.remove(key);
        drop(copies);
        admin.cluster.local.spawn_blocking(|| drop(released));
        return false;
    }
    let alarm = match slot.kept {
        Some(_) => None,
        None if low.disk && Instant::now() >= slot.spared_until => Some(SourceError::DiskAlarm),
        None => lacks_memory.then_some(SourceError::MemoryAlarm),
    };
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
) -> Result<Lineage, SourceError> {
    // A delayed request may have replaced an expired copy by one from after the backup's instant.
    let same = |slot: &mut Slot| (slot.pinned == pinned).then(|| slot.lineage.clone());
    let lineage = admin
        .backups
        .copies
        .with_slot(key, same)?
        .ok_or(SourceError::Lost)?;
    // After an election, this replica learns of the entries from the new leader.
    let status = admin.shards.status(key.0).ok_or(SourceError::Lost)?;
    (status.applied >= Some(through))
        .then_some(lineage)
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
        .with_slot(key, |slot| slot.held.clone())?;
    let mut held = held.lock_owned().await;
    let (workers, shard) = (admin.workers.clone(), key.0);
    let checked = move || {
        held.valid()?;
        let result = work(&mut held).unwrap_or_else(|error| {
            // The repair lets the next attempt succeed.
            workers.report_read_error(shard, &error);
            *held = HeldCopy::Failed(SourceError::Unreadable(error.to_string()));
            None
        });
        for chunk in held.valid()?.take_unreadable_chunks() {
            workers.report_damage(shard, DamagedSource::Chunk(chunk));
        }
        result.ok_or(SourceError::Lost)
    };
    run_blocking(admin, checked).await
}
