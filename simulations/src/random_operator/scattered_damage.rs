//! Damages log entries and chunks on all nodes at once, but leaves one intact copy of every piece.
//!
//! It checks the `damage-heals` invariant: the nodes find and repair all of it, while other faults
//! continue. Other invariants check that no message is lost and that no node discards its data.

use super::{Operator, POLL_INTERVAL, STEP_TIMEOUT};
use crate::faults::FaultKind;
use crate::invariants::{METADATA_GROUP, first_store_index};
use crate::options::{node_name, pick};
use bytes::Buf as _;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::sleep;
use warren_node::Node;
use warren_storage::ChunkId;
use warren_storage::memory::ChunkFault;

/// The invariant that damage is repaired while an intact copy exists.
pub(crate) const DAMAGE_HEALS: &str = "damage-heals";
/// The scrub's interval in runs with this operation, so that it finds damage in cold data.
pub(crate) const SCRUB_INTERVAL: Duration = Duration::from_secs(2);
/// Without faults, every replica has a piece on disk this long after one of them has.
const SPREAD_DELAY: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The bytes of a stored entry before its checksum. A changed length would look like a torn write.
const ENTRY_PREFIX_BYTES: usize = 5;

/// A log entry or a chunk on one node.
struct Piece {
    node: usize,
    group: u64,
    place: Place,
}

enum Place {
    Entry {
        /// The Raft index, which is the same on all replicas.
        index: u64,
        store_index: u64,
        bytes: usize,
    },
    Chunk {
        id: ChunkId,
        bytes: u64,
        /// The range of positions that the chunk holds, by queue.
        positions: BTreeMap<u64, Range<u64>>,
    },
}

impl Piece {
    /// Returns whether two pieces may hold the same data. One replica may still have in its log what
    /// another has moved to a chunk.
    fn may_overlap(&self, other: &Self) -> bool {
        let overlaps = match (&self.place, &other.place) {
            (Place::Entry { index: a, .. }, Place::Entry { index: b, .. }) => a == b,
            (Place::Chunk { positions: a, .. }, Place::Chunk { positions: b, .. }) => {
                a.iter().any(|(queue, a)| {
                    b.get(queue)
                        .is_some_and(|b| a.start < b.end && b.start < a.end)
                })
            }
            (Place::Entry { .. }, Place::Chunk { .. })
            | (Place::Chunk { .. }, Place::Entry { .. }) => true,
        };
        self.group == other.group && overlaps
    }
}

/// The pieces to damage, each with the node that keeps its intact copy.
#[derive(Default)]
struct DamagePlan(Vec<(Piece, usize)>);

impl DamagePlan {
    /// Adds a piece, unless that could destroy the last copy of it or of an earlier one.
    fn add(&mut self, piece: Piece, replicas: &[usize]) {
        let overlapping = || self.0.iter().filter(|(other, _)| other.may_overlap(&piece));
        let is_intact =
            |node: usize| node != piece.node && overlapping().all(|(other, _)| other.node != node);
        let keeper = replicas.iter().copied().find(|node| is_intact(*node));
        let is_needed = overlapping().any(|(_, keeper)| *keeper == piece.node);
        if let Some(keeper) = keeper.filter(|_| !is_needed) {
            self.0.push((piece, keeper));
        }
    }
}

impl Operator {
    pub(super) async fn scatter_damage(&mut self) -> Option<()> {
        (self.oracle.running().len() > 1 && self.oracle.have_all_joined()).then_some(())?;
        self.suspend_faults().await;
        let plan = self.plan_damage();
        sleep(SPREAD_DELAY).await;
        for (piece, _) in &plan.0 {
            self.damage_piece(piece);
        }
        self.oracle.state().has_scattered_damage = true;
        self.cluster.hold_faults(false);
        // A restart empties the caches, and replays the entries after the last checkpoint.
        let restart_share = *pick(&mut self.rng, &[0.0, 0.4, 1.0]);
        for node in self.cluster.members() {
            if self.rng.random_bool(restart_share) {
                self.request_fault(FaultKind::Kill, node, POLL_INTERVAL);
            }
        }
        self.await_repair().await;
        self.oracle.state().has_scattered_damage = false;
        self.await_ready().await;
        Some(())
    }

    fn plan_damage(&mut self) -> DamagePlan {
        let mut groups = BTreeMap::from([(METADATA_GROUP, self.cluster.members())]);
        let shards = self.active_shards().into_iter();
        groups.extend(shards.map(|shard| (u64::from(shard.0) + 1, self.replicas_of(shard))));
        let (mut entries, mut chunks) = (Vec::new(), Vec::new());
        for node in self.cluster.members() {
            entries.extend(self.entries_on(node));
            chunks.extend(self.chunks_on(node));
        }
        let mut pieces = Vec::new();
        // Either kind alone lets all replicas of one shard be damaged.
        let counts = [(20, 0), (0, 20), (3, 3), (40, 40)];
        let (entries_max, chunks_max) = *pick(&mut self.rng, &counts);
        for (mut candidates, count) in [(entries, entries_max), (chunks, chunks_max)] {
            candidates.shuffle(&mut self.rng);
            pieces.extend(candidates.into_iter().take(count));
        }
        pieces.shuffle(&mut self.rng);
        let mut plan = DamagePlan::default();
        for piece in pieces {
            if let Some(replicas) = groups.get_mut(&piece.group)
                && replicas.contains(&piece.node)
            {
                replicas.shuffle(&mut self.rng);
                plan.add(piece, replicas);
            }
        }
        plan
    }

    fn entries_on(&self, node: usize) -> Vec<Piece> {
        let disk = self.cluster.disk(node);
        let to_piece = |(group, store_index, bytes): (u64, u64, usize)| {
            let index = store_index.checked_sub(first_store_index(&disk, group))?;
            let place = Place::Entry {
                index,
                store_index,
                bytes,
            };
            Some(Piece { node, group, place })
        };
        let entries = disk.durable_entries().into_iter();
        entries.filter_map(to_piece).collect()
    }

    fn chunks_on(&self, node: usize) -> Vec<Piece> {
        let to_piece = |(id, contents): (ChunkId, bytes::Bytes)| Piece {
            node,
            group: u64::from(id.shard) + 1,
            place: read_summary(id, &contents),
        };
        let chunks = self.cluster.disk(node).peek_chunks();
        chunks.into_iter().map(to_piece).collect()
    }

    /// Damages a piece, if it still exists.
    fn damage_piece(&mut self, piece: &Piece) {
        let (disk, name) = (self.cluster.disk(piece.node), node_name(piece.node));
        match piece.place {
            Place::Entry {
                index,
                store_index,
                bytes,
            } => {
                let at = self.rng.random_range(ENTRY_PREFIX_BYTES..bytes);
                let (group, mask) = (piece.group, 1 << self.rng.random_range(0..8));
                if disk.flip_entry(group, store_index, at, mask) {
                    self.announce(format_args!(
                        "damages entry {index} of group {group} on {name}"
                    ));
                }
            }
            Place::Chunk { id, bytes, .. } => {
                let at = self.rng.random_range(0..bytes);
                let faults = [
                    ChunkFault::Flipped(at),
                    ChunkFault::Flipped(0),
                    ChunkFault::BadSector(at),
                    ChunkFault::Truncated(at),
                    ChunkFault::Deleted,
                    ChunkFault::Inaccessible,
                ];
                let fault = *pick(&mut self.rng, &faults);
                disk.damage_chunk(id, fault);
                self.announce(format_args!("damages {id} on {name}: {fault:?}"));
            }
        }
    }

    async fn await_repair(&self) {
        let began = self.oracle.now();
        let scrubs = self.oracle.running().into_iter().map(|(_, node)| {
            let passes = node.admin().integrity().repairs.scrub_passes;
            (Arc::downgrade(&node), passes)
        });
        let scrubs: Vec<_> = scrubs.collect();
        while let Some(damage) = self
            .damage_on_disks()
            .or_else(|| self.reported_damage(&scrubs))
        {
            let (now, conditions) = (self.oracle.now(), self.oracle.state().conditions.clone());
            if !conditions.has_faults && now > began.max(conditions.since) + STEP_TIMEOUT {
                return self.oracle.report_violation(DAMAGE_HEALS, damage);
            }
            // A repair delays deliveries.
            self.oracle
                .state()
                .steady_state
                .extend_disturbance(now + CHECK_INTERVAL * 3);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Describes a node that reports damage, or has yet to scrub all its data. Only that reveals a
    /// deleted chunk. `scrubs` has the passes that each process had completed before the damage.
    fn reported_damage(&self, scrubs: &[(Weak<Node>, u64)]) -> Option<String> {
        let running = self.oracle.running();
        if running.len() < self.cluster.members().len() {
            return Some("a node is not running".to_owned());
        }
        running.into_iter().find_map(|(number, node)| {
            let repairs = node.admin().integrity().repairs;
            let earlier = scrubs
                .iter()
                .find(|(process, _)| process.as_ptr() == Arc::as_ptr(&node));
            // A pass that was in progress may have missed the damage.
            let passes_min = earlier.map_or(1, |(_, passes)| passes + 2);
            (!repairs.damaged.is_empty() || repairs.scrub_passes < passes_min)
                .then(|| format!("{} reports {repairs:?}", node_name(number)))
        })
    }

    fn damage_on_disks(&self) -> Option<String> {
        self.cluster.members().into_iter().find_map(|node| {
            let disk = self.cluster.disk(node);
            let (entries, chunks) = (disk.damaged_entries(), disk.damaged_chunks());
            (!entries.is_empty() || !chunks.is_empty()).then(|| {
                let name = node_name(node);
                format!("{name} has not repaired the entries {entries:?} and the chunks {chunks:?}")
            })
        })
    }
}

/// Reads a chunk's summary. Its size excludes the spare copy of the directory, which only a repair
/// reads.
fn read_summary(id: ChunkId, mut chunk: &[u8]) -> Place {
    let (_version, bytes) = (chunk.get_u8(), chunk.get_u32_le().into());
    let (_values, _largest_value) = (chunk.get_u32_le(), chunk.get_u32_le());
    let sections = chunk.get_u32_le();
    let read_section = |_| {
        let section = (chunk.get_u64_le(), chunk.get_u64_le()..chunk.get_u64_le());
        let (_messages, _runs) = (chunk.get_u32_le(), chunk.get_u32_le());
        section
    };
    let positions = (0..sections).map(read_section).collect();
    Place::Chunk {
        id,
        bytes,
        positions,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(node: usize, index: u64) -> Piece {
        let (store_index, bytes) = (index, 100);
        let place = Place::Entry {
            index,
            store_index,
            bytes,
        };
        let group = 1;
        Piece { node, group, place }
    }

    fn chunk(node: usize, positions: Range<u64>) -> Piece {
        let id = ChunkId {
            shard: 0,
            generation: 0,
            number: positions.start,
        };
        let place = Place::Chunk {
            id,
            bytes: 100,
            positions: [(7, positions)].into(),
        };
        let group = 1;
        Piece { node, group, place }
    }

    fn damaged_nodes<const N: usize>(pieces: [Piece; N]) -> Vec<usize> {
        let mut plan = DamagePlan::default();
        for piece in pieces {
            plan.add(piece, &[0, 1, 2]);
        }
        plan.0.iter().map(|(piece, _)| piece.node).collect()
    }

    #[test]
    fn all_replicas_are_damaged_only_in_different_pieces() {
        assert_eq!(damaged_nodes([0, 1, 2].map(|node| entry(node, 5))), [0, 2]);
        let different = [entry(0, 5), entry(1, 6), entry(2, 7)];
        assert_eq!(damaged_nodes(different), [0, 1, 2]);
        let different = [chunk(0, 0..10), chunk(1, 10..20), chunk(2, 20..30)];
        assert_eq!(damaged_nodes(different), [0, 1, 2]);
        let overlapping = [chunk(0, 0..10), chunk(1, 9..20), chunk(2, 5..30)];
        assert_eq!(damaged_nodes(overlapping), [0, 2]);
        let mixed = [entry(0, 5), chunk(1, 0..10), chunk(2, 20..30)];
        assert_eq!(damaged_nodes(mixed), [0, 2]);
    }
}
