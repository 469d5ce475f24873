//! Tests of checkpoints that store an index as a journal.

use super::{Format, Harness, SHARD, state_keys};
use warren_model::QueueId;
use warren_queue::delivery_state::DeliveryState;
use warren_queue::entry::{EntryBuilder, MessageSpan};
use warren_storage::Storage;

const QUEUE: QueueId = QueueId(1);

impl Harness {
    fn set_returns(&mut self, position: u64, count: u32, returns: u32) {
        let state = DeliveryState {
            returns,
            ..DeliveryState::default()
        };
        let span = MessageSpan {
            queue: QUEUE,
            position,
            count,
        };
        let mut entry = EntryBuilder::default();
        entry.set_state(&span, &state);
        self.commit(entry);
    }

    fn journal_pages(&self) -> usize {
        let (store, generation) = (self.storage.state(), self.replica.generation);
        let pages = [0, u64::MAX].map(|end| state_keys::page_key(SHARD, generation, QUEUE, end));
        let records = state_keys::scan_generation(&*store, SHARD, generation).unwrap();
        let keys = records.map(|record| record.unwrap().0);
        keys.filter(|key| (&pages[0]..&pages[1]).contains(&key))
            .count()
    }
}

#[test]
fn journal_survives_crashes_and_snapshots_and_is_deleted_with_its_queue() {
    for seed in 0..4 {
        let (mut harness, mut pages_max) = (Harness::new(seed, Format::Chunks, 1), 0);
        for round in 1..=40 {
            harness.publish(&[QUEUE], &[400; 20]);
            let position = harness.below(u64::from(round) * 20);
            harness.set_returns(position, 30, round);
            harness.remove_where(|_, at| at == position / 2);
            harness.finish_work();
            pages_max = pages_max.max(harness.journal_pages());
            let expected = harness.replica.state.queue(QUEUE).unwrap().clone();
            match harness.below(12) {
                0 => harness.begin_snapshot(),
                1..4 => harness.crash(),
                _ => continue,
            }
            harness.finish_snapshot();
            let index = harness.replica.state.queue(QUEUE).unwrap();
            assert!(index.states() == expected.states(), "seed {seed}");
            harness.check();
        }
        assert!(pages_max > 1, "seed {seed}");
        harness.delete_queue(0);
        harness.settle();
        assert_eq!(harness.journal_pages(), 0);
    }
}
