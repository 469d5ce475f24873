//! What a listing shows: which instants can be restored, which one a time selects, and which files
//! have expired. This module does no I/O.

use super::{ChainId, FileKind, FilePath, InstantName, RepositoryError};
use std::collections::{BTreeMap, BTreeSet};

/// A chain without an instant may be another follower's full backup, which can take hours.
const FULL_BACKUP_MS_MAX: u64 = 24 * 3600 * 1000;
/// A pause is a gap if it exceeds both this time and this multiple of the usual pause.
const GAP_MS_MIN: u64 = 10_000;
const GAP_FACTOR: u64 = 3;

/// The chains of a repository, oldest first.
#[derive(Debug)]
pub struct Catalog {
    chains: Vec<Chain>,
}

/// The listed files of a chain.
#[derive(Debug)]
pub struct Chain {
    id: ChainId,
    files: BTreeSet<FileKind>,
    instants: BTreeMap<usize, InstantName>,
    /// The number of instants before the first one that lacks a file.
    usable: usize,
    bytes: u64,
}

/// An instant and its chain.
#[derive(Clone, Copy, Debug)]
pub struct InstantRef<'a> {
    /// The chain.
    pub chain: &'a Chain,
    /// The instant.
    pub name: InstantName,
}

impl Catalog {
    /// Sorts the result of [`super::Store::list`].
    pub fn new(mut listing: Vec<(FilePath, u64)>) -> Self {
        listing.sort_unstable();
        let chains = listing.chunk_by(|a, b| a.0.chain == b.0.chain);
        let chains = chains.map(Chain::new).collect();
        Self { chains }
    }

    /// Returns all chains, including those without an instant.
    pub fn chains(&self) -> &[Chain] {
        &self.chains
    }

    /// Returns the ids of the clusters that have an instant here.
    pub fn clusters(&self) -> BTreeSet<&str> {
        self.instants().map(|at| at.chain.id.cluster()).collect()
    }

    /// Returns all instants, including those that lack a file.
    pub fn instants(&self) -> impl DoubleEndedIterator<Item = InstantRef<'_>> {
        self.chains.iter().flat_map(Chain::instants)
    }

    /// Returns the newest instant that `accepts`. The sequence decides within a chain, because the
    /// cluster's clock may have been corrected.
    pub fn newest(&self, accepts: impl Fn(&InstantRef<'_>) -> bool) -> Option<InstantRef<'_>> {
        let chains = self.chains.iter();
        chains
            .filter_map(|chain| chain.instants().rfind(&accepts))
            .max_by_key(|at| (at.name.time_ms, at.is_restorable()))
    }

    /// Returns the start and the end of each unusually long time without a restorable instant.
    pub fn gaps(&self) -> Vec<(u64, u64)> {
        let restorable = self.instants().filter(InstantRef::is_restorable);
        let mut times: Vec<u64> = restorable.map(|at| at.name.time_ms).collect();
        times.sort_unstable();
        let pauses = times.iter().copied().zip(times.iter().copied().skip(1));
        let mut lengths: Vec<u64> = pauses.clone().map(|(from, to)| to - from).collect();
        lengths.sort_unstable();
        let usual = lengths
            .get(lengths.len().saturating_sub(1) / 2)
            .unwrap_or(&0);
        let limit = GAP_MS_MIN.max(usual.saturating_mul(GAP_FACTOR));
        pauses.filter(|(from, to)| to - from > limit).collect()
    }

    /// Returns the files that the writer of `own` may delete, if everything from `cutoff_ms` on must
    /// stay restorable. After any prefix of these deletions, each remaining instant is still usable.
    pub fn expired(&self, own: &ChainId, cutoff_ms: u64) -> Vec<FilePath> {
        let is_of_cluster = |chain: &Chain| chain.id.cluster() == own.cluster();
        // This instant is the cluster's state at the cutoff, so it supersedes all earlier ones.
        let oldest_kept = self.newest(|at| {
            is_of_cluster(at.chain) && at.is_restorable() && at.name.time_ms <= cutoff_ms
        });
        let Some(oldest_kept) = oldest_kept else {
            return Vec::new();
        };
        let chains = self.chains.iter().filter(|chain| {
            is_of_cluster(chain) && chain.id != *own && chain.end_ms() < oldest_kept.name.time_ms
        });
        chains
            .flat_map(|chain| chain.files.iter().rev().map(|kind| chain.id.file(*kind)))
            .collect()
    }
}

impl Chain {
    fn new(listing: &[(FilePath, u64)]) -> Self {
        let files: BTreeSet<FileKind> = listing.iter().map(|(path, _)| path.kind).collect();
        let instants = files.iter().filter_map(|kind| match kind {
            FileKind::Instant(name) => Some((name.sequence, *name)),
            FileKind::Part(_) | FileKind::Temporary => None,
        });
        let mut chain = Self {
            id: listing[0].0.chain.clone(),
            instants: instants.collect(),
            files,
            usable: 0,
            bytes: (listing.iter()).fold(0, |sum, (_, size)| sum.saturating_add(*size)),
        };
        while chain.check_files(chain.usable).is_ok() {
            chain.usable += 1;
        }
        chain
    }

    /// Returns the chain's id.
    pub fn id(&self) -> &ChainId {
        &self.id
    }

    /// Returns the size of its files.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of instants that lack no file, neither their own nor a predecessor's.
    pub fn usable(&self) -> usize {
        self.usable
    }

    /// Names the first missing file, if a listed instant needs it.
    pub fn damage(&self) -> Option<RepositoryError> {
        let error = self.check_files(self.usable).err();
        error.filter(|_| self.usable < self.instants.len())
    }

    pub(super) fn instant(&self, sequence: usize) -> Result<InstantName, RepositoryError> {
        let missing = || RepositoryError::Missing(format!("{}/{sequence:08}-*", self.id));
        self.instants.get(&sequence).copied().ok_or_else(missing)
    }

    fn instants(&self) -> impl DoubleEndedIterator<Item = InstantRef<'_>> {
        let names = self.instants.values();
        names.map(|&name| InstantRef { chain: self, name })
    }

    fn check_files(&self, sequence: usize) -> Result<(), RepositoryError> {
        let mut parts = self.instant(sequence)?.parts().map(FileKind::Part);
        match parts.find(|part| !self.files.contains(part)) {
            Some(part) => Err(RepositoryError::Missing(self.id.file(part).to_string())),
            None => Ok(()),
        }
    }

    /// Returns the latest time at which the chain is known or assumed to have been in use.
    fn end_ms(&self) -> u64 {
        let last = self.instants.values().map(|name| name.time_ms).max();
        last.unwrap_or(self.id.started_ms().saturating_add(FULL_BACKUP_MS_MAX))
    }
}

impl InstantRef<'_> {
    /// Whether the listing has all files that the instant needs.
    pub fn is_usable(&self) -> bool {
        self.name.sequence < self.chain.usable
    }

    /// Whether the instant is usable and complete.
    pub fn is_restorable(&self) -> bool {
        self.is_usable() && self.name.is_complete
    }
}
