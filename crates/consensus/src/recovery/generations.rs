//! Runs the recovery state machine for all Raft groups of a node.
//!
//! [`DataGenerations`] passes each input to `RecoveryState`, publishes the result to the request
//! gate and to watch channels, and persists the generations.
//!
//! Opening the gate serves held requests while the state is locked. Code that serves Raft requests
//! must therefore read only the published copies.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use warren_model::{Incarnation, NodeId, mutant};
use warren_storage::{Storage, StorageError};
use warren_transport::Hello;

use super::gate::RequestGate;
use super::history::{DataHistory, PeerHistories};
use super::peer_reports::DataGeneration;
use super::state::{GenerationEvidence, RecoveryConfig, RecoveryState, RollbackStatus, decode};
use super::storage::{TrackedStorage, WriteSignal};
use super::vote_bound::VoteLowerBounds;
use crate::raft::blocking::BlockingPool;
use crate::raft::entry::Malformed;
use crate::raft::log::METADATA;
use crate::raft::messages::Notification;
use crate::raft::position::{LowerBounds, RaftPosition};
use crate::raft::{LogId, MetricsReceiver};

/// Name of the record in the metadata group's log that holds the known generations of all nodes.
pub(super) const RECORD: &str = "editions";
/// Name of the record that holds the `HistoryRecord`.
pub(super) const HISTORY: &str = "history";
/// Name of the record that lists, one per line, the peers that exposed a rollback.
const WITNESSES: &str = "witnesses";
/// Name of the record that is not empty if this node participated with rolled-back data.
const DIVERGED: &str = "diverged";
/// The records of a detected rollback. They are emptied once the node has caught up.
pub(crate) const ROLLBACK_RECORDS: [&str; 2] = [DIVERGED, WITNESSES];
/// Minimum interval between two generations, unless a peer has just started.
const GENERATION_INTERVAL: Duration = Duration::from_millis(500);

/// A node's storage, wrapped to track its data generation and detect rollbacks. Clones share their
/// state.
#[derive(Clone)]
pub struct DataGenerations {
    inner: Arc<Inner>,
}

struct Inner {
    raw: Arc<dyn Storage>,
    tracked: Arc<TrackedStorage>,
    write_signal: Arc<WriteSignal>,
    gate: RequestGate,
    /// Whether rollback detection is disabled: no peer is consulted and no generation is counted.
    unchecked: AtomicBool,
    /// Notified after an input, which may have moved the state machine's deadline.
    input_received: Notify,
    /// Ends the interval between two writes. If a crash lost the first generation of a peer's
    /// incarnation, a snapshot from before that peer's start would count as current.
    peer_began_run: Notify,
    state: Mutex<RecoveryState>,
    /// Held from computing a generation until its write is submitted, so that no such write can
    /// follow that of `revert`.
    submitting: Arc<tokio::sync::Mutex<()>>,
    /// The published status.
    status: watch::Sender<RollbackStatus>,
    /// The published lower bounds.
    lower_bounds: watch::Sender<Option<VoteLowerBounds>>,
    /// Whether `lower_bounds` is set. Checked on every request, without a lock.
    has_lower_bounds: AtomicBool,
    /// Metrics of the opened groups, by log number.
    groups: Mutex<BTreeMap<u64, MetricsReceiver>>,
}

impl fmt::Debug for DataGenerations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataGenerations({:?})", self.rollback_status())
    }
}

impl DataGenerations {
    /// Wraps `storage`. The metadata group runs the rollback check when it starts.
    #[must_use]
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        let write_signal = Arc::<WriteSignal>::default();
        Self {
            inner: Arc::new(Inner {
                tracked: Arc::new(TrackedStorage::new(
                    Arc::clone(&storage),
                    Arc::clone(&write_signal),
                )),
                raw: storage,
                write_signal,
                gate: RequestGate::default(),
                unchecked: AtomicBool::new(false),
                status: watch::Sender::new(RollbackStatus::Pending),
                input_received: Notify::new(),
                peer_began_run: Notify::new(),
                state: Mutex::default(),
                submitting: Arc::default(),
                lower_bounds: watch::Sender::new(None),
                has_lower_bounds: AtomicBool::new(false),
                groups: Mutex::default(),
            }),
        }
    }

    /// Wraps `storage` with rollback detection disabled, for shard groups that run without a
    /// metadata group. The data is assumed to be current.
    #[must_use]
    pub fn unchecked(storage: Arc<dyn Storage>) -> Self {
        let generations = Self::new(storage);
        generations.inner.unchecked.store(true, Ordering::Release);
        generations.input(|state| *state = RecoveryState::unchecked());
        generations
    }

    /// Returns the tracked storage. Every Raft group must write through it.
    #[must_use]
    pub fn storage(&self) -> Arc<dyn Storage> {
        Arc::clone(&self.inner.tracked) as Arc<dyn Storage>
    }

    /// Makes the tracked storage report corruption that no read can detect, such as a state that
    /// differs from the majority's.
    pub(crate) fn report_corruption(&self, error: &StorageError) {
        self.inner.tracked.reported_corruption.record(error);
    }

    /// Returns the latest incarnation that is known to have written to the Raft logs, or `None` if
    /// the metadata log is empty. The state store may have forgotten that incarnation.
    ///
    /// # Errors
    /// Fails if the logs cannot be read.
    pub fn logged_incarnation(&self) -> Result<Option<Incarnation>, StorageError> {
        let log = self.inner.raw.log();
        let record = log.get_record(METADATA, RECORD)?;
        // Opening the metadata group reports a malformed record.
        let own = record.and_then(|record| decode(&record).ok());
        let incarnation = own.map(|(own, _)| own.incarnation());
        Ok(incarnation.or((log.bounds(METADATA)?.last > 0).then_some(Incarnation(0))))
    }

    /// Returns the result of the rollback check.
    #[must_use]
    pub fn rollback_status(&self) -> RollbackStatus {
        *self.inner.status.borrow()
    }

    /// Accepts a detected rollback by persisting the later generation as this node's own. Returns
    /// the incarnation that wrote the lost data, or `None` if no rollback was detected.
    ///
    /// After its next start, which must use a higher incarnation than that, the node participates
    /// with the data it has. It treats that data as a restored backup, because an old membership in
    /// it may name this node as the only voter.
    ///
    /// # Errors
    /// Fails if the generation cannot be persisted.
    pub async fn accept_loss(&self) -> Result<Option<Incarnation>, StorageError> {
        let Some((incarnation, record)) = self.inner.state.lock().accept_loss() else {
            return Ok(None);
        };
        self.record_witnesses().await?;
        self.put(RECORD, record).await?;
        Ok(Some(incarnation))
    }

    /// Reverts the stored generation to the one found at startup. Call it when a rollback is
    /// detected after the node has participated.
    ///
    /// The generations counted since the start are later than those the peers knew. Without this,
    /// the next start would pass the check alongside a node with a different history.
    ///
    /// # Errors
    /// Fails if the generation cannot be persisted.
    pub async fn revert(&self) -> Result<(), StorageError> {
        let written = {
            let _in_order = self.inner.submitting.lock().await;
            let state = self.inner.state.lock();
            self.put(RECORD, state.encode_reverted())
        };
        written.await?;
        self.put(DIVERGED, Bytes::from_static(&[1])).await?;
        self.record_witnesses().await
    }

    /// Whether this node has participated with rolled-back data. Its logs may then have entries of
    /// later terms than its peers', so it must not rejoin with them.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        let record = self.inner.raw.log().get_record(METADATA, DIVERGED);
        record.map_or(true, |record| record.is_some_and(|set| !set.is_empty()))
            || self.inner.state.lock().has_diverged()
    }

    /// Returns this node's knowledge of its own data and that of `peer`.
    #[must_use]
    pub fn evidence_for(&self, peer: NodeId) -> GenerationEvidence {
        self.inner.state.lock().evidence_for(peer)
    }

    /// Returns the histories of the peers, as far as this node knows them.
    #[must_use]
    pub fn peer_histories(&self) -> PeerHistories {
        self.inner.state.lock().peer_histories()
    }

    /// Records the history that a peer has presented. Call it before the link comes up.
    pub fn record_history(&self, peer: NodeId, history: &DataHistory) {
        self.inner.state.lock().handle_history(peer, history);
    }

    /// Adopts a verified peer's records of third nodes. Neither node may be rolled back.
    pub fn adopt_histories(&self, theirs: PeerHistories) {
        self.inner.state.lock().adopt_histories(theirs);
    }

    /// Persists the peers that exposed the rollback, so that the next start waits for them. The
    /// rolled-back data may date from before they joined.
    async fn record_witnesses(&self) -> Result<(), StorageError> {
        let names = self.inner.state.lock().witnesses().join("\n");
        self.put(WITNESSES, names.into()).await
    }

    /// Returns the peers that witnessed a rollback from which this node has not caught up.
    pub(crate) fn witnesses(&self) -> Result<Vec<String>, StorageError> {
        let record = self.inner.raw.log().get_record(METADATA, WITNESSES)?;
        let names = String::from_utf8_lossy(record.as_deref().unwrap_or_default());
        Ok(names.lines().map(str::to_owned).collect())
    }

    /// Loads the stored generations and starts waiting for the peers' reports. `members` maps each
    /// member's name to whether it votes, as of the last applied entry, `applied`.
    pub(crate) fn open<E: From<StorageError> + From<Malformed>>(
        &self,
        config: &RecoveryConfig<'_>,
        members: BTreeMap<String, bool>,
        applied: Option<LogId>,
    ) -> Result<(), E> {
        let record = self.inner.raw.log().get_record(METADATA, RECORD)?;
        let history = self.inner.raw.log().get_record(METADATA, HISTORY)?;
        let opened = RecoveryState::new(
            config,
            record.as_deref(),
            history.as_deref(),
            members,
            applied,
        )?;
        self.input(|state| *state = opened);
        Ok(())
    }

    /// Passes an input to the state machine and publishes the result.
    fn input<T>(&self, input: impl FnOnce(&mut RecoveryState) -> T) -> T {
        let mut state = self.inner.state.lock();
        let output = input(&mut state);
        self.advance(&mut state);
        self.inner.input_received.notify_one();
        output
    }

    /// Advances the locked state machine, publishes the result, and returns its next deadline.
    fn advance(&self, state: &mut RecoveryState) -> Option<Instant> {
        let inner = &self.inner;
        let deadline = state.advance(Instant::now());
        // Publish the bounds first, so that they apply to every request that the gate admits.
        let bounds = state.lower_bounds();
        if inner.lower_bounds.borrow().as_ref() != bounds {
            inner
                .has_lower_bounds
                .store(bounds.is_some(), Ordering::Release);
            inner.lower_bounds.send_replace(bounds.cloned());
        }
        if state.status() != self.rollback_status() {
            if let RollbackStatus::RolledBack { .. } = state.status() {
                inner.gate.close_permanently();
            }
            inner.status.send_replace(state.status());
        }
        state
            .admitted_peers()
            .for_each(|peer| inner.gate.open(peer));
        deadline
    }

    /// Records that this node continues under a higher incarnation.
    pub(crate) fn renew(&self, incarnation: Incarnation) {
        self.inner.state.lock().handle_incarnation(incarnation);
    }

    /// Runs `serve`, which handles a Raft request, once this node may participate and `from` has
    /// reported. The request is dropped if that never happens.
    #[inline]
    pub(crate) fn enter(&self, from: NodeId, serve: impl FnOnce() + Send + 'static) {
        if self.inner.unchecked.load(Ordering::Acquire) {
            serve();
        } else {
            self.inner.gate.enter(from, serve);
        }
    }

    /// Waits for the rollback check. Returns true if this node may participate, and false after a
    /// rollback.
    pub(crate) async fn wait_participating(&self) -> bool {
        let mut changes = self.inner.status.subscribe();
        let decided = changes.wait_for(|status| *status != RollbackStatus::Pending);
        // The sender lives as long as `self`.
        decided
            .await
            .is_ok_and(|status| *status == RollbackStatus::Participating)
    }

    /// Returns a receiver of [`Self::rollback_status`]. The channel closes when the last handle is
    /// dropped.
    pub(crate) fn watch_rollback_status(&self) -> watch::Receiver<RollbackStatus> {
        self.inner.status.subscribe()
    }

    /// Registers a new link and returns the report to send to the peer.
    pub(crate) fn link_up(&self, peer: &Hello) -> Option<Notification> {
        if self.inner.unchecked.load(Ordering::Acquire) {
            return None;
        }
        self.input(|state| state.handle_link_up(peer.node, &peer.name));
        self.inner.state.lock().report_for(peer.node)
    }

    pub(crate) fn link_down(&self, peer: NodeId) {
        let mut state = self.inner.state.lock();
        state.handle_link_down(peer);
        self.inner.gate.close(peer);
    }

    /// Returns the report to send to each connected peer.
    pub(crate) fn outgoing_reports(&self) -> Vec<(NodeId, Notification)> {
        self.inner.state.lock().outgoing_reports()
    }

    /// Handles a peer's report of its own generation and of the latest one it knows of this node.
    /// Returns a report to send back, if needed.
    pub(crate) fn handle_report(&self, from: NodeId, own: u64, yours: u64) -> Option<Notification> {
        let effects = self
            .input(|state| state.handle_report(from, DataGeneration(own), DataGeneration(yours)));
        if effects.must_persist {
            self.inner.write_signal.note_peer_generation();
        }
        if effects.is_new_run {
            self.inner.peer_began_run.notify_one();
        }
        if effects.must_reply {
            self.inner.state.lock().report_for(from)
        } else {
            None
        }
    }

    /// Returns the names of the nodes that must report before this node participates.
    pub(crate) fn awaited_peers(&self) -> Vec<String> {
        let bounds = self.inner.lower_bounds.borrow();
        bounds
            .as_ref()
            .map(VoteLowerBounds::awaited_peers)
            .unwrap_or_default()
    }

    /// Returns the names of the voters that this node awaits because no connected peer saw it stop.
    #[must_use]
    pub fn awaited_voters(&self) -> Vec<String> {
        let state = self.inner.state.lock();
        Vec::from_iter(state.awaited_voters().into_iter().map(str::to_owned))
    }

    /// Passes on the other members' names from a membership that is newer than this node's.
    pub(crate) fn adopt_members(&self, others: BTreeSet<String>) {
        self.input(|state| state.handle_members(others));
    }

    /// Modifies the lower bounds, if there are any.
    pub(crate) fn update_lower_bounds(&self, update: impl FnOnce(&mut VoteLowerBounds)) {
        self.input(|state| state.update_lower_bounds(update));
    }

    /// Removes the lower bounds, once this node has reached them.
    pub(crate) async fn clear_lower_bounds(&self) {
        for record in ROLLBACK_RECORDS {
            if let Err(error) = self.put(record, Bytes::new()).await {
                tracing::debug!(%error, "failed to record that this node has caught up");
            }
        }
        self.input(RecoveryState::handle_caught_up);
    }

    pub(crate) fn lower_bound(&self, group: u64) -> Option<RaftPosition> {
        self.inner.lower_bounds.borrow().as_ref()?.for_group(group)
    }

    /// Waits until the lower bounds are removed.
    pub(crate) async fn wait_data_complete(&self) {
        let mut bounds = self.inner.lower_bounds.subscribe();
        // The sender lives as long as `self`.
        let _ = bounds.wait_for(Option::is_none).await;
    }

    /// Registers an opened group's metrics.
    pub(crate) fn add_group(&self, group: u64, metrics: MetricsReceiver) {
        self.inner.groups.lock().insert(group, metrics);
    }

    pub(crate) fn metrics(&self, group: u64) -> Option<MetricsReceiver> {
        self.inner.groups.lock().get(&group).cloned()
    }

    /// Waits for the peers' reports, then counts generations for as long as this node participates.
    ///
    /// Calls `broadcast` when a new generation is durable. `should_retain` selects the peers whose
    /// generations are kept.
    pub(crate) async fn exchange(
        &self,
        broadcast: impl Fn(),
        should_retain: impl Fn(NodeId) -> bool,
        blocking: BlockingPool,
    ) {
        if self.inner.unchecked.load(Ordering::Acquire) {
            return;
        }
        loop {
            // Reports are evaluated as they arrive; this loop only has to handle the timeout.
            let until = self.advance(&mut self.inner.state.lock());
            if self.rollback_status() != RollbackStatus::Pending {
                break;
            }
            let report = self.inner.input_received.notified();
            match until {
                Some(until) => drop(tokio::time::timeout_at(until, report).await),
                None => report.await,
            }
        }
        while self.rollback_status() == RollbackStatus::Participating {
            let has_raft_writes = self.inner.write_signal.wait().await;
            let in_order = Arc::clone(&self.inner.submitting).lock_owned().await;
            let (next, history, record) = {
                let mut state = self.inner.state.lock();
                let Some(next) = state.next_generation(has_raft_writes, &should_retain) else {
                    return;
                };
                (next, state.take_unsaved_history(), state.encode(next))
            };
            // Shard threads hold the log store's lock often. If one stalls with it, waiting here
            // would stop this thread's heartbeats and cause elections.
            let generations = self.clone();
            let submitted = blocking.run(move || {
                let _in_order = in_order;
                // The log keeps the order of its writes, so only the last must be awaited.
                drop(history.map(|history| generations.put(HISTORY, history)));
                generations.put(RECORD, record)
            });
            if let Err(error) = async { submitted.await?.await }.await {
                // The storage has failed, so this node cannot vote or acknowledge entries either.
                return tracing::debug!(%error, "failed to persist the data generation");
            }
            if has_raft_writes {
                self.inner.state.lock().handle_persisted(next);
                broadcast();
                let urgent = self.inner.peer_began_run.notified();
                let _ = tokio::time::timeout(GENERATION_INTERVAL, urgent).await;
            }
        }
    }

    /// Submits the write immediately. The future resolves when it is durable.
    fn put(
        &self,
        name: &'static str,
        record: Bytes,
    ) -> impl Future<Output = Result<(), StorageError>> + use<> {
        let (done, durable) = oneshot::channel();
        let done = Box::new(move |result| drop(done.send(result)));
        self.inner
            .raw
            .log()
            .put_record(METADATA, name, record, done);
        async { durable.await.unwrap_or(Err(StorageError::Closed)) }
    }
}

impl LowerBounds for DataGenerations {
    /// Takes no lock unless there are bounds.
    #[inline]
    fn enforced_bound(&self, group: u64) -> Option<RaftPosition> {
        if mutant!(FloorsIgnored) {
            return None;
        }
        if !self.inner.has_lower_bounds.load(Ordering::Acquire) {
            return None;
        }
        self.lower_bound(group)
    }
}
