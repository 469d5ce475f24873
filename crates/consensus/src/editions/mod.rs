//! Whether a node's data is the newest that it had.
//!
//! Somebody may put an older copy of a node's data back: a backup, a snapshot of a volume or of a
//! virtual machine. The node has forgotten then what it has voted and acknowledged since, and
//! others count on that. Nothing in the copy shows it, but the others know:
//! - While a node writes entries or votes, of whatever group, it counts **editions** of its data:
//!   at once when it begins to, then twice a second at most. It stores the number, tells the others
//!   once that is durable, and they store it.
//! - When a link comes up, each says what edition of the other's data it knows.
//! - Until enough have done so ([`witnesses`]), a node that has started promises nothing: others'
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
//! ([`Config::may_be_copy`]) gives that up: it waits for all others, and keeps to [`floors`], which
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
use warren_model::{Incarnation, Level, NodeId, planted};
use warren_storage::{Storage, StorageError};
use warren_transport::Hello;

use crate::config::{Config, OpenError};
use crate::entry::{Malformed, VERSION, versioned};
use crate::log::METADATA;
use crate::raft::{LogId, MetricsReceiver};
use crate::wire::Note;
use floors::Floors;
use gate::Gate;
use storage::{Watched, Written};
use witnesses::{Edition, Verdict, Witnesses};

/// The known editions of all nodes' data are a record of the metadata group's log.
const RECORD: &str = "editions";
/// The least time between two editions.
const PERIOD: Duration = Duration::from_millis(500);

/// A node's storage, whose editions the other nodes know. Clones are handles of one.
#[derive(Clone)]
pub struct Editions {
    inner: Arc<Inner>,
}

struct Inner {
    raw: Arc<dyn Storage>,
    watched: Arc<Watched>,
    written: Arc<Written>,
    gate: Gate,
    /// Nobody is asked, and nothing is counted.
    unwitnessed: AtomicBool,
    standing: watch::Sender<Standing>,
    /// Somebody's word has come.
    words: Notify,
    state: Mutex<State>,
    /// As long as the data may be a copy that lacks something.
    floors: watch::Sender<Option<Floors>>,
    /// Whether there are any, for every request to look at.
    has_floors: AtomicBool,
    /// Of the groups that were opened, by the numbers of their logs.
    groups: Mutex<BTreeMap<u64, MetricsReceiver>>,
}

#[derive(Default)]
struct State {
    /// This node's latest edition that is durable.
    own: Edition,
    /// The start of this node that writes now.
    start: Incarnation,
    /// The latest that was heard of the others'.
    known: BTreeMap<NodeId, Edition>,
    witnesses: Witnesses,
    /// Nodes that are linked, and whether their word has come since this node's start.
    linked: BTreeMap<NodeId, Peer>,
    /// How long those that are missing are waited for, once a majority has been heard.
    patience: Duration,
}

struct Peer {
    name: String,
    /// It knows what editions are.
    speaks: bool,
    heard: bool,
    /// Its data is older than this node knows it to have been.
    is_older: bool,
}

/// The use that this node may make of its data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Standing {
    /// It is not known yet whether it is the newest.
    Open,
    /// It takes part.
    TakesPart,
    /// It is older than what the others know of it, and this node takes part in nothing.
    Older {
        /// That has turned out only after it had taken part.
        late: bool,
    },
}

impl fmt::Debug for Editions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Editions({:?})", self.standing())
    }
}

impl Editions {
    /// The editions of what this storage holds. The metadata group asks the others about them.
    #[must_use]
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        let written = Arc::<Written>::default();
        Self {
            inner: Arc::new(Inner {
                watched: Arc::new(Watched::new(Arc::clone(&storage), Arc::clone(&written))),
                raw: storage,
                written,
                gate: Gate::default(),
                unwitnessed: AtomicBool::new(false),
                standing: watch::Sender::new(Standing::Open),
                words: Notify::new(),
                state: Mutex::default(),
                floors: watch::Sender::new(None),
                has_floors: AtomicBool::new(false),
                groups: Mutex::default(),
            }),
        }
    }

    /// The same where nobody can be asked: for shards without a metadata group. The data is taken
    /// for the newest.
    #[must_use]
    pub fn unwitnessed(storage: Arc<dyn Storage>) -> Self {
        let editions = Self::new(storage);
        editions.trust();
        editions
    }

    /// The storage, as all that give promises must use it.
    #[must_use]
    pub fn storage(&self) -> Arc<dyn Storage> {
        Arc::clone(&self.inner.watched) as Arc<dyn Storage>
    }

    /// The use that this node may make of its data.
    #[must_use]
    pub fn standing(&self) -> Standing {
        *self.inner.standing.borrow()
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
            let Some(later) = state.witnesses.later() else {
                return Ok(None);
            };
            state.own = state.own.max(later);
            (later, state.encode(state.own))
        };
        self.put(record).await?;
        Ok(Some(later.start()))
    }

    /// If this node has taken part before its data turned out to be older: takes back the editions
    /// that it has counted since its start. They are later than what the others knew, so its next
    /// start would pass for the newest, beside a node with another history.
    ///
    /// # Errors
    /// When that cannot be stored.
    pub async fn take_back(&self) -> Result<(), StorageError> {
        let written = {
            let state = self.inner.state.lock();
            self.put(state.encode(state.witnesses.found()))
        };
        written.await
    }

    pub(crate) fn trust(&self) {
        self.inner.unwitnessed.store(true, Ordering::Release);
        self.inner.standing.send_replace(Standing::TakesPart);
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
        let mut state = State::default();
        if let Some(record) = record {
            (state.own, state.known) = decode(&record)?;
        }
        if config.may_be_copy {
            let others = members.keys().filter(|name| **name != config.name);
            self.set_floors(Some(Floors::new(others.cloned().collect(), applied)));
        }
        state.witnesses = Witnesses::new(state.own, &config.name, members);
        state.start = config.incarnation;
        // As long as it takes until a node that is silent counts as down.
        state.patience = config.lease + config.node_down_after;
        *self.inner.state.lock() = state;
        self.judge();
        Ok(())
    }

    /// This node goes on as a later incarnation.
    pub(crate) fn renew(&self, start: Incarnation) {
        let mut state = self.inner.state.lock();
        state.start = state.start.max(start);
    }

    /// Serves a node's request for a promise once this node may give it one. It is dropped if that
    /// never comes.
    #[inline]
    pub(crate) fn enter(&self, from: NodeId, serve: impl FnOnce() + Send + 'static) {
        if self.inner.unwitnessed.load(Ordering::Acquire) {
            serve();
        } else {
            self.inner.gate.enter(from, serve);
        }
    }

    /// Waits until this node takes part; false if its data is older than it was.
    pub(crate) async fn takes_part(&self) -> bool {
        let mut changes = self.inner.standing.subscribe();
        let decided = changes.wait_for(|standing| *standing != Standing::Open);
        // The sender lives as long as `self`.
        decided
            .await
            .is_ok_and(|standing| *standing == Standing::TakesPart)
    }

    /// [`Self::standing`], to be waited on. It ends with the last handle.
    pub(crate) fn standings(&self) -> watch::Receiver<Standing> {
        self.inner.standing.subscribe()
    }

    /// A link is up. Returns what to tell the node.
    pub(crate) fn link_up(&self, peer: &Hello) -> Option<Note> {
        if self.inner.unwitnessed.load(Ordering::Acquire) {
            return None;
        }
        let speaks = peer.level >= Level::EDITIONS;
        let linked = Peer {
            name: peer.name.clone(),
            speaks,
            heard: false,
            is_older: false,
        };
        self.inner.state.lock().linked.insert(peer.node, linked);
        if !speaks {
            self.heard(peer.node, None);
        }
        self.note(peer.node)
    }

    pub(crate) fn link_down(&self, peer: NodeId) {
        let mut state = self.inner.state.lock();
        state.linked.remove(&peer);
        self.inner.gate.close(peer);
    }

    /// The notes to send to the nodes that are linked.
    pub(crate) fn notes(&self) -> Vec<(NodeId, Note)> {
        let linked: Vec<NodeId> = self.inner.state.lock().linked.keys().copied().collect();
        let notes = linked
            .into_iter()
            .map(|node| Some((node, self.note(node)?)));
        notes.flatten().collect()
    }

    fn note(&self, to: NodeId) -> Option<Note> {
        let state = self.inner.state.lock();
        let peer = state.linked.get(&to).filter(|peer| peer.speaks)?;
        // Before its first word it is told only what it may know already: else that would be about
        // this start, and be taken for one about an earlier one.
        // Older data has nothing newer to tell.
        let is_older = matches!(self.standing(), Standing::Older { .. });
        let own = if state.witnesses.has_heard(&peer.name) && !is_older {
            state.own
        } else {
            state.witnesses.found()
        };
        Some(Note::Editions {
            own: own.0,
            yours: state.known.get(&to).copied().unwrap_or_default().0,
        })
    }

    /// A node says which edition its data is, and which one of this node's it knows. Returns what
    /// to tell it in turn.
    pub(crate) fn hear(&self, from: NodeId, own: u64, yours: u64) -> Option<Note> {
        let has_news = {
            let mut state = self.inner.state.lock();
            let known = state.known.entry(from).or_default();
            let is_older = Edition(own) < *known;
            if *known < Edition(own) {
                *known = Edition(own);
                self.inner.written.heard();
            }
            if let Some(peer) = state.linked.get_mut(&from).filter(|peer| !peer.heard) {
                peer.is_older = is_older;
            }
            let name = state.linked.get(&from).map(|peer| &peer.name);
            let is_first = name.is_some_and(|name| !state.witnesses.has_heard(name));
            is_first && state.own != state.witnesses.found()
        };
        self.heard(from, Some(Edition(yours)));
        if has_news { self.note(from) } else { None }
    }

    fn heard(&self, from: NodeId, yours: Option<Edition>) {
        {
            let mut state = self.inner.state.lock();
            let own = state.own;
            let Some(peer) = state.linked.get_mut(&from) else {
                return;
            };
            peer.heard = true;
            let name = peer.name.clone();
            state.witnesses.hear(&name, yours, own);
        }
        self.judge();
        self.inner.words.notify_one();
    }

    /// Draws the consequences of what has been heard. Returns until when to wait for more, if there
    /// is a limit to it.
    fn judge(&self) -> Option<Instant> {
        // Held to the end: links come and go meanwhile, and others judge, too.
        let mut state = self.inner.state.lock();
        let patience = state.patience;
        let mut verdict = state.witnesses.judge(Instant::now(), patience);
        if verdict != Verdict::Older && !self.awaited().is_empty() && !planted!(CopiesImpatient) {
            verdict = Verdict::Open(None);
        }
        match (verdict, self.standing()) {
            (_, Standing::Older { .. }) => None,
            (Verdict::Older, before @ (Standing::Open | Standing::TakesPart)) => {
                self.inner.gate.close_for_good();
                let late = before == Standing::TakesPart;
                self.inner.standing.send_replace(Standing::Older { late });
                None
            }
            (Verdict::Open(until), Standing::Open) => until,
            (Verdict::Newest, Standing::Open) => {
                self.inner.standing.send_replace(Standing::TakesPart);
                self.let_in(&state);
                None
            }
            (Verdict::Newest | Verdict::Open(_), Standing::TakesPart) => {
                self.let_in(&state);
                None
            }
        }
    }

    /// Serves requests of those whose word has come, unless their data is older than it was.
    fn let_in(&self, state: &State) {
        let heard = state
            .linked
            .iter()
            .filter(|(_, peer)| peer.heard && !peer.is_older);
        heard.for_each(|(node, _)| self.inner.gate.open(*node));
    }

    /// Waits for the others' word; then counts editions for as long as this node takes part. `tell`
    /// is called when there is something to tell the others, `keeps` says of which nodes something
    /// is to be remembered.
    pub(crate) async fn exchange(&self, tell: impl Fn(), keeps: impl Fn(NodeId) -> bool) {
        if self.inner.unwitnessed.load(Ordering::Acquire) {
            return;
        }
        loop {
            // Each word is judged when it comes; what is left is the end of patience.
            let until = self.judge();
            if self.standing() != Standing::Open {
                break;
            }
            let word = self.inner.words.notified();
            match until {
                Some(until) => drop(tokio::time::timeout_at(until, word).await),
                None => word.await,
            }
        }
        while self.standing() == Standing::TakesPart {
            let promises = self.inner.written.wait().await;
            let (next, written) = {
                let mut state = self.inner.state.lock();
                // Under the lock, so that nothing is written behind `take_back`.
                if self.standing() != Standing::TakesPart {
                    return;
                }
                state.known.retain(|node, _| keeps(*node));
                let next = if promises {
                    state.own.max(Edition::before(state.start)).next()
                } else {
                    state.own
                };
                (next, self.put(state.encode(next)))
            };
            if let Err(error) = written.await {
                // No more promises are given either.
                return tracing::debug!(%error, "the data's edition is not written");
            }
            if promises {
                self.inner.state.lock().own = next;
                tell();
                tokio::time::sleep(PERIOD).await;
            }
        }
    }

    /// Writes at once; the future tells when it is durable.
    fn put(&self, record: Bytes) -> impl Future<Output = Result<(), StorageError>> + use<> {
        let (done, answer) = oneshot::channel();
        let done = Box::new(move |result| drop(done.send(result)));
        self.inner
            .raw
            .log()
            .put_record(METADATA, RECORD, record, done);
        async { answer.await.unwrap_or(Err(StorageError::Closed)) }
    }
}

impl State {
    /// The stored record, with this edition for this node's own: a version, then integers
    /// little-endian: `u64` this node's edition, and for each other node `u64 node`, `u64 edition`.
    fn encode(&self, own: Edition) -> Bytes {
        let mut bytes = vec![VERSION];
        bytes.put_u64_le(own.0);
        for (node, edition) in &self.known {
            bytes.put_u64_le(node.0);
            bytes.put_u64_le(edition.0);
        }
        bytes.into()
    }
}

fn decode(record: &[u8]) -> Result<(Edition, BTreeMap<NodeId, Edition>), Malformed> {
    let number = |rest: &mut &[u8]| {
        let read = rest.try_get_u64_le();
        read.map_err(|_| Malformed::new("editions", "cut short"))
    };
    let mut rest = versioned(record, "editions")?;
    let own = Edition(number(&mut rest)?);
    let mut known = BTreeMap::new();
    while !rest.is_empty() {
        let node = NodeId(number(&mut rest)?);
        known.insert(node, Edition(number(&mut rest)?));
    }
    Ok((own, known))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_record_never_changes() {
        let state = State {
            known: [(NodeId(7), Edition(8)), (NodeId(0x0102), Edition(1 << 32))].into(),
            ..State::default()
        };
        let bytes = state.encode(Edition(5));
        assert_eq!(
            &bytes[..],
            b"\x01\x05\0\0\0\0\0\0\0\
              \x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\
              \x02\x01\0\0\0\0\0\0\0\0\0\0\x01\0\0\0"
        );
        assert_eq!(decode(&bytes).unwrap(), (Edition(5), state.known));
        assert!(decode(&bytes[..20]).is_err());
    }
}
