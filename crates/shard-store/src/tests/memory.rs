//! Tests that the memory of indexes and of moves stays bounded.

use super::{Format, Harness, LIMITS, LogReader};
use crate::ShardLogLimits;
use crate::reclaim::packer::ChunkPacker;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use warren_model::QueueId;

/// Returns the extents that are in the log.
fn log_extents(harness: &Harness) -> u64 {
    harness.replica.state.index_usage().log_extents
}

#[test]
fn single_messages_leave_the_log_by_their_number_of_extents() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 20);
    let mut most = 0;
    for n in 0..100 {
        harness.publish(&harness.queues.clone(), &[8]);
        harness.finish_work();
        if n % 25 == 24 {
            harness.crash();
        }
        harness.finish_work();
        most = most.max(log_extents(&harness));
    }
    // By its size alone, the log would keep more than 600.
    assert!((160..450).contains(&most), "{most}");
    assert_eq!(harness.replica.index_memory.memory().required, 0);
    harness.check();
}

#[test]
fn scarce_memory_lowers_the_limit_on_extents() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 1);
    (0..40).for_each(|_| harness.publish(&[QueueId(1)], &[8]));
    harness.finish_work();
    assert_eq!(log_extents(&harness), 40);
    assert!(harness.replica.review_indexes(LIMITS, true));
    harness.execute_plan();
    harness.finish_work();
    assert_eq!(log_extents(&harness), 0);
    harness.check();
}

#[test]
fn extents_that_cannot_move_count_towards_the_alarm_until_consumed() {
    let mut harness = Harness::new(1, Format::Chunks, 100);
    harness.has_room = false;
    (0..250).for_each(|_| harness.publish(&harness.queues.clone(), &[8]));
    let required = harness.replica.index_memory.memory().required;
    assert!(required > 500_000, "{required}");
    harness.remove_where(|_, _| true);
    assert_eq!(harness.replica.index_memory.memory(), Default::default());
}

#[test]
fn accumulated_extents_move_in_steps_without_a_small_remainder() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 100);
    harness.has_room = false;
    (0..200).for_each(|_| harness.publish(&harness.queues.clone(), &[8]));
    let limits = ShardLogLimits::default();
    harness.replica.plan_release(200, limits);
    let mut remaining = Vec::new();
    while let Some((job, ())) = harness.replica.next_job(limits, |_| Some(())) {
        let result = job.run(&harness.generation(), &harness.log_reader());
        harness.replica.finish_job(Some(result.unwrap()));
        remaining.push(log_extents(&harness));
    }
    assert_eq!(remaining, [11_800, 0]);
    harness.check();
}

#[test]
fn packer_does_not_keep_sparse_entries_alive() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 2);
    harness.publish(&harness.queues.clone(), &[100; 50]);
    harness.remove_where(|_, position| position != 7);
    let entries = crate::reclaim::jobs::extents_by_entry(&harness.replica.state, 1);
    let payload = Bytes::copy_from_slice(&harness.history[0]);
    let mut packer = ChunkPacker::default();
    packer.add_entry(&payload, &entries[&1]);
    assert!(payload.is_unique());
    assert_eq!(packer.record_bytes(), 132);
}

#[test]
fn move_of_underestimated_messages_ends_early_and_continues() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 1);
    let mut sizes = [8; 100];
    sizes[99] = 6000;
    harness.has_room = false;
    (0..20).for_each(|_| harness.publish(&[QueueId(1)], &sizes));
    harness.remove_where(|_, position| position % 100 != 0);
    harness.settle();
    harness.check();
    let catalog = harness.replica.store.catalog.read();
    let largest = catalog.summaries().map(|chunk| chunk.bytes).max().unwrap();
    assert!(largest < 6 * LIMITS.chunk_bytes(), "{largest}");
}

#[test]
fn move_of_sparse_log_holds_one_entry_at_a_time() {
    let mut harness = Harness::new(1, Format::UnorderedChunks, 1);
    (0..5).for_each(|_| harness.publish(&[QueueId(1)], &[100; 10]));
    harness.remove_where(|_, position| position % 10 != 1);
    harness.replica.plan_release(5, LIMITS);
    let (job, ()) = harness.replica.next_job(LIMITS, |_| Some(())).unwrap();
    let payloads = harness
        .history
        .iter()
        .map(|entry| Bytes::copy_from_slice(entry));
    let payloads: Vec<Bytes> = payloads.collect();
    let last_read = Arc::new(AtomicU64::new(0));
    let progress = Arc::clone(&last_read);
    let log: LogReader = Box::new(move |index| {
        assert!(
            payloads.iter().all(Bytes::is_unique),
            "an entry before {index} is still held"
        );
        progress.store(index, Relaxed);
        Ok(Some(payloads[index as usize - 1].clone()))
    });
    job.run(&harness.generation(), &log).unwrap();
    assert_eq!(last_read.load(Relaxed), 5);
}
