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

impl FollowRequest {
    /// Parses a request's body, or says what is wrong with it.
    pub fn parse(body: &[u8]) -> Result<Self, String> {
        let request: Self = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        match request.witnesses.len() <= Witness::COUNT_MAX {
            true => Ok(request),
            false => Err(format!(
                "it may have at most {} witnesses",
                Witness::COUNT_MAX
            )),
        }
    }
}

/// A message that the follower has: its queue's number, its position, and its [hash](Self::hash).
///
/// If a source has the same message there, it has had the same messages at all earlier positions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Witness(pub u64, pub u64, pub u64);

impl Witness {
    /// The most witnesses in one request. Their text stays below 32 MiB.
    pub const COUNT_MAX: usize = 400_000;

    /// Returns the witnesses of one queue, given all of them in order.
    pub fn of_queue(sorted: &[Self], queue: u64) -> &[Self] {
        let rest = &sorted[sorted.partition_point(|witness| witness.0 < queue)..];
        &rest[..rest.partition_point(|witness| witness.0 == queue)]
    }

    /// Hashes a message as its frame has it.
    pub fn hash(arrived_ms: u64, record: &[u8]) -> u64 {
        let (mut hasher, mut hash) = (blake3::Hasher::new(), [0; 8]);
        hasher.update(&arrived_ms.to_le_bytes()).update(record);
        hasher.finalize_xof().fill(&mut hash);
        u64::from_le_bytes(hash)
    }
}
