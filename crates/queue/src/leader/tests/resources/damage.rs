//! Tests of queues whose messages are repaired or quarantined.

use crate::leader::tests::harness::{QUEUE, Rig};
use crate::protocol::{MessageSet, QueueOperation, QueueResponse};
use crate::testing::{number_of, plain};
use crate::{DeadLetterOutcome, HeldMessages};
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueSettings, Settlement};

impl Rig {
    /// Quarantines messages, waits for the log, and returns those that the leader has removed.
    pub(in crate::leader::tests) fn quarantine(&mut self, positions: &[u64]) -> Vec<u64> {
        self.quarantine_with(positions, HeldMessages::Keep)
    }

    fn quarantine_with(&mut self, positions: &[u64], held: HeldMessages) -> Vec<u64> {
        let positions = positions.iter().copied().collect();
        let removed = self.act(|leader, step| leader.quarantine(QUEUE, &positions, held, step));
        self.flush();
        removed.into_iter().collect()
    }
}

fn unreadable(settings: QueueSettings, count: u64) -> Rig {
    let mut rig = Rig::replicated(settings);
    rig.publish((1..=count).map(plain));
    rig.env.is_corrupt = true;
    rig
}

#[test]
fn waiting_consumer_resumes_after_repair_or_by_itself() {
    for is_notified in [true, false] {
        let mut rig = unreadable(QueueSettings::default(), 1);
        rig.consume(1, 0, 0);
        rig.advance(2500);
        assert_eq!(rig.delivered(), []);
        rig.env.is_corrupt = false;
        match is_notified {
            true => rig.act(|leader, step| leader.retry_failed_reads(step)),
            false => rig.advance(1000),
        }
        assert_eq!(rig.delivered(), [(1, 1)]);
    }
}

#[test]
fn get_finds_queue_empty_if_repair_takes_long() {
    let mut rig = unreadable(QueueSettings::default(), 1);
    assert!(rig.get().is_none());
    rig.advance(4500);
    assert!(rig.responses.is_empty());
    rig.advance(1000);
    assert!(matches!(rig.responses[..], [QueueResponse::Empty]));
}

#[test]
fn ready_message_is_quarantined_and_unacked_one_only_once_requeued() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((1..=3).map(plain));
    let got = rig.get().unwrap();
    rig.advance(2000);
    rig.env.is_corrupt = true;
    assert_eq!(rig.quarantine(&[1, 2, 9]), [2]);
    rig.settle(&got, Settlement::Requeue);
    assert_eq!(rig.quarantine(&[1, 2]), [1]);
    rig.env.is_corrupt = false;
    rig.fail_over();
    assert_eq!(rig.ready(), [3]);
}

#[test]
fn new_leader_quarantines_nothing_until_consumers_have_reattached() {
    let mut rig = unreadable(QueueSettings::default(), 1);
    rig.elect();
    assert!(rig.quarantine(&[1]).is_empty());
    rig.finish_recovery();
    assert_eq!(rig.quarantine(&[1]), [1]);
}

/// Returns a queue whose messages have all been rejected, and cannot be read.
fn unreadable_dead_letters(count: u64) -> Rig {
    let mut rig = Rig::replicated(QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    });
    rig.publish((1..=count).map(plain));
    let unacked: Vec<_> = (0..count).map(|_| rig.get().unwrap()).collect();
    rig.advance(2000);
    rig.env.is_corrupt = true;
    for got in &unacked {
        rig.settle(got, Settlement::Discard);
    }
    rig
}

#[test]
fn lost_dead_letter_does_not_block_the_others() {
    let mut rig = unreadable_dead_letters(4);
    assert_eq!(rig.stats().1.dead_lettering, 4);
    assert_eq!(rig.quarantine(&[1, 3]), [1, 3]);
    rig.env.is_corrupt = false;
    rig.advance(1000);
    let forwarded = rig.forward(DeadLetterOutcome::Unroutable);
    assert_eq!(Vec::from_iter(forwarded.iter().map(|(n, _)| *n)), [2, 4]);
    rig.advance(2000);
    assert_eq!(rig.quarantine(&[2]), [2]);
    let (_, gauges) = rig.stats();
    assert_eq!((gauges.dead_lettering, gauges.parked), (0, 1));
}

#[test]
fn deleted_queue_waits_a_limited_time_for_repair_of_its_dead_letters() {
    for (repair_ms, expected) in [(50_000, 2), (70_000, 0)] {
        let mut rig = unreadable_dead_letters(2);
        rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
        rig.advance(repair_ms);
        rig.env.is_corrupt = false;
        rig.advance(2000);
        assert_eq!(rig.forward(DeadLetterOutcome::Confirmed).len(), expected);
        let lost = rig.out.lost_dead_letters.iter().map(|lost| lost.messages);
        assert_eq!(lost.sum::<u64>(), 2 - expected as u64);
        assert!(rig.state.queue(QUEUE).is_none());
    }
}

#[test]
fn browse_waits_at_unreadable_message_instead_of_ending() {
    for is_repaired in [true, false] {
        let mut rig = unreadable(QueueSettings::default(), 2);
        let browse = QueueOperation::Browse {
            set: MessageSet::Ready,
            after: None,
            before: u64::MAX,
            count: 1,
        };
        assert!(rig.operate(browse).is_none());
        rig.advance(2500);
        assert!(rig.responses.is_empty());
        rig.env.is_corrupt = false;
        match is_repaired {
            true => rig.advance(1000),
            false => assert_eq!(rig.quarantine(&[1]), [1]),
        }
        let [QueueResponse::Browsed { messages, .. }] = &rig.responses[..] else {
            panic!("{:?}", rig.responses)
        };
        assert_eq!(number_of(&messages[0].record), 2 - u64::from(is_repaired));
    }
}

#[test]
fn unsettled_messages_are_quarantined_on_request_and_their_settlements_ignored() {
    let settings = QueueSettings {
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    };
    let mut rig = Rig::replicated(settings);
    rig.publish((1..=3).map(plain));
    let [unacked, rejected] = [(); 2].map(|()| rig.get().unwrap());
    rig.settle(&rejected, Settlement::Discard);
    let (record, _) = rig.leader.cached_record(QUEUE, 1).unwrap();
    assert_eq!(number_of(&record), 1);
    assert!(rig.quarantine_with(&[1], HeldMessages::Remove).is_empty());
    rig.advance(2000);
    assert!(rig.quarantine(&[1, 2]).is_empty());
    assert_eq!(rig.quarantine_with(&[1, 2], HeldMessages::Remove), [1, 2]);
    assert_eq!(rig.state.queue(QUEUE).unwrap().live(), 1);
    rig.settle(&unacked, Settlement::Requeue);
    assert_eq!(rig.forward(DeadLetterOutcome::Unroutable).len(), 1);
    let (counts, gauges) = rig.stats();
    assert_eq!(
        (counts.unacked, gauges.dead_lettering, gauges.parked),
        (0, 0, 0)
    );
    assert_eq!(rig.ready(), [3]);
}
