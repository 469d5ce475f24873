//! Checks client connections. It finds connections that ended on a healthy node, clients that could
//! not reconnect, and publishes that were not confirmed in time.

use super::messages::{node, seconds};
use super::{CheckLimits, FaultWindows, FindingClass, Findings};
use crate::history::{CloseReason, ConnectionLog, History, Micros, PublishOutcome, PublisherLog};

/// Checks every client's connections and the confirm of every publish.
pub(super) fn check(
    history: &History,
    limits: &CheckLimits,
    faults: &FaultWindows<'_>,
    findings: &mut Findings,
) {
    for (number, publisher) in history.publishers.iter().enumerate() {
        let client = format!("publisher {number}");
        check_connections(
            &client,
            publisher.node,
            &publisher.connections,
            (history.begin, history.end),
            limits,
            faults,
            findings,
        );
        check_confirms(&client, publisher, history.end, limits, faults, findings);
    }
    for (number, consumer) in history.consumers.iter().enumerate() {
        let client = format!("consumer {number}");
        check_connections(
            &client,
            consumer.node,
            &consumer.connections,
            (history.begin, history.end),
            limits,
            faults,
            findings,
        );
    }
}

fn check_connections(
    client: &str,
    at_node: usize,
    connections: &[ConnectionLog],
    (begin, end): (Micros, Micros),
    limits: &CheckLimits,
    faults: &FaultWindows<'_>,
    findings: &mut Findings,
) {
    let mut since = begin;
    for connection in connections {
        check_reconnect_time(
            client,
            at_node,
            since,
            connection.opened,
            limits,
            faults,
            findings,
        );
        let Some(closed) = &connection.closed else {
            since = end;
            continue;
        };
        since = closed.at;
        match &closed.reason {
            CloseReason::ByClient => since = end,
            CloseReason::Lost(why) => {
                // A client can notice a disconnect late, but never early.
                let tolerated = faults.overlaps(
                    at_node,
                    closed.at.saturating_sub(limits.disconnect_delay),
                    closed.at,
                );
                findings.add(FindingClass::Dropped, tolerated, closed.at, || {
                    format!("{client} at {}: {why}", node(at_node))
                });
            }
            CloseReason::ProtocolError(why) => {
                findings.add(FindingClass::Broken, false, closed.at, || {
                    format!("{client} at {}: {why}", node(at_node))
                })
            }
        }
    }
    check_reconnect_time(client, at_node, since, end, limits, faults, findings);
}

/// Reports a hang if a client was disconnected for too long, not counting the time during which its
/// node was faulted.
fn check_reconnect_time(
    client: &str,
    at_node: usize,
    from: Micros,
    until: Micros,
    limits: &CheckLimits,
    faults: &FaultWindows<'_>,
    findings: &mut Findings,
) {
    if faults.fault_free_time(at_node, from, until) > limits.hang {
        findings.add(FindingClass::Hung, false, from, || {
            format!(
                "{client} could not connect to {} from {} to {}",
                node(at_node),
                seconds(from),
                seconds(until)
            )
        });
    }
}

fn check_confirms(
    client: &str,
    publisher: &PublisherLog,
    end: Micros,
    limits: &CheckLimits,
    faults: &FaultWindows<'_>,
    findings: &mut Findings,
) {
    for (seq, message) in publisher.messages.iter().enumerate() {
        let (until, status) = match message.outcome {
            PublishOutcome::Confirmed(at) => (at, "confirmed"),
            PublishOutcome::Refused(at) => (at, "refused"),
            PublishOutcome::Returned(_) => continue,
            PublishOutcome::Unknown => {
                match &publisher.connections[message.connection as usize].closed {
                    Some(closed) if closed.reason != CloseReason::ByClient => continue,
                    Some(_) | None => (end, "still unconfirmed"),
                }
            }
        };
        let unconfirmed = message.outcome == PublishOutcome::Unknown;
        if unconfirmed || faults.fault_free_time(publisher.node, message.sent, until) > limits.hang
        {
            findings.add(FindingClass::Hung, false, message.sent, || {
                format!(
                    "message {seq} of {client} at {}, sent at {}: {status} by {}",
                    node(publisher.node),
                    seconds(message.sent),
                    seconds(until)
                )
            });
        }
    }
}
