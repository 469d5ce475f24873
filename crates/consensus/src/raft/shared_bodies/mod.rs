//! Keeps a fanout's messages from being sent again to a node that has them.
//!
//! A *shared body* is a run of message records that a session publishes to several shards. The
//! session's node, and each node to which it forwards the run, put it into their [`BodyCache`]. A
//! shard leader then replaces the run by its digest in the appends to those nodes ([`pieces`]). It
//! sends the run to any other follower once, however many of its shards need it.
//!
//! # Invariants
//! - A follower rebuilds exactly the bytes of the leader's entries. The leader sends a digest only
//!   for bytes that equal its cached body, and each node computes the digests of its own cache.
//! - All else is a hint. A follower that lacks a body refuses the append with [`MISSING_BODY`], and
//!   the leader sends the entries whole. Logs, snapshots and repairs never contain a digest.
//!
//! # Cost
//! A node hashes and copies each shared body once. While the cache is empty, an append costs one
//! atomic load.

mod cache;
pub(crate) mod pieces;
#[cfg(test)]
pub(crate) mod tests;

pub use cache::{BatchId, BatchLocator, BodyCache, BodySpan, SharedBody};

/// The reason with which a follower refuses an append that refers to a body which it lacks.
pub(crate) const MISSING_BODY: &str = "a shared body is not in the cache";

/// The BLAKE3 hash of a body.
type Digest = [u8; blake3::OUT_LEN];
