//! [`BodyCache`], which holds a node's recent shared bodies and knows which peers have them.
//!
//! The cache is a short queue of *generations*. A new one starts when the newest has a quarter of the
//! size limit, and at each call of [`BodyCache::age`]. A leader refers only to bodies of the two
//! newest generations, so a follower with the same limit still has them when the append arrives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_model::{Backoff, NodeId, SessionId, ShardId};

use super::Digest;

const GENERATIONS: usize = 4;
/// The number of generations to which a leader refers.
const REFERABLE_GENERATIONS: usize = 2;
/// Estimates of the memory for bookkeeping.
const BODY_OVERHEAD_BYTES: usize = 384;
const BATCH_OVERHEAD_BYTES: usize = 160;
const HOLDER_BYTES: usize = 24;
/// How long a peer gets whole entries after it has lacked a body. The time doubles if that happens
/// again within [`RELAPSE_WINDOW`] of its end, because each miss delays the peer's replica.
const SUSPENSION: Backoff = Backoff::from_millis(250, 8_000);
const RELAPSE_WINDOW: Duration = Duration::from_secs(2);

/// A run of message records that several shards receive.
#[derive(Clone)]
pub struct SharedBody {
    digest: Digest,
    bytes: Bytes,
    holders: BTreeSet<NodeId>,
}

impl SharedBody {
    /// Copies and hashes `bytes`. The `holders` have the body, or will receive it in a moment.
    pub fn new(bytes: &[u8], holders: BTreeSet<NodeId>) -> Self {
        Self {
            digest: blake3::hash(bytes).into(),
            // A slice would keep a larger buffer alive, which the cache does not count.
            bytes: Bytes::copy_from_slice(bytes),
            holders,
        }
    }

    /// Returns the records.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the nodes that have the body, or will receive it in a moment.
    pub fn holders(&self) -> &BTreeSet<NodeId> {
        &self.holders
    }
}

/// Identifies a session's batch for a shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BatchId {
    /// The shard that logs the batch.
    pub shard: ShardId,
    /// The publishing session.
    pub session: SessionId,
    /// The batch's number among those of the session for this shard.
    pub number: u64,
}

/// The place of a shared body in a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BodySpan {
    /// The offset within the batch's records.
    pub offset: u32,
    /// The index of the body in the list that accompanies the batch.
    pub body: u32,
}

/// Lists the batches in the payload of a shard's entry, each with the offset of its records.
pub type BatchLocator = fn(ShardId, &[u8]) -> Vec<(BatchId, usize)>;

/// A cached body that a payload contains.
pub(super) struct Occurrence {
    pub(super) offset: usize,
    pub(super) digest: Digest,
    pub(super) bytes: Bytes,
    /// Whether the peer has the body, or will receive it in a moment.
    pub(super) is_held: bool,
}

/// The shared bodies that this node has seen in the last two seconds, up to a size limit.
pub struct BodyCache {
    locate_batches: BatchLocator,
    state: Mutex<CacheState>,
    /// The size of all generations, for reading without the lock.
    bytes: AtomicUsize,
    limit: AtomicUsize,
    inserted: Notify,
    omitted_bytes: AtomicU64,
    misses: AtomicU64,
}

#[derive(Default)]
struct CacheState {
    /// The newest generation is first.
    generations: VecDeque<Generation>,
    suspensions: BTreeMap<NodeId, Suspension>,
}

#[derive(Default)]
struct Generation {
    bodies: BTreeMap<Digest, SharedBody>,
    /// The offset and digest of each body in a batch. The bodies are in the same generation.
    batches: BTreeMap<BatchId, Vec<(u32, Digest)>>,
    bytes: usize,
}

/// A time during which a peer is sent no digests.
struct Suspension {
    until: Instant,
    duration: Duration,
}

impl BodyCache {
    /// The default and highest size limit.
    pub const LIMIT_MAX: usize = 32 << 20;
    /// The interval at which [`Self::age`] must be called while the cache is not empty.
    pub const AGE_INTERVAL: Duration = Duration::from_millis(500);

    /// Creates an empty cache.
    pub fn new(locate_batches: BatchLocator) -> Self {
        Self {
            locate_batches,
            state: Mutex::default(),
            bytes: AtomicUsize::new(0),
            limit: AtomicUsize::new(Self::LIMIT_MAX),
            inserted: Notify::new(),
            omitted_bytes: AtomicU64::new(0),
            misses: AtomicU64::new(0),
        }
    }

    /// Returns the memory that the cache uses.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Acquire)
    }

    /// Returns the bytes of the bodies that this node's appends have replaced by digests.
    pub fn omitted_bytes(&self) -> u64 {
        self.omitted_bytes.load(Ordering::Relaxed)
    }

    /// Returns how often a follower has refused this node's appends because it lacked a body.
    pub fn misses(&self) -> u64 {
        self.misses.load(Ordering::Relaxed)
    }

    pub(super) fn count_omitted(&self, bytes: usize) {
        self.omitted_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the size of the largest body that is worth inserting into a cache with this limit.
    pub fn body_bytes_max(limit: usize) -> usize {
        limit.min(Self::LIMIT_MAX) / GENERATIONS
    }

    /// Sets the size limit, up to [`Self::LIMIT_MAX`], and evicts the excess.
    pub fn set_limit(&self, bytes: usize) {
        self.limit
            .store(bytes.min(Self::LIMIT_MAX), Ordering::Relaxed);
        self.update(|_| ());
    }

    /// Starts a generation, and evicts the oldest.
    pub fn age(&self) {
        let now = Instant::now();
        self.update(|state| {
            state.generations.push_front(Generation::default());
            state
                .suspensions
                .retain(|_, suspension| now < suspension.until + RELAPSE_WINDOW);
        });
    }

    /// Waits until the cache is not empty.
    pub async fn wait_until_used(&self) {
        self.wait_for(|| (self.bytes() > 0).then_some(())).await;
    }

    /// Inserts bodies, and their places in batches. The spans of a batch must be in ascending order.
    pub fn insert<'a>(
        &self,
        bodies: &[SharedBody],
        batches: impl IntoIterator<Item = (BatchId, &'a [BodySpan])>,
    ) {
        let resolve = |span: &BodySpan| Some((span.offset, bodies.get(span.body as usize)?.digest));
        let batches: Vec<(BatchId, Vec<_>)> = batches
            .into_iter()
            .map(|(id, spans)| (id, spans.iter().filter_map(resolve).collect()))
            .collect();
        let full = Self::body_bytes_max(self.limit.load(Ordering::Relaxed));
        self.update(|state| {
            let open = state.generations.pop_front_if(|newest| newest.bytes < full);
            let mut newest = open.unwrap_or_default();
            for body in bodies {
                newest.add_body(body);
            }
            for (id, spans) in batches {
                newest.bytes +=
                    BATCH_OVERHEAD_BYTES + spans.capacity() * size_of::<(u32, Digest)>();
                newest.batches.insert(id, spans);
            }
            state.generations.push_front(newest);
        });
        self.inserted.notify_waiters();
    }

    pub(super) fn get(&self, digest: &Digest) -> Option<Bytes> {
        let state = self.state.lock();
        let mut generations = state.generations.iter();
        generations.find_map(|generation| Some(generation.bodies.get(digest)?.bytes.clone()))
    }

    /// Waits until `check` returns a value. It is called again after each insertion.
    pub(super) async fn wait_for<T>(&self, mut check: impl FnMut() -> Option<T>) -> T {
        loop {
            // The future observes `notify_waiters` from its creation, before it is polled.
            let inserted = self.inserted.notified();
            if let Some(value) = check() {
                return value;
            }
            inserted.await;
        }
    }

    /// Returns the cached bodies that `payload` contains, in order and without overlaps. The caller
    /// is about to send the payload to `peer`, which counts as a holder of them from now on.
    pub(super) fn find_for_peer(
        &self,
        peer: NodeId,
        shard: ShardId,
        payload: &[u8],
    ) -> Vec<Occurrence> {
        let batches = (self.locate_batches)(shard, payload);
        let mut found = Vec::new();
        let mut state = self.state.lock();
        for (id, records_at) in batches {
            let mut referable = state.generations.iter_mut().take(REFERABLE_GENERATIONS);
            let Some(generation) = referable.find(|g| g.batches.contains_key(&id)) else {
                continue;
            };
            for (offset, digest) in generation.batches.get(&id).into_iter().flatten() {
                found.extend(generation.bodies.get_mut(digest).map(|body| Occurrence {
                    offset: records_at + *offset as usize,
                    digest: *digest,
                    bytes: body.bytes.clone(),
                    is_held: !body.holders.insert(peer),
                }));
            }
        }
        drop(state);
        // A session reuses the number of a batch that was refused, so an id proves nothing.
        let mut end = 0;
        found.retain(|body| {
            let range = body.offset..body.offset + body.bytes.len();
            let is_there = range.start >= end && payload.get(range.clone()) == Some(&body.bytes);
            if is_there {
                end = range.end;
            }
            is_there
        });
        found
    }

    /// Returns whether appends to `peer` may contain digests.
    pub(super) fn is_usable_for(&self, peer: NodeId) -> bool {
        let is_over = |suspension: &Suspension| Instant::now() >= suspension.until;
        self.bytes() > 0 && self.state.lock().suspensions.get(&peer).is_none_or(is_over)
    }

    /// Records that `peer` has lacked a body. It gets whole entries for a while.
    pub(crate) fn suspend(&self, peer: NodeId) {
        self.misses.fetch_add(1, Ordering::Relaxed);
        let now = Instant::now();
        let mut state = self.state.lock();
        let duration = match state.suspensions.get(&peer) {
            Some(last) if now < last.until => return,
            Some(last) if now < last.until + RELAPSE_WINDOW => SUSPENSION.after(last.duration),
            Some(_) | None => SUSPENSION.min,
        };
        let until = now + duration;
        state
            .suspensions
            .insert(peer, Suspension { until, duration });
        drop(state);
        tracing::debug!(%peer, ?duration, "peer lacks a shared body; sending whole entries");
    }

    /// Applies `change`, and evicts the generations that exceed the limits.
    fn update(&self, change: impl FnOnce(&mut CacheState)) {
        let limit = self.limit.load(Ordering::Relaxed);
        let mut state = self.state.lock();
        change(&mut state);
        let (mut kept, mut bytes) = (0, 0);
        for generation in state.generations.iter().take(GENERATIONS) {
            if bytes + generation.bytes > limit {
                break;
            }
            (kept, bytes) = (kept + 1, bytes + generation.bytes);
        }
        let evicted: Vec<Generation> = state.generations.drain(kept..).collect();
        self.bytes.store(bytes, Ordering::Release);
        // Other threads need not wait while the memory is freed.
        drop(state);
        drop(evicted);
    }
}

impl Generation {
    fn add_body(&mut self, body: &SharedBody) {
        self.bytes += body.holders.len() * HOLDER_BYTES;
        if let Some(equal) = self.bodies.get_mut(&body.digest) {
            return equal.holders.extend(&body.holders);
        }
        self.bytes += BODY_OVERHEAD_BYTES + body.bytes.len();
        self.bodies.insert(body.digest, body.clone());
    }
}

/// A cache that finds no batch in any entry.
impl Default for BodyCache {
    fn default() -> Self {
        Self::new(|_, _| Vec::new())
    }
}

impl fmt::Debug for BodyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BodyCache({} bytes)", self.bytes())
    }
}
