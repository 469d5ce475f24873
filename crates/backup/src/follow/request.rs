//! The body of a follower's request. Field names are part of the HTTP API.

use crate::Checkpoint;
use serde::{Deserialize, Serialize};

/// Asks for the changes since an instant, or for everything.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowRequest {
    /// The id that the cluster must have.
    pub cluster_id: Option<String>,
    /// The time of the newest stored complete instant, or 0.
    pub stored_ms: u64,
    /// The previous instant of the chain.
    pub since: Option<Checkpoint>,
    /// Witnesses for the queues that were missing from it, or for all.
    pub witnesses: Vec<Witness>,
    /// Whether they are for all queues, so that a source needs no copy of the previous instant.
    pub has_all_witnesses: bool,
}

/// A message that the follower has: its queue's number, its position, and its [hash](Self::hash).
///
/// If a source has the same message there, it has had the same messages at all earlier positions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Witness(pub u64, pub u64, pub u64);

impl Witness {
    /// The most witnesses in one request. Their text stays below 32 MiB.
    pub const COUNT_MAX: usize = 400_000;

    /// Hashes a message as its frame has it.
    pub fn hash(arrived_ms: u64, record: &[u8]) -> u64 {
        let (mut hasher, mut hash) = (blake3::Hasher::new(), [0; 8]);
        hasher.update(&arrived_ms.to_le_bytes()).update(record);
        hasher.finalize_xof().fill(&mut hash);
        u64::from_le_bytes(hash)
    }
}
