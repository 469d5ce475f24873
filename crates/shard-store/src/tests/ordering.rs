//! Tests of chunks in delivery order, and of the bytes that draining them reads.

use super::{Format, Harness, LIMITS, Messages};
use crate::ChunkLayout;
use crate::chunk::{ChunkBuilder, ChunkSummary, Run};
use crate::reader::{Wanted, read_section};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::message::{Message, Native};
use warren_model::metadata::RecordMetadata;
use warren_model::{QueueId, QueueSettings};
use warren_queue::{OrderProperties, stored};

const QUEUE: QueueId = QueueId(1);
/// The unit in which the engine reads and verifies a chunk file.
const BLOCK_BYTES: u64 = 4092;
const ARRIVED_MS: u64 = 1_000_000;

/// Gives a message its priority, delay or TTL, from a random number.
type Shape = fn(u64) -> RecordMetadata;

fn plain(_: u64) -> RecordMetadata {
    RecordMetadata::default()
}

fn prioritized<const PRIORITIES: u64>(random: u64) -> RecordMetadata {
    RecordMetadata {
        priority: Some((random % PRIORITIES) as u8),
        ..RecordMetadata::default()
    }
}

fn delayed(random: u64) -> RecordMetadata {
    RecordMetadata {
        delay_ms: 1 + random % 1_000_000,
        ..RecordMetadata::default()
    }
}

fn expiring(random: u64) -> RecordMetadata {
    RecordMetadata {
        ttl_ms: Some(random % 1_000_000),
        ..RecordMetadata::default()
    }
}

fn settings() -> QueueSettings {
    QueueSettings {
        priority_max: Some(255),
        exact_expiry: true,
        ..QueueSettings::default()
    }
}

/// Returns a layout in which queues with odd ids have priorities and exact expiry.
pub(super) fn layout() -> ChunkLayout {
    ChunkLayout::by_delivery(|queue| {
        Some([QueueSettings::default(), settings()][queue.0 as usize % 2].clone())
    })
}

fn record(metadata: RecordMetadata, body: &[u8]) -> Vec<u8> {
    let message = Message {
        exchange: b"",
        routing_key: b"q",
        properties: &[0, 0],
        body,
        persistent: true,
        native: Native::NONE,
    };
    let mut record = Vec::new();
    message.append(&mut record);
    if metadata.needs_extension() {
        metadata.write(&mut record, 0);
    }
    record
}

/// Returns a record with a priority, a delay, a TTL or none of them.
pub(super) fn random_record(random: u64, body: &[u8]) -> Vec<u8> {
    let shapes: [Shape; 4] = [plain, prioritized::<5>, delayed, expiring];
    record(shapes[random as usize % 4](random / 4), body)
}

/// The chunks of one queue, whose messages all other `queues` share.
struct Backlog {
    chunks: Vec<(ChunkSummary, Bytes)>,
    /// The positions and values in the order in which the queue needs them.
    in_order: Vec<(u64, Bytes)>,
}

impl Backlog {
    fn new(shape: Shape, (chunks, each): (u64, u64), queues: &[QueueId]) -> Self {
        let (mut random, settings) = (StdRng::seed_from_u64(1), settings());
        let mut in_order = Vec::new();
        let chunks = (0..chunks).map(|number| {
            let mut builder = ChunkBuilder::default();
            for position in number * each + 1..=(number + 1) * each {
                let body = position.to_le_bytes().repeat(125);
                let record = Bytes::from(record(shape(random.next_u64()), &body));
                let source = builder.add_source(record.clone());
                let value = builder.add_value(source, 0..record.len(), ARRIVED_MS);
                queues
                    .iter()
                    .for_each(|queue| builder.add_message(*queue, position, value));
                in_order.push((position, stored::value(record, ARRIVED_MS)));
            }
            builder.finish_in_order(number, &layout()).unwrap()
        });
        let chunks = chunks.collect();
        in_order.sort_by_cached_key(|(_, value)| OrderProperties::of(value, 0).sort_key(&settings));
        Self { chunks, in_order }
    }

    /// Reads messages as one batch, checks them, and returns the bytes of the blocks that it read.
    fn read(&self, queue: QueueId, batch: &[(u64, Bytes)]) -> u64 {
        let (mut blocks, mut found) = (0, BTreeMap::new());
        for (summary, contents) in &self.chunks {
            let section = summary.section(queue).unwrap();
            let turns = batch.iter().enumerate();
            let all = turns.map(|(turn, &(position, _))| Wanted { position, turn });
            let mut wanted: Vec<_> = all
                .filter(|w| section.positions.contains(&w.position))
                .collect();
            wanted.sort_unstable_by_key(|wanted| wanted.position);
            let mut read = |range: Range<u64>| {
                blocks += range.end.div_ceil(BLOCK_BYTES) - range.start / BLOCK_BYTES;
                Some(contents.slice(range.start as usize..range.end as usize))
            };
            let mut each = |position, value: &[u8]| drop(found.insert(position, value.to_vec()));
            if !wanted.is_empty() {
                let mut bytes_left = u64::MAX;
                read_section(
                    (summary, section),
                    &wanted,
                    &mut bytes_left,
                    &mut read,
                    &mut each,
                )
                .unwrap();
            }
        }
        assert_eq!(found.len(), batch.len());
        assert!(
            batch
                .iter()
                .all(|(position, value)| found[position] == *value)
        );
        blocks * BLOCK_BYTES
    }

    /// Drains the backlog in batches. Returns the bytes read, in percent of those of the values.
    fn percent_read(&self, queue: QueueId, batch: usize) -> u64 {
        let read: u64 = self
            .in_order
            .chunks(batch)
            .map(|batch| self.read(queue, batch))
            .sum();
        let bytes: usize = self.in_order.iter().map(|(_, value)| value.len()).sum();
        100 * read / bytes as u64
    }
}

#[test]
fn draining_reads_a_backlog_about_once_in_any_order() {
    let shapes: [Shape; 5] = [
        plain,
        prioritized::<10>,
        prioritized::<255>,
        delayed,
        expiring,
    ];
    for (n, shape) in shapes.into_iter().enumerate() {
        for chunks in [2, 12] {
            let percent = Backlog::new(shape, (chunks, 500), &[QUEUE]).percent_read(QUEUE, 400);
            assert!(
                percent < 150,
                "shape {n} reads {percent}% of {chunks} chunks"
            );
        }
    }
}

#[test]
fn shared_values_stay_in_position_order_if_a_queue_needs_that() {
    let (ordered, other, fifo) = (QUEUE, QueueId(3), QueueId(4));
    let backlog = Backlog::new(prioritized::<10>, (2, 500), &[ordered, other]);
    assert!(backlog.percent_read(other, 100) < 150);
    let mut backlog = Backlog::new(prioritized::<10>, (2, 500), &[ordered, fifo]);
    assert!(backlog.percent_read(ordered, 100) > 200);
    backlog.in_order.sort_unstable();
    assert!(backlog.percent_read(fifo, 100) < 150);
}

#[test]
fn two_scans_of_a_list_each_continue_at_their_cursor() {
    let backlog = Backlog::new(delayed, (1, 4000), &[QUEUE]);
    let (behind, ahead) = backlog.in_order.split_at(2000);
    let batches = behind.chunks(4).zip(ahead.chunks(4)).take(50);
    let reads = batches.flat_map(|pair| [pair.0, pair.1].map(|batch| backlog.read(QUEUE, batch)));
    let mut reads: Vec<u64> = reads.collect();
    // Only the first batch of the second scan searches the whole list.
    assert!(reads.remove(1) > 8 * BLOCK_BYTES);
    assert!(
        reads.iter().all(|bytes| *bytes <= 7 * BLOCK_BYTES),
        "{reads:?}"
    );
}

#[test]
fn list_encoding_is_stable() {
    let mut builder = ChunkBuilder::default();
    for (position, priority) in [(5, 0), (6, 9), (8, 3)] {
        let record = record(prioritized::<10>(priority), b"");
        let (len, source) = (record.len(), builder.add_source(record.into()));
        let value = builder.add_value(source, 0..len, 0);
        builder.add_message(QUEUE, position, value);
    }
    let (summary, chunk) = builder.finish_in_order(7, &layout()).unwrap();
    let section = [1, 0, 5, 0, 9, 0, 3, 3 | 1 << 31];
    let list = [5, 0, 3, 0, 1, 0, 3, 1, 0, 2, 0, 0];
    let words = section.into_iter().chain(list).flat_map(u32::to_le_bytes);
    assert_eq!(
        (chunk[0], &chunk[17..97]),
        (2, &words.collect::<Vec<u8>>()[..])
    );
    assert_eq!(ChunkSummary::decode(7, &chunk).as_ref(), Some(&summary));
    let runs = Run::decode_all(&chunk[49..97]);
    let values = [5, 6, 7, 8].map(|position| Run::find(&runs, position));
    assert_eq!(values, [Some(2), Some(0), None, Some(1)]);
}

impl Harness {
    fn has_lists(&self) -> bool {
        let catalog = self.replica.store.catalog.read();
        catalog.summaries().any(|chunk| chunk.has_lists())
    }

    /// Checks that batches in a random order find every message that has left the log.
    fn check_batches(&mut self) {
        let mut reader = self.replica.store.reader(self.generation());
        let mut stored = self.expected.clone();
        for (queue, index) in self.replica.state.queues() {
            for (_, extent) in index.in_log(u64::MAX) {
                extent
                    .span()
                    .for_each(|at| drop(stored.remove(&(queue, at))));
            }
        }
        let mut found = Messages::new();
        for queue in self.queues.clone() {
            let keys = stored.keys().filter(|(of, _)| *of == queue);
            let mut positions: Vec<u64> = keys.map(|(_, position)| *position).collect();
            positions.sort_by_cached_key(|_| self.below(1000));
            for batch in positions.chunks(20) {
                reader.get_many(queue, batch, u64::MAX, &mut |position, value| {
                    found.insert((queue, position), Bytes::copy_from_slice(value));
                });
            }
        }
        assert!(found == stored, "the batches differ");
    }
}

#[test]
fn ordered_chunks_lose_no_message_under_random_crashes() {
    for seed in 0..6 {
        println!("seed {seed}");
        let (mut harness, mut had_lists) = (Harness::new(seed, Format::Keys, 5), false);
        harness.has_ordered_messages = true;
        for round in 0..8 {
            if round >= seed % 2 {
                harness.format = Format::Chunks;
            }
            (0..80).for_each(|_| harness.random_step());
            harness.check_batches();
            had_lists |= harness.has_lists();
        }
        harness.settle();
        harness.check();
        assert!(had_lists);
    }
}

#[test]
fn wasted_reads_move_the_whole_log_but_its_newest_entries() {
    let mut harness = Harness::new(1, Format::Chunks, 1);
    (0..12).for_each(|_| harness.publish(&[QUEUE], &[1000]));
    harness.replica.record_wasted_reads(1 << 30, LIMITS);
    harness.execute_plan();
    harness.finish_work();
    assert_eq!(harness.replica.state.oldest_entry(), Some(12));
    harness.check();
}

#[test]
fn ordered_chunks_are_rewritten_only_once_their_drain_slows_down() {
    let mut harness = Harness::new(1, Format::Chunks, 1);
    harness.has_ordered_messages = true;
    for _ in 0..100 {
        harness.publish(&[QUEUE], &[100; 10]);
        harness.finish_work();
    }
    harness.settle();
    let chunks = |harness: &Harness| {
        let catalog = harness.replica.store.catalog.read();
        let large = catalog.summaries().filter(|chunk| chunk.bytes > 4000);
        large.map(|chunk| chunk.number).collect::<Vec<_>>()
    };
    let before = chunks(&harness);
    assert!(before.len() > 10);
    for step in 0..4 {
        harness.remove_where(|_, position| position % 5 == step);
        assert!(harness.tick());
        harness.finish_work();
        assert_eq!(chunks(&harness)[..10], before[..10]);
    }
    harness.settle();
    harness.check();
    assert!(
        chunks(&harness)
            .iter()
            .all(|number| !before.contains(number))
    );
}
