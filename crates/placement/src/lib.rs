//! Assigns shards to nodes, as a pure function of the cluster's members.
//!
//! The main type is [`Ring`], a consistent-hash ring. Each member has [`VNODES`] virtual nodes on
//! it, at positions derived from the member's *name*, so a replacement node inherits its
//! predecessor's positions. A shard also has a position, and is assigned to the first members
//! clockwise from it.
//!
//! A ring is built from the routing table's members for each epoch. The node queries it for a
//! shard's replicas, preferred leader and current leader. The admin CLI uses [`Ring::plan`] to
//! preview the moves that a membership change would cause.
//!
//! The crate may depend only on `model`, and uses no clock, randomness or I/O.
//!
//! # Invariants
//! - Equal sets of members produce equal rings, in any order, on every node and in every release:
//!   [`hash`] never changes.
//! - A member that is marked down stays on the ring. Only its share moves, to the next members that
//!   are up, and exactly that share returns when it recovers.
//! - A joining member takes about its fair share, and nothing else moves.
//!
//! # Cost
//! A ring of n members takes n × 128 × 16 bytes. A lookup is a binary search and a short walk.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod ring;

pub use ring::{Member, Move, REPLICAS, Ring, VNODES, Vnode};

use warren_model::ShardId;

/// The stable placement hash: 64-bit FNV-1a over the parts, each followed by its length (`u64`,
/// little-endian), and then the splitmix64 finalizer. Changing it would move shards between nodes
/// and queues between shards.
pub fn hash(parts: &[&[u8]]) -> u64 {
    let mut state: u64 = 0xcbf2_9ce4_8422_2325;
    let mut write = |bytes: &[u8]| {
        for byte in bytes {
            state = (state ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    };
    for part in parts {
        write(part);
        write(&(part.len() as u64).to_le_bytes());
    }
    state ^= state >> 30;
    state = state.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    state ^= state >> 27;
    state = state.wrapping_mul(0x94d0_49bb_1331_11eb);
    state ^ (state >> 31)
}

/// Returns the default shard for a queue. A queue keeps the shard it was assigned at declaration.
///
/// # Panics
/// Panics if `shards` is 0. A cluster has at least one shard.
pub fn shard_of(vhost: &str, name: &str, shards: u16) -> ShardId {
    assert!(shards > 0, "a cluster has at least one shard");
    ShardId(spread("queue", vhost, name, shards.into()) as u16)
}

/// Picks one of `candidates` uniformly by hashing a queue's name. Choices with different `domain`
/// strings are independent.
pub fn choose<T: Copy>(domain: &str, vhost: &str, name: &str, candidates: &[T]) -> Option<T> {
    candidates
        .get(spread(domain, vhost, name, candidates.len()))
        .copied()
}

/// Hashes a queue's name to `0..count`. Taking the upper half of a 128-bit product avoids modulo
/// bias.
fn spread(domain: &str, vhost: &str, name: &str, count: usize) -> usize {
    let hash = hash(&[domain, vhost, name].map(str::as_bytes));
    ((u128::from(hash) * count as u128) >> 64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_golden_values() {
        assert_eq!(hash(&[]), 0xf52a_15e9_a9b5_e89b);
        assert_eq!(hash(&[b"queue", b"/", b"q1"]), 0xe585_8704_863e_7ccd);
        assert_ne!(hash(&[b"ab", b"c"]), hash(&[b"a", b"bc"]));
        assert_eq!(shard_of("/", "q1", 64), ShardId(57));
    }

    #[test]
    fn queues_spread_evenly_over_shards() {
        let mut counts = [0u32; 64];
        for i in 0..64_000 {
            counts[usize::from(shard_of("/", &format!("queue-{i}"), 64).0)] += 1;
        }
        assert!(
            counts.iter().all(|count| (850..1150).contains(count)),
            "{counts:?}"
        );
    }
}
