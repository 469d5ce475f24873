//! Tests that a leader reports the memory that its queues keep alive, and releases it on request.

use crate::leader::tests::harness::{Received, Rig, prefetch};
use crate::protocol::QueueRequestKind;
use crate::testing::{TestMessage, plain};
use crate::{CacheLimit, DeadLetterOutcome};
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{Credit, QueueSettings, Settlement};

fn kilobyte(number: u64) -> TestMessage {
    plain(number).with_header("padding", "x".repeat(1000).as_str())
}

/// Returns the size of the published blocks that the leader keeps alive.
fn pinned_bytes(rig: &Rig) -> u64 {
    let blocks = rig.batches.iter().map(|batch| &batch.block);
    let pinned = blocks.filter(|block| !block.is_unique());
    pinned.map(|block| block.len() as u64).sum()
}

/// Publishes `blocks` blocks of 100 messages, and acks all but one of each. Returns the others.
fn keep_one_percent(rig: &mut Rig, blocks: u64) -> Vec<Received> {
    let mut kept = Vec::new();
    for block in 0..blocks {
        // A new consumer has fresh credit.
        rig.consume(block as u32, 100, 0);
        rig.publish((100 * block..100 * (block + 1)).map(kilobyte));
        let consumer = block as u32;
        rig.request(QueueRequestKind::Cancel { consumer });
        for mut got in std::mem::take(&mut rig.received) {
            got.record = got.record.to_vec().into();
            if got.number % 100 == 37 {
                kept.push(got);
            } else {
                rig.settle(&got, Settlement::Accept);
            }
        }
    }
    kept
}

#[test]
fn few_unacked_messages_do_not_keep_their_blocks_alive() {
    let mut rig = Rig::in_memory(QueueSettings::default());
    let kept = keep_one_percent(&mut rig, 90);
    let (pinned, reported) = (pinned_bytes(&rig), rig.leader.memory().required);
    assert!(
        pinned <= reported && reported < 3 << 20,
        "{pinned} {reported}"
    );
    rig.leader.reclaim_memory();
    assert_eq!(pinned_bytes(&rig), 0);
    assert!(rig.leader.memory().required < 90 * 1500);
    for got in &kept {
        rig.settle(got, Settlement::Requeue);
    }
    rig.consume(1000, 0, 0);
    let again = std::mem::take(&mut rig.received);
    assert!(
        again
            .iter()
            .map(|got| &got.record)
            .eq(kept.iter().map(|got| &got.record))
    );
    for got in &again {
        rig.settle(got, Settlement::Accept);
    }
    assert_eq!(rig.leader.memory().required, 0);
}

#[test]
fn small_messages_are_charged_their_overhead() {
    let record = plain(1).record().len() as u64;
    let mut rig = Rig::in_memory(QueueSettings::default());
    rig.publish((0..1000).map(plain));
    let batched = rig.leader.memory().required;
    assert!(batched >= 1000 * (record + 16), "{batched}");
    for number in 0..1000 {
        rig.publish([plain(number)]);
    }
    let single = rig.leader.memory().required - batched;
    assert!(single >= 1000 * (record + 128), "{single}");
}

#[test]
fn cached_records_are_evicted_and_read_again() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.consume(1, 1, 0);
    rig.publish((0..1000).map(kilobyte));
    let memory = rig.leader.memory();
    assert!(memory.reclaimable > 1_000_000 && memory.required < 1000);
    rig.leader.set_cache_limit(CacheLimit::MIN);
    rig.leader.reclaim_memory();
    assert_eq!(rig.leader.memory().reclaimable, 0);
    for number in 0..1000 {
        let got = rig.received.remove(0);
        assert_eq!(got.number, number);
        rig.settle(&got, Settlement::Accept);
        assert!(rig.leader.memory().reclaimable < 128 << 10);
    }
}

/// Rejects 1,000 messages one at a time, in the order that `arrange` gives them. The target confirms
/// no dead letter, so about 900 wait.
fn reject_all(arrange: impl FnOnce(&mut [Received])) -> Rig {
    let target = DeadLetterTarget {
        exchange: b"dlx".to_vec(),
        routing_key: None,
        strategy: None,
    };
    let mut rig = Rig::replicated(QueueSettings {
        dead_letters: Some(target),
        ..QueueSettings::default()
    });
    rig.leader.set_cache_limit(CacheLimit::MIN);
    rig.consume(1, 0, 0);
    rig.publish((0..1000).map(plain));
    let mut received = std::mem::take(&mut rig.received);
    arrange(&mut received);
    for got in &received {
        rig.settle(got, Settlement::Discard);
    }
    assert_eq!(rig.stats().1.dead_lettering, 1000);
    rig
}

/// Completes all dead letters, and returns their numbers in the order in which they were sent.
fn forward_all(rig: &mut Rig, outcome: DeadLetterOutcome) -> Vec<u64> {
    let windows = std::iter::repeat_with(|| rig.forward(outcome));
    let letters = windows.take_while(|window| !window.is_empty()).flatten();
    letters.map(|(number, _)| number).collect()
}

#[test]
fn consecutive_dead_letters_wait_in_constant_memory() {
    let mut rig = reject_all(|_| ());
    assert!(rig.leader.memory().required < 200);
    rig.elect();
    rig.out.dead_letters.clear();
    assert!(rig.leader.memory().required < 200);
    rig.finish_recovery();
    let sent = forward_all(&mut rig, DeadLetterOutcome::Confirmed);
    assert!(sent.into_iter().eq(0..1000));
}

#[test]
fn scattered_dead_letters_and_parked_messages_are_counted() {
    let mut rig = reject_all(<[Received]>::reverse);
    assert!(rig.leader.memory().required > 800 * 32);
    let sent = forward_all(&mut rig, DeadLetterOutcome::Unroutable);
    assert!(sent.into_iter().eq((0..1000).rev()));
    assert!(rig.leader.memory().required >= 1000 * 24);
    rig.request(QueueRequestKind::Purge);
    assert_eq!(rig.leader.memory().required, 0);
}

#[test]
fn consumer_receives_only_its_initial_credit() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish((0..100).map(kilobyte));
        let (consumer, credit) = (1, Credit { bytes: 4000 });
        rig.request(QueueRequestKind::InitialCredit { consumer, credit });
        rig.request(QueueRequestKind::Consume {
            consumer,
            subscription: prefetch(0),
            tag: Vec::new(),
        });
        assert_eq!(rig.delivered().len(), 4);
        rig.consume(2, 0, 0);
        assert_eq!(rig.delivered().len(), 96);
    }
}
