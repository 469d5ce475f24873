//! Holds back the receipts of `SEND` and `COMMIT` until the queues have confirmed their messages.

use super::{Connection, Phase, Receipt};
use crate::codec::FrameWriter;
use crate::config::FRAME_OVERHEAD;
use std::collections::VecDeque;
use warren_model::Refusal;
use warren_session_host::{
    CombinedOutcome, PendingPublishes, PublishOutcome, RejectReason, shrink_if_sparse,
};

/// The unconfirmed bytes at which further frames wait. The host reports its own window only once
/// per iteration, in which a whole backlog could be published.
const UNCONFIRMED_BYTES_MAX: u64 = 4 << 20;

/// A `SEND` whose message the host has taken.
#[derive(Debug)]
pub(super) struct SentMessage {
    pub(super) receipt: Receipt,
    pub(super) cost: u64,
    pub(super) is_transactional: bool,
    /// Whether the destination is one queue that must exist.
    pub(super) names_queue: bool,
}

/// The messages that wait for their outcomes, and the commits that wait for them.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    messages: PendingPublishes<SentMessage>,
    /// The receipt of each commit, after the sequence number that follows its last message.
    commits: VecDeque<(u64, Box<[u8]>)>,
    bytes: u64,
    /// The number of messages that belong to transactions.
    transactional: usize,
    /// The first refusal of a message for which the client has asked for no receipt.
    unreported: Option<Refusal>,
}

impl Unconfirmed {
    pub(super) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(super) fn has_room(&self) -> bool {
        self.bytes < UNCONFIRMED_BYTES_MAX
    }

    /// Returns whether a message of a committed transaction may still be refused.
    pub(super) fn has_transactional(&self) -> bool {
        self.transactional > 0
    }

    pub(super) fn next_sequence(&self) -> u64 {
        self.messages.next_sequence()
    }

    pub(super) fn push(&mut self, outcomes: u32, message: SentMessage) {
        debug_assert!(outcomes > 0, "the message would never be confirmed");
        self.bytes += message.cost;
        self.transactional += usize::from(message.is_transactional);
        self.messages.push(outcomes, message);
    }

    /// Adds a commit whose messages have all been published.
    pub(super) fn end_commit(&mut self, receipt: Box<[u8]>) {
        self.bytes += (receipt.len() + FRAME_OVERHEAD) as u64;
        self.commits.push_back((self.next_sequence(), receipt));
    }

    /// Returns the receipt of the oldest commit, if its messages are confirmed.
    pub(super) fn take_finished_commit(&mut self) -> Receipt {
        if self.commits.front()?.0 > self.messages.first_incomplete() {
            return None;
        }
        let (_, receipt) = self.commits.pop_front()?;
        shrink_if_sparse(&mut self.commits);
        self.bytes -= (receipt.len() + FRAME_OVERHEAD) as u64;
        Some(receipt)
    }

    /// Keeps the first refusal that no receipt waits for, until `DISCONNECT`.
    pub(super) fn defer_refusal(&mut self, refusal: impl FnOnce() -> Refusal) {
        self.unreported.get_or_insert_with(refusal);
    }

    pub(super) fn take_unreported_refusal(&mut self) -> Option<Refusal> {
        self.unreported.take()
    }

    /// Returns the receipt of the first commit that waits for a message.
    fn commit_receipt(&self, sequence: u64) -> Receipt {
        let mut commits = self.commits.iter();
        commits
            .find(|(end, _)| *end > sequence)
            .map(|(_, receipt)| receipt.clone())
    }
}

impl Connection {
    pub(super) fn write_receipt(&mut self, receipt: Option<&[u8]>) {
        if let Some(id) = receipt.filter(|_| self.phase != Phase::Closed) {
            let mut frame = FrameWriter::new(&mut self.out, "RECEIPT", self.version);
            frame.header("receipt-id", id);
            frame.finish(b"");
        }
    }

    /// An exchange's queue that was deleted meanwhile counts as no queue, because subscribers leave at
    /// any time.
    #[inline]
    pub(super) fn record_outcome(&mut self, sequence: u64, outcome: PublishOutcome<'_>) {
        let is_lost = outcome == PublishOutcome::QueueDeleted
            && self
                .unconfirmed
                .messages
                .get_mut(sequence)
                .is_some_and(|message| message.names_queue);
        if is_lost {
            self.report_refusal(sequence, Refusal::queue_deleted);
        } else if let PublishOutcome::Rejected { reason, queue } = outcome {
            self.report_refusal(sequence, || refusal_by(queue, reason));
        }
        if let Some((message, combined)) = self.unconfirmed.messages.record(sequence, outcome) {
            self.unconfirmed.bytes -= message.cost;
            self.unconfirmed.transactional -= usize::from(message.is_transactional);
            if combined != CombinedOutcome::Rejected && !is_lost {
                self.counts.now.confirm += 1;
                self.write_receipt(message.receipt.as_deref());
            }
        }
    }

    /// Ends the connection if the client waits for the message. As in RabbitMQ, one full queue does
    /// not disconnect the publishers that ask for no receipts.
    #[cold]
    fn report_refusal(&mut self, sequence: u64, refusal: impl FnOnce() -> Refusal) {
        let Some(message) = self.unconfirmed.messages.get_mut(sequence) else {
            return;
        };
        if message.receipt.is_some() || message.is_transactional {
            let receipt = message
                .receipt
                .take()
                .or_else(|| self.unconfirmed.commit_receipt(sequence));
            self.fail(&refusal().into(), receipt);
        } else {
            self.unconfirmed.defer_refusal(refusal);
        }
    }
}

fn refusal_by(queue: &str, reason: RejectReason) -> Refusal {
    let state = match reason {
        RejectReason::MaxLength => "full",
        RejectReason::Unavailable => "unavailable",
    };
    Refusal::precondition_failed(format!(
        "queue '{queue}' has refused a message because it is {state}"
    ))
}
