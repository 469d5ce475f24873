//! Tests that a journal restores its index, and that its cost follows the changes.

use super::*;
use crate::replica::index::ExtentSummary;
use crate::types::keys::{KeyHolder, MessageKey, WITH_MESSAGE};
use warren_test_support::Rng;

/// An index together with its checkpoint.
#[derive(Default)]
struct Replica {
    index: QueueIndex,
    entry: u64,
    record: Vec<u8>,
    journal: Vec<u8>,
    written_bytes: usize,
}

impl Replica {
    fn checkpoint(&mut self) {
        let update = self.index.take_journal_update();
        if update.replaces {
            self.journal.clear();
        }
        self.journal.extend(&update.appended);
        self.record = self.index.encode_without_pages(0);
        self.written_bytes += self.record.len() + update.appended.len();
    }

    fn load(&self) -> QueueIndex {
        QueueIndex::decode_with_pages(&self.record, &self.journal).unwrap()
    }

    /// Appends messages with varying priorities, and returns the position of the first.
    fn publish(&mut self, count: u32) -> u64 {
        self.entry += 1;
        let location = ExtentLocation::Entry {
            index: self.entry,
            items_at: 1,
            block_at: 2,
        };
        let first = self.index.append(count, u64::from(count) * 10, location);
        let mut summary = ExtentSummary::at(5);
        (0..count).for_each(|n| summary.record_priority(n, Some(n as u8 % 7)));
        self.index.summarize_last_run(summary, false);
        first
    }

    fn add_key(&mut self, key: u64, holder: KeyHolder, capacity: u32) {
        self.index.update_keys(&KeyUpdate {
            now_ms: self.entry,
            capacity,
            added: vec![(MessageKey::new(0, &key.to_le_bytes()), holder)],
        });
    }

    fn random_change(&mut self, random: &mut Rng) {
        let position = random.below(self.index.next() + 2);
        match random.below(10) {
            0..2 => {
                let count = 1 + random.below(300);
                let first = self.publish(count as u32);
                for position in first..first + count.min(8) {
                    let expires_ms = [WITH_MESSAGE, self.entry + 30][random.below(2) as usize];
                    let holder = KeyHolder {
                        expires_ms,
                        position,
                    };
                    self.add_key(random.below(150), holder, 100);
                }
            }
            2 => self.index.moved_to_store(random.below(self.entry + 1)),
            3 => {
                self.index.record_requeue(position);
                self.index.annotate(
                    position,
                    crate::testing::annotations("x-entry", self.entry as i64),
                );
            }
            4 => {
                let state = DeliveryState::default().delayed(random.below(1000), 1);
                self.index
                    .set_state(position, random.below(100) as u32, state);
            }
            5 if random.below(10) == 0 => drop(self.index.remove(position, 5000)),
            _ => drop(self.index.remove(position, random.below(40) as u32)),
        }
    }
}

/// Asserts that two indexes hold the same, however their extents are merged.
fn assert_equivalent(loaded: &QueueIndex, index: &QueueIndex) {
    let messages = |index: &QueueIndex| {
        let mut all = Vec::new();
        for extent in index.extents_from(0) {
            extent.for_each_run(|run, priority| {
                all.extend(run.map(|position| (position, priority, extent.location)));
            });
        }
        all
    };
    let totals = |index: &QueueIndex| (index.next, index.live, index.position_sum, index.bytes);
    assert_eq!(totals(loaded), totals(index));
    assert!(messages(loaded) == messages(index), "the messages differ");
    assert!(loaded.states == index.states, "the delivery states differ");
    assert_eq!(loaded.annotations, index.annotations);
    assert!(loaded.keys == index.keys, "the keys differ");
}

#[test]
fn journal_restores_index_after_random_changes() {
    let mut appends = 0;
    for seed in 0..8 {
        println!("seed {seed}");
        let (mut random, mut replica) = (Rng::new(seed), Replica::default());
        for _ in 0..60 {
            (0..random.below(12)).for_each(|_| replica.random_change(&mut random));
            let before = replica.journal.clone();
            replica.checkpoint();
            appends += u32::from(!before.is_empty() && replica.journal.starts_with(&before));
            let loaded = replica.load();
            assert_equivalent(&loaded, &replica.index);
            let in_snapshot = QueueIndex::decode(&loaded.encode()).unwrap();
            assert_equivalent(&in_snapshot, &replica.index);
            if random.below(5) == 0 {
                replica.index = loaded;
            }
        }
    }
    assert!(appends > 200, "{appends}");
}

fn with_keys(count: u32, expires_ms: u64) -> Replica {
    let mut replica = Replica::default();
    let first = replica.publish(count);
    for position in first..first + u64::from(count) {
        let holder = KeyHolder {
            expires_ms,
            position,
        };
        replica.add_key(position, holder, count);
    }
    replica.index.moved_to_store(u64::MAX);
    replica
}

#[test]
fn journal_survives_a_restart_and_ends_with_its_contents() {
    let mut replica = with_keys(100, WITH_MESSAGE);
    replica.checkpoint();
    replica.index = replica.load();
    replica.checkpoint();
    assert!(replica.journal.len() > 3200 && replica.record.len() < 100);
    replica.index.remove(1, 100);
    replica.checkpoint();
    assert!(replica.journal.is_empty());
    assert_equivalent(&replica.load(), &replica.index);
}

#[test]
fn bytes_written_per_key_do_not_depend_on_the_number_of_keys() {
    const CHANGES: usize = 6000;
    // Keys that expire are replaced oldest first, and last values in any order.
    for (count, expires_ms) in [200, 2000]
        .into_iter()
        .flat_map(|count| [(count, 1 << 40), (count, WITH_MESSAGE)])
    {
        let (mut replica, mut random) = (with_keys(count, expires_ms), Rng::new(1));
        if expires_ms != WITH_MESSAGE {
            replica.index.remove(1, count);
        }
        replica.checkpoint();
        replica.written_bytes = 0;
        for n in 1..=CHANGES {
            let position = replica.publish(1);
            replica.index.remove(position, 1);
            let key = match expires_ms {
                WITH_MESSAGE => 1 + random.below(count.into()),
                _ => position,
            };
            let holder = KeyHolder {
                expires_ms,
                position,
            };
            replica.add_key(key, holder, count);
            if n % 20 == 0 {
                replica.checkpoint();
            }
        }
        let each = replica.written_bytes / CHANGES;
        assert!(each < 130, "{each} bytes per key with {count} keys");
        assert_equivalent(&replica.load(), &replica.index);
    }
}

#[test]
fn bytes_written_per_delayed_message_do_not_depend_on_the_backlog() {
    for count in [2500, 25_000] {
        let mut replica = Replica::default();
        for _ in 0..count / 100 {
            let first = replica.publish(100);
            replica
                .index
                .set_state(first, 100, DeliveryState::default().delayed(first, 9));
            replica.index.moved_to_store(u64::MAX);
            if replica.entry % 25 == 0 {
                replica.checkpoint();
            }
        }
        for n in 0..count {
            assert_eq!(replica.index.remove(1 + n * 7919 % count, 1), 1);
            if n % 100 == 0 {
                replica.checkpoint();
            }
        }
        let each = replica.written_bytes as u64 / count;
        assert!(each < 70, "{each} bytes for each of {count} messages");
    }
}

#[test]
fn corrupt_journal_never_panics() {
    let (mut replica, mut random) = (with_keys(16, 1 << 40), Rng::new(1));
    for _ in 0..3 {
        replica.checkpoint();
        (0..3).for_each(|_| replica.random_change(&mut random));
    }
    assert!(!replica.journal.is_empty());
    for at in 0..replica.journal.len() {
        let mut bad = replica.journal.clone();
        assert!(QueueIndex::decode_with_pages(&replica.record, &bad[..at]).is_none());
        bad[at] ^= 1;
        let _ = QueueIndex::decode_with_pages(&replica.record, &bad);
    }
}
