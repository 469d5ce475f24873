//! Interprets a listing: which instants can be restored, which one a time selects, and which files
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
    /// The length of each file.
    files: BTreeMap<FileKind, u64>,
    instants: BTreeMap<usize, InstantName>,
    /// The number of instants before the first one with a missing or resized file.
    usable: usize,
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

    /// Returns all instants, including unusable ones.
    pub fn instants(&self) -> impl DoubleEndedIterator<Item = InstantRef<'_>> {
        self.chains.iter().flat_map(Chain::instants)
    }

    /// Returns the newest instant that `accepts`. The sequence decides within a chain, because the
    /// cluster's clock may have been corrected.
    pub fn newest<'a>(
        &'a self,
        accepts: impl Fn(&InstantRef<'a>) -> bool,
    ) -> Option<InstantRef<'a>> {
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
    ///
    /// A listing does not show the queues of a chain, so the caller must spare the
    /// [`needed_holders`](crate::needed_holders).
    pub fn expired(&self, own: &ChainId, cutoff_ms: u64) -> Vec<FilePath> {
        let complete = self.state_at(own, cutoff_ms, InstantRef::is_restorable);
        let is_spared = |id: &ChainId| id == own || complete.is_some_and(|at| at.chain.id == *id);
        let kept_from_ms = self.kept_from_ms(own, cutoff_ms);
        self.chains_of(own)
            .filter(|chain| chain.end_ms() < kept_from_ms && !is_spared(&chain.id))
            .flat_map(|chain| chain.files.keys().rev().map(|kind| chain.id.file(*kind)))
            .collect()
    }

    /// Returns the incomplete first instants of the chains that reach `cutoff_ms` or a later time.
    pub(crate) fn incomplete_starts(&self, own: &ChainId, cutoff_ms: u64) -> Vec<InstantRef<'_>> {
        let kept_from_ms = self.kept_from_ms(own, cutoff_ms);
        self.chains_of(own)
            .filter(|chain| chain.end_ms() >= kept_from_ms)
            .filter_map(|chain| chain.instants().next())
            .filter(|at| at.is_usable() && !at.name.is_complete)
            .collect()
    }

    /// Returns the last instant until `time_ms` of each chain of `own`'s cluster, oldest first. A
    /// complete instant has all queues, so the chains that ended before it are omitted. Unusable
    /// instants are included, so that their damage is reported.
    pub fn possible_holders(&self, own: &ChainId, time_ms: u64) -> Vec<InstantRef<'_>> {
        let complete = self.state_at(own, time_ms, InstantRef::is_restorable);
        let times = complete.map_or(0, |at| at.name.time_ms)..=time_ms;
        let accepts = |at: &InstantRef<'_>| times.contains(&at.name.time_ms);
        let chains = self.chains_of(own);
        let mut last = Vec::from_iter(chains.filter_map(|chain| chain.instants().rfind(accepts)));
        last.sort_by_key(|at| at.name.time_ms);
        last
    }

    /// The instant that is the cluster's state at the cutoff supersedes all earlier ones.
    fn kept_from_ms(&self, own: &ChainId, cutoff_ms: u64) -> u64 {
        let state = self.state_at(own, cutoff_ms, InstantRef::is_usable);
        state.map_or(0, |at| at.name.time_ms)
    }

    fn state_at<'a>(
        &'a self,
        own: &ChainId,
        time_ms: u64,
        accepts: fn(&InstantRef<'a>) -> bool,
    ) -> Option<InstantRef<'a>> {
        self.newest(|at| {
            at.chain.id.cluster() == own.cluster() && at.name.time_ms <= time_ms && accepts(at)
        })
    }

    fn chains_of<'a>(&'a self, own: &ChainId) -> impl Iterator<Item = &'a Chain> {
        let chains = self.chains.iter();
        chains.filter(|chain| chain.id.cluster() == own.cluster())
    }
}

impl Chain {
    fn new(listing: &[(FilePath, u64)]) -> Self {
        let files = BTreeMap::from_iter(listing.iter().map(|(path, bytes)| (path.kind, *bytes)));
        let instants = files.keys().filter_map(|kind| match kind {
            FileKind::Instant(name) => Some((name.sequence, *name)),
            FileKind::Part(_) | FileKind::Temporary => None,
        });
        let mut chain = Self {
            id: listing[0].0.chain.clone(),
            instants: instants.collect(),
            files,
            usable: 0,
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
        self.files.values().copied().fold(0, u64::saturating_add)
    }

    /// Returns the number of instants whose files, and whose predecessors' files, are listed whole.
    pub fn usable(&self) -> usize {
        self.usable
    }

    /// Names the first missing or resized file, if a listed instant needs it.
    pub fn damage(&self) -> Option<RepositoryError> {
        let error = self.check_files(self.usable).err();
        error.filter(|_| self.usable < self.instants.len())
    }

    pub(super) fn instant(&self, sequence: usize) -> Result<InstantName, RepositoryError> {
        let missing = || RepositoryError::Missing(format!("{}/{sequence:08}-*", self.id));
        self.instants.get(&sequence).copied().ok_or_else(missing)
    }

    /// Returns the last instant that remains if the one with this sequence number is unusable.
    pub fn instant_before(&self, sequence: usize) -> Option<InstantRef<'_>> {
        let name = self.instant(sequence.checked_sub(1)?).ok()?;
        Some(InstantRef { chain: self, name })
    }

    fn instants(&self) -> impl DoubleEndedIterator<Item = InstantRef<'_>> {
        let names = self.instants.values();
        names.map(|&name| InstantRef { chain: self, name })
    }

    fn check_files(&self, sequence: usize) -> Result<(), RepositoryError> {
        let name = self.instant(sequence)?;
        let (own, mut listed) = (FileKind::Instant(name), 0_u64);
        for kind in name.parts().map(FileKind::Part).chain([own]) {
            let missing = || RepositoryError::Missing(self.id.file(kind).to_string());
            listed = listed.saturating_add(*self.files.get(&kind).ok_or_else(missing)?);
        }
        if listed != name.bytes {
            let cause = format!(
                "with its parts it has {listed} bytes instead of {}",
                name.bytes
            );
            return Err(RepositoryError::Damaged(self.id.file(own), cause));
        }
        Ok(())
    }

    /// Returns the latest time at which the chain is known or assumed to have been in use.
    fn end_ms(&self) -> u64 {
        let last = self.instants.values().map(|name| name.time_ms).max();
        last.unwrap_or(self.id.started_ms().saturating_add(FULL_BACKUP_MS_MAX))
    }
}

impl InstantRef<'_> {
    /// Whether the listing has all files that the instant needs, with their full lengths.
    pub fn is_usable(&self) -> bool {
        self.name.sequence < self.chain.usable
    }

    /// Whether the instant is usable and complete.
    pub fn is_restorable(&self) -> bool {
        self.is_usable() && self.name.is_complete
    }
}
