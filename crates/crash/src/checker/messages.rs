//! Checks each message individually. It finds messages that were lost, duplicated, delivered
//! despite a nack, or never published.

use super::{CheckLimits, FaultWindows, FindingClass, Findings};
use crate::history::{
    ConnectionLog, Delivery, History, Micros, PublishOutcome, Published, Settlement,
    UnexpectedDelivery, UnexpectedReason,
};

/// A delivery with the node and connection that received it.
struct ReceivedDelivery<'a> {
    delivery: &'a Delivery,
    node: usize,
    connection: &'a ConnectionLog,
}

/// Checks every message.
pub(super) fn check(
    history: &History,
    limits: &CheckLimits,
    faults: &FaultWindows<'_>,
    findings: &mut Findings,
) {
    let mut checker = MessageChecker {
        history,
        limits,
        faults,
        findings,
    };
    for consumer in &history.consumers {
        for unexpected in &consumer.unexpected {
            checker.report_unexpected(consumer.node, unexpected);
        }
    }
    let mut all: Vec<ReceivedDelivery<'_>> = Vec::new();
    for consumer in &history.consumers {
        for delivery in &consumer.deliveries {
            let connection = &consumer.connections[delivery.connection as usize];
            all.push(ReceivedDelivery {
                delivery,
                node: consumer.node,
                connection,
            });
        }
    }
    all.sort_by_key(|received| {
        (
            received.delivery.publisher,
            received.delivery.seq,
            received.delivery.at,
        )
    });

    let mut rest = all.as_slice();
    for (number, publisher) in history.publishers.iter().enumerate() {
        for (seq, message) in publisher.messages.iter().enumerate() {
            let (received, after) = split(rest, number, seq);
            rest = after;
            checker.check_message(number, seq, message, received);
        }
        // This publisher's remaining deliveries have sequence numbers that it never used.
        let unknown =
            rest.partition_point(|received| usize::from(received.delivery.publisher) <= number);
        checker.report_unpublished(&rest[..unknown]);
        rest = &rest[unknown..];
    }
    checker.report_unpublished(rest);
}

/// Splits `all` into the leading deliveries of one message and the rest.
fn split<'a, 'b>(
    all: &'a [ReceivedDelivery<'b>],
    publisher: usize,
    seq: usize,
) -> (&'a [ReceivedDelivery<'b>], &'a [ReceivedDelivery<'b>]) {
    let is_same_message = |received: &ReceivedDelivery<'_>| {
        usize::from(received.delivery.publisher) == publisher && received.delivery.seq == seq as u64
    };
    let count = all
        .iter()
        .take_while(|received| is_same_message(received))
        .count();
    all.split_at(count)
}

struct MessageChecker<'a> {
    history: &'a History,
    limits: &'a CheckLimits,
    faults: &'a FaultWindows<'a>,
    findings: &'a mut Findings,
}

impl MessageChecker<'_> {
    fn check_message(
        &mut self,
        publisher: usize,
        seq: usize,
        message: &Published,
        all: &[ReceivedDelivery<'_>],
    ) {
        let queue = &self.history.queues[usize::from(message.queue)];
        let name = || format!("message {seq} of publisher {publisher} to {queue}");
        let (misrouted, all): (Vec<&ReceivedDelivery<'_>>, Vec<&ReceivedDelivery<'_>>) = all
            .iter()
            .partition(|received| received.delivery.queue != message.queue);
        for received in misrouted {
            self.findings
                .add(FindingClass::Phantom, false, received.delivery.at, || {
                    format!(
                        "{} was delivered from {}",
                        name(),
                        self.history.queues[usize::from(received.delivery.queue)]
                    )
                });
        }
        match message.outcome {
            PublishOutcome::Confirmed(at) => self.check_not_lost(at, &all, &name),
            PublishOutcome::Refused(at) => {
                if let Some(received) = all.first() {
                    self.findings.add(
                        FindingClass::RefusedButApplied,
                        false,
                        received.delivery.at,
                        || {
                            format!(
                                "{}, sent at {}, nacked at {}, delivered by {}",
                                name(),
                                seconds(message.sent),
                                seconds(at),
                                node(received.node)
                            )
                        },
                    );
                }
            }
            PublishOutcome::Returned(at) => {
                self.findings.add(FindingClass::Returned, false, at, || {
                    format!("{} was returned as unroutable", name())
                })
            }
            PublishOutcome::Unknown => {}
        }
        self.check_duplicates(&all, &name);
    }

    /// Checks that a confirmed message was acked by a consumer. A sent ack is assumed to have
    /// reached the broker.
    fn check_not_lost(
        &mut self,
        at: Micros,
        all: &[&ReceivedDelivery<'_>],
        name: &dyn Fn() -> String,
    ) {
        let settled = all
            .iter()
            .any(|received| matches!(received.delivery.settlement, Settlement::Acked(_)));
        if settled {
            return;
        }
        self.findings.add(FindingClass::Lost, false, at, || {
            let name = name();
            match all.last() {
                None => format!("{name}, confirmed at {}: never delivered", seconds(at)),
                Some(last) => format!(
                    "{name}, confirmed at {}: delivered by {} at {}, not acknowledged, and not seen again",
                    seconds(at),
                    node(last.node),
                    seconds(last.delivery.at)
                ),
            }
        });
    }

    fn check_duplicates(&mut self, all: &[&ReceivedDelivery<'_>], name: &dyn Fn() -> String) {
        for (count, again) in all.iter().enumerate().skip(1) {
            let earlier = &all[..count];
            let owner = earlier
                .iter()
                .find(|before| self.still_owns(before, again.delivery.at));
            let (before, why) = match (owner, earlier.last()) {
                (Some(before), _) => (before, self.duplicate_reason(before, again.delivery.at)),
                (None, Some(before)) if !again.delivery.redelivered => {
                    (before, "without the redelivered flag")
                }
                (None, _) => continue,
            };
            let (from, until) = (before.delivery.at, again.delivery.at);
            let tolerated = [before.node, again.node]
                .iter()
                .any(|node| self.faults.overlaps(*node, from, until));
            self.findings
                .add(FindingClass::Duplicated, tolerated, until, || {
                    format!(
                        "{}, delivered by {} at {}: again by {} at {}, {why}",
                        name(),
                        node(before.node),
                        seconds(from),
                        node(again.node),
                        seconds(until)
                    )
                });
        }
    }

    /// Returns whether the message still belonged to this consumer at `at`: the consumer had
    /// neither requeued it nor lost its connection.
    fn still_owns(&self, received: &ReceivedDelivery<'_>, at: Micros) -> bool {
        let requeued =
            matches!(received.delivery.settlement, Settlement::Requeued(when) if when <= at);
        let gone = received
            .connection
            .closed
            .as_ref()
            .is_some_and(|closed| closed.at <= at + self.limits.disconnect_delay);
        !requeued && !gone
    }

    fn duplicate_reason(&self, before: &ReceivedDelivery<'_>, at: Micros) -> &'static str {
        match before.delivery.settlement {
            Settlement::Acked(when) if when <= at => "after it was acknowledged",
            Settlement::Acked(_) | Settlement::Unacked | Settlement::Requeued(_) => {
                "while it was unacked"
            }
        }
    }

    fn report_unpublished(&mut self, all: &[ReceivedDelivery<'_>]) {
        for received in all {
            let Delivery {
                publisher,
                seq,
                queue,
                at,
                ..
            } = *received.delivery;
            self.findings.add(FindingClass::Phantom, false, at, || {
                format!(
                    "message {seq} of publisher {publisher} from {}: never published",
                    self.history.queues[usize::from(queue)]
                )
            });
        }
    }

    fn report_unexpected(&mut self, by: usize, unexpected: &UnexpectedDelivery) {
        let queue = &self.history.queues[usize::from(unexpected.queue)];
        let at = unexpected.at;
        match &unexpected.reason {
            UnexpectedReason::InvalidBody(reason) => {
                self.findings.add(FindingClass::Phantom, false, at, || {
                    format!("from {queue} by {}: {reason}", node(by))
                })
            }
            UnexpectedReason::EarlierRound { round, redelivered } => {
                let tolerated = self.faults.overlaps(by, at, at);
                let flag = if *redelivered { "with" } else { "without" };
                self.findings.add(FindingClass::Duplicated, tolerated, at, || {
                    format!("a message that was settled in round {round} was delivered from {queue} by {}, {flag} the redelivered flag", node(by))
                });
            }
        }
    }
}

/// Returns the name of the node with this index.
pub(super) fn node(index: usize) -> String {
    format!("node{}", index + 1)
}

/// Formats a time in seconds.
pub(super) fn seconds(at: Micros) -> String {
    format!("{}.{:03} s", at / 1_000_000, at % 1_000_000 / 1000)
}
