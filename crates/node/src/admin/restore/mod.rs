//! Loads the queues of a backup through their shards' logs. The caller imports the definitions.
//!
//! A restore [checks](Restore::check) its targets, [claims](Restore::begin) them,
//! [loads](Restore::load) them all, [puts them into service](Restore::finish), and then
//! [clears its progress](Restore::end). The progress is in the shards, so any call may be repeated on
//! any node.
//!
//! Invariant, which the caller upholds: no target is finished before all are loaded, and none is ended
//! before all are finished. One loaded target therefore proves that nothing is left to load, even if
//! the progress of others has been cleared.

mod error;
mod pacing;
mod targets;
#[cfg(test)]
mod tests;
mod upload;

pub use error::RestoreError;
pub(crate) use pacing::Pacer;
pub use pacing::{Pace, paced};
pub use warren_queue::load::{LoadConflict, RestoreOptions, TargetState};

use crate::admin::Admin;
use crate::admin::browse::execute;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use targets::{Target, Targets, describe};
use tokio::time::Instant;
use upload::Upload;
use warren_admission::{Account, Writer};
use warren_backup::{Frame, QueueInfo, QueueKind};
use warren_memory::Pool;
use warren_model::command::{QueueLocation, VhostLimit};
use warren_model::mqtt::Store;
use warren_model::{Command, QueueId, QueueRef};
use warren_node_core::cluster::clock::backups::shift_times;
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_node_core::publish::{PublishHandles, stores};
use warren_queue::load::{LoadItem, LoadRequest, LoadResponse, LoadStep, LoadTarget};
use warren_queue::protocol::{MessageSet, QueueOperation, QueueResponse};
use warren_routing::Table;

/// Maximum shards that one call uses at a time.
const CONCURRENT_SHARDS_MAX: usize = 8;
/// Large messages go to fewer shards at a time, so that about this much is in flight.
const IN_FLIGHT_BYTES: usize = 16 << 20;
/// How long a load waits for an alarm or a replay to end, before it tells its caller.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// One restore. The value holds only its options.
pub struct Restore {
    handles: Arc<PublishHandles>,
    options: RestoreOptions,
    obeys_byte_limits: bool,
}

impl Restore {
    /// Creates a handle for a new restore, or for one in progress.
    pub fn new(admin: &Admin, options: RestoreOptions) -> Self {
        Self {
            handles: admin.publish.clone(),
            options,
            obeys_byte_limits: true,
        }
    }

    /// Lets loads continue into a virtual host that has reached its `max-bytes`.
    pub fn ignore_byte_limits(&mut self) {
        self.obeys_byte_limits = false;
    }

    /// Returns the state of each queue, and changes nothing.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn check(&self, queues: &[QueueInfo]) -> Result<Vec<TargetState>, RestoreError> {
        let targets = self.resolve(queues)?;
        self.check_usage_is_known(queues)?;
        self.run(&targets, LoadStep::Check, |_| true).await
    }

    /// Claims the queues, and returns their states. Claims none if any has a conflict or is loaded.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn begin(&self, queues: &[QueueInfo]) -> Result<Vec<TargetState>, RestoreError> {
        let stops = |state: &TargetState| {
            matches!(state, TargetState::Conflict(_) | TargetState::Loaded { .. })
        };
        self.check_table()?;
        self.create_stores(queues).await?;
        let targets = self.resolve(queues)?;
        let before = self.run(&targets, LoadStep::Check, |_| true).await?;
        if before.iter().any(stops) {
            return Ok(before);
        }
        let mut states = self.run(&targets, LoadStep::Begin, |_| true).await?;
        if states.iter().any(stops) {
            let is_new = |target: &Target<'_>| before[target.index] == TargetState::Untouched;
            self.run(&targets, LoadStep::Withdraw, is_new).await?;
            for (state, before) in states
                .iter_mut()
                .zip(before)
                .filter(|(state, _)| !stops(state))
            {
                *state = before;
            }
        }
        Ok(states)
    }

    /// Loads messages, keys and the names of streams. `frames` must also describe their queues.
    /// A queue's earlier messages must have been loaded, and those that it has are skipped.
    ///
    /// # Errors
    /// See [`RestoreError`]. A part of the frames may have been loaded.
    pub async fn load(&self, mut frames: Vec<Frame>, pace: Pace) -> Result<(), RestoreError> {
        let queues = upload::queues_of(&frames);
        let targets = self.resolve(&queues)?;
        targets.require_all()?;
        let has_messages = frames
            .iter()
            .any(|frame| matches!(frame, Frame::Message(_)));
        self.wait_until_ready(&targets, self.obeys_byte_limits && has_messages)
            .await?;
        let stepped_ms = self.handles.cluster.clock.stepped_ms();
        frames
            .iter_mut()
            .for_each(|frame| shift_times(frame, -stepped_ms));
        let upload = Upload::new(&targets, frames, pace)?;
        let concurrency =
            (IN_FLIGHT_BYTES / upload.part_bytes_max()).clamp(1, CONCURRENT_SHARDS_MAX);
        let in_flight_bytes = concurrency.min(upload.shard_count()) * upload.part_bytes_max();
        let mut charge = self.handles.alarms.memory.charge(Pool::Buffers);
        charge.set(in_flight_bytes as u64);
        let loads: Vec<_> = upload
            .into_shards()
            .map(|parts| self.load_shard(&targets, parts))
            .collect();
        stream::iter(loads)
            .buffer_unordered(concurrency)
            .try_collect::<()>()
            .await
    }

    /// Puts those of the queues that are loading into service.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn finish(&self, queues: &[QueueInfo]) -> Result<(), RestoreError> {
        self.run(&self.resolve(queues)?, LoadStep::Finish, |_| true)
            .await
            .map(drop)
    }

    /// Clears the progress of those of the queues that are finished.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn end(&self, queues: &[QueueInfo]) -> Result<(), RestoreError> {
        self.run(&self.resolve(queues)?, LoadStep::End, |_| true)
            .await
            .map(drop)
    }

    /// Puts the queues into service with the messages that they have, whichever restore uses them.
    ///
    /// # Errors
    /// See [`RestoreError`].
    pub async fn abort(&self, queues: &[QueueInfo]) -> Result<(), RestoreError> {
        self.run(&self.resolve(queues)?, LoadStep::Abort, |_| true)
            .await
            .map(drop)
    }

    /// Creates the stores among the queues, because no definition does.
    async fn create_stores(&self, queues: &[QueueInfo]) -> Result<(), RestoreError> {
        let cluster = &self.handles.cluster;
        for info in queues
            .iter()
            .filter(|info| info.kind == QueueKind::Retained)
        {
            let (vhost, store) = (&info.vhost, Store::Retained);
            let is_known = if stores::find(cluster, vhost, store).is_some() {
                // An interrupted restore may have created it, and other nodes may not have it yet.
                let barrier = cluster
                    .metadata()
                    .propose(Command::Barrier, COMMAND_TIMEOUT);
                barrier.await.is_ok()
            } else {
                stores::create(cluster, vhost, store).await.is_ok()
            };
            // Without its virtual host, the store is reported as missing.
            if !is_known && cluster.metadata().table().read().vhost_exists(vhost) {
                return Err(RestoreError::Unavailable(describe(info)));
            }
        }
        Ok(())
    }

    fn resolve<'a>(&self, queues: &'a [QueueInfo]) -> Result<Targets<'a>, RestoreError> {
        self.check_table()?;
        Targets::resolve(&self.handles.cluster.metadata().table().read(), queues)
    }

    /// Fails until the node has counted the bytes under each of the limits, as it does soon after a change.
    fn check_usage_is_known(&self, queues: &[QueueInfo]) -> Result<(), RestoreError> {
        let table = self.handles.cluster.metadata().table().read();
        let is_known = |queue: &QueueInfo| {
            let usage = self.handles.alarms.vhost_usage(&queue.vhost);
            usage.map(|usage| usage.limit)
                == table.effective_vhost_limit(&queue.vhost, VhostLimit::MaxBytes)
        };
        let is_known = queues.iter().all(is_known);
        is_known.then_some(()).ok_or(RestoreError::Counting)
    }

    /// A stale table could report a queue as missing, so that the restore skips it.
    fn check_table(&self) -> Result<(), RestoreError> {
        let has_lease = self.handles.cluster.metadata().may_route();
        has_lease.then_some(()).ok_or(RestoreError::NoLease)
    }

    /// Runs a step on the selected targets. Returns a state for every queue of the call, which is
    /// meaningless for a target that was not selected.
    async fn run(
        &self,
        targets: &Targets<'_>,
        step: LoadStep,
        is_selected: impl Fn(&Target<'_>) -> bool,
    ) -> Result<Vec<TargetState>, RestoreError> {
        let (groups, mut states) = (targets.by_shard(is_selected), targets.states.clone());
        let requests: Vec<_> = groups
            .iter()
            .map(|group| self.request(group, step.clone()))
            .collect();
        let responses: Vec<_> = stream::iter(requests)
            .buffered(CONCURRENT_SHARDS_MAX)
            .try_collect()
            .await?;
        for (target, state) in groups.iter().flatten().zip(responses.into_iter().flatten()) {
            states[target.index] = state;
        }
        Ok(states)
    }

    /// Sends one part at a time, so that a failure leaves no gap in a queue.
    async fn load_shard(
        &self,
        targets: &Targets<'_>,
        parts: Vec<Vec<LoadItem>>,
    ) -> Result<(), RestoreError> {
        for mut items in parts {
            let ids: BTreeSet<QueueId> = items.iter().flat_map(LoadItem::queues).collect();
            let group: Vec<_> = ids.iter().filter_map(|id| targets.found.get(id)).collect();
            let ttls = group
                .iter()
                .filter_map(|target| Some(LoadItem::Ttls(target.load.queue, target.ttls.clone()?)));
            items.splice(..0, ttls);
            let states = self.request(&group, LoadStep::Load(items)).await?;
            for (target, state) in group.iter().zip(states) {
                if !matches!(
                    state,
                    TargetState::Loading { .. } | TargetState::Loaded { .. }
                ) {
                    return Err(RestoreError::NotLoading(describe(target.info)));
                }
            }
        }
        Ok(())
    }

    /// Runs a step on targets of one shard, which are sorted by id, and returns their states.
    async fn request(
        &self,
        group: &[&Target<'_>],
        step: LoadStep,
    ) -> Result<Vec<TargetState>, RestoreError> {
        // The leader's node waits until its table has the addressed queue, and thus all older ones.
        let Some(newest) = group.last() else {
            return Ok(Vec::new());
        };
        let operation = QueueOperation::Load(Box::new(LoadRequest {
            options: self.options,
            targets: group.iter().map(|target| target.load).collect(),
            step,
        }));
        let Ok(QueueResponse::Load(response)) =
            execute(&self.handles, newest.queue(), operation).await
        else {
            return Err(RestoreError::Unavailable(describe(newest.info)));
        };
        match *response {
            LoadResponse::States(states) => Ok(states),
            LoadResponse::NoSpace => Err(RestoreError::NoSpace),
            LoadResponse::Invalid(id, error) => {
                let target = group.iter().find(|target| target.load.queue == id);
                Err(RestoreError::Invalid(
                    describe(target.unwrap_or(newest).info),
                    error,
                ))
            }
        }
    }

    async fn wait_until_ready(
        &self,
        targets: &Targets<'_>,
        is_limited: bool,
    ) -> Result<(), RestoreError> {
        let (alarms, deadline) = (&self.handles.alarms, Instant::now() + WAIT_MAX);
        let decide = || {
            targets.found.values().try_for_each(|target| {
                let vhost = Account::new(&target.info.vhost, is_limited);
                alarms.decide(Writer::Load { vhost }, || [target.queue().location])
            })
        };
        let verdict = alarms.wait_for(WAIT_MAX, decide).await;
        verdict.map_err(|reason| RestoreError::Alarm(reason.text()))?;
        let metadata = self.handles.cluster.metadata();
        while let Some(history) = self.find_replay(targets).await {
            let has_ended =
                |table: &Table| table.pending_replays().all(|id| id != history.load.queue);
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || !metadata.wait_until(left, has_ended).await {
                return Err(RestoreError::Replaying(describe(history.info)));
            }
        }
        Ok(())
    }

    async fn find_replay<'a>(&self, targets: &'a Targets<'a>) -> Option<&'a Target<'a>> {
        // The restored bindings must not receive the history, since their queues already did. The
        // replays of a history that has messages are for the bindings of clients.
        let replaying: Vec<_> = {
            let table = self.handles.cluster.metadata().table().read();
            table
                .pending_replays()
                .filter_map(|id| targets.found.get(&id))
                .collect()
        };
        for history in replaying {
            if !self.has_messages(history).await {
                return Some(history);
            }
        }
        None
    }

    async fn has_messages(&self, target: &Target<'_>) -> bool {
        let first = QueueOperation::Browse {
            set: MessageSet::Ready,
            after: None,
            before: u64::MAX,
            count: 1,
        };
        let response = execute(&self.handles, target.queue(), first).await;
        matches!(response, Ok(QueueResponse::Browsed { messages, .. }) if !messages.is_empty())
    }
}

/// Returns the total size of the uploads that a restore should send to this node at a time.
pub fn upload_budget(admin: &Admin) -> u64 {
    let memory = &admin.alarms.memory;
    // A node holds several copies of each upload until it is applied.
    (memory.watermark() / 16).min(memory.limit(Pool::HttpBodies))
}

/// Returns whether any restore has claimed a queue, or false if its leader does not respond.
pub(super) async fn is_claimed(handles: &Arc<PublishHandles>, queue: QueueRef) -> bool {
    if !matches!(queue.location, QueueLocation::Shard(_)) {
        return false;
    }
    let check = QueueOperation::Load(Box::new(LoadRequest {
        options: RestoreOptions::default(),
        targets: vec![LoadTarget {
            queue: queue.id,
            is_paused: false,
            offsets: None,
        }],
        step: LoadStep::Check,
    }));
    let claimed = LoadResponse::States(vec![TargetState::Conflict(LoadConflict::OtherRestore)]);
    let response = execute(handles, queue, check).await;
    matches!(response, Ok(QueueResponse::Load(response)) if *response == claimed)
}
