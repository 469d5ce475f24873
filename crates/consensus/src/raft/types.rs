//! openraft's type configuration, shared by all groups, and seeded randomness for the tasks that
//! call openraft.
//!
//! openraft draws election timeouts from a task-local generator. Every task that calls into it must
//! therefore be wrapped by a [`Spawner`], which gives the task its own seed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::future::Future;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use openraft_rt::deterministic_rng::DeterministicRng;
use warren_model::NodeId;

use crate::raft::entry::EntryResults;
use crate::raft::runtime::MinTimeoutRuntime;

/// The tokio runtime with seeded randomness.
pub(crate) type Runtime = DeterministicRng<MinTimeoutRuntime>;
pub(crate) type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::impls::Vote<LeaderId>;
pub(crate) type Entry = openraft::Entry<LeaderId, EntryPayload>;
pub(crate) type EntryPayload = openraft::EntryPayload<Payload, Membership>;
pub(crate) type Membership = openraft::Membership<NodeId, Member>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type Snapshot<D> = openraft::type_config::alias::SnapshotOf<TypeConfig, D>;
pub(crate) type MetricsReceiver =
    openraft::type_config::alias::WatchReceiverOf<TypeConfig, openraft::RaftMetrics<TypeConfig>>;
pub(crate) type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;

/// openraft's type parameters, for both kinds of group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Payload;
    type R = EntryResults;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, Member>;
    type Payload = EntryPayload;
    type Entry = Entry;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = CallbackResponder<T>
    where
        T: Send + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: Send + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// An entry's payload: an encoded batch of proposals in the metadata group (see [`crate::raft::entry`]),
/// or opaque bytes in a shard group.
#[derive(Clone)]
pub(crate) struct Payload {
    bytes: Bytes,
    /// The encoded entry of which `bytes` is the tail, if the payload was decoded from one. It lets
    /// the entry be stored or sent without a copy.
    stored: Option<Bytes>,
    /// Whether the payload has never been in any node's log.
    is_new: bool,
    /// The number of a new payload among the proposals of a shard's leader, and otherwise 0.
    sequence: u64,
    /// If the bytes were left on disk, the index after the last entry to read with them.
    pub(crate) deferred_until: Option<u64>,
}

impl Payload {
    /// Creates a payload that this node is proposing.
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self {
            bytes,
            stored: None,
            is_new: true,
            sequence: 0,
            deferred_until: None,
        }
    }

    /// Creates a payload from an encoded entry whose header is `header` bytes long.
    pub(crate) fn from_stored(stored: Bytes, header: usize) -> Self {
        Self {
            bytes: stored.slice(header..),
            stored: Some(stored),
            is_new: false,
            sequence: 0,
            deferred_until: None,
        }
    }

    /// Creates the placeholder for a committed payload that is read when it is applied.
    pub(crate) fn deferred(until: u64) -> Self {
        Self {
            deferred_until: Some(until),
            ..Self::new(Bytes::new())
        }
    }

    /// Marks a payload as one that this node is proposing.
    pub(crate) fn into_new(self) -> Self {
        Self {
            is_new: true,
            ..self
        }
    }

    /// Whether this node is proposing the payload as leader, so that no log has held it yet.
    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(crate) fn with_sequence(self, sequence: u64) -> Self {
        Self { sequence, ..self }
    }

    pub(crate) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(crate) fn into_bytes(self) -> Bytes {
        self.bytes
    }

    pub(crate) fn stored(&self) -> Option<&Bytes> {
        self.stored.as_ref()
    }

    /// Drops the reference to the encoded entry, so that the entry is copied when it is next
    /// encoded.
    pub(crate) fn detach(&mut self) {
        self.stored = None;
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Payload {}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A group member, as recorded in membership entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Member {
    /// The name from the node's configuration.
    pub(crate) name: String,
    /// The node's transport address when it joined. The routing table has the current one.
    pub(crate) address: String,
}

/// Returns the membership in which `node` is the only member.
pub(crate) fn sole_membership(node: NodeId, member: Member) -> io::Result<Membership> {
    let (voters, members) = (BTreeSet::from([node]), BTreeMap::from([(node, member)]));
    Membership::new(vec![voters], members).map_err(io::Error::other)
}

/// An openraft responder that runs a callback where the entry is applied, without waking another
/// task.
pub(crate) struct CallbackResponder<T>(Box<dyn FnOnce(T) + Send>);

impl<T> CallbackResponder<T> {
    pub(crate) fn new(callback: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(callback))
    }
}

impl<T: Send + 'static> openraft::raft::responder::Responder<TypeConfig, T>
    for CallbackResponder<T>
{
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// Gives each task that calls openraft its own random seed.
#[derive(Debug)]
pub(crate) struct Spawner {
    seed: u64,
    started: AtomicU64,
}

impl Spawner {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            seed,
            started: AtomicU64::new(0),
        }
    }

    /// Wraps a future so that openraft may be called in it.
    pub(crate) fn scope<F: Future>(&self, task: F) -> impl Future<Output = F::Output> + use<F> {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        Runtime::scope(self.seed ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15), task)
    }
}
