//! The bulk of an append that contains shared bodies. Concatenated, its pieces are the entries as
//! [`pack_entries`](crate::raft::bulk::pack_entries) encodes them.
//!
//! ```text
//! bulk     piece*
//! piece    0 length (4) bytes          other bytes
//!          1 length (4) bytes          a body, which the receiver caches
//!          2 length (4) digest (32)    a body that the receiver has
//! ```
//! Lengths are little-endian.

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use warren_model::{NodeId, ShardId};

use super::cache::Occurrence;
use super::{BodyCache, Digest, SharedBody};
use crate::raft::bulk::{PACKED_HEAD_BYTES, put_packed_head};
use crate::raft::entry::{Malformed, encode_entry};
use crate::raft::network::payload_bytes;
use crate::raft::{Entry, EntryPayload};

const OTHER: u8 = 0;
const BODY: u8 = 1;
const DIGEST: u8 = 2;
/// The limits of one append. They bound the memory that a small frame can make its receiver use.
const PACKED_BYTES_MAX: usize = 32 << 20;
const BODIES_MAX: usize = 16 << 10;

/// Encodes entries for `peer`. Returns `None` if they must be sent in another format, because they
/// contain no cached body, or the peer has recently lacked one.
pub(crate) fn encode(
    cache: &BodyCache,
    peer: NodeId,
    shard: ShardId,
    entries: &[Entry],
) -> Option<Bytes> {
    if !cache.is_usable_for(peer) || payload_bytes(entries) > PACKED_BYTES_MAX {
        return None;
    }
    let find = |entry: &Entry| match &entry.payload {
        EntryPayload::Normal(payload) => {
            let payload = payload.bytes();
            (payload.len(), cache.find_for_peer(peer, shard, payload))
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => (0, Vec::new()),
    };
    let found: Vec<(usize, Vec<Occurrence>)> = entries.iter().map(find).collect();
    if found.iter().all(|(_, bodies)| bodies.is_empty()) {
        return None;
    }
    // The entries are not packed first, which would copy every body for every follower.
    let (mut bulk, mut other) = (Vec::new(), Vec::new());
    let (mut packed_bytes, mut omitted_bytes, mut bodies_left) = (0, 0, BODIES_MAX);
    for (entry, (payload_len, bodies)) in entries.iter().zip(&found) {
        let stored = encode_entry(entry).ok()?;
        packed_bytes += PACKED_HEAD_BYTES + stored.len();
        put_packed_head(&mut other, entry, &stored).ok()?;
        let mut done = 0;
        for body in bodies.iter().take(bodies_left) {
            // An encoded entry ends with its payload.
            let (start, len) = (stored.len() - payload_len + body.offset, body.bytes.len());
            debug_assert!(
                stored[start..start + len] == body.bytes[..],
                "a digest must stand for exactly the bytes that it replaces"
            );
            other.put_slice(&stored[done..start]);
            if !other.is_empty() {
                put_piece(&mut bulk, OTHER, other.len(), &other);
                other.clear();
            }
            match body.is_held {
                true => put_piece(&mut bulk, DIGEST, len, &body.digest),
                false => put_piece(&mut bulk, BODY, len, &body.bytes),
            }
            omitted_bytes += if body.is_held { len } else { 0 };
            done = start + len;
        }
        bodies_left = bodies_left.saturating_sub(bodies.len());
        other.put_slice(&stored[done..]);
    }
    if packed_bytes > PACKED_BYTES_MAX {
        return None;
    }
    put_piece(&mut bulk, OTHER, other.len(), &other);
    cache.count_omitted(omitted_bytes);
    Some(bulk.into())
}

fn put_piece(bulk: &mut Vec<u8>, kind: u8, len: usize, contents: &[u8]) {
    bulk.put_u8(kind);
    // A bulk with a piece above `PACKED_BYTES_MAX` is not sent.
    bulk.put_u32_le(len as u32);
    bulk.put_slice(contents);
}

/// A received bulk, some of whose bodies may not have arrived yet.
pub(crate) struct ReceivedPieces {
    pieces: Vec<Bytes>,
    /// The index in `pieces`, length and digest of each body that is still missing.
    missing: Vec<(usize, usize, Digest)>,
    packed_bytes: usize,
}

impl ReceivedPieces {
    /// Decodes a bulk from `sender`, and caches the bodies in it. The appends of other shards may be
    /// waiting for them.
    pub(crate) fn decode(
        cache: &BodyCache,
        sender: NodeId,
        mut bulk: Bytes,
    ) -> Result<Self, Malformed> {
        let malformed = |reason| Malformed::new("append", reason);
        let truncated = || malformed("truncated");
        let (mut pieces, mut missing, mut bodies) = (Vec::new(), Vec::new(), Vec::new());
        let mut packed_bytes = 0usize;
        while let Ok(kind) = bulk.try_get_u8() {
            let len = bulk.try_get_u32_le().map_err(|_| truncated())? as usize;
            packed_bytes = packed_bytes.saturating_add(len);
            if packed_bytes > PACKED_BYTES_MAX || pieces.len() > 2 * BODIES_MAX {
                return Err(malformed("too large"));
            }
            match kind {
                OTHER | BODY if len > bulk.len() => return Err(truncated()),
                OTHER => pieces.push(bulk.split_to(len)),
                BODY => {
                    bodies.push(SharedBody::new(&bulk[..len], BTreeSet::from([sender])));
                    pieces.push(bulk.split_to(len));
                }
                DIGEST => {
                    let mut digest = Digest::default();
                    bulk.try_copy_to_slice(&mut digest)
                        .map_err(|_| truncated())?;
                    missing.push((pieces.len(), len, digest));
                    pieces.push(Bytes::new());
                }
                _ => return Err(malformed("unknown kind of piece")),
            }
        }
        if !bodies.is_empty() {
            cache.insert(&bodies, []);
        }
        Ok(Self {
            pieces,
            missing,
            packed_bytes,
        })
    }

    /// Returns the size of the packed entries.
    pub(crate) fn packed_bytes(&self) -> usize {
        self.packed_bytes
    }

    /// Takes missing bodies from the cache. Returns the packed entries once all are there.
    pub(crate) fn try_assemble(&mut self, cache: &BodyCache) -> Option<Bytes> {
        while let Some((index, len, digest)) = self.missing.last() {
            // The size limit was checked against the announced length.
            self.pieces[*index] = cache.get(digest).filter(|body| body.len() == *len)?;
            self.missing.pop();
        }
        let packed = self.pieces.concat();
        debug_assert_eq!(packed.len(), self.packed_bytes, "every body must be there");
        Some(packed.into())
    }

    /// Waits until the cache has supplied all bodies, and returns the packed entries.
    pub(crate) async fn assemble(mut self, cache: &BodyCache) -> Bytes {
        cache.wait_for(|| self.try_assemble(cache)).await
    }
}
