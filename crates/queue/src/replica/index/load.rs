//! Applies the logged changes of a restore to a queue's index.

use super::QueueIndex;
use crate::types::load::{LoadChange, LoadProgress, LoadState};

impl QueueIndex {
    /// Returns the progress of the restore that uses the queue, if there is one.
    pub fn load_progress(&self) -> Option<LoadProgress> {
        self.load.as_ref()?.progress
    }

    /// Whether a restore keeps the queue out of service.
    pub(crate) fn is_restoring(&self) -> bool {
        self.load_progress().is_some_and(LoadProgress::is_restoring)
    }

    pub(crate) fn load_state(&self) -> Option<&LoadState> {
        self.load.as_deref()
    }

    pub(crate) fn apply_load(&mut self, change: LoadChange) {
        self.dirty = true;
        match (change, &mut self.stream) {
            (LoadChange::State(state), _) => {
                self.load = (state != LoadState::default()).then(|| Box::new(state));
            }
            (LoadChange::NextOffset(offset), Some(stream)) => self.next += stream.skip_to(offset),
            (LoadChange::Publisher(publisher), Some(stream)) => stream.load_publisher(publisher),
            (LoadChange::NextOffset(_) | LoadChange::Publisher(_), None) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::{EntryBuilder, EntryOp, EntryReader};
    use crate::replica::shard::ShardState;
    use crate::types::load::{LoadPhase, LoadedPublisher};
    use bytes::Bytes;
    use warren_model::QueueId;

    const STATE: &[u8] = b"\x02\0\0\0\0\0\0\0\x01\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\
        \x010123456789abcdef\x01\x06\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0";

    fn state(next_position: u64) -> LoadChange {
        let mut state = LoadState {
            progress: Some(LoadProgress {
                restore: *b"0123456789abcdef",
                phase: LoadPhase::Appending,
                next_position,
                messages: 7,
                updated_ms: 8,
            }),
            restored: Vec::new(),
            ttl_start_ms: 2,
        };
        state.add_restored(4);
        LoadChange::State(state)
    }

    fn entry(change: &LoadChange) -> Bytes {
        let mut entry = EntryBuilder::default();
        entry.load(QueueId(3), change);
        entry.take()
    }

    #[test]
    fn load_operations_have_fixed_encodings() {
        let publisher = LoadChange::Publisher(LoadedPublisher {
            reference: b"p".into(),
            sequence: 1,
            offset: 2,
        });
        for (change, tag, encoded) in [
            (state(6), 1, STATE),
            (LoadChange::NextOffset(9), 2, b"\x09\0\0\0\0\0\0\0"),
            (publisher, 3, b"\x01p\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0"),
        ] {
            let entry = entry(&change);
            assert_eq!(
                entry,
                [&b"\x01\x12\x03\0\0\0\0\0\0\0"[..], &[tag], encoded].concat()
            );
            assert!(EntryReader::new(&entry).eq([Ok(EntryOp::Load(QueueId(3), change))]));
            for end in 1..entry.len() {
                assert!(EntryReader::new(&entry[..end]).any(|op| op.is_err()));
            }
        }
    }

    #[test]
    fn index_has_a_prefix_only_while_it_has_a_load_state() {
        let mut index = QueueIndex::default();
        let plain = index.encode();
        index.apply_load(state(6));
        let stored = index.encode();
        assert_eq!(stored, [&[9][..], STATE, &plain].concat());
        assert_eq!(QueueIndex::decode(&stored).unwrap().load, index.load);
        index.apply_load(LoadChange::State(LoadState::default()));
        assert_eq!(index.encode(), plain);
    }

    #[test]
    fn backup_keeps_the_progress_of_a_restore_that_ends_meanwhile() {
        let mut copy = ShardState::default();
        for (index, change) in [(1, state(6)), (2, LoadChange::State(LoadState::default()))] {
            copy.apply_without_removals(index, &entry(&change), |_| false)
                .unwrap();
            assert!(copy.queue(QueueId(3)).unwrap().load_progress().is_some());
        }
    }

    #[test]
    fn checksum_covers_progress_until_the_restore_ends() {
        let mut shard = ShardState::default();
        let empty = shard.checksum();
        let changes = [state(6), state(7), LoadChange::State(LoadState::default())];
        let [first, second, ended] = changes.map(|change| {
            shard.apply(1, &entry(&change), &mut |_| ()).unwrap();
            shard.checksum()
        });
        assert!(first != empty && first != second);
        assert_eq!(ended, empty);
    }
}
