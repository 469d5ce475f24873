//! The publishes of a connection that wait for their queues, settled ones included.
//!
//! An entry outlives its link and its session, so that the total stays true. Sequence numbers are
//! never reused. A link therefore recognizes the entries of its predecessor with the same
//! handle by their lower sequence numbers.

use crate::error::Failure;
use warren_amqp10::{OwnedMap, ReceiverSettleMode, condition};
use warren_session_host::{CombinedOutcome, PendingPublishes, PublishOutcome, RejectReason};

/// The outcome of a message that the client sent.
#[derive(Debug)]
pub(crate) enum Outcome {
    Accepted,
    Released,
    Rejected(Box<Failure>),
}

impl Outcome {
    #[cold]
    fn refused_by(queue: &str, reason: RejectReason) -> Self {
        let failure = match reason {
            RejectReason::MaxLength => Failure::new(
                condition::RESOURCE_LIMIT_EXCEEDED,
                format!("queue '{queue}' exceeded maximum length"),
            ),
            RejectReason::Unavailable => Failure::new(
                condition::PRECONDITION_FAILED,
                format!("queue '{queue}' is unavailable"),
            ),
        };
        Self::Rejected(failure.with_info(OwnedMap::new(|info| {
            info.symbol("queue").string(queue);
            info.symbol("reason").symbol(reason.name());
        })))
    }
}

/// The delivery id of a message whose sender expects an outcome.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnsettledId {
    pub(crate) id: u32,
    /// In mode second, the outcome is sent unsettled. The sender's settlement then needs no action.
    pub(crate) mode: ReceiverSettleMode,
}

/// A publish for which the host has outcomes to report.
#[derive(Debug)]
pub(crate) struct PendingPublish {
    pub(crate) handle: u32,
    /// The delivery id, unless the client has settled the message.
    pub(crate) delivery_id: Option<UnsettledId>,
    pub(crate) bytes: u64,
    /// `Released`, until a queue rejects the message or all have reported.
    pub(crate) outcome: Outcome,
}

/// The pending publishes, and their total size.
#[derive(Debug, Default)]
pub(crate) struct Unconfirmed {
    publishes: PendingPublishes<PendingPublish>,
    bytes: u64,
}

impl Unconfirmed {
    pub(crate) fn next_sequence(&self) -> u64 {
        self.publishes.next_sequence()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds the publish that has the next sequence number.
    pub(crate) fn push(&mut self, outcomes: u32, publish: PendingPublish) {
        self.bytes += publish.bytes;
        self.publishes.push(outcomes, publish);
    }

    /// Records one queue's outcome. Returns the publish if that was its last.
    pub(crate) fn record(
        &mut self,
        sequence: u64,
        outcome: PublishOutcome<'_>,
    ) -> Option<PendingPublish> {
        if let PublishOutcome::Rejected { reason, queue } = outcome
            && let Some(publish) = self.publishes.get_mut(sequence)
            && !matches!(publish.outcome, Outcome::Rejected(_))
        {
            publish.outcome = Outcome::refused_by(queue, reason);
        }
        let (mut publish, combined) = self.publishes.record(sequence, outcome)?;
        if combined == CombinedOutcome::Accepted {
            publish.outcome = Outcome::Accepted;
        }
        self.bytes -= publish.bytes;
        Some(publish)
    }
}
