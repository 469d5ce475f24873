//! A builder of histories for the checker's tests. Times are in milliseconds.

use super::{CheckLimits, Findings, SECOND, Verdict, check};
use crate::history::{
    CloseReason, ConnectionEnd, ConnectionLog, ConsumerLog, Delivery, FaultKind, FaultLog, History,
    Micros, PublishOutcome, Published, PublisherLog, Settlement,
};

pub(super) const LIMITS: CheckLimits = CheckLimits {
    hang: 30 * SECOND,
    grace: 5 * SECOND,
    disconnect_delay: 2 * SECOND,
};

/// Builds a 200 s history with two queues, a publisher on node1, and one consumer each on node1 and
/// node2.
pub(super) struct HistoryBuilder(pub(super) History);

impl HistoryBuilder {
    pub(super) fn new() -> Self {
        let connection = ConnectionLog {
            opened: 0,
            closed: Some(ConnectionEnd {
                at: ms(200_000),
                reason: CloseReason::ByClient,
            }),
        };
        let consumer = |node| ConsumerLog {
            node,
            connections: vec![connection.clone()],
            ..ConsumerLog::default()
        };
        Self(History {
            queues: vec!["q1".to_owned(), "q2".to_owned()],
            publishers: vec![PublisherLog {
                connections: vec![connection.clone()],
                ..PublisherLog::default()
            }],
            consumers: vec![consumer(0), consumer(1)],
            end: ms(200_000),
            ..History::default()
        })
    }

    /// Publishes a message to q1 with this outcome.
    pub(super) fn publish(mut self, at: u64, outcome: PublishOutcome) -> Self {
        let connection = self.0.publishers[0].connections.len() as u32 - 1;
        self.0.publishers[0].messages.push(Published {
            queue: 0,
            connection,
            sent: ms(at),
            outcome,
        });
        self
    }

    /// Publishes a message that is confirmed after one millisecond.
    pub(super) fn confirmed(self, at: u64) -> Self {
        self.publish(at, PublishOutcome::Confirmed(ms(at + 1)))
    }

    /// Delivers a message for the first time on the consumer's latest connection, and acks it after
    /// one millisecond.
    pub(super) fn acked(self, consumer: usize, seq: u64, at: u64) -> Self {
        self.deliver(consumer, seq, at, false, Settlement::Acked(ms(at + 1)))
    }

    /// Delivers a message to the consumer's latest connection.
    pub(super) fn deliver(
        mut self,
        consumer: usize,
        seq: u64,
        at: u64,
        redelivered: bool,
        settlement: Settlement,
    ) -> Self {
        let consumer = &mut self.0.consumers[consumer];
        consumer.deliveries.push(Delivery {
            connection: consumer.connections.len() as u32 - 1,
            publisher: 0,
            queue: 0,
            seq,
            at: ms(at),
            redelivered,
            settlement,
        });
        self
    }

    /// Ends the consumer's connection at `at` and opens a new one at `reopened_at`.
    pub(super) fn reconnect(mut self, consumer: usize, at: u64, reopened_at: u64) -> Self {
        replace_connection(&mut self.0.consumers[consumer].connections, at, reopened_at);
        self
    }

    /// Ends the publisher's connection at `at` and opens a new one at `reopened_at`.
    pub(super) fn publisher_reconnects(mut self, at: u64, reopened_at: u64) -> Self {
        replace_connection(&mut self.0.publishers[0].connections, at, reopened_at);
        self
    }

    /// Adds a fault on a node.
    pub(super) fn fault(
        mut self,
        kind: FaultKind,
        node: usize,
        begin: u64,
        recovered: u64,
    ) -> Self {
        self.0.faults.push(FaultLog {
            kind,
            node,
            begin: ms(begin),
            healed: Some(ms(recovered)),
            recovered: Some(ms(recovered)),
            overlaps_previous: false,
        });
        self
    }

    pub(super) fn verdict(&self) -> Verdict {
        check(&self.0, &LIMITS)
    }

    pub(super) fn findings(&self) -> Findings {
        self.verdict().findings
    }
}

fn replace_connection(connections: &mut Vec<ConnectionLog>, at: u64, reopened_at: u64) {
    let last = connections.len() - 1;
    connections[last].closed = Some(ConnectionEnd {
        at: ms(at),
        reason: CloseReason::Lost("reset".to_owned()),
    });
    connections.push(ConnectionLog {
        opened: ms(reopened_at),
        closed: Some(ConnectionEnd {
            at: ms(200_000),
            reason: CloseReason::ByClient,
        }),
    });
}

pub(super) const fn ms(at: u64) -> Micros {
    at * 1000
}
