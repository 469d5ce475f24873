//! Publisher confirms of one channel: tracks unconfirmed publishes and writes their acks and nacks.
//!
//! The channel pushes each publish with the number of outcomes that the host will report for it. A
//! publish is decided when all have arrived. [`Confirms::flush`] coalesces the decided publishes
//! into as few frames as possible: one `multiple` ack for each run of successes at the front, a
//! single ack for each success beyond the first undecided publish, and a nack for each failure.
//!
//! # Invariants
//!
//! - `base` is the first unreported publish. A later publish that was reported out of order stays
//!   in `open` until the front reaches it.
//! - A `multiple` ack never spans a nack. Clients that sort confirms before processing them would
//!   treat the nacked publish as acked.
//! - Sequence numbers continue from those of the session's earlier channels, so a late outcome for
//!   a closed channel is never attributed to a new channel that reuses its number. Clients see
//!   delivery tags that start at 1.

use std::collections::VecDeque;
use warren_amqp091::{BasicAck, BasicNack, Method};
use warren_session_host::{PendingOutcomes, PublishOutcome, shrink_if_sparse};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ConfirmState {
    /// Undecided.
    Open(PendingOutcomes),
    /// Decided (`true` for an ack) but not yet reported to the client.
    Decided(bool),
    /// Reported out of order, while an earlier publish was undecided.
    Reported(bool),
}

#[derive(Debug)]
pub(crate) struct Confirms {
    /// The sequence number before this channel's first. Subtracting it yields the client's delivery
    /// tag.
    tag_offset: u64,
    base: u64,
    open: VecDeque<ConfirmState>,
    /// The number of undecided publishes in `open`.
    undecided: u64,
    /// Publishes decided since the last flush, in order of decision.
    newly_decided: Vec<u64>,
}

impl Confirms {
    /// Creates a tracker whose first sequence number is `tag_offset + 1`.
    pub(crate) fn new(tag_offset: u64) -> Self {
        Self {
            tag_offset,
            base: tag_offset + 1,
            open: VecDeque::new(),
            undecided: 0,
            newly_decided: Vec::new(),
        }
    }

    /// Returns the sequence number of the next publish.
    #[inline]
    pub(crate) fn next(&self) -> u64 {
        self.base + self.open.len() as u64
    }

    /// Returns the number of publishes that are waiting for an outcome.
    pub(crate) fn unconfirmed(&self) -> u64 {
        self.undecided
    }

    /// Adds a publish that expects `outcomes` outcomes. With 0, it succeeds immediately.
    #[inline]
    pub(crate) fn push(&mut self, outcomes: u32) {
        if outcomes == 0 {
            self.newly_decided.push(self.next());
            self.open.push_back(ConfirmState::Decided(true));
        } else {
            self.undecided += 1;
            self.open
                .push_back(ConfirmState::Open(PendingOutcomes::new(outcomes)));
        }
    }

    /// Adds a publish that has already failed.
    pub(crate) fn push_failed(&mut self) {
        self.newly_decided.push(self.next());
        self.open.push_back(ConfirmState::Decided(false));
    }

    /// Records one outcome of publish `sequence`. Ignores unknown and already decided publishes.
    #[inline]
    pub(crate) fn record_outcome(&mut self, sequence: u64, outcome: PublishOutcome<'_>) {
        let Some(state) = sequence
            .checked_sub(self.base)
            .and_then(|i| self.open.get_mut(i as usize))
        else {
            return;
        };
        if let ConfirmState::Open(outcomes) = state
            && outcomes.record(outcome)
        {
            *state = ConfirmState::Decided(outcomes.combined().is_success());
            self.undecided -= 1;
            self.newly_decided.push(sequence);
        }
    }

    /// Writes acks and nacks for all decided publishes. Returns the number of publishes acked.
    pub(crate) fn flush(&mut self, channel: u16, out: &mut Vec<u8>) -> u64 {
        if self.newly_decided.is_empty() {
            return 0;
        }
        let mut confirmed = 0;
        let newly_decided = std::mem::take(&mut self.newly_decided);
        let (tag_offset, mut run) = (self.tag_offset, AckRun { last: 0, count: 0 });
        while let Some(state) = self.open.front().copied() {
            match state {
                ConfirmState::Open(..) => break,
                ConfirmState::Decided(true) => {
                    confirmed += 1;
                    run = AckRun {
                        last: self.base - tag_offset,
                        count: run.count + 1,
                    }
                }
                ConfirmState::Reported(true) => {}
                ConfirmState::Decided(false) | ConfirmState::Reported(false) => {
                    run.ack(channel, out);
                    if state == ConfirmState::Decided(false) {
                        write_confirm(false, self.base - tag_offset, false, channel, out);
                    }
                }
            }
            self.open.pop_front();
            self.base += 1;
        }
        run.ack(channel, out);
        shrink_if_sparse(&mut self.open);
        for sequence in newly_decided {
            if let Some(state) = self.state(sequence)
                && let ConfirmState::Decided(ok) = *state
            {
                *state = ConfirmState::Reported(ok);
                confirmed += u64::from(ok);
                write_confirm(ok, sequence - tag_offset, false, channel, out);
            }
        }
        confirmed
    }

    fn state(&mut self, sequence: u64) -> Option<&mut ConfirmState> {
        sequence
            .checked_sub(self.base)
            .and_then(|i| self.open.get_mut(i as usize))
    }
}

/// Consecutive successful publishes at the front, which one ack covers.
struct AckRun {
    last: u64,
    count: u64,
}

impl AckRun {
    fn ack(&mut self, channel: u16, out: &mut Vec<u8>) {
        if self.count > 0 {
            write_confirm(true, self.last, self.count > 1, channel, out);
            self.count = 0;
        }
    }
}

fn write_confirm(ok: bool, delivery_tag: u64, multiple: bool, channel: u16, out: &mut Vec<u8>) {
    if ok {
        Method::BasicAck(BasicAck {
            delivery_tag,
            multiple,
        })
        .write(channel, out);
    } else {
        Method::BasicNack(BasicNack {
            delivery_tag,
            multiple,
            requeue: false,
        })
        .write(channel, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::{FrameKind, parse_frame};
    use warren_session_host::PublishOutcome::{Accepted, Neutral, QueueDeleted};

    const FULL: PublishOutcome<'_> = PublishOutcome::Rejected {
        reason: warren_session_host::RejectReason::MaxLength,
        queue: "q",
    };

    #[expect(clippy::wildcard_enum_match_arm, reason = "a test")]
    fn flushed(confirms: &mut Confirms) -> Vec<(bool, u64, bool)> {
        let mut out = Vec::new();
        confirms.flush(1, &mut out);
        let (mut rest, mut seen) = (&out[..], Vec::new());
        while let Some(frame) = parse_frame(rest, 0).unwrap() {
            assert_eq!(frame.kind, FrameKind::Method);
            match Method::decode(frame.payload).unwrap() {
                Method::BasicAck(a) => seen.push((true, a.delivery_tag, a.multiple)),
                Method::BasicNack(n) => seen.push((false, n.delivery_tag, n.multiple)),
                other => panic!("{other:?}"),
            }
            rest = &rest[frame.payload.len() + 8..];
        }
        seen
    }

    #[test]
    fn flush_releases_the_capacity_of_a_burst() {
        let mut confirms = Confirms::new(0);
        (0..10_000).for_each(|_| confirms.push(0));
        assert_eq!(flushed(&mut confirms), [(true, 10_000, true)]);
        let bytes = confirms.open.capacity() * size_of::<ConfirmState>();
        assert!(bytes <= warren_session_host::BYTES_KEPT, "{bytes}");
    }

    #[test]
    fn decided_prefix_is_coalesced_and_later_publishes_are_acked_singly() {
        let mut c = Confirms::new(0);
        for outcomes in [1, 2, 1, 1, 0] {
            c.push(outcomes);
        }
        c.record_outcome(1, Accepted);
        c.record_outcome(2, Accepted);
        c.record_outcome(4, Accepted);
        assert_eq!(
            flushed(&mut c),
            [(true, 1, false), (true, 5, false), (true, 4, false)]
        );
        c.record_outcome(2, Accepted);
        c.record_outcome(3, Accepted);
        assert_eq!(flushed(&mut c), [(true, 3, true)]);
        assert_eq!(flushed(&mut c), []);
        assert_eq!(c.next(), 6);
    }

    #[test]
    fn deleted_queue_fails_a_publish_only_if_no_other_accepts_it() {
        for (first, second, is_ack) in [
            (QueueDeleted, Accepted, true),
            (QueueDeleted, QueueDeleted, false),
            (QueueDeleted, Neutral, false),
            (Accepted, FULL, false),
            (Neutral, Neutral, true),
        ] {
            for outcomes in [[first, second], [second, first]] {
                let mut c = Confirms::new(0);
                c.push(2);
                for outcome in outcomes {
                    c.record_outcome(1, outcome);
                }
                assert_eq!(flushed(&mut c), [(is_ack, 1, false)], "{outcomes:?}");
            }
        }
    }

    #[test]
    fn multiple_ack_never_spans_nack() {
        let mut c = Confirms::new(0);
        for _ in 0..8 {
            c.push(1);
        }
        c.push_failed();
        for ok in [1, 2, 4, 5] {
            c.record_outcome(ok, Accepted);
        }
        c.record_outcome(3, FULL);
        c.record_outcome(7, FULL);
        assert_eq!(
            flushed(&mut c),
            [
                (true, 2, true),
                (false, 3, false),
                (true, 5, true),
                (false, 9, false),
                (false, 7, false)
            ]
        );
        c.record_outcome(7, Accepted);
        assert_eq!(flushed(&mut c), [], "a surplus outcome is ignored");
        c.record_outcome(8, Accepted);
        c.record_outcome(6, Accepted);
        assert_eq!(
            flushed(&mut c),
            [(true, 6, false), (true, 8, false)],
            "the ack of 8 stops short of the nacked 7"
        );
    }

    #[test]
    fn outcomes_of_earlier_channel_are_ignored() {
        let mut c = Confirms::new(40);
        assert_eq!(c.next(), 41);
        c.push(1);
        c.record_outcome(1, Accepted);
        c.record_outcome(40, FULL);
        assert_eq!(flushed(&mut c), []);
        c.record_outcome(41, Accepted);
        assert_eq!(flushed(&mut c), [(true, 1, false)]);
    }
}
