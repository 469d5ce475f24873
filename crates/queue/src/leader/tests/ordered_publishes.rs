//! Tests of the publishes that a store orders: their copies, their results and changes of leader.

use super::harness::{QUEUE, Rig};
use super::stores::{read, store};
use crate::RoutedPublish;
use crate::protocol::store::{RoutingFailure, RoutingProgress, RoutingQuery};
use crate::protocol::{PublishItem, QueueOperation, QueueResponse};
use warren_amqp091::{Properties, TableBuilder};
use warren_model::message::{Message, Native};
use warren_model::metadata::{OrderStamp, RecordMetadata};
use warren_model::mqtt::Qos;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::queues::PUBLISH_ID_HEADER;

/// Sends a retained publish, and returns its refused items.
fn retain(rig: &mut Rig, ticket: u64, value: (&str, usize), qos: Qos) -> Vec<u32> {
    send(rig, Some(ticket), value, qos).unwrap()
}

/// Sends a value, and its copy if it has a ticket. At QoS 2, its size is its publish id.
fn send(
    rig: &mut Rig,
    ticket: Option<u64>,
    (topic, size): (&str, usize),
    qos: Qos,
) -> Option<Vec<u32>> {
    let (mut native, mut properties, mut headers) = (Vec::new(), Vec::new(), TableBuilder::new());
    let part = MqttPart {
        qos,
        retain: true,
        ..MqttPart::default()
    };
    part.append(&mut native);
    headers.put(PUBLISH_ID_HEADER, &(size as i64).into());
    let list = Properties {
        headers: (qos == Qos::ExactlyOnce).then(|| headers.as_table()),
        ..Properties::default()
    };
    list.encode(&mut properties);
    let message = Message {
        exchange: b"amq.topic",
        routing_key: topic.as_bytes(),
        properties: &properties,
        body: &vec![7; size],
        persistent: false,
        native: Native::from_bytes(&native),
    };
    let mut record = message.to_record();
    if let Some(number) = ticket {
        let stamp = OrderStamp {
            number,
            published_ms: 0,
            is_retry: false,
        };
        stamp.write(RecordMetadata::default(), &mut record, 0);
    }
    let item = PublishItem {
        queue: QUEUE,
        offset: 0,
        len: record.len() as u32,
    };
    let items = vec![item; 1 + usize::from(ticket.is_some())];
    rig.batch(items, record.into(), Vec::new())
}

/// Takes the copies that the leader has handed over, as successes.
fn copies(rig: &mut Rig) -> Vec<RoutedPublish> {
    rig.advance(1);
    let letters = rig
        .out
        .dead_letters
        .drain(..)
        .flat_map(|batch| batch.letters);
    let routed = letters.map(|copy| RoutedPublish {
        position: copy.position,
        ticket: OrderStamp::of(&copy.record).unwrap().number,
        failure: None,
        is_finished: true,
    });
    routed.collect()
}

fn tickets(copies: &[RoutedPublish]) -> Vec<u64> {
    copies.iter().map(|copy| copy.ticket).collect()
}

fn complete(rig: &mut Rig, results: &[RoutedPublish]) {
    rig.act(|leader, step| leader.complete_ordered_publishes(QUEUE, (results, 0), step));
    rig.flush();
}

fn progress(rig: &mut Rig, tickets: std::ops::Range<u64>) -> Option<RoutingProgress> {
    let query = RoutingQuery::Tickets(tickets);
    let QueueResponse::Routing(progress) =
        rig.operate(QueueOperation::AwaitRouting(query.into()))?
    else {
        panic!("expected the progress")
    };
    Some(*progress)
}

#[test]
fn replaced_values_and_deletions_are_routed_in_order_also_by_the_next_leader() {
    let mut rig = store(10, 1 << 20);
    for (ticket, value) in [(7, ("a", 1)), (3, ("a", 2)), (8, ("b", 1)), (4, ("b", 0))] {
        assert_eq!(retain(&mut rig, ticket, value, Qos::AtLeastOnce), [0; 0]);
    }
    let routed = copies(&mut rig);
    assert_eq!(tickets(&routed), [7, 3, 8, 4]);
    complete(&mut rig, &routed[..1]);
    rig.fail_over();
    assert_eq!(copies(&mut rig), routed[1..]);
    assert_eq!(read(&mut rig, "#"), [("a".to_owned(), 2)]);
}

#[test]
fn publisher_waits_only_for_its_own_tickets_and_learns_their_failures() {
    let mut rig = store(10, 1 << 20);
    for ticket in [1, 50, 51, 52] {
        retain(&mut rig, ticket, ("a", 1), Qos::AtLeastOnce);
    }
    let (mut routed, failure) = (copies(&mut rig), RoutingFailure::Refused(QUEUE));
    routed[2].failure = Some(failure);
    complete(&mut rig, &routed[1..3]);
    let expected = RoutingProgress {
        next_ticket: 52,
        failures: vec![(51, failure)],
    };
    assert_eq!(progress(&mut rig, 50..53), Some(expected.clone()));
    rig.fail_over();
    assert_eq!(tickets(&copies(&mut rig)), [1, 52]);
    assert_eq!(progress(&mut rig, 50..53), Some(expected));
    assert_eq!(progress(&mut rig, 1..2), None);
}

#[test]
fn early_failure_outlasts_a_successful_repeat() {
    let mut rig = store(10, 1 << 20);
    retain(&mut rig, 1, ("a", 1), Qos::ExactlyOnce);
    let failure = RoutingFailure::Unreachable(QUEUE);
    let early = RoutedPublish {
        failure: Some(failure),
        is_finished: false,
        ..copies(&mut rig)[0]
    };
    complete(&mut rig, &[early]);
    rig.fail_over();
    let repeats = copies(&mut rig);
    assert_eq!(tickets(&repeats), [1]);
    complete(&mut rig, &repeats);
    assert_eq!(progress(&mut rig, 1..2).unwrap().failures, [(1, failure)]);
}

#[test]
fn copy_that_waits_for_its_queue_delays_no_other() {
    let mut rig = store(10, 1 << 30);
    retain(&mut rig, 1, ("slow", 3 << 20), Qos::AtLeastOnce);
    retain(&mut rig, 2, ("quick", 1), Qos::AtLeastOnce);
    let slow = copies(&mut rig);
    assert_eq!(tickets(&slow), [1]);
    let sent_end = slow[0].position + 1;
    rig.act(|leader, step| leader.complete_ordered_publishes(QUEUE, (&[], sent_end), step));
    let quick = copies(&mut rig);
    complete(&mut rig, &quick);
    let [quick, slow] = [quick[0], slow[0]].map(|copy| {
        let query = RoutingQuery::Value(copy.position - 1);
        rig.operate(QueueOperation::AwaitRouting(query.into()))
    });
    assert!(matches!(
        (quick, slow),
        (Some(QueueResponse::RoutedValues(_)), None)
    ));
}

#[test]
fn refused_value_is_routed_only_at_qos_0() {
    let mut rig = store(1, 1 << 20);
    assert_eq!(retain(&mut rig, 1, ("a", 1), Qos::AtLeastOnce), [0; 0]);
    assert_eq!(retain(&mut rig, 2, ("b", 1), Qos::AtLeastOnce), [0, 1]);
    assert_eq!(retain(&mut rig, 3, ("b", 1), Qos::AtMostOnce), [0]);
    assert_eq!(tickets(&copies(&mut rig)), [1, 3]);
}

#[test]
fn resend_at_qos_2_replaces_no_later_value_and_is_routed_only_if_a_queue_lacks_it() {
    for failure in [None, Some(RoutingFailure::Refused(QUEUE))] {
        let mut rig = store(2, 1 << 20);
        retain(&mut rig, 1, ("a", 1), Qos::ExactlyOnce);
        retain(&mut rig, 2, ("a", 2), Qos::ExactlyOnce);
        let mut routed = copies(&mut rig);
        routed[0].failure = failure;
        complete(&mut rig, &routed);
        rig.fail_over();
        assert_eq!(retain(&mut rig, 3, ("a", 1), Qos::ExactlyOnce), [0; 0]);
        assert_eq!(retain(&mut rig, 4, ("a", 2), Qos::ExactlyOnce), [0; 0]);
        assert_eq!(retain(&mut rig, 5, ("b", 3), Qos::ExactlyOnce), [0; 0]);
        let expected: &[u64] = if failure.is_some() { &[3, 5] } else { &[5] };
        assert_eq!(tickets(&copies(&mut rig)), expected);
        assert_eq!(read(&mut rig, "a"), [("a".to_owned(), 2)]);
    }
}

#[test]
fn resend_of_an_unfinished_publish_is_routed_with_the_first_stamp() {
    let mut rig = store(2, 1 << 20);
    retain(&mut rig, 1, ("a", 1), Qos::ExactlyOnce);
    let first = OrderStamp {
        number: copies(&mut rig)[0].position,
        published_ms: rig.now.wall_ms - 1,
        is_retry: true,
    };
    retain(&mut rig, 2, ("a", 1), Qos::ExactlyOnce);
    rig.advance(1);
    let letters = rig.out.dead_letters.iter().flat_map(|batch| &batch.letters);
    let stamps = Vec::from_iter(letters.map(|copy| copy.order));
    assert_eq!(stamps, [Some(first)]);
}

#[test]
fn resend_of_an_uncommitted_publish_is_routed() {
    let mut rig = store(2, 1 << 20);
    rig.is_stalled = true;
    for ticket in [1, 2] {
        send(&mut rig, Some(ticket), ("a", 1), Qos::ExactlyOnce);
    }
    rig.is_stalled = false;
    rig.act(|_, _| ());
    assert_eq!(tickets(&copies(&mut rig)), [1, 2]);
}

#[test]
fn resent_deletion_removes_no_later_value_during_an_alarm() {
    let mut rig = store(2, 1 << 20);
    retain(&mut rig, 1, ("a", 0), Qos::ExactlyOnce);
    retain(&mut rig, 2, ("a", 2), Qos::ExactlyOnce);
    send(&mut rig, None, ("a", 0), Qos::ExactlyOnce);
    assert_eq!(read(&mut rig, "a"), [("a".to_owned(), 2)]);
}
