//! Detects that a node's data was rolled back.
//!
//! An operator may restore an older copy of a node's data: a backup, or a snapshot of a volume or
//! virtual machine. The node has then forgotten votes and acknowledged entries that its peers rely
//! on, which breaks Raft's assumptions. Nothing in the copy reveals this, but the peers can:
//! - While a node writes entries or votes in any group, it increments its **data generation**:
//!   immediately at the first write, then at most twice per second. It persists the number and then
//!   sends it to its peers, which persist it too.
//! - When a link comes up, each side reports the latest generation of the other that it knows.
//! - Until enough peers have reported ([`PeerReports`]), a starting node does not participate in
//!   Raft. Incoming votes and appends wait ([`RequestGate`]), and the node does not stand for
//!   election, renew its lease or propose. After that, each peer's requests still wait until its
//!   report has arrived on the current link.
//! - If a peer knows a later generation, this node stays out of Raft until the caller resolves the
//!   rollback. That peer also serves none of this node's requests, some of which may already be in
//!   flight.
//!
//! Generations do not detect three cases: a copy that lacks only the last half second before the
//! node stopped, a copy whose only informed peer is absent, and copies on a majority before a node
//! with newer data connects. The last two are undetectable in principle: to the nodes present they
//! look like a power loss, after which a majority must resume service. A node that is configured to
//! suspect a copy ([`Config::may_be_restored`]) gives up that availability. It waits for all peers
//! and enforces vote lower bounds ([`VoteLowerBounds`]), which cover all three cases.
//!
//! Cost: while anything is written, small records and one message to each peer twice per second;
//! otherwise nothing. A start waits for one message from each peer, or for 0.1 s if some are
//! absent.

mod gate;
mod peer_reports;
mod restored_backup;
mod shared_bounds;
mod storage;
pub(crate) mod vote_bound;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use warren_model::{FeatureLevel, Incarnation, NodeId, planted};
use warren_storage::{Storage, StorageError};
use warren_transport::Hello;

use crate::metadata::config::{Config, OpenError};
use crate::raft::entry::{Malformed, VERSION, strip_version};
use crate::raft::log::METADATA;
use crate::raft::wire::Notification;
use crate::raft::{LogId, MetricsReceiver};
use gate::RequestGate;
use peer_reports::{DataGeneration, PeerReports, RollbackVerdict};
use storage::{TrackedStorage, WriteSignal};
use vote_bound::VoteLowerBounds;

/// Name of the record in the metadata group's log that holds the known generations of all nodes.
const RECORD: &str = "editions";
/// Minimum interval between two generations.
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
    status: watch::Sender<RollbackStatus>,
    /// Notified when a peer's report arrives.
    report_received: Notify,
    state: Mutex<GenerationState>,
    /// Set while the data may be a restored backup that has not caught up.
    lower_bounds: watch::Sender<Option<VoteLowerBounds>>,
    /// Whether `lower_bounds` is set. Checked on every request, without a lock.
    has_lower_bounds: AtomicBool,
    /// Metrics of the opened groups, by log number.
    groups: Mutex<BTreeMap<u64, MetricsReceiver>>,
}

#[derive(Default)]
struct GenerationState {
    /// This node's latest durable generation.
    own: DataGeneration,
    /// The incarnation that is currently writing.
    incarnation: Incarnation,
    /// The latest known generation of each peer.
    known: BTreeMap<NodeId, DataGeneration>,
    reports: PeerReports,
    /// The connected peers.
    linked: BTreeMap<NodeId, LinkedPeer>,
    /// How long to wait for missing reports once a majority has reported.
    report_timeout: Duration,
}

struct LinkedPeer {
    name: String,
    /// Whether the peer's release supports data generations.
    supports_generations: bool,
    /// Whether the peer has reported on this link.
    has_reported: bool,
    /// Whether the peer reported an older generation of its own data than this node knows.
    is_rolled_back: bool,
}

/// Result of the rollback check at startup.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RollbackStatus {
    /// Not enough peers have reported yet.
    Pending,
    /// No rollback was detected, and the node participates in Raft.
    Participating,
    /// A peer knows a later generation of this node's data. The node does not participate in Raft.
    RolledBack {
        /// Whether the rollback was detected only after the node had started to participate.
        late: bool,
    },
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
                report_received: Notify::new(),
                state: Mutex::default(),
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
        generations.disable_check();
        generations
    }

    /// Returns the tracked storage. Every Raft group must write through it.
    #[must_use]
    pub fn storage(&self) -> Arc<dyn Storage> {
        Arc::clone(&self.inner.tracked) as Arc<dyn Storage>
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
    /// with the data it has.
    ///
    /// # Errors
    /// Fails if the generation cannot be persisted.
    pub async fn accept_loss(&self) -> Result<Option<Incarnation>, StorageError> {
        let (later, record) = {
            let mut state = self.inner.state.lock();
            let Some(later) = state.reports.later() else {
                return Ok(None);
            };
            state.own = state.own.max(later);
            (later, state.encode(state.own))
        };
        self.put(record).await?;
        Ok(Some(later.incarnation()))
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
            let state = self.inner.state.lock();
            self.put(state.encode(state.reports.at_startup()))
        };
        written.await
    }

    pub(crate) fn disable_check(&self) {
        self.inner.unchecked.store(true, Ordering::Release);
        self.inner
            .status
            .send_replace(RollbackStatus::Participating);
    }

    /// Loads the stored generations and starts waiting for the peers' reports. `members` maps each
    /// member's name to whether it votes, as of the last applied entry, `applied`.
    pub(crate) fn open(
        &self,
        config: &Config,
        members: BTreeMap<String, bool>,
        applied: Option<LogId>,
    ) -> Result<(), OpenError> {
        let record = self.inner.raw.log().get_record(METADATA, RECORD)?;
        let mut state = GenerationState::default();
        if let Some(record) = record {
            (state.own, state.known) = decode(&record)?;
        }
        if config.may_be_restored {
            let others = members.keys().filter(|name| **name != config.name);
            self.set_lower_bounds(Some(VoteLowerBounds::new(
                others.cloned().collect(),
                applied,
            )));
        }
        state.reports = PeerReports::new(state.own, &config.name, members);
        state.incarnation = config.incarnation;
        // Wait as long as it takes for an unresponsive node to be marked down.
        state.report_timeout = config.lease + config.node_down_after;
        *self.inner.state.lock() = state;
        self.evaluate();
        Ok(())
    }

    /// Records that this node continues under a higher incarnation.
    pub(crate) fn renew(&self, incarnation: Incarnation) {
        let mut state = self.inner.state.lock();
        state.incarnation = state.incarnation.max(incarnation);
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
        let supports_generations = peer.level >= FeatureLevel::DATA_GENERATIONS;
        let linked = LinkedPeer {
            name: peer.name.clone(),
            supports_generations,
            has_reported: false,
            is_rolled_back: false,
        };
        self.inner.state.lock().linked.insert(peer.node, linked);
        if !supports_generations {
            self.record_report(peer.node, None);
        }
        self.report_for(peer.node)
    }

    pub(crate) fn link_down(&self, peer: NodeId) {
        let mut state = self.inner.state.lock();
        state.linked.remove(&peer);
        self.inner.gate.close(peer);
    }

    /// Returns the report to send to each connected peer.
    pub(crate) fn outgoing_reports(&self) -> Vec<(NodeId, Notification)> {
        let linked: Vec<NodeId> = self.inner.state.lock().linked.keys().copied().collect();
        let outgoing = linked
            .into_iter()
            .map(|node| Some((node, self.report_for(node)?)));
        outgoing.flatten().collect()
    }

    fn report_for(&self, to: NodeId) -> Option<Notification> {
        let state = self.inner.state.lock();
        let peer = state
            .linked
            .get(&to)
            .filter(|peer| peer.supports_generations)?;
        // Until the peer has reported, send only the generation found at startup. Otherwise its
        // report could echo a generation of this run, which would be mistaken for one of an earlier
        // run. A rolled-back node has nothing newer to report either.
        let is_rolled_back = matches!(self.rollback_status(), RollbackStatus::RolledBack { .. });
        let own = if state.reports.has_reported(&peer.name) && !is_rolled_back {
            state.own
        } else {
            state.reports.at_startup()
        };
        Some(Notification::Generations {
            own: own.0,
            yours: state.known.get(&to).copied().unwrap_or_default().0,
        })
    }

    /// Handles a peer's report of its own generation and of the latest one it knows of this node.
    /// Returns a report to send back, if needed.
    pub(crate) fn handle_report(&self, from: NodeId, own: u64, yours: u64) -> Option<Notification> {
        let must_notify = {
            let mut state = self.inner.state.lock();
            let known = state.known.entry(from).or_default();
            let is_rolled_back = DataGeneration(own) < *known;
            if *known < DataGeneration(own) {
                *known = DataGeneration(own);
                self.inner.write_signal.note_peer_generation();
            }
            if let Some(peer) = state
                .linked
                .get_mut(&from)
                .filter(|peer| !peer.has_reported)
            {
                peer.is_rolled_back = is_rolled_back;
            }
            let name = state.linked.get(&from).map(|peer| &peer.name);
            let is_first = name.is_some_and(|name| !state.reports.has_reported(name));
            is_first && state.own != state.reports.at_startup()
        };
        self.record_report(from, Some(DataGeneration(yours)));
        if must_notify {
            self.report_for(from)
        } else {
            None
        }
    }

    fn record_report(&self, from: NodeId, yours: Option<DataGeneration>) {
        {
            let mut state = self.inner.state.lock();
            let own = state.own;
            let Some(peer) = state.linked.get_mut(&from) else {
                return;
            };
            peer.has_reported = true;
            let name = peer.name.clone();
            state.reports.record(&name, yours, own);
        }
        self.evaluate();
        self.inner.report_received.notify_one();
    }

    /// Updates the rollback status and the gate from the reports so far. Returns the deadline for
    /// further reports, if there is one.
    fn evaluate(&self) -> Option<Instant> {
        // Hold the lock throughout: links change concurrently, and other callers evaluate too.
        let mut state = self.inner.state.lock();
        let report_timeout = state.report_timeout;
        let mut verdict = state.reports.evaluate(Instant::now(), report_timeout);
        if verdict != RollbackVerdict::RolledBack
            && !self.awaited_peers().is_empty()
            && !planted!(CopiesImpatient)
        {
            verdict = RollbackVerdict::Undecided(None);
        }
        match (verdict, self.rollback_status()) {
            (_, RollbackStatus::RolledBack { .. }) => None,
            (
                RollbackVerdict::RolledBack,
                before @ (RollbackStatus::Pending | RollbackStatus::Participating),
            ) => {
                self.inner.gate.close_permanently();
                let late = before == RollbackStatus::Participating;
                self.inner
                    .status
                    .send_replace(RollbackStatus::RolledBack { late });
                None
            }
            (RollbackVerdict::Undecided(until), RollbackStatus::Pending) => until,
            (RollbackVerdict::Current, RollbackStatus::Pending) => {
                self.inner
                    .status
                    .send_replace(RollbackStatus::Participating);
                self.open_gate(&state);
                None
            }
            (
                RollbackVerdict::Current | RollbackVerdict::Undecided(_),
                RollbackStatus::Participating,
            ) => {
                self.open_gate(&state);
                None
            }
        }
    }

    /// Opens the gate to the peers that have reported and are not themselves rolled back.
    fn open_gate(&self, state: &GenerationState) {
        let reported = state
            .linked
            .iter()
            .filter(|(_, peer)| peer.has_reported && !peer.is_rolled_back);
        reported.for_each(|(node, _)| self.inner.gate.open(*node));
    }

    /// Waits for the peers' reports, then counts generations for as long as this node participates.
    ///
    /// Calls `broadcast` when a new generation is durable. `should_retain` selects the peers whose
    /// generations are kept.
    pub(crate) async fn exchange(
        &self,
        broadcast: impl Fn(),
        should_retain: impl Fn(NodeId) -> bool,
    ) {
        if self.inner.unchecked.load(Ordering::Acquire) {
            return;
        }
        loop {
            // Reports are evaluated as they arrive; this loop only has to handle the timeout.
            let until = self.evaluate();
            if self.rollback_status() != RollbackStatus::Pending {
                break;
            }
            let report = self.inner.report_received.notified();
            match until {
                Some(until) => drop(tokio::time::timeout_at(until, report).await),
                None => report.await,
            }
        }
        while self.rollback_status() == RollbackStatus::Participating {
            let has_raft_writes = self.inner.write_signal.wait().await;
            let (next, written) = {
                let mut state = self.inner.state.lock();
                // Check under the lock, so that no write can follow that of `revert`.
                if self.rollback_status() != RollbackStatus::Participating {
                    return;
                }
                state.known.retain(|node, _| should_retain(*node));
                let next = if has_raft_writes {
                    state
                        .own
                        .max(DataGeneration::before(state.incarnation))
                        .next()
                } else {
                    state.own
                };
                (next, self.put(state.encode(next)))
            };
            if let Err(error) = written.await {
                // The storage has failed, so this node cannot vote or acknowledge entries either.
                return tracing::debug!(%error, "failed to persist the data generation");
            }
            if has_raft_writes {
                self.inner.state.lock().own = next;
                broadcast();
                tokio::time::sleep(GENERATION_INTERVAL).await;
            }
        }
    }

    /// Submits the write immediately. The future resolves when it is durable.
    fn put(&self, record: Bytes) -> impl Future<Output = Result<(), StorageError>> + use<> {
        let (done, durable) = oneshot::channel();
        let done = Box::new(move |result| drop(done.send(result)));
        self.inner
            .raw
            .log()
            .put_record(METADATA, RECORD, record, done);
        async { durable.await.unwrap_or(Err(StorageError::Closed)) }
    }
}

impl GenerationState {
    /// Encodes the stored record, with `own` as this node's generation: a version byte, `u64 own`,
    /// then `u64 node, u64 generation` for each peer. Integers are little-endian.
    fn encode(&self, own: DataGeneration) -> Bytes {
        let mut bytes = vec![VERSION];
        bytes.put_u64_le(own.0);
        for (node, generation) in &self.known {
            bytes.put_u64_le(node.0);
            bytes.put_u64_le(generation.0);
        }
        bytes.into()
    }
}

fn decode(record: &[u8]) -> Result<(DataGeneration, BTreeMap<NodeId, DataGeneration>), Malformed> {
    let number = |rest: &mut &[u8]| {
        let read = rest.try_get_u64_le();
        read.map_err(|_| Malformed::new("data generations", "truncated"))
    };
    let mut rest = strip_version(record, "data generations")?;
    let own = DataGeneration(number(&mut rest)?);
    let mut known = BTreeMap::new();
    while !rest.is_empty() {
        let node = NodeId(number(&mut rest)?);
        known.insert(node, DataGeneration(number(&mut rest)?));
    }
    Ok((own, known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_encoding_matches_golden_bytes() {
        let state = GenerationState {
            known: [
                (NodeId(7), DataGeneration(8)),
                (NodeId(0x0102), DataGeneration(1 << 32)),
            ]
            .into(),
            ..GenerationState::default()
        };
        let bytes = state.encode(DataGeneration(5));
        assert_eq!(
            &bytes[..],
            b"\x01\x05\0\0\0\0\0\0\0\
              \x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\
              \x02\x01\0\0\0\0\0\0\0\0\0\0\x01\0\0\0"
        );
        assert_eq!(decode(&bytes).unwrap(), (DataGeneration(5), state.known));
        assert!(decode(&bytes[..20]).is_err());
    }
}
