//! Tests of the cost of reading a replicated queue's records, in order and out of order.

use crate::CacheLimit;
use crate::leader::tests::harness::Rig;
use crate::protocol::QueueRequestKind;
use crate::testing::{TestMessage, plain};
use warren_model::{QueueSettings, Settlement};

const COUNT: u64 = 20_000;
const BYTES: usize = COUNT as usize * 1000;

/// Builds a queue that is larger than its memory limit, from entries of 1 MB.
fn filled(shape: impl Fn(TestMessage) -> TestMessage) -> Rig {
    let mut rig = Rig::replicated(QueueSettings::default());
    let filler = "x".repeat(940);
    for first in (0..COUNT).step_by(1000) {
        rig.publish((first..first + 1000).map(|n| shape(plain(n).with_header("filler", &*filler))));
    }
    rig
}

/// Adds a delay such that adjacent messages become due far apart.
fn jittered(message: TestMessage) -> TestMessage {
    let delay_ms = 1000 + message.number * 7919 % 5003;
    message.with_header("x-delay", delay_ms as i64)
}

/// Also adds a TTL, so that the record is read as soon as the message is due.
fn jittered_with_ttl(message: TestMessage) -> TestMessage {
    jittered(message).with_ttl(3_600_000)
}

#[test]
fn sequential_reads_waste_few_bytes() {
    let mut rig = filled(|message| message);
    rig.consume(1, 0, 0);
    assert!(rig.delivered().len() > 1000);
    assert!(rig.env.read_bytes.get() < 8 << 20);
    assert!(rig.out.wasted_bytes < 2 << 20, "{}", rig.out.wasted_bytes);
}

#[test]
fn out_of_order_stored_messages_are_read_individually() {
    let mut rig = filled(jittered_with_ttl);
    rig.move_to_store();
    rig.advance(7000);
    assert_eq!(rig.stats().0.ready, COUNT);
    assert!(rig.reads > 10);
    let read = rig.env.read_bytes.get();
    assert!(read < 2 * BYTES, "{read}");
}

#[test]
fn window_reads_each_entry_once_and_reports_the_rereads() {
    let mut rig = filled(jittered_with_ttl);
    rig.now.wall_ms += 7000;
    rig.step(|_, _| ());
    assert_eq!(rig.env.read_bytes.get(), 0);
    for _ in 0..2 {
        rig.read();
    }
    (rig.env.read_bytes, rig.out.wasted_bytes) = Default::default();
    rig.read();
    let read = rig.env.read_bytes.get();
    assert!((BYTES / 2..BYTES * 11 / 10).contains(&read), "{read}");
    // The worker moves one byte out of the log for every 16 that are wasted.
    assert_eq!(rig.out.wasted_bytes, 16 * read as u64);
}

#[test]
fn window_omits_messages_that_were_purged_during_the_read() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((0..100).map(|n| jittered(plain(n))));
    rig.move_to_store();
    rig.advance(7000);
    rig.has_slow_disk = true;
    rig.consume(1, 0, 0);
    rig.read();
    rig.accept_received();
    rig.read_while(|rig| drop(rig.request(QueueRequestKind::Purge)));
    assert_eq!(rig.delivered(), []);
    assert_eq!(rig.leader.memory().reclaimable, 0);
}

#[test]
fn unreadable_message_in_a_window_is_reported_and_retried() {
    for is_stored in [false, true] {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.publish((0..100).map(|n| jittered(plain(n))));
        if is_stored {
            rig.move_to_store();
        }
        rig.advance(7000);
        rig.get().unwrap();
        rig.env.is_corrupt = true;
        assert!(rig.get().is_none());
        assert_eq!(rig.out.unreadable.len(), 1);
        rig.env.is_corrupt = false;
        rig.advance(1000);
        assert_eq!(rig.received.len(), 1, "the get has waited for the retry");
        assert_eq!(rig.ready().len(), 98);
    }
}

#[test]
fn due_messages_that_wait_for_the_disk_block_no_publisher() {
    let mut rig = Rig::replicated(QueueSettings {
        message_ttl_ms: Some(3_600_000),
        ..QueueSettings::default()
    });
    rig.publish((0..COUNT).map(|n| jittered(plain(n))));
    rig.move_to_store();
    rig.has_slow_disk = true;
    rig.now.wall_ms += 7000;
    rig.act(|_, _| ());
    // Keep the windows small, so that the queue is still behind after thousands of messages.
    rig.leader.set_cache_limit(CacheLimit::MIN);
    while rig.stats().1.delayed > COUNT / 2 {
        rig.read();
    }
    assert_eq!(rig.publish([plain(0)]), Some(vec![]));
}

#[test]
fn individually_published_messages_are_read_in_batches() {
    for is_stored in [false, true] {
        let mut rig = Rig::replicated(QueueSettings::default());
        for number in 0..1000 {
            rig.publish([plain(number)]);
        }
        if is_stored {
            rig.move_to_store();
        }
        rig.consume(1, 0, 0);
        assert_eq!(rig.delivered().len(), 1000);
        assert!(rig.reads < 10, "{}", rig.reads);
    }
}

#[test]
fn out_of_order_messages_are_read_in_batches() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((0..5000).map(|n| jittered(plain(n))));
    rig.move_to_store();
    rig.now.wall_ms += 7000;
    rig.consume(1, 0, 0);
    assert_eq!(rig.delivered().len(), 5000);
    assert!(rig.reads < 100, "{}", rig.reads);
}

#[test]
fn messages_over_memory_limit_stay_on_disk() {
    let kept = |memory_length_max, memory_bytes_max| {
        let mut rig = Rig::replicated(QueueSettings {
            memory_length_max,
            memory_bytes_max,
            ..QueueSettings::default()
        });
        rig.consume(1, 1, 0);
        // The first entry is larger than the others, because it has the TTL history.
        rig.publish([plain(99)]);
        rig.accept_received();
        rig.advance(100);
        for number in 100..200 {
            rig.publish([plain(number)]);
        }
        let bytes = rig.leader.memory().reclaimable;
        for number in 100..200 {
            let got = rig.received.remove(0);
            assert_eq!(got.number, number);
            rig.settle(&got, Settlement::Accept);
        }
        bytes
    };
    // One message is unacked, and stays in memory in addition to the limit.
    let each = kept(None, None) / 100;
    assert!(each > 0);
    assert_eq!(kept(Some(9), None), 10 * each);
    assert_eq!(kept(None, Some(1)), 2 * each);
    assert_eq!(kept(Some(0), None), 0);
}
