//! Assigns shards to nodes by consistent hashing with bounded loads.
//!
//! The main type is [`Ring`]. Each member has [`VNODES`] virtual nodes on it, at positions derived
//! from the member's *name*. A shard also has a position, and prefers the first members clockwise
//! from it that are below their share.
//!
//! A ring is built from the routing table's members for each epoch. [`Ring::plan`] takes the
//! placement that the table records, and returns a balanced placement close to it. In the
//! published algorithm (Mirrokni, Thorup and Zadimoghaddam, 2016), a tight bound makes every change
//! cascade around the ring. Starting from the recorded placement avoids that.
//!
//! The crate may depend only on `model`, and uses no clock, randomness or I/O.
//!
//! # Invariants
//! - Equal sets of members produce equal rings, in any order, on every node and in every release:
//!   [`hash`] never changes.
//! - Members of equal weight differ by at most one leader and, without zones, by one replica.
//! - No zone has more replicas of a shard than necessary. This takes precedence over balance.
//! - A balanced placement is stable. A member that is marked down stays on the ring, so a restart
//!   moves nothing.
//! - A joining or leaving member moves little more than its own share.
//!
//! # Cost
//! A ring of n members takes n × 128 × 16 bytes. A plan takes shards × members steps, and a pass
//! over the shards for each replica that moves.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod balance;
mod plan;
mod ring;

pub use plan::ShardDemand;
pub use ring::{Member, Ring, VNODES};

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

/// Returns a queue's default shard among `shards`. A queue keeps the shard it was assigned at
/// declaration.
pub fn shard_of(vhost: &str, name: &str, shards: &[ShardId]) -> Option<ShardId> {
    choose("queue", vhost, name, shards)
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

    fn shard_among_64(name: &str) -> ShardId {
        let shards: Vec<ShardId> = (0..64).map(ShardId).collect();
        shard_of("/", name, &shards).unwrap()
    }

    #[test]
    fn hash_matches_golden_values() {
        assert_eq!(hash(&[]), 0xf52a_15e9_a9b5_e89b);
        assert_eq!(hash(&[b"queue", b"/", b"q1"]), 0xe585_8704_863e_7ccd);
        assert_ne!(hash(&[b"ab", b"c"]), hash(&[b"a", b"bc"]));
        assert_eq!(shard_among_64("q1"), ShardId(57));
    }

    #[test]
    fn queues_spread_evenly_over_shards() {
        let mut counts = [0u32; 64];
        for i in 0..64_000 {
            counts[usize::from(shard_among_64(&format!("queue-{i}")).0)] += 1;
        }
        assert!(
            counts.iter().all(|count| (850..1150).contains(count)),
            "{counts:?}"
        );
    }
}
