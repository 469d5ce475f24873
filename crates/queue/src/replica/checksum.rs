//! The checksum by which the replicas of a shard compare their states.
//!
//! It covers which messages each queue holds, and the numbers that decide which later messages it
//! accepts. It omits everything that may differ between correct replicas: where messages are
//! stored, how extents are merged, and the byte counts that are estimated from them. Message
//! contents have their own checksums on disk.
//!
//! Nodes exchange the checksum, so its definition may change only with a feature level.
//!
//! Cost: O(active queues + sessions), however many messages there are. The queues' checksums are
//! summed, so that idle queues can share a running total.

use crate::replica::index::QueueIndex;
use crate::replica::shard::ShardState;
use crate::types::FIRST_POSITION;
use crate::types::keys::KeyIndex;
use warren_model::QueueId;

impl ShardState {
    /// Returns a checksum that is equal on all replicas that have applied the same entries.
    pub fn checksum(&self) -> u64 {
        let mut checksum = Checksum(self.queues.checksum());
        // A session without a batch is equivalent to a missing one.
        for (session, batch) in self.sessions().filter(|(_, batch)| *batch > 0) {
            checksum.add([session.node.0, session.incarnation.0, session.number, batch]);
        }
        checksum.0
    }
}

/// Returns one queue's share of the shard's checksum.
pub(super) fn queue_checksum(id: QueueId, index: &QueueIndex) -> u64 {
    let mut checksum = Checksum::default();
    // An index that nothing has used yet is equivalent to a missing one.
    if index.next() > FIRST_POSITION || index.is_paused() || index.stream().is_some() {
        checksum.add([id.0]);
        checksum.add_queue(index);
    }
    if index.is_sealed() {
        checksum.add([id.0]);
    }
    if index.delivers_early() {
        checksum.add([id.0, index.received()]);
    }
    if let Some(progress) = index.load_progress() {
        checksum.add([id.0, progress.phase as u64, progress.next_position]);
    }
    checksum.0
}

#[derive(Default)]
struct Checksum(u64);

impl Checksum {
    fn add_queue(&mut self, index: &QueueIndex) {
        self.add([index.next(), index.live(), index.position_sum()]);
        self.add([
            index.is_paused().into(),
            index.keys().map_or(0, KeyIndex::len),
        ]);
        if let Some(source) = index.dead_letter_source() {
            self.add([source.table_index]);
        }
        if let Some(stream) = index.stream() {
            self.add([stream.first_offset(), stream.next_offset()]);
            self.add(stream.tracked_names());
        }
    }

    /// Mixes in each number with a step of SplitMix64.
    fn add<const COUNT: usize>(&mut self, numbers: [u64; COUNT]) {
        for number in numbers {
            let mut mixed = (self.0 ^ number).wrapping_add(0x9e37_79b9_7f4a_7c15);
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            self.0 = mixed ^ (mixed >> 31);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::ExtentLocation;
    use crate::refusals::Refusals;
    use warren_model::SessionId;

    /// Returns the checksum of a shard with one session, and one queue that had five messages.
    fn checksum(queue: u64, removed: &[u64], batch: u64) -> u64 {
        let mut index = QueueIndex::default();
        index.append(5, 50, ExtentLocation::Stored);
        for position in removed {
            index.remove(*position, 1);
        }
        let (queues, sessions) = ([(QueueId(queue), index)], [(SessionId::default(), batch)]);
        ShardState::restore(queues, sessions, Refusals::default(), 9).checksum()
    }

    #[test]
    fn checksum_covers_queue_live_positions_and_batch_numbers() {
        let expected = checksum(7, &[2, 3], 1);
        assert_eq!(
            expected, 0xb905_8485_6f4f_1d2d,
            "the definition is part of the wire format"
        );
        assert_eq!(checksum(7, &[3, 2, 3], 1), expected);
        assert_ne!(checksum(8, &[2, 3], 1), expected);
        assert_ne!(checksum(7, &[2], 1), expected);
        assert_ne!(checksum(7, &[2, 4], 1), expected);
        assert_ne!(checksum(7, &[2, 3], 2), expected);
    }

    #[test]
    fn checksum_sums_its_queues() {
        let mut index = QueueIndex::default();
        index.append(5, 50, ExtentLocation::Stored);
        let queues = [7, 8].map(|id| (QueueId(id), index.clone()));
        assert_eq!(
            ShardState::restore(queues, [], Refusals::default(), 9).checksum(),
            0x016e_5b98_fac5_84c8,
            "the definition is part of the wire format"
        );
    }
}
