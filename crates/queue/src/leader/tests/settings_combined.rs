//! Tests of interactions between queue settings.

use super::harness::Rig;
use crate::DeadLetterOutcome;
use crate::protocol::QueueOperation;
use crate::testing::{TestMessage, plain};
use warren_model::queue_settings::{DeadLetterTarget, Overflow};
use warren_model::{QueueSettings, Settlement};

#[test]
fn parked_messages_and_unparking_postpone_queue_expiry() {
    for mut rig in Rig::both(&QueueSettings {
        expires_ms: Some(100),
        dead_letters: Some(DeadLetterTarget::default()),
        ..QueueSettings::default()
    }) {
        rig.publish([plain(1).with_ttl(5)]);
        rig.advance(50);
        assert_eq!(rig.forward(DeadLetterOutcome::Unroutable).len(), 1);
        rig.advance(500);
        rig.operate(QueueOperation::Unpark { positions: vec![1] });
        rig.advance(50);
        assert_eq!(
            (
                rig.forward(DeadLetterOutcome::Confirmed).len(),
                rig.out.deletions.len()
            ),
            (1, 0)
        );
        rig.advance(60);
        assert_eq!(rig.out.deletions.len(), 1);
    }
}

#[test]
fn idle_consumer_does_not_exempt_delayed_messages_from_limit() {
    for mut rig in Rig::both(&QueueSettings {
        length_max: Some(2),
        overflow: Overflow::RejectPublish,
        ..QueueSettings::default()
    }) {
        rig.consume(1, 0, 0);
        let delayed = (4..8).map(|n| plain(n).with_header("x-delay", 100));
        let refused = rig.publish((1..4).map(plain).chain(delayed).chain([plain(8)]));
        assert_eq!((refused, rig.delivered().len()), (Some(vec![5, 6]), 4));
    }
}

#[test]
fn requeued_message_stays_ahead_of_first_prioritized_message() {
    let mut rig = Rig::replicated(QueueSettings {
        quorum: true,
        ..QueueSettings::default()
    });
    rig.publish([plain(1)]);
    let got = rig.get().unwrap();
    rig.settle(&got, Settlement::Requeue);
    rig.publish([TestMessage {
        priority: Some(9),
        ..plain(2)
    }]);
    assert_eq!(rig.ready(), [1, 2]);
}
