//! Whether a node's data is the newest that it had.
//!
//! Somebody may put an older copy of a node's data back: a backup, a snapshot of a volume or of a
//! virtual machine. The node has forgotten then what it has voted and acknowledged since, and
//! others count on that. Nothing in the copy shows it, but the others know:
//! - While a node writes entries or votes, of whatever group, it counts **editions** of its data:
//!   at once when it begins to, then twice a second at most. It stores the number, tells the others
//!   once that is durable, and they store it.
//! - When a link comes up, each says what edition of the other's data it knows.
//! - Until enough have done so ([`reports`]), a node that has started promises nothing: others'
//!   requests to vote and to append wait ([`gate`]), it does not stand for election, renews no
//!   lease and proposes nothing. After that, each other node's requests wait for its word, as long
//!   as the link has not brought it.
//! - If one knows a later edition, this node takes part in nothing until its owner has done
//!   something about it. The one that knows serves none of its requests, which may be on their way.
//!
//! Editions do not show a copy that lacks only the last half second before the node's end; nor one
//! whose only witness is away, or copies of a majority before a node with newer data is linked.
//! Nothing can show the latter two: to all who are there, they look like a loss of power, after
//! which a majority must serve. So a node that is told that its data may be a copy
//! ([`Config::may_be_restored`]) gives that up: it waits for all others, and keeps to [`lower_bounds`], which
//! miss nothing ([`crate::copies`]).
//!
//! Cost: small records and messages to each node twice a second while anything is written, nothing
//! otherwise; a start waits for one message of each other node, or a tenth of a second where not
//! all are there.

mod doubt;
pub(crate) mod floors;
mod gate;
mod storage;
mod witnesses;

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

use crate::config::{Config, OpenError};
use crate::entry::{Malformed, VERSION, strip_version};
use crate::log::METADATA;
use crate::raft::{LogId, MetricsReceiver};
use crate::wire::Notification;
use floors::VoteLowerBounds;
use gate::RequestGate;
use storage::{TrackedStorage, WriteSignal};
use witnesses::{DataGeneration, PeerReports, RollbackVerdict};

/// The known editions of all nodes' data are a record of the metadata group's log.
const RECORD: &str = "editions";
/// The least time between two editions.
const GENERATION_INTERVAL: Duration = Duration::from_millis(500);

/// A node's storage, whose editions the other nodes know. Clones are handles of one.
#[derive(Clone)]
pub struct DataGenerations {
    inner: Arc<Inner>,
}

struct Inner {
    raw: Arc<dyn Storage>,
    tracked: Arc<TrackedStorage>,
    write_signal: Arc<WriteSignal>,
    gate: RequestGate,
    /// Nobody is asked, and nothing is counted.
    unchecked: AtomicBool,
    status: watch::Sender<RollbackStatus>,
    /// Somebody's word has come.
    report_received: Notify,
    state: Mutex<GenerationState>,
    /// As long as the data may be a copy that lacks something.
    lower_bounds: watch::Sender<Option<VoteLowerBounds>>,
    /// Whether there are any, for every request to look at.
    has_lower_bounds: AtomicBool,
    /// Of the groups that were opened, by the numbers of their logs.
    groups: Mutex<BTreeMap<u64, MetricsReceiver>>,
}

#[derive(Default)]
struct GenerationState {
    /// This node's latest edition that is durable.
    own: DataGeneration,
    /// The start of this node that writes now.
    incarnation: Incarnation,
    /// The latest that was heard of the others'.
    known: BTreeMap<NodeId, DataGeneration>,
    reports: PeerReports,
    /// Nodes that are linked, and whether their word has come since this node's start.
    linked: BTreeMap<NodeId, LinkedPeer>,
    /// How long those that are missing are waited for, once a majority has been heard.
    report_timeout: Duration,
}

struct LinkedPeer {
    name: String,
    /// It knows what editions are.
    supports_generations: bool,
    has_reported: bool,
    /// Its data is older than this node knows it to have been.
    is_rolled_back: bool,
}

/// The use that this node may make of its data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum RollbackStatus {
    /// It is not known yet whether it is the newest.
    Pending,
    /// It takes part.
    Participating,
    /// It is older than what the others know of it, and this node takes part in nothing.
    RolledBack {
        /// That has turned out only after it had taken part.
        late: bool,
    },
}

impl fmt::Debug for DataGenerations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Editions({:?})", self.rollback_status())
    }
}

impl DataGenerations {
    /// The editions of what this storage holds. The metadata group asks the others about them.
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

    /// The same where nobody can be asked: for shards without a metadata group. The data is taken
    /// for the newest.
    #[must_use]
    pub fn unchecked(storage: Arc<dyn Storage>) -> Self {
        let generations = Self::new(storage);
        generations.disable_check();
        generations
    }

    /// The storage, as all that give promises must use it.
    #[must_use]
    pub fn storage(&self) -> Arc<dyn Storage> {
        Arc::clone(&self.inner.tracked) as Arc<dyn Storage>
    }

    /// The use that this node may make of its data.
    #[must_use]
    pub fn rollback_status(&self) -> RollbackStatus {
        *self.inner.status.borrow()
    }

    /// If this node's data is older than what others know of it: writes down that it is the newest
    /// all the same, and returns the start of this node that has written what is lost. After its
    /// next start, which must be a later one, it takes part with what it has.
    ///
    /// # Errors
    /// When that cannot be stored.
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

    /// If this node has taken part before its data turned out to be older: takes back the editions
    /// that it has counted since its start. They are later than what the others knew, so its next
    /// start would pass for the newest, beside a node with another history.
    ///
    /// # Errors
    /// When that cannot be stored.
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

    /// Reads what is known, and begins to wait for the word of the other members. They are given by
    /// name, and with whether they vote, as of the entry that was `applied` last.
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
        if config.may_be_copy {
            let others = members.keys().filter(|name| **name != config.name);
            self.set_lower_bounds(Some(VoteLowerBounds::new(
                others.cloned().collect(),
                applied,
            )));
        }
        state.reports = PeerReports::new(state.own, &config.name, members);
        state.incarnation = config.incarnation;
        // As long as it takes until a node that is silent counts as down.
        state.report_timeout = config.lease + config.node_down_after;
        *self.inner.state.lock() = state;
        self.evaluate();
        Ok(())
    }

    /// This node goes on as a later incarnation.
    pub(crate) fn renew(&self, incarnation: Incarnation) {
        let mut state = self.inner.state.lock();
        state.incarnation = state.incarnation.max(incarnation);
    }

    /// Serves a node's request for a promise once this node may give it one. It is dropped if that
    /// never comes.
    #[inline]
    pub(crate) fn enter(&self, from: NodeId, serve: impl FnOnce() + Send + 'static) {
        if self.inner.unchecked.load(Ordering::Acquire) {
            serve();
        } else {
            self.inner.gate.enter(from, serve);
        }
    }

    /// Waits until this node takes part; false if its data is older than it was.
    pub(crate) async fn wait_participating(&self) -> bool {
        let mut changes = self.inner.status.subscribe();
        let decided = changes.wait_for(|status| *status != RollbackStatus::Pending);
        // The sender lives as long as `self`.
        decided
            .await
            .is_ok_and(|status| *status == RollbackStatus::Participating)
    }

    /// [`Self::standing`], to be waited on. It ends with the last handle.
    pub(crate) fn watch_rollback_status(&self) -> watch::Receiver<RollbackStatus> {
        self.inner.status.subscribe()
    }

    /// A link is up. Returns what to tell the node.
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

    /// The notes to send to the nodes that are linked.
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
        // Before its first word it is told only what it may know already: else that would be about
        // this start, and be taken for one about an earlier one.
        // Older data has nothing newer to tell.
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

    /// A node says which edition its data is, and which one of this node's it knows. Returns what
    /// to tell it in turn.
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

    /// Draws the consequences of what has been heard. Returns until when to wait for more, if there
    /// is a limit to it.
    fn evaluate(&self) -> Option<Instant> {
        // Held to the end: links come and go meanwhile, and others judge, too.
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

    /// Serves requests of those whose word has come, unless their data is older than it was.
    fn open_gate(&self, state: &GenerationState) {
        let reported = state
            .linked
            .iter()
            .filter(|(_, peer)| peer.has_reported && !peer.is_rolled_back);
        reported.for_each(|(node, _)| self.inner.gate.open(*node));
    }

    /// Waits for the others' word; then counts editions for as long as this node takes part. `tell`
    /// is called when there is something to tell the others, `keeps` says of which nodes something
    /// is to be remembered.
    pub(crate) async fn exchange(
        &self,
        broadcast: impl Fn(),
        should_retain: impl Fn(NodeId) -> bool,
    ) {
        if self.inner.unchecked.load(Ordering::Acquire) {
            return;
        }
        loop {
            // Each word is judged when it comes; what is left is the end of patience.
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
                // Under the lock, so that nothing is written behind `revert`.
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
                // No more promises are given either.
                return tracing::debug!(%error, "the data's edition is not written");
            }
            if has_raft_writes {
                self.inner.state.lock().own = next;
                broadcast();
                tokio::time::sleep(GENERATION_INTERVAL).await;
            }
        }
    }

    /// Writes at once; the future tells when it is durable.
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
    /// The stored record, with this edition for this node's own: a version, then integers
    /// little-endian: `u64` this node's edition, and for each other node `u64 node`, `u64 edition`.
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
        read.map_err(|_| Malformed::new("editions", "cut short"))
    };
    let mut rest = strip_version(record, "editions")?;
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
