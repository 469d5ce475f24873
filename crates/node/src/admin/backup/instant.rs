//! Establishes a backup's instant.
//!
//! 1. Each shard's leader copies and pins its state.
//! 2. The coordinator copies the routing table, unless a follower has its definitions. That is the instant.
//! 3. Each copy catches up with its shard's current position, but omits removals.
//!
//! A message that is live at the instant was either live in step 1, or has arrived by step 3. A shard
//! that has no leader in one of the steps is left out, and its queues are *missing*. So is a queue in
//! which an earlier attempt has found damage that is still there.

use super::following::{Following, shard_ids};
use super::protocol::{ShardRequest, SourceError};
use super::sources::{CONCURRENT_SHARDS, OUTAGE_MAX, RETRY_DELAY, Sources};
use super::table_copy::TableCopy;
use super::{BackupError, BackupPlan, BackupScope, DISK_ALARM_GRACE, run_blocking};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use warren_backup::{BackupHeader, Change, Checkpoint, Frame, InstantInfo};
use warren_model::ring::RecoveryEpoch;
use warren_model::{Command, FeatureLevel, ShardId};
use warren_routing::Table;

/// How long a backup waits for the dead letters of deleted queues to reach their targets.
const DEAD_LETTER_WAIT: Duration = Duration::from_secs(5);
const LISTED_PER_FRAME: usize = 65_536;

/// What a backup holds, besides the sealed copies on its sources.
pub(super) struct Contents {
    /// The frames that precede those of the sources.
    pub(super) opening: Vec<Frame>,
    /// `None` if the follower has the definitions.
    pub(super) definitions: Option<TableCopy>,
    /// The number of messages to read from each shard.
    pub(super) messages: BTreeMap<ShardId, u64>,
    /// The sources' ordinary backups, if the instant is checked.
    pub(super) whole: Vec<Bytes>,
}

/// The result of step 2.
struct Moment {
    time_ms: u64,
    table_index: u64,
    active_shards: BTreeSet<ShardId>,
    level: FeatureLevel,
    digest: [u8; 32],
    plan: BackupPlan,
    copy: Option<TableCopy>,
}

/// The steps of one backup.
pub(super) struct Steps<'a> {
    pub(super) sources: &'a Sources,
    pub(super) scope: &'a BackupScope,
    pub(super) following: Option<&'a Following>,
}

impl Steps<'_> {
    /// Leaves the sources with a sealed copy of each available shard that has queues in the scope.
    pub(super) async fn run(&self) -> Result<Contents, BackupError> {
        let mut moment = self.pin_and_copy_table().await?;
        self.sources
            .retain(|shard| moment.plan.shards.contains_key(shard));
        let deleted_queues = self.await_dead_letters(&mut moment).await?;
        let listed = moment.plan.numbers();
        let (messages, whole) = self.seal(&mut moment.plan).await?;
        let header = BackupHeader {
            created_ms: moment.time_ms,
            cluster: self.sources.admin().cluster.cluster_name(),
            feature_level: moment.level.0.into(),
            non_durable_queues: moment.plan.non_durable_queues,
            exclusive_queues: moment.plan.exclusive_queues,
            deleted_queues,
            expected_messages: messages.values().copied().fold(0, u64::saturating_add),
        };
        let mut opening = vec![Frame::Begin(header)];
        if let Some(following) = self.following {
            let info = self.describe(following, &moment, deleted_queues);
            opening.push(Frame::Change(Change::Instant(info)));
            let lists = listed.chunks(LISTED_PER_FRAME);
            opening.extend(lists.map(|list| Frame::Change(Change::Listed(list.to_vec()))));
        }
        let missing = moment.plan.missing.into_iter();
        opening.extend(missing.map(|(number, queue)| Frame::Missing(number, queue)));
        Ok(Contents {
            opening,
            definitions: moment.copy,
            messages,
            whole,
        })
    }

    fn since(&self) -> Option<&Checkpoint> {
        self.following?.since()
    }

    /// How long to wait for an election. An increment must also succeed during a disk alarm.
    fn patience(&self) -> Duration {
        self.since().map_or(OUTAGE_MAX, |_| DISK_ALARM_GRACE / 2)
    }

    async fn pin(&self, shards: Vec<ShardId>, patience: Duration) -> Result<(), BackupError> {
        let request = self
            .since()
            .map_or(ShardRequest::Pin, |_| ShardRequest::PinBriefly);
        self.sources
            .ask_leaders(shards, &request, patience)
            .await
            .map(drop)
    }

    /// Returns a plan whose shards were all pinned before its instant. Other shards need no quorum.
    async fn pin_and_copy_table(&self) -> Result<Moment, BackupError> {
        let sources = self.sources;
        // A copy of a large table takes seconds, so the first one should be the last.
        let likely = self
            .scope
            .likely_shards(&sources.admin().cluster.metadata().table().read());
        let mut likely = BTreeSet::from_iter(likely.into_iter().chain(sources.silent()));
        likely.extend(
            self.since()
                .iter()
                .flat_map(|since| shard_ids(&since.shards)),
        );
        // The loop reports a failure if the shard turns out to be needed.
        let _ = self.pin(likely.into_iter().collect(), Duration::ZERO).await;
        let mut is_repeated = false;
        loop {
            let mut moment = self.take_moment().await?;
            let (pins, silent) = (sources.pins(), sources.silent());
            let unpinned = moment
                .active_shards
                .iter()
                .chain(moment.plan.shards.keys())
                .copied();
            let unpinned =
                unpinned.filter(|shard| !pins.contains_key(shard) && !silent.contains(shard));
            let (needed, others): (Vec<_>, Vec<_>) = BTreeSet::from_iter(unpinned)
                .into_iter()
                .partition(|shard| moment.plan.shards.contains_key(shard));
            if needed.is_empty() {
                moment.plan.omit_silent(&pins)?;
                return Ok(moment);
            }
            run_blocking(sources.admin(), || drop(moment)).await;
            self.pin(needed, self.patience()).await?;
            if std::mem::replace(&mut is_repeated, true) {
                // Queues are being declared, so each further round could find another shard.
                self.pin(others, Duration::ZERO).await?;
            }
        }
    }

    async fn take_moment(&self) -> Result<Moment, BackupError> {
        let (admin, scope) = (self.sources.admin(), self.scope.clone());
        // This time follows the pins and precedes the barrier, so the backup has all that was held then,
        // unless its queue is deleted before the barrier.
        let (time_ms, metadata) = (admin.cluster.clock.now_ms(), admin.cluster.metadata());
        // A lease is not enough: another node may route to a queue before its declaration is acknowledged.
        let barrier = metadata.propose(Command::Barrier, OUTAGE_MAX).await;
        barrier.map_err(|error| BackupError::Definitions(error.to_string()))?;
        if let Some(moment) = self.unchanged_moment(time_ms) {
            return Ok(moment);
        }
        let started = Instant::now();
        let copy = TableCopy::new(admin, &scope).await?;
        let moment = run_blocking(admin, move || {
            let mut plan = BackupPlan::new(&copy.table, &scope)?;
            plan.add_missing(copy.nameless.clone())?;
            let moment = Moment::new(time_ms, &copy.table, plan);
            let copy = Some(copy);
            Ok(Moment { copy, ..moment })
        })
        .await;
        self.sources
            .add_copy_time(admin.cluster.id(), started.elapsed());
        moment
    }

    /// Only a copy of the table can name missing queues, so this needs all shards of the previous instant.
    fn unchanged_moment(&self, time_ms: u64) -> Option<Moment> {
        let (following, pins) = (self.following?, self.sources.pins());
        let table = self.sources.admin().cluster.metadata().table().read();
        let plan = following.reused_plan(&table)?;
        let is_pinned = plan.shards.keys().all(|shard| pins.contains_key(shard));
        is_pinned.then(|| Moment::new(time_ms, &table, plan))
    }

    /// A deleted queue is not in the backup, so its dead letters must arrive before step 3. Returns the
    /// number of deleted queues that still have some.
    async fn await_dead_letters(&self, moment: &mut Moment) -> Result<u64, BackupError> {
        let sources = self.sources;
        let request = ShardRequest::DeletedQueues {
            table_index: moment.table_index,
            vhost: self.scope.names().0.map(str::to_owned),
        };
        // A shard whose election ends in time for step 3 must not be skipped here.
        let active = moment.active_shards.iter().copied();
        let (needed, others) = active.partition(|shard| moment.plan.shards.contains_key(shard));
        let mut pending = sources
            .ask_leaders(needed, &request, self.patience())
            .await?;
        moment.plan.omit_silent(&pending)?;
        pending.extend(
            sources
                .ask_leaders(others, &request, DEAD_LETTER_WAIT)
                .await?,
        );
        // Dead letters that are stuck must not delay every instant.
        let stuck = self.since().map_or(0, |since| since.deleted_queues);
        let until = Instant::now() + DEAD_LETTER_WAIT;
        loop {
            pending.retain(|_, response| response.count > 0);
            let counts = pending.values().map(|response| response.count);
            let queues = counts.fold(0, u64::saturating_add);
            if queues <= stuck || Instant::now() >= until {
                return Ok(queues);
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

    /// Performs step 3. Returns the fields `messages` and `whole` of [`Contents`].
    async fn seal(
        &self,
        plan: &mut BackupPlan,
    ) -> Result<(BTreeMap<ShardId, u64>, Vec<Bytes>), BackupError> {
        let (sources, shards) = (self.sources, plan.shards.keys().copied().collect());
        let positions = sources
            .ask_leaders(shards, &ShardRequest::Position, self.patience())
            .await?;
        plan.omit_silent(&positions)?;
        if let (BackupScope::Queue { .. }, [(_, queue)]) = (self.scope, &plan.missing[..]) {
            return Err(BackupError::NoQuorum(queue.to_string()));
        }
        sources.retain(|shard| positions.contains_key(shard));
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
            let request = match self.following {
                None => ShardRequest::Seal {
                    pinned,
                    through,
                    queues,
                    salvages: true,
                },
                Some(following) => ShardRequest::Compare {
                    pinned,
                    through,
                    comparison: following.comparison(shard, (!plan.is_reused).then_some(queues)),
                },
            };
            requests.push(async move { (shard, sources.ask_holder(shard, node, request).await) });
        }
        let mut responses = stream::iter(requests).buffer_unordered(CONCURRENT_SHARDS);
        let (mut messages, mut whole) = (BTreeMap::new(), Vec::new());
        while let Some((shard, response)) = responses.next().await {
            let response = response?;
            if !response.damaged.is_empty() {
                plan.add_missing(response.damaged)?;
            }
            messages.insert(shard, response.count);
            whole.push(response.frames);
        }
        Ok((messages, whole))
    }

    fn describe(&self, following: &Following, moment: &Moment, deleted_queues: u64) -> InstantInfo {
        let (sources, silent) = (self.sources, self.sources.silent());
        let silent = silent.intersection(&moment.active_shards);
        InstantInfo {
            checkpoint: Checkpoint {
                cluster_id: following.cluster_id.clone(),
                backup: sources.backup().to_owned(),
                digest: moment.digest,
                shards: sources.pins().keys().map(|shard| shard.0).collect(),
                silent_shards: silent.map(|shard| shard.0).collect(),
                is_complete: moment.plan.missing.is_empty(),
                non_durable_queues: moment.plan.non_durable_queues,
                exclusive_queues: moment.plan.exclusive_queues,
                deleted_queues,
            },
            has_definitions: moment.copy.is_some(),
            copy_ms: sources.longest_copy_time().as_millis() as u64,
        }
    }
}

impl Moment {
    fn new(time_ms: u64, table: &Table, plan: BackupPlan) -> Self {
        Self {
            time_ms,
            table_index: table.index(),
            active_shards: table.active_shards().collect(),
            level: table.level(),
            digest: table.backup_digest(),
            plan,
            copy: None,
        }
    }
}
