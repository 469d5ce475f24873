//! Tests the checker with handcrafted histories. Each class of violation must be detected, and
//! similar but correct behaviour must not be reported.

use super::testing::{HistoryBuilder, ms};
use super::*;
use crate::history::{
    CloseReason, ConnectionEnd, FaultKind, Incident, Settlement, UnexpectedDelivery,
    UnexpectedReason,
};

/// Returns the number of violations of each class that has any.
fn violations(history: &HistoryBuilder) -> Vec<(FindingClass, u64)> {
    let findings = history.findings();
    let of = |class| (class, findings.of(class).violations);
    FindingClass::ALL
        .map(of)
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .collect()
}

fn tolerated(history: &HistoryBuilder, class: FindingClass) -> u64 {
    history.findings().of(class).tolerated
}

#[test]
fn correct_round_has_no_findings() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .confirmed(20)
        .publish(30, PublishOutcome::Refused(ms(31)))
        .acked(0, 0, 12)
        .acked(1, 1, 22);
    assert_eq!(violations(&history), []);
    let counts = history.verdict().counts;
    assert_eq!(
        (
            counts.published,
            counts.confirmed,
            counts.refused,
            counts.delivered
        ),
        (3, 2, 1, 2)
    );
}

#[test]
fn undelivered_confirmed_message_is_lost() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .confirmed(20)
        .acked(0, 1, 22);
    assert_eq!(violations(&history), [(FindingClass::Lost, 1)]);
    let findings = history.findings();
    assert!(
        findings.of(FindingClass::Lost).examples[0]
            .1
            .contains("message 0 of publisher 0 to q1, confirmed at 0.011 s: never delivered")
    );
}

#[test]
fn unacked_message_without_redelivery_is_lost() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .deliver(0, 0, 12, false, Settlement::Unacked)
        .fault(FaultKind::Kill, 0, 15, 1000)
        .reconnect(0, 20, 1000);
    assert_eq!(violations(&history), [(FindingClass::Lost, 1)]);
    let again = history.deliver(1, 0, 2000, true, Settlement::Acked(ms(2001)));
    assert_eq!(violations(&again), []);
}

#[test]
fn requeued_message_without_redelivery_is_lost() {
    let history =
        HistoryBuilder::new()
            .confirmed(10)
            .deliver(0, 0, 12, false, Settlement::Requeued(ms(13)));
    assert_eq!(violations(&history), [(FindingClass::Lost, 1)]);
    let again = history.deliver(1, 0, 14, true, Settlement::Acked(ms(15)));
    assert_eq!(violations(&again), []);
}

#[test]
fn unconfirmed_messages_of_lost_connection_are_optional() {
    let history = HistoryBuilder::new()
        .fault(FaultKind::Kill, 0, 5, 90)
        .publish(10, PublishOutcome::Unknown)
        .publish(11, PublishOutcome::Unknown)
        .publisher_reconnects(20, 100)
        .acked(1, 1, 50);
    assert_eq!(violations(&history), []);
}

#[test]
fn redelivery_after_ack_is_duplicate_regardless_of_flag() {
    for flag in [false, true] {
        let history = HistoryBuilder::new().confirmed(10).acked(0, 0, 12).deliver(
            1,
            0,
            5000,
            flag,
            Settlement::Acked(ms(5001)),
        );
        assert_eq!(violations(&history), [(FindingClass::Duplicated, 1)]);
    }
}

#[test]
fn redelivery_while_unacked_is_duplicate_despite_fault_elsewhere() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .deliver(0, 0, 12, false, Settlement::Acked(ms(4000)))
        .fault(FaultKind::Kill, 2, 100, 2000)
        .deliver(1, 0, 300, true, Settlement::Acked(ms(301)));
    assert_eq!(violations(&history), [(FindingClass::Duplicated, 1)]);
    assert!(
        history.findings().of(FindingClass::Duplicated).examples[0]
            .1
            .ends_with("while it was unacked")
    );
}

#[test]
fn duplicate_is_detected_across_reconnect() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .acked(0, 0, 12)
        .deliver(1, 0, 13, true, Settlement::Unacked)
        .reconnect(1, 14, 20)
        .deliver(1, 0, 4000, true, Settlement::Acked(ms(4001)));
    assert_eq!(
        history.findings().of(FindingClass::Duplicated).violations,
        2
    );
}

#[test]
fn duplicate_on_faulted_node_is_tolerated() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .acked(0, 0, 12)
        .fault(FaultKind::Stop, 0, 11, 5000)
        .deliver(1, 0, 3000, true, Settlement::Acked(ms(3001)));
    assert_eq!(violations(&history), []);
    assert_eq!(tolerated(&history, FindingClass::Duplicated), 1);
}

#[test]
fn redelivery_without_flag_is_duplicate() {
    let returned = HistoryBuilder::new()
        .confirmed(10)
        .deliver(0, 0, 12, false, Settlement::Requeued(ms(13)))
        .deliver(1, 0, 14, false, Settlement::Acked(ms(15)));
    assert_eq!(violations(&returned), [(FindingClass::Duplicated, 1)]);

    let killed = HistoryBuilder::new()
        .confirmed(10)
        .deliver(0, 0, 12, false, Settlement::Unacked)
        .fault(FaultKind::Kill, 0, 15, 1000)
        .reconnect(0, 20, 1000)
        .deliver(1, 0, 2000, false, Settlement::Acked(ms(2001)));
    assert_eq!(violations(&killed), []);
    assert_eq!(tolerated(&killed, FindingClass::Duplicated), 1);
}

#[test]
fn message_from_earlier_round_is_duplicate() {
    let mut history = HistoryBuilder::new();
    history.0.consumers[0].unexpected.push(UnexpectedDelivery {
        at: ms(50),
        queue: 0,
        reason: UnexpectedReason::EarlierRound {
            round: 1,
            redelivered: true,
        },
    });
    assert_eq!(violations(&history), [(FindingClass::Duplicated, 1)]);
}

#[test]
fn reordering_on_one_connection_is_detected() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .confirmed(11)
        .confirmed(12)
        .acked(0, 0, 20)
        .acked(0, 2, 21)
        .acked(0, 1, 22);
    assert_eq!(violations(&history), [(FindingClass::Reordered, 1)]);
}

#[test]
fn order_check_ignores_other_consumers_and_redeliveries() {
    let two = HistoryBuilder::new()
        .confirmed(10)
        .confirmed(11)
        .acked(1, 1, 20)
        .acked(0, 0, 21);
    assert_eq!(violations(&two), []);
    let late = HistoryBuilder::new()
        .confirmed(10)
        .confirmed(11)
        .deliver(0, 0, 20, false, Settlement::Requeued(ms(21)))
        .acked(0, 1, 22)
        .deliver(0, 0, 23, true, Settlement::Acked(ms(24)));
    assert_eq!(violations(&late), []);
}

#[test]
fn reordering_on_faulted_node_is_tolerated() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .confirmed(11)
        .fault(FaultKind::Partition, 0, 12, 100)
        .acked(0, 1, 20)
        .acked(0, 0, 22);
    assert_eq!(violations(&history), []);
    assert_eq!(tolerated(&history, FindingClass::Reordered), 1);
}

#[test]
fn order_across_publisher_connections_requires_confirm() {
    let history = |first| {
        HistoryBuilder::new()
            .fault(FaultKind::Kill, 0, 15, 30)
            .publish(10, first)
            .publisher_reconnects(20, 30)
            .confirmed(40)
            .acked(1, 1, 50)
            .acked(1, 0, 51)
    };
    assert_eq!(violations(&history(PublishOutcome::Unknown)), []);
    assert_eq!(
        violations(&history(PublishOutcome::Confirmed(ms(11)))),
        [(FindingClass::Reordered, 1)]
    );
}

#[test]
fn unpublished_message_is_phantom() {
    let history = HistoryBuilder::new()
        .confirmed(10)
        .acked(0, 0, 12)
        .acked(0, 1, 13);
    assert_eq!(violations(&history), [(FindingClass::Phantom, 1)]);

    let mut unknown_publisher = HistoryBuilder::new()
        .confirmed(10)
        .acked(0, 0, 12)
        .acked(0, 0, 13);
    unknown_publisher.0.consumers[0].deliveries[1].publisher = 9;
    assert_eq!(violations(&unknown_publisher), [(FindingClass::Phantom, 1)]);
}

#[test]
fn delivery_from_wrong_queue_is_phantom_and_loss() {
    let mut history = HistoryBuilder::new().confirmed(10).acked(0, 0, 12);
    history.0.consumers[0].deliveries[0].queue = 1;
    assert_eq!(
        violations(&history),
        [(FindingClass::Lost, 1), (FindingClass::Phantom, 1)]
    );
}

#[test]
fn corrupt_body_is_phantom() {
    let mut history = HistoryBuilder::new();
    history.0.consumers[1].unexpected.push(UnexpectedDelivery {
        at: ms(50),
        queue: 1,
        reason: UnexpectedReason::InvalidBody(
            "body of 40 bytes has an invalid checksum".to_owned(),
        ),
    });
    assert_eq!(violations(&history), [(FindingClass::Phantom, 1)]);
}

#[test]
fn delivery_of_nacked_message_is_detected() {
    let history = HistoryBuilder::new()
        .publish(10, PublishOutcome::Refused(ms(20)))
        .fault(FaultKind::Partition, 0, 5, 100)
        .acked(0, 0, 50);
    assert_eq!(violations(&history), [(FindingClass::RefusedButApplied, 1)]);
}

#[test]
fn return_of_routable_message_is_detected() {
    let history = HistoryBuilder::new().publish(10, PublishOutcome::Returned(ms(20)));
    assert_eq!(violations(&history), [(FindingClass::Returned, 1)]);
}

#[test]
fn disconnect_is_tolerated_only_on_faulted_node() {
    let history = HistoryBuilder::new().reconnect(0, 5000, 5100);
    assert_eq!(violations(&history), [(FindingClass::Dropped, 1)]);
    let killed = history.fault(FaultKind::Kill, 0, 4900, 5050);
    assert_eq!(violations(&killed), []);
    assert_eq!(tolerated(&killed, FindingClass::Dropped), 1);
}

#[test]
fn protocol_error_is_always_violation() {
    let mut history = HistoryBuilder::new();
    history.0.publishers[0].connections[0].closed = Some(ConnectionEnd {
        at: ms(200_000),
        reason: CloseReason::ProtocolError("confirmed twice".to_owned()),
    });
    assert_eq!(violations(&history), [(FindingClass::Broken, 1)]);
}

#[test]
fn slow_reconnect_after_recovery_is_hang() {
    let history = |again| {
        HistoryBuilder::new()
            .fault(FaultKind::Kill, 0, 1000, 40_000)
            .reconnect(0, 1000, again)
    };
    assert_eq!(violations(&history(70_000)), []);
    assert_eq!(violations(&history(80_000)), [(FindingClass::Hung, 1)]);
}

#[test]
fn missing_or_late_confirm_on_open_connection_is_hang() {
    let never = HistoryBuilder::new().publish(10, PublishOutcome::Unknown);
    assert_eq!(violations(&never), [(FindingClass::Hung, 1)]);
    let late = |at| {
        HistoryBuilder::new()
            .publish(10, PublishOutcome::Confirmed(ms(at)))
            .acked(0, 0, at)
    };
    assert_eq!(violations(&late(29_000)), []);
    assert_eq!(violations(&late(31_000)), [(FindingClass::Hung, 1)]);
    // The publisher's own node was paused for part of the time.
    let stopped = late(31_000).fault(FaultKind::Stop, 0, 10, 3_000);
    assert_eq!(violations(&stopped), []);
}

#[test]
fn stall_measures_slowest_queue_on_other_nodes() {
    let mut history = HistoryBuilder::new()
        .confirmed(990)
        .publish(1010, PublishOutcome::Confirmed(ms(1480)))
        .publish(1300, PublishOutcome::Refused(ms(1301)))
        .publish(1500, PublishOutcome::Confirmed(ms(1510)))
        .publish(1020, PublishOutcome::Confirmed(ms(1030)))
        .fault(FaultKind::Kill, 1, 1000, 3000)
        .fault(FaultKind::Stop, 0, 9000, 9500);
    history.0.publishers[0].messages[4].queue = 1;
    history.0.publishers[0]
        .messages
        .sort_by_key(|message| message.sent);
    let verdict = history.verdict();
    let expected = Stall {
        kind: FaultKind::Kill,
        overlapping: false,
        flow: Some(ms(480)),
        slowest: Some(ms(470)),
    };
    assert_eq!(verdict.stalls[0], expected);
    // The second fault hits the publisher's own node, so no publisher can measure it.
    assert_eq!(
        (verdict.stalls[1].flow, verdict.stalls[1].slowest),
        (None, None)
    );
}

#[test]
fn stall_beyond_limit_is_hang() {
    let mut history = HistoryBuilder::new().fault(FaultKind::Kill, 1, 1000, 3000);
    for at in (1001..60_000).step_by(100) {
        history = history.publish(at, PublishOutcome::Refused(ms(at + 1)));
    }
    assert_eq!(violations(&history), [(FindingClass::Hung, 1)]);
    assert_eq!(history.verdict().stalls[0].flow, None);
}

#[test]
fn overlap_marks_both_faults() {
    let mut history = HistoryBuilder::new()
        .fault(FaultKind::Kill, 1, 1000, 3000)
        .fault(FaultKind::Stop, 2, 2000, 3000)
        .fault(FaultKind::Kill, 1, 8000, 9000);
    history.0.faults[1].overlaps_previous = true;
    let overlapping: Vec<bool> = history
        .verdict()
        .stalls
        .iter()
        .map(|stall| stall.overlapping)
        .collect();
    assert_eq!(overlapping, [true, true, false]);
}

#[test]
fn unexpected_node_exit_is_violation() {
    let mut history = HistoryBuilder::new();
    history.0.incidents.push(Incident {
        at: ms(7),
        kind: IncidentKind::Died,
        text: "node2 ended".to_owned(),
    });
    assert_eq!(violations(&history), [(FindingClass::Died, 1)]);
}

#[test]
fn percentile_uses_nearest_rank() {
    let mut values: Vec<Micros> = (1..=50).rev().collect();
    assert_eq!(percentile(&mut values, 50), Some(25));
    assert_eq!(percentile(&mut values, 99), Some(50));
    assert_eq!(percentile(&mut values, 100), Some(50));
    assert_eq!(percentile(&mut [], 50), None);
}
