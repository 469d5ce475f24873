//! The cost of reading a replicated queue's records, in order and out of it.

use super::rig::Rig;
use crate::testing::{Draft, plain};
use warren_model::{Rules, Settlement};

const COUNT: u64 = 20_000;
const BYTES: usize = COUNT as usize * 1000;

/// A queue with more bytes than it keeps in memory, in entries of 1 MB.
fn filled(shape: impl Fn(Draft) -> Draft) -> Rig {
    let mut rig = Rig::replicated(Rules::default());
    let filler = "x".repeat(940);
    for first in (0..COUNT).step_by(1000) {
        rig.publish((first..first + 1000).map(|n| shape(plain(n).with("filler", &*filler))));
    }
    rig
}

/// Neighbours are due far from each other.
fn jittered(draft: Draft) -> Draft {
    let delay_ms = 1000 + draft.number * 7919 % 5003;
    draft.with("x-delay", delay_ms as i64)
}

#[test]
fn messages_in_order_are_read_about_once_and_waste_next_to_nothing() {
    let mut rig = filled(|draft| draft);
    rig.consume(1, 0, 0);
    assert!(rig.delivered().len() > 1000);
    assert!(rig.around.read_bytes.get() < 8 << 20);
    assert!(rig.out.wasted_bytes < 2 << 20, "{}", rig.out.wasted_bytes);
}

#[test]
fn stored_messages_out_of_order_are_read_one_by_one() {
    let mut rig = filled(jittered);
    rig.move_to_store();
    rig.pass(7000);
    assert_eq!(rig.numbers().0.ready, COUNT);
    let read = rig.around.read_bytes.get();
    assert!(read < 2 * BYTES, "{read}");
}

#[test]
fn a_read_takes_few_entries_out_of_order_and_tells_of_the_waste() {
    let mut rig = filled(jittered);
    rig.now.wall_ms += 7000;
    rig.turn(|_, _| ());
    assert_eq!(rig.around.read_bytes.get(), 0);
    for _ in 0..3 {
        rig.read();
    }
    (rig.around.read_bytes, rig.out.wasted_bytes) = Default::default();
    rig.read();
    let read = rig.around.read_bytes.get() as u64;
    assert!((8 << 20..10 << 20).contains(&read), "{read}");
    assert_eq!(rig.out.wasted_bytes, read);
}

#[test]
fn messages_that_came_one_by_one_are_read_many_at_once() {
    for is_stored in [false, true] {
        let mut rig = Rig::replicated(Rules::default());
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
fn messages_out_of_order_are_read_many_at_once() {
    let mut rig = Rig::replicated(Rules::default());
    rig.publish((0..5000).map(|n| jittered(plain(n))));
    rig.move_to_store();
    rig.now.wall_ms += 7000;
    rig.consume(1, 0, 0);
    assert_eq!(rig.delivered().len(), 5000);
    assert!(rig.reads < 100, "{}", rig.reads);
}

#[test]
fn messages_beyond_a_limit_on_memory_wait_in_the_log() {
    let kept = |memory_length_max, memory_bytes_max| {
        let mut rig = Rig::replicated(Rules {
            memory_length_max,
            memory_bytes_max,
            ..Rules::default()
        });
        rig.consume(1, 1, 0);
        for number in 100..200 {
            rig.publish([plain(number)]);
        }
        let bytes = rig.leader.memory_bytes();
        for number in 100..200 {
            let got = rig.got.remove(0);
            assert_eq!(got.number, number);
            rig.settle(&got, Settlement::Accept);
        }
        bytes
    };
    // The consumer holds one.
    let each = kept(None, None) / 100;
    assert!(each > 0);
    assert_eq!(kept(Some(9), None), 10 * each);
    assert_eq!(kept(None, Some(1)), 2 * each);
    assert_eq!(kept(Some(0), None), 0);
}
