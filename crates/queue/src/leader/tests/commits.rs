//! Tests of which operations cause a commit, and which wait for one.

use super::harness::Rig;
use crate::protocol::{QueueRequestKind, QueueResponse};
use crate::testing::{TestMessage, plain};
use bytes::Bytes;
use warren_model::queue_settings::{DeadLetterTarget, Deduplication, Overflow};
use warren_model::{QueueSettings, Settlement};

#[test]
fn settlements_share_one_entry_per_50_ms() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish((0..60).map(plain));
    rig.consume(1, 1, 0);
    let before = rig.env.log.len();
    for _ in 0..50 {
        rig.accept_received();
        rig.advance(2);
    }
    assert_eq!((rig.env.log.len() - before, rig.outcomes.len()), (2, 51));
}

#[test]
fn empty_batch_commits_earlier_settlements_at_once() {
    let mut rig = Rig::replicated(QueueSettings::default());
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.settle(&got, Settlement::Accept);
    assert_eq!(rig.outcomes.len(), 1);
    rig.batch(Vec::new(), Bytes::new(), Vec::new());
    assert_eq!(rig.outcomes.len(), 3);
}

fn count(rig: &mut Rig, kind: QueueRequestKind) -> Option<u64> {
    let response = rig.request(kind).unwrap();
    if let QueueResponse::Counts { messages, .. } = response {
        return Some(messages);
    }
    assert!(matches!(response, QueueResponse::NeedsCommit));
    None
}

/// Publishes two plain messages and `more`. Returns the early count, and the count after the commit.
fn counts(mut rig: Rig, more: &[TestMessage]) -> (Option<u64>, u64) {
    rig.is_stalled = true;
    assert_eq!(rig.publish([&[plain(1), plain(2)], more].concat()), None);
    let early = count(
        &mut rig,
        QueueRequestKind::EarlyCount {
            batch: 1,
            awaits_confirm: false,
        },
    );
    assert_eq!(count(&mut rig, QueueRequestKind::Count), Some(0));
    rig.commit_all();
    (early, count(&mut rig, QueueRequestKind::Count).unwrap())
}

fn queue(adjust: impl FnOnce(&mut QueueSettings)) -> Rig {
    let mut settings = QueueSettings::default();
    adjust(&mut settings);
    Rig::replicated(settings)
}

#[test]
fn early_count_excludes_delayed_duplicate_refused_and_delivered_messages() {
    let delayed = plain(3).with_header("x-delay", 1000);
    assert_eq!(counts(queue(|_| ()), &[delayed]), (Some(2), 2));

    let rule = Deduplication {
        ttl_ms: None,
        keys_max: 9,
    };
    let twins = [3, 4].map(|n| plain(n).with_header(Deduplication::HEADER, "a"));
    assert_eq!(
        counts(queue(|s| s.deduplication = Some(rule)), &twins),
        (Some(3), 3)
    );

    for overflow in [Overflow::RejectPublish, Overflow::RejectPublishDlx] {
        let bounded = queue(|s| {
            (s.length_max, s.overflow) = (Some(1), overflow);
            s.dead_letters = Some(DeadLetterTarget::default());
        });
        assert_eq!(counts(bounded, &[]), (Some(1), 1));
    }

    let mut consumed = queue(|_| ());
    consumed.consume(1, 1, 0);
    assert_eq!(counts(consumed, &[]), (Some(1), 1));
}

#[test]
fn early_count_needs_commit_if_arrivals_may_drop_messages() {
    assert_eq!(counts(queue(|s| s.length_max = Some(1)), &[]), (None, 1));
    assert_eq!(
        counts(queue(|s| s.keeps_last_values = true), &[]),
        (None, 1)
    );
    assert_eq!(
        counts(queue(|s| s.message_ttl_ms = Some(0)), &[]),
        (None, 0)
    );
    assert_eq!(counts(queue(|_| ()), &[plain(3).with_ttl(0)]).0, None);
}

#[test]
fn early_count_needs_commit_if_it_overtakes_its_batch() {
    let mut rig = queue(|_| ());
    rig.publish([plain(1)]);
    assert_eq!(
        count(
            &mut rig,
            QueueRequestKind::EarlyCount {
                batch: 2,
                awaits_confirm: false
            }
        ),
        None
    );
}

#[test]
fn publishes_between_redeclares_share_an_entry_unless_they_are_awaited() {
    for (awaits_confirm, has_consumer, entries) in
        [(false, false, 2), (true, false, 9), (false, true, 9)]
    {
        let mut rig = queue(|_| ());
        if has_consumer {
            rig.consume(1, 0, 0);
        }
        let before = rig.env.log.len();
        for batch in 1..=9 {
            rig.publish([plain(batch)]);
            rig.request(QueueRequestKind::EarlyCount {
                batch,
                awaits_confirm,
            });
        }
        rig.advance(5);
        assert_eq!(
            (rig.env.log.len() - before, rig.outcomes.len()),
            (entries, 9)
        );
        assert!(rig.publish([plain(10)]).is_some(), "the burst has ended");
    }
}
