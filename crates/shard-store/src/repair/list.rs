//! The list of a replica's damaged sources, which decides what to inspect next and when a fault
//! counts as permanent. It does no I/O and reads no clock.
//! The crate's [terms](crate#terms) define patches and stand-ins.

use super::salvage::{EntryMessages, Inspection, Salvage, Target};
use super::{DamagedSource, Failure, Patch};
use crate::chunk::ChunkSummary;
use crate::reclaim::rewrite::LiveChunk;
use crate::{Generation, ShardLogLimits, ShardReplica};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{Backoff, ShardId};

/// The bounds of the delay between two rounds for one source, which doubles with each.
const RETRY_DELAY: Backoff = Backoff::from_millis(250, 8_000);
/// The longest delay while reads keep failing on the source.
const WANTED_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The rounds after which a repair counts as stuck. The first may only have found a link down.
const STUCK_ROUNDS: u64 = 3;
/// The patches of a shard may take this many times the size of a chunk, apart from the newest.
const PATCHED_CHUNKS_MAX: u64 = 4;
/// The memory that a patch takes for each message, besides its value.
const PATCH_OVERHEAD: u64 = 96;

#[derive(Debug, Default)]
pub struct DamageList {
    pub(super) sources: BTreeMap<DamagedSource, Damage>,
    /// Files that the loaded checkpoint does not refer to, kept because one of its own is missing.
    pub(super) spares: Vec<Arc<ChunkSummary>>,
    /// The numbers of such files that cannot be read. They are deleted together with the others.
    pub(super) unreadable_spares: Vec<u64>,
    /// Whether a round is in progress.
    pub is_busy: bool,
}

#[derive(Debug, Default)]
pub(super) struct Damage {
    /// A chunk's order and number.
    pub(super) chunk: Option<(u64, u64)>,
    /// The last failure, and since when all rounds have had its fault. `None` before the first.
    failure: Option<(Failure, Duration)>,
    pub(super) is_permanent: bool,
    lacking: u64,
    /// The number of rounds that have ended with messages lacking.
    failed_rounds: u64,
    pub(super) patch: Arc<Patch>,
    patch_bytes: u64,
    stand_in: Option<Bytes>,
    /// When a read last failed on the source.
    wanted_at: Duration,
    inspected_at: Duration,
    delay: Duration,
    due: Duration,
}

/// How a round has changed a source's record.
#[derive(Clone, Copy, Debug)]
pub struct RoundEffect {
    pub is_new: bool,
    /// Set once, when several rounds have failed to find all messages.
    pub is_newly_stuck: bool,
    pub is_permanent: bool,
}

/// A shard replica with damaged messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DamagedReplica {
    /// The shard.
    pub shard: u16,
    /// The number of damaged chunks and log entries.
    pub sources: u64,
    /// The messages of which no intact copy has been found yet.
    pub lacking_messages: u64,
    /// The error of the source that lacks the most messages.
    pub cause: String,
}

impl DamageList {
    /// Returns the stand-ins for damaged entries. Each holds all messages that are live now, so a
    /// reader must take them together with its copy of the indexes.
    pub fn stand_ins(&self) -> BTreeMap<u64, Bytes> {
        let entries = self.entries();
        entries
            .filter_map(|(index, damage)| Some((index, damage.stand_in.clone()?)))
            .collect()
    }

    /// Returns the last entry that no lagging replica can get from this log, or 0.
    pub(crate) fn last_unreadable_entry(&self) -> u64 {
        let is_lasting = |damage: &Damage| damage.is_permanent || damage.delay == RETRY_DELAY.max;
        let mut entries = self.entries().filter(|(_, damage)| is_lasting(damage));
        entries.next_back().map_or(0, |(index, _)| index)
    }

    /// Describes the damage that inspections have found, if any.
    pub fn status(&self, shard: ShardId) -> Option<DamagedReplica> {
        let found = || {
            self.sources
                .values()
                .filter(|damage| damage.failure.is_some())
        };
        let (failure, _) = found()
            .max_by_key(|damage| damage.lacking)?
            .failure
            .as_ref()?;
        Some(DamagedReplica {
            shard: shard.0,
            sources: found().count() as u64,
            lacking_messages: found().map(|damage| damage.lacking).sum(),
            cause: failure.cause.clone(),
        })
    }

    /// Returns the sources that are suspect or damaged.
    pub fn sources(&self) -> impl Iterator<Item = DamagedSource> {
        self.sources.keys().copied()
    }

    /// Returns when the next round is due.
    pub fn next_due(&self) -> Option<Duration> {
        self.sources.values().map(|damage| damage.due).min()
    }

    /// Schedules a source's next round soon, because its messages are about to be removed.
    pub fn retry_soon(&mut self, source: DamagedSource, now: Duration) {
        if let Some(damage) = self.sources.get_mut(&source) {
            (damage.delay, damage.due) = (RETRY_DELAY.min, now + RETRY_DELAY.min);
        }
    }

    fn entries(&self) -> impl DoubleEndedIterator<Item = (u64, &Damage)> {
        let entries = self.sources.range(DamagedSource::Entry(0)..);
        entries.filter_map(|(source, damage)| match source {
            DamagedSource::Entry(index) => Some((*index, damage)),
            DamagedSource::Chunk(_) => None,
        })
    }

    fn patch_bytes(&self) -> u64 {
        self.sources.values().map(|damage| damage.patch_bytes).sum()
    }
}

impl ShardReplica {
    /// Records that a read of `source` has failed. Returns false if the replica does not use it.
    pub fn suspect(
        &mut self,
        source: DamagedSource,
        generation: &Generation,
        now: Duration,
    ) -> bool {
        let sources = &mut self.store.damage.sources;
        if let Some(damage) = sources.get_mut(&source) {
            let is_evicted = damage.lacking == 0 && damage.patch_bytes == 0;
            let delay = if is_evicted {
                RETRY_DELAY.min
            } else {
                WANTED_RETRY_DELAY
            };
            (damage.wanted_at, damage.due) = (now, damage.due.min(damage.inspected_at + delay));
            return true;
        }
        let chunk = match source {
            DamagedSource::Entry(index) if index <= self.state.applied() => None,
            DamagedSource::Entry(_) => return false,
            DamagedSource::Chunk(id) => {
                let catalog = self.store.catalog.read();
                let mut chunks = catalog.chunks().map(|(order, chunk)| (order, chunk.number));
                let Some(chunk) = chunks.find(|(_, number)| generation.chunk_id(*number) == id)
                else {
                    return false;
                };
                Some(chunk)
            }
        };
        let damage = Damage {
            chunk,
            wanted_at: now,
            ..Damage::default()
        };
        sources.insert(source, damage);
        true
    }

    /// Forgets the chunks that have left the catalog and the entries that have been purged.
    pub fn forget_removed_sources(&mut self, last_purged: impl FnOnce() -> Option<u64>) {
        let purged = self
            .store
            .damage
            .entries()
            .next()
            .and_then(|_| last_purged());
        let (list, mut catalog) = (&mut self.store.damage, self.store.catalog.write());
        list.sources.retain(|source, damage| match source {
            DamagedSource::Entry(index) => Some(*index) > purged,
            DamagedSource::Chunk(_) => damage.chunk.is_some_and(|chunk| catalog.contains(chunk)),
        });
        if list.sources.is_empty() {
            let spares = list.spares.drain(..).map(|spare| spare.number);
            spares
                .chain(list.unreadable_spares.drain(..))
                .for_each(|number| catalog.discard(number));
        }
    }

    /// Returns the next round, if one is due. A source that a reader waits for goes first, but never
    /// twice within its delay.
    pub fn next_inspection(&self, now: Duration) -> Option<Inspection> {
        let list = &self.store.damage;
        let due = list.sources.iter().filter(|(_, damage)| damage.due <= now);
        let (&source, damage) =
            due.min_by_key(|(_, damage)| (damage.wanted_at <= damage.inspected_at, damage.due))?;
        let target = match source {
            DamagedSource::Entry(entry) => {
                let extents = self.state.queues().flat_map(|(queue, index)| {
                    let of_entry = index.in_log(entry).filter(|(at, _)| *at == entry);
                    of_entry.map(move |(_, extent)| (queue, extent.clone()))
                });
                Target::Entry(EntryMessages {
                    index: entry,
                    extents: extents.collect(),
                    cached: self.recent.get(entry).cloned(),
                })
            }
            DamagedSource::Chunk(_) => {
                let summary = self.store.catalog.read().get(damage.chunk?.0)?.clone();
                Target::Chunk {
                    chunk: LiveChunk::new(summary, &self.state),
                    spares: list.spares.clone(),
                    catalog: self.store.catalog.clone(),
                }
            }
        };
        Some(Inspection {
            source,
            target,
            known: damage.patch.clone(),
            last_fault: damage.failure.as_ref().map(|(failure, _)| failure.fault),
        })
    }

    /// Forgets a source that a round has found intact. Returns whether an earlier one had not.
    pub fn record_intact(&mut self, source: DamagedSource) -> bool {
        let damage = self
            .store
            .damage
            .sources
            .remove(&source)
            .unwrap_or_default();
        if let Some(chunk) = damage.chunk {
            self.store.catalog.write().set_patch(chunk, None);
        }
        damage.failure.is_some()
    }

    /// Records the result of a round that has found damage, and lets readers use its patch. Returns
    /// `None` if the source is no longer listed.
    pub fn record_damage(
        &mut self,
        source: DamagedSource,
        (salvage, stand_in): (Salvage, Option<Bytes>),
        limits: ShardLogLimits,
        now: Duration,
    ) -> Option<RoundEffect> {
        let (damage, failure) = (
            self.store.damage.sources.get_mut(&source)?,
            salvage.failure?,
        );
        let earlier = damage.failure.take();
        let is_new = earlier.is_none();
        let same = earlier.filter(|(earlier, _)| earlier.fault == failure.fault);
        let since = same.map_or(now, |(_, since)| since);
        let confirmed_at = failure.fault.confirmation_time().map(|time| since + time);
        damage.is_permanent = confirmed_at.is_some_and(|at| at <= now);
        damage.delay = RETRY_DELAY.after(damage.delay);
        let confirmation = confirmed_at.filter(|at| *at > now);
        damage.due = confirmation
            .unwrap_or(Duration::MAX)
            .min(now + damage.delay);
        damage.failed_rounds += u64::from(!salvage.lacking.is_empty());
        let effect = RoundEffect {
            is_new,
            is_newly_stuck: !salvage.lacking.is_empty() && damage.failed_rounds == STUCK_ROUNDS,
            is_permanent: damage.is_permanent,
        };
        (damage.failure, damage.inspected_at) = (Some((failure, since)), now);
        (damage.lacking, damage.stand_in) = (salvage.lacking.len() as u64, stand_in);
        let sizes = salvage
            .patch
            .values()
            .map(|value| value.len() as u64 + PATCH_OVERHEAD);
        (damage.patch_bytes, damage.patch) = (sizes.sum(), Arc::new(salvage.patch));
        if let Some(chunk) = damage.chunk {
            self.store
                .catalog
                .write()
                .set_patch(chunk, Some(damage.patch.clone()));
        }
        self.evict_patches(source, limits);
        Some(effect)
    }

    /// Returns the next entry with messages, which the damage to `entry` may have hit too, unless it
    /// is listed already or the patches have no room for it.
    pub fn entry_to_probe(&self, entry: u64, limits: ShardLogLimits) -> Option<u64> {
        if self.store.damage.patch_bytes() > limits.chunk_bytes() {
            return None;
        }
        let later = self.state.queues().filter_map(|(_, index)| {
            let mut entries = index.in_log(u64::MAX).map(|(at, _)| at);
            entries.find(|at| *at > entry)
        });
        let is_new = |next: &u64| {
            !self
                .store
                .damage
                .sources
                .contains_key(&DamagedSource::Entry(*next))
        };
        later.min().filter(is_new)
    }

    /// Drops the patches that readers have needed least recently, until all fit. A later round
    /// recovers them again.
    fn evict_patches(&mut self, kept: DamagedSource, limits: ShardLogLimits) {
        let list = &mut self.store.damage;
        while list.patch_bytes() > PATCHED_CHUNKS_MAX * limits.chunk_bytes() {
            let others = list
                .sources
                .iter_mut()
                .filter(|(source, damage)| **source != kept && damage.patch_bytes > 0);
            let Some((_, damage)) = others.min_by_key(|(_, damage)| damage.wanted_at) else {
                return;
            };
            (damage.patch, damage.patch_bytes, damage.stand_in) = Default::default();
            if let Some(chunk) = damage.chunk {
                self.store
                    .catalog
                    .write()
                    .set_patch(chunk, Some(damage.patch.clone()));
            }
        }
    }
}
