//! The session's side of a link consumer's credit, which outlives the queue's leaders. The protocol
//! is described in [`warren_queue::protocol::link`].
//!
//! Invariant: at most one report is requested at a time, so a client that sends echoes without
//! reading cannot fill its inbox.

use warren_model::mutant;
use warren_queue::protocol::link::LinkGrant;
use warren_session_host::{LinkFlow, LinkReport};

#[derive(Debug, Default)]
pub(super) struct LinkCredit {
    grant: LinkGrant,
    /// The deliveries of this generation.
    received: u64,
    /// The limit that was last sent to the leader.
    sent_limit: u64,
    /// The sequence of the latest drain or echo, until it is answered.
    unanswered: Option<u64>,
    is_report_requested: bool,
    /// Whether the leader has begun this generation.
    pub(super) is_attached: bool,
    /// Whether the client was last told that it is the single active consumer.
    announced_active: Option<bool>,
}

impl LinkCredit {
    /// Returns whether to tell the client of this state. Only quorum queues announce it, but a client
    /// that knows an earlier state must not be left with it when the queue becomes classic.
    pub(super) fn handle_activity(&mut self, is_active: bool, is_quorum: bool) -> bool {
        (is_quorum || self.announced_active.is_some())
            && self.announced_active.replace(is_active) != Some(is_active)
    }

    /// Carries the remaining credit and any unanswered drain or echo over to a new generation.
    pub(super) fn begin_generation(&mut self) {
        self.grant.generation += 1;
        self.grant.limit = self.grant.limit.saturating_sub(self.received);
        if mutant!(LinkCreditForgotten) {
            self.grant.limit = 0;
        }
        (self.received, self.grant.timeouts) = (0, 0);
        (self.is_attached, self.is_report_requested) = (false, false);
    }

    pub(super) fn generation(&self) -> u64 {
        self.grant.generation
    }

    /// Replaces the credit. Returns true if this stops a leader that may still deliver.
    pub(super) fn set(&mut self, flow: LinkFlow) -> bool {
        self.grant.sequence += 1;
        self.grant.limit = self.received + u64::from(flow.credit);
        self.grant.drain = flow.drain;
        if flow.drain || flow.echo {
            self.unanswered = Some(self.grant.sequence);
        }
        flow.credit == 0 && self.sent_limit > self.received
    }

    /// Returns the grant that the caller must send to the leader.
    pub(super) fn next_grant(&mut self) -> LinkGrant {
        let wants_report = self.unanswered.is_some() && !self.is_report_requested;
        self.is_report_requested |= wants_report;
        self.sent_limit = self.grant.limit;
        LinkGrant {
            wants_report,
            ..self.grant
        }
    }

    /// Counts a delivery. Returns false if it belongs to an earlier generation and must be dropped.
    pub(super) fn admit_delivery(&mut self) -> bool {
        self.received += u64::from(self.is_attached);
        self.is_attached
    }

    /// Returns the report for the session, or `None` if a later drain or echo needs another one.
    pub(super) fn handle_report(&mut self, sequence: u64, available: u64) -> Option<LinkReport> {
        self.is_report_requested = false;
        self.unanswered.take_if(|asked| *asked <= sequence)?;
        let is_drained = std::mem::take(&mut self.grant.drain);
        if is_drained {
            self.grant.limit = self.received;
        }
        Some(LinkReport {
            available,
            is_drained,
        })
    }

    pub(super) fn suspend(&mut self) {
        self.grant.timeouts += 1;
        self.grant.is_suspended = true;
    }

    pub(super) fn resume(&mut self) {
        self.grant.is_suspended = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draining(credit: u32) -> LinkCredit {
        let mut link = LinkCredit {
            is_attached: true,
            ..LinkCredit::default()
        };
        link.set(LinkFlow {
            credit,
            drain: true,
            echo: false,
        });
        assert!(link.next_grant().wants_report);
        link
    }

    #[test]
    fn new_generation_gets_the_remaining_credit_and_the_open_drain() {
        let mut link = draining(5);
        assert!(link.admit_delivery() && link.admit_delivery());
        link.begin_generation();
        assert!(!link.admit_delivery());
        let grant = link.next_grant();
        assert_eq!(
            (grant.limit, grant.drain, grant.wants_report),
            (3, true, true)
        );
        assert!(
            link.handle_report(grant.sequence, 0)
                .is_some_and(|report| report.is_drained)
        );
        link.begin_generation();
        let grant = link.next_grant();
        assert_eq!(
            (grant.limit, grant.drain, grant.wants_report),
            (0, false, false)
        );
    }

    #[test]
    fn superseded_drain_neither_ends_the_credit_nor_answers_the_later_echo() {
        let mut link = draining(5);
        link.set(LinkFlow {
            credit: 9,
            drain: false,
            echo: true,
        });
        assert!(!link.next_grant().wants_report);
        assert_eq!(link.handle_report(1, 0), None);
        assert!(link.next_grant().wants_report);
        assert!(
            link.handle_report(2, 0)
                .is_some_and(|report| !report.is_drained)
        );
        assert_eq!(link.next_grant().limit, 9);
    }
}
