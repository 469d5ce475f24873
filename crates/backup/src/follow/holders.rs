//! Finds the last contents of the queues that were already missing when a chain began.
//!
//! Such a queue is *absent* from the chain. Its *holder* is the earlier chain with its newest contents.
//! An extraction takes the queue from there, and expiry spares that chain. Both use one search and no
//! stored reference, so a follower's restart changes nothing.
//!
//! Cost: a fold of each chain since the holder, one at a time. Complete instants need no search.

use super::fold::{Fold, FoldError};
use crate::repository::{Catalog, ChainId, ChainReader, InstantRef, RepositoryError, Store};
use crate::{QueueNumber, Scope};
use std::collections::{BTreeMap, BTreeSet};

/// A queue's number, virtual host and name. Rolled-back data can give the number to another queue.
type QueueKey = (QueueNumber, String, String);

/// Why a chain cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChainError {
    /// The chain is unusable from some instant on.
    #[error("{0}")]
    Unusable(String),
    /// The store has failed.
    #[error(transparent)]
    Store(RepositoryError),
}

/// The result of a search.
#[derive(Default)]
pub struct Holders<'a> {
    /// The chains that have the newest contents of some absent queues.
    pub found: Vec<Holder<'a>>,
    /// The chains that could not be read to their end, with the causes.
    pub damaged: Vec<(ChainId, String)>,
}

/// A chain after the first pass of an extraction.
pub struct Holder<'a> {
    /// The last instant that was read.
    pub instant: InstantRef<'a>,
    /// The reader for the second pass.
    pub reader: ChainReader<'a>,
    /// Only the queues that this chain supplies, without definitions.
    pub fold: Fold,
    /// The time of each queue's contents.
    times: BTreeMap<QueueNumber, u64>,
}

impl Fold {
    /// Makes the first pass over a chain. `progress` gets the sequence number of each instant.
    pub fn read(
        reader: &mut ChainReader<'_>,
        mut progress: impl FnMut(usize),
    ) -> Result<Self, ChainError> {
        let mut fold = Self::default();
        reader.read_starts::<ChainError>(|sequence, bytes| {
            progress(sequence);
            Ok(fold.push(bytes)?)
        })?;
        Ok(fold)
    }

    /// Searches `candidates`, oldest first, for the absent queues in `scope`, and dates those it finds.
    /// The caller must extract them from their holders.
    pub fn find_holders<'a>(
        &mut self,
        scope: &Scope,
        store: &'a dyn Store,
        candidates: Vec<InstantRef<'a>>,
    ) -> Result<Holders<'a>, RepositoryError> {
        let holders = search(self.absent(scope).collect(), store, candidates)?;
        for (number, time_ms) in holders.found.iter().flat_map(|holder| &holder.times) {
            let queue = self.missing.entry(*number);
            queue.and_modify(|queue| queue.as_of_ms = Some(*time_ms));
        }
        Ok(holders)
    }

    fn absent(&self, scope: &Scope) -> impl Iterator<Item = QueueKey> {
        self.missing
            .iter()
            .filter(|(number, queue)| !self.queues.contains_key(number) && scope.has_missing(queue))
            .map(|(number, queue)| (*number, queue.vhost.clone(), queue.name.clone()))
    }

    /// Returns the time of a queue's contents, if the fold has them.
    fn held_at(&self, (number, vhost, name): &QueueKey) -> Option<u64> {
        let info = &self.queues.get(number)?.info;
        let stale_ms = self.missing.get(number).and_then(|queue| queue.as_of_ms);
        let is_same = (&info.vhost, &info.name) == (vhost, name);
        is_same.then_some(stale_ms.unwrap_or(self.header.created_ms))
    }
}

/// Returns the chains that must outlive [`Catalog::expired`], because an instant from `cutoff_ms` on
/// needs a queue that they hold or may hold.
pub fn needed_holders(
    store: &dyn Store,
    catalog: &Catalog,
    own: &ChainId,
    cutoff_ms: u64,
) -> Result<BTreeSet<ChainId>, ChainError> {
    let mut absent = BTreeSet::new();
    for start in catalog.incomplete_starts(own, cutoff_ms) {
        match Fold::read(&mut ChainReader::new(store, start), drop) {
            Ok(fold) => absent.extend(fold.absent(&Scope::default())),
            // No instant of that chain can be extracted, and `own` covers the queues that are still missing.
            Err(ChainError::Unusable(_)) if start.chain.id() != own => {}
            Err(error) => return Err(error),
        }
    }
    let holders = search(absent, store, catalog.possible_holders(own, cutoff_ms))?;
    let found = holders.found.iter().map(|holder| holder.instant.chain.id());
    let damaged = holders.damaged.iter().map(|(id, _)| id);
    Ok(found.chain(damaged).cloned().collect())
}

fn search<'a>(
    absent: BTreeSet<QueueKey>,
    store: &'a dyn Store,
    mut candidates: Vec<InstantRef<'a>>,
) -> Result<Holders<'a>, RepositoryError> {
    let mut newest = BTreeMap::from_iter(absent.into_iter().map(|key| (key, None)));
    let mut holders = Holders::default();
    while let Some(instant) = candidates.pop() {
        if newest.values().all(|ms| *ms >= Some(instant.name.time_ms)) {
            continue;
        }
        let mut reader = ChainReader::new(store, instant);
        let mut whole = match Fold::read(&mut reader, drop) {
            Ok(fold) => fold,
            Err(ChainError::Store(error)) => return Err(error),
            Err(ChainError::Unusable(cause)) => {
                holders.damaged.push((instant.chain.id().clone(), cause));
                candidates.extend(instant.chain.instant_before(reader.position()));
                continue;
            }
        };
        let (mut fold, mut times) = (Fold::default(), BTreeMap::new());
        fold.instants = whole.instants;
        for (key, newest_ms) in &mut newest {
            if let Some(time_ms) = whole.held_at(key).filter(|ms| Some(*ms) > *newest_ms) {
                // Two followers may have seen a queue for different lengths of time.
                if newest_ms.replace(time_ms).is_some() {
                    holders.forget(key.0);
                }
                times.insert(key.0, time_ms);
                fold.queues.extend(whole.queues.remove_entry(&key.0));
            }
        }
        holders.found.push(Holder {
            instant,
            reader,
            fold,
            times,
        });
        holders.found.retain(|holder| !holder.times.is_empty());
    }
    Ok(holders)
}

impl Holders<'_> {
    fn forget(&mut self, number: QueueNumber) {
        for holder in &mut self.found {
            holder.times.remove(&number);
            holder.fold.queues.remove(&number);
        }
    }
}

impl From<RepositoryError> for ChainError {
    fn from(error: RepositoryError) -> Self {
        match error {
            RepositoryError::Missing(_)
            | RepositoryError::Damaged(..)
            | RepositoryError::Incompatible(..) => Self::Unusable(error.to_string()),
            RepositoryError::Unavailable(_)
            | RepositoryError::Refused(_)
            | RepositoryError::Misconfigured(_) => Self::Store(error),
        }
    }
}

impl From<FoldError> for ChainError {
    fn from(error: FoldError) -> Self {
        Self::Unusable(error.to_string())
    }
}
