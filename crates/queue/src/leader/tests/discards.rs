//! Every message that a queue drops is counted once, under its reason.

use super::harness::{QUEUE, Rig};
use super::streams::{UNLIMITED, entry, named, stream};
use crate::DeadLetterOutcome;
use crate::discard::DiscardReason::{
    self, Cycle, DeadLetterFailed, Deleted, Duplicate, Expired, Maxlen, NodeLost, Purged,
    QueueDeleted, Rejected, Retention,
};
use crate::protocol::{MessageSet, QueueOperation, QueueRequestKind};
use crate::stream::StreamRequest;
use crate::testing::plain;
use warren_model::queue_settings::{DeadLetterStrategy, DeadLetterTarget};
use warren_model::stream::StreamSettings;
use warren_model::{QueueSettings, Settlement};

/// Returns the leader's totals.
fn discarded(rig: &Rig) -> Vec<(DiscardReason, u64)> {
    let counts = rig.out.removals.unwrap_or_default();
    counts.discarded().nonzero().collect()
}

/// Asserts the totals of both the leader and the queue.
fn assert_discarded(rig: &mut Rig, expected: &[(DiscardReason, u64)]) {
    assert_eq!(Vec::from_iter(rig.stats().1.discarded.nonzero()), expected);
    assert_eq!(discarded(rig), expected);
}

fn unexpected(rig: &Rig) -> Vec<(DiscardReason, u64)> {
    let all = rig.out.unexpected_discards.iter();
    all.map(|each| (each.reason, each.messages)).collect()
}

fn with_dead_letters(strategy: Option<DeadLetterStrategy>) -> QueueSettings {
    QueueSettings {
        dead_letters: Some(DeadLetterTarget {
            exchange: "dead".into(),
            strategy,
            ..DeadLetterTarget::default()
        }),
        ..QueueSettings::default()
    }
}

fn settle_next(rig: &mut Rig, settlement: Settlement) {
    let got = rig.get().unwrap();
    rig.settle(&got, settlement);
}

#[test]
fn settings_and_operators_discard_under_their_reasons() {
    let settings = QueueSettings {
        length_max: Some(8),
        ..QueueSettings::default()
    };
    for mut rig in Rig::each_kind(&settings) {
        rig.publish([plain(1).with_ttl(10)]);
        rig.advance(1000);
        rig.publish((2..=11).map(plain));
        settle_next(&mut rig, Settlement::Discard);
        settle_next(&mut rig, Settlement::Accept);
        let set = MessageSet::Ready;
        let positions = vec![6];
        rig.operate(QueueOperation::Remove { set, positions });
        let positions = vec![6, 7];
        rig.operate(QueueOperation::Delete { set, positions });
        rig.request(QueueRequestKind::Purge);
        rig.advance(60_000);
        assert_discarded(
            &mut rig,
            &[
                (Expired, 1),
                (Maxlen, 2),
                (Rejected, 1),
                (Purged, 4),
                (Deleted, 1),
            ],
        );
        assert!(unexpected(&rig).is_empty());
    }
}

#[test]
fn only_dead_letters_that_are_dropped_count() {
    use DeadLetterOutcome::{Confirmed, Unroutable};
    let at_most_once = Some(DeadLetterStrategy::AtMostOnce);
    let cases = [
        (None, &[(Cycle, 1)][..]),
        (at_most_once, &[(Cycle, 1), (DeadLetterFailed, 1)][..]),
    ];
    for (strategy, expected) in cases {
        for mut rig in Rig::each_kind(&with_dead_letters(strategy)) {
            rig.publish((1..=3).map(plain));
            for outcome in [Confirmed, DeadLetterOutcome::Cycle, Unroutable] {
                settle_next(&mut rig, Settlement::Discard);
                assert_eq!(rig.forward(outcome).len(), 1);
            }
            assert_discarded(&mut rig, expected);
            assert_eq!(unexpected(&rig), [(Cycle, 1)]);
        }
    }
}

#[test]
fn deletion_discards_all_but_the_dead_letters() {
    for mut rig in Rig::each_kind(&with_dead_letters(None)) {
        rig.publish((1..=5).map(plain));
        settle_next(&mut rig, Settlement::Discard);
        rig.get().unwrap();
        rig.env.is_deleted = true;
        rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
        assert_eq!(discarded(&rig), [(QueueDeleted, 4)]);
        rig.forward(DeadLetterOutcome::Unroutable);
        assert_eq!(discarded(&rig), [(DeadLetterFailed, 1), (QueueDeleted, 4)]);
    }
}

#[test]
fn repeated_notice_of_a_deletion_counts_once() {
    for is_inherited in [false, true] {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.publish((1..=3).map(plain));
        rig.env.is_deleted = true;
        if is_inherited {
            rig.elect_with(|_, _| ());
        }
        rig.act(|leader, step| {
            leader.queue_deleted(QUEUE, step);
            leader.queue_deleted(QUEUE, step);
        });
        assert_eq!(discarded(&rig), [(QueueDeleted, 3)]);
    }
}

#[test]
fn lost_queue_is_unexpected() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish((1..=3).map(plain));
        rig.env.is_deleted = true;
        rig.act(|leader, step| leader.queue_lost(QUEUE, step));
        assert_eq!(discarded(&rig), [(NodeLost, 3)]);
        assert_eq!(unexpected(&rig), [(NodeLost, 3)]);
    }
}

#[test]
fn stream_counts_duplicates_truncation_retention_and_deletion() {
    let mut rig = stream(StreamSettings {
        bytes_max: Some(2000),
        ..UNLIMITED
    });
    rig.try_append(&[1, 2, 2, 3].map(|id| named(b"p", id, b"data")));
    for _ in 0..2 {
        let truncate = StreamRequest::Truncate { before: 2 };
        rig.request(QueueRequestKind::Stream(truncate.into()));
    }
    assert_discarded(&mut rig, &[(Duplicate, 1), (Purged, 2)]);
    for _ in 0..97 {
        rig.try_append(&[entry(&[0; 85])]);
    }
    let kept = rig.state.stream(QUEUE).unwrap().messages();
    assert_discarded(
        &mut rig,
        &[(Duplicate, 1), (Retention, 98 - kept), (Purged, 2)],
    );
    rig.env.is_deleted = true;
    rig.act(|leader, step| leader.queue_deleted(QUEUE, step));
    assert_eq!(discarded(&rig).last(), Some(&(QueueDeleted, kept)));
}
