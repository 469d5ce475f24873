//! Checks the order in which a consumer first receives a publisher's messages from one queue.
//!
//! A queue may have consumers on several nodes, whose arrival times are not comparable, so each
//! consumer connection is checked separately. On one connection, the messages from one publisher
//! and queue must have increasing sequence numbers. Redeliveries are ignored. Messages from two
//! connections of a publisher are ordered only if the earlier one was confirmed before the later
//! one was sent.

use std::collections::HashMap;

use super::messages::{node, seconds};
use super::{FaultWindows, FindingClass, Findings};
use crate::history::{ConsumerLog, Delivery, History, Micros, PublishOutcome, Published};

/// The highest sequence number that a consumer connection has received, and when it arrived.
type Latest = (u64, Micros);

/// Checks the delivery order of every consumer.
pub(super) fn check(history: &History, faults: &FaultWindows<'_>, findings: &mut Findings) {
    for consumer in &history.consumers {
        check_consumer(history, consumer, faults, findings);
    }
}

fn check_consumer(
    history: &History,
    consumer: &ConsumerLog,
    faults: &FaultWindows<'_>,
    findings: &mut Findings,
) {
    // Both maps are keyed by consumer connection, publisher and queue. The first also includes the
    // publisher's connection.
    let mut per_connection: HashMap<(u32, u16, u16, u32), Latest> = HashMap::new();
    let mut per_publisher: HashMap<(u32, u16, u16), Latest> = HashMap::new();
    for delivery in consumer
        .deliveries
        .iter()
        .filter(|delivery| !delivery.redelivered)
    {
        let Some(message) = published(history, delivery, delivery.seq) else {
            continue;
        };
        let key = (delivery.connection, delivery.publisher, delivery.queue);
        let connection_key = (key.0, key.1, key.2, message.connection);
        let before = [per_connection.get(&connection_key), per_publisher.get(&key)];
        let ahead = before
            .into_iter()
            .flatten()
            .find(|latest| must_follow(history, delivery, message, **latest));
        if let Some((seq, at)) = ahead {
            let tolerated = faults.overlaps(consumer.node, *at, delivery.at);
            findings.add(FindingClass::Reordered, tolerated, delivery.at, || {
                format!(
                    "message {} of publisher {} from {}: arrived at {} through {}, after message {seq}, which arrived at {}",
                    delivery.seq,
                    delivery.publisher,
                    history.queues[usize::from(delivery.queue)],
                    seconds(delivery.at),
                    node(consumer.node),
                    seconds(*at)
                )
            });
        }
        let seen = (delivery.seq, delivery.at);
        for latest in [
            per_connection.entry(connection_key).or_insert(seen),
            per_publisher.entry(key).or_insert(seen),
        ] {
            if latest.0 < seen.0 {
                *latest = seen;
            }
        }
    }
}

/// Returns whether the message `seq`, which arrived first, was required to arrive after `delivery`.
fn must_follow(
    history: &History,
    delivery: &Delivery,
    message: &Published,
    (seq, _): Latest,
) -> bool {
    if seq <= delivery.seq {
        return false;
    }
    let Some(later) = published(history, delivery, seq) else {
        return false;
    };
    let confirmed_before =
        matches!(message.outcome, PublishOutcome::Confirmed(at) if at < later.sent);
    message.connection == later.connection || confirmed_before
}

/// Returns message `seq` of the delivery's publisher, if it was published to the delivery's queue.
/// Other deliveries are phantoms and are reported elsewhere.
fn published<'a>(history: &'a History, delivery: &Delivery, seq: u64) -> Option<&'a Published> {
    let publisher = history.publishers.get(usize::from(delivery.publisher))?;
    let message = publisher.messages.get(usize::try_from(seq).ok()?)?;
    (message.queue == delivery.queue).then_some(message)
}
