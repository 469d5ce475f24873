//! Every way in which a marked message ends has one final span, and an unmarked message has none.

use super::harness::Rig;
use crate::DeadLetterOutcome::{Confirmed, Cycle, Unroutable};
use crate::protocol::QueueRequestKind;
use crate::queue::FOLLOWED_MAX;
use crate::testing::{TestMessage, plain};
use warren_model::queue_settings::{DeadLetterTarget, Deduplication, Overflow};
use warren_model::spans::MessageStep::{self, *};
use warren_model::spans::ROUNDS_MAX;
use warren_model::{QueueSettings, Settlement};

/// Returns a message with a sampled parent, whose trace has the message's number.
fn sampled(number: u64) -> TestMessage {
    let parent = format!("00-{number:032x}-00000000000000aa-01");
    plain(number).with_header("traceparent", parent.as_str())
}

fn marked(number: u64) -> TestMessage {
    TestMessage {
        has_spans: true,
        ..sampled(number)
    }
}

/// Takes the number and step of each span.
fn steps(rig: &mut Rig) -> Vec<(u128, MessageStep)> {
    let spans = rig.out.spans.drain(..).flat_map(|(_, all)| all.spans);
    Vec::from_iter(spans.map(|span| (span.message.parent.trace_id, span.step)))
}

fn settle_next(rig: &mut Rig, settlement: Settlement) {
    let got = rig.get().unwrap();
    rig.settle(&got, settlement);
}

fn with_dead_letters(settings: QueueSettings) -> QueueSettings {
    QueueSettings {
        dead_letters: Some(DeadLetterTarget {
            exchange: "dead".into(),
            ..DeadLetterTarget::default()
        }),
        ..settings
    }
}

#[test]
fn each_settlement_ends_a_span() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish([sampled(1), marked(2), marked(3), marked(4), marked(5)]);
        for settlement in [
            Settlement::Accept,
            Settlement::Requeue,
            Settlement::Accept,
            Settlement::AutoAck,
            Settlement::Discard,
        ] {
            settle_next(&mut rig, settlement);
        }
        rig.consume(7, 1, 0);
        rig.release(7);
        rig.request(QueueRequestKind::Purge);
        let expected = [
            (2, Delivered),
            (2, Requeued("returned")),
            (2, Redelivered),
            (2, Acked),
            (3, Delivered),
            (3, AutoAcked),
            (4, Delivered),
            (4, Rejected),
            (4, Discarded("rejected")),
            (5, Delivered),
            (5, Requeued("channel_lost")),
        ];
        assert_eq!(steps(&mut rig), expected);
    }
}

#[test]
fn requeue_loop_has_a_bounded_number_of_spans_and_a_final_one() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish([marked(1)]);
        for _ in 0..3 * ROUNDS_MAX {
            settle_next(&mut rig, Settlement::Requeue);
        }
        settle_next(&mut rig, Settlement::Accept);
        let steps = steps(&mut rig);
        assert_eq!(steps[2 * ROUNDS_MAX as usize..], [(1, Acked)]);
    }
}

#[test]
fn wait_includes_the_delay_and_settlement_begins_at_the_delivery() {
    for mut rig in Rig::each_kind(&QueueSettings::default()) {
        rig.publish([marked(1).with_header("x-delivery-delay", 5000)]);
        rig.advance(7000);
        settle_next(&mut rig, Settlement::Accept);
        let spans = rig.out.spans.iter().flat_map(|(_, all)| &all.spans);
        let starts = Vec::from_iter(spans.map(|span| span.since_ms.unwrap()));
        assert!(
            (7000..7100).contains(&(starts[1] - starts[0])),
            "{starts:?}"
        );
    }
}

#[test]
fn limits_discard_or_dead_letter() {
    let limited = QueueSettings {
        length_max: Some(1),
        ..QueueSettings::default()
    };
    let cases: [(_, fn(_) -> _); 2] = [
        (limited.clone(), Discarded),
        (with_dead_letters(limited), DeadLettered),
    ];
    for (settings, end) in cases {
        for mut rig in Rig::each_kind(&settings) {
            rig.publish([marked(1), marked(2).with_ttl(10)]);
            rig.advance(1000);
            rig.forward(Confirmed);
            assert_eq!(steps(&mut rig), [(1, end("maxlen")), (2, end("expired"))]);
        }
    }
}

#[test]
fn dead_letter_ends_with_its_outcome() {
    for mut rig in Rig::each_kind(&with_dead_letters(QueueSettings::default())) {
        for (outcome, end) in [
            (Confirmed, DeadLettered("rejected")),
            (Cycle, Discarded("cycle")),
            (Unroutable, Parked("rejected")),
        ] {
            rig.publish([marked(1)]);
            settle_next(&mut rig, Settlement::FailAndDiscard);
            rig.forward(outcome);
            assert_eq!(steps(&mut rig), [(1, Delivered), (1, Rejected), (1, end)]);
        }
        rig.request(QueueRequestKind::Purge);
        assert_eq!(steps(&mut rig), []);
    }
}

#[test]
fn delivery_limit_parks_a_message_without_a_dead_letter_exchange() {
    let settings = QueueSettings {
        delivery_limit: Some(0),
        ..QueueSettings::default()
    };
    for mut rig in Rig::each_kind(&settings) {
        rig.publish([marked(1)]);
        settle_next(&mut rig, Settlement::Fail);
        let expected = [Delivered, Requeued("failed"), Parked("delivery_limit")];
        assert_eq!(steps(&mut rig), expected.map(|step| (1, step)));
    }
}

#[test]
fn publish_that_is_not_stored_is_discarded() {
    for (overflow, end) in [
        (Overflow::RejectPublish, Discarded("refused")),
        (Overflow::RejectPublishDlx, DeadLettered("maxlen")),
    ] {
        let settings = with_dead_letters(QueueSettings {
            length_max: Some(1),
            overflow,
            deduplication: Some(Deduplication {
                keys_max: 10,
                ttl_ms: None,
            }),
            ..QueueSettings::default()
        });
        for mut rig in Rig::each_kind(&settings) {
            let keyed = |number| marked(number).with_header(Deduplication::HEADER, "key");
            rig.publish([keyed(1), keyed(2), marked(3)]);
            rig.forward(Confirmed);
            assert_eq!(steps(&mut rig), [(2, Discarded("duplicate")), (3, end)]);
        }
    }
}

#[test]
fn new_leader_follows_a_dead_letter_from_its_record() {
    let mut rig = Rig::replicated(with_dead_letters(QueueSettings::default()));
    rig.publish([marked(1).with_ttl(10)]);
    rig.advance(1000);
    rig.fail_over();
    rig.forward(Confirmed);
    assert_eq!(steps(&mut rig), [(1, DeadLettered("expired"))]);
}

#[test]
fn followed_messages_are_bounded_and_count_as_memory() {
    let count = FOLLOWED_MAX as u64 + 10;
    let hold_all = |message: fn(u64) -> TestMessage| {
        let mut rig = Rig::replicated(QueueSettings::default());
        rig.publish((1..=count).map(message));
        rig.consume(7, 0, 0);
        rig.advance(1000);
        let memory = rig.leader.memory().required;
        rig.accept_received();
        (rig, memory)
    };
    let ((mut rig, memory), (unmarked, unmarked_memory)) = (hold_all(marked), hold_all(sampled));
    let per_message = (memory - unmarked_memory) / FOLLOWED_MAX as u64;
    assert!((100..300).contains(&per_message), "{per_message}");
    let required = |rig: &Rig| rig.leader.memory().required;
    assert_eq!(required(&rig), required(&unmarked));
    let dropped: u64 = rig.out.spans.iter().map(|(_, all)| all.dropped).sum();
    let ends = steps(&mut rig)
        .into_iter()
        .filter(|(_, step)| step.is_final());
    assert_eq!((ends.count(), dropped), (FOLLOWED_MAX, 10));
}
