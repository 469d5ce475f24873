//! The paths of a repository's files. They tell enough to select and expire instants from a listing.
//!
//! ```text
//! CLUSTER-STARTED-RANDOM/
//!   SEQUENCE-TIME-BYTES-FIRSTPART-PARTS.instant     or .incomplete
//!   part-NUMBER
//! ```
//!
//! Parts sort after instants, so an ordered listing that has a new instant also has its parts.
//!
//! Invariant: a path is only ever built from a [`FilePath`], so nothing in a store can choose one.

use std::fmt;
use std::ops::Range;

/// The name of a chain's directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ChainId {
    started_ms: u64,
    cluster: String,
    random: u64,
}

/// The name of an instant file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct InstantName {
    /// The number of earlier instants in its chain.
    pub sequence: usize,
    /// The cluster's time in milliseconds since the Unix epoch. It may step backwards.
    pub time_ms: u64,
    /// Whether it has the present contents of all queues.
    pub is_complete: bool,
    /// The total length of the instant file and its parts, so that a listing shows a truncated file.
    pub(super) bytes: u64,
    pub(super) first_part: u32,
    pub(super) part_count: u32,
}

/// A file in a chain's directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileKind {
    /// A file that a store without atomic writes has not renamed yet.
    Temporary,
    /// A piece of an instant. Parts are numbered through the whole chain.
    Part(u32),
    /// The first bytes of an instant, and the hashes of its parts.
    Instant(InstantName),
}

/// The path of a file, relative to the repository.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FilePath {
    /// The directory.
    pub chain: ChainId,
    /// The file.
    pub kind: FileKind,
}

impl ChainId {
    /// Returns `None` unless `cluster` consists of ASCII letters and digits.
    pub fn new(cluster: &str, started_ms: u64, random: u64) -> Option<Self> {
        let is_valid = !cluster.is_empty() && cluster.bytes().all(|c| c.is_ascii_alphanumeric());
        is_valid.then(|| Self {
            started_ms,
            cluster: cluster.to_owned(),
            random,
        })
    }

    /// Parses a directory's name.
    pub fn parse(text: &str) -> Option<Self> {
        let (cluster, rest) = text.split_once('-')?;
        let (started, random) = rest.split_once('-')?;
        let random = u64::from_str_radix(random, 16).ok()?;
        Self::new(cluster, started.parse().ok()?, random).filter(|id| id.to_string() == text)
    }

    /// Returns the id of the cluster that the chain belongs to.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(super) fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Returns the path of one of the chain's files.
    pub fn file(&self, kind: FileKind) -> FilePath {
        let chain = self.clone();
        FilePath { chain, kind }
    }
}

impl InstantName {
    pub(super) fn parts(&self) -> Range<u32> {
        self.first_part..self.first_part.saturating_add(self.part_count)
    }

    fn parse(text: &str) -> Option<Self> {
        let (numbers, extension) = text.split_once('.')?;
        let mut numbers = numbers.split('-');
        Some(Self {
            sequence: numbers.next()?.parse().ok()?,
            time_ms: numbers.next()?.parse().ok()?,
            bytes: numbers.next()?.parse().ok()?,
            first_part: numbers.next()?.parse().ok()?,
            part_count: numbers.next()?.parse().ok()?,
            is_complete: extension == "instant",
        })
    }
}

impl FilePath {
    /// Returns `None` for a path that no follower writes.
    pub fn parse(text: &str) -> Option<Self> {
        let (chain, name) = text.split_once('/')?;
        let kind = match name.strip_prefix("part-") {
            Some(number) => FileKind::Part(number.parse().ok()?),
            None => InstantName::parse(name).map_or(FileKind::Temporary, FileKind::Instant),
        };
        Some(ChainId::parse(chain)?.file(kind)).filter(|path| path.to_string() == text)
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, started) = (&self.cluster, self.started_ms);
        write!(out, "{cluster}-{started:013}-{:016x}", self.random)
    }
}

impl fmt::Display for FilePath {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/", self.chain)?;
        match self.kind {
            FileKind::Temporary => out.write_str("unfinished.tmp"),
            FileKind::Part(number) => write!(out, "part-{number:08}"),
            FileKind::Instant(name) => {
                let (sequence, time, bytes) = (name.sequence, name.time_ms, name.bytes);
                let extension = match name.is_complete {
                    true => "instant",
                    false => "incomplete",
                };
                let (first, count) = (name.first_part, name.part_count);
                write!(
                    out,
                    "{sequence:08}-{time:013}-{bytes}-{first}-{count}.{extension}"
                )
            }
        }
    }
}
