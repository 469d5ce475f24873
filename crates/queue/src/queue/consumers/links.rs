//! The credit of link consumers; see [`crate::protocol::link`].
//!
//! Cost: each tick visits the links that wait for a report.

use super::{Consumer, Consumers};
use crate::protocol::link::{LinkEvent, LinkGrant};
use crate::queue::EventSink;
use warren_model::{ConsumerId, mutant};

/// The leader's flow state of one generation of a link.
#[derive(Debug, Default)]
pub(in crate::queue) struct LinkFlowState {
    pub(super) grant: LinkGrant,
    pub(super) sent: u64,
    timeouts: u64,
    was_suspended: bool,
    has_dropped_annotations: bool,
}

/// The messages that a draining link may still get, after a dispatch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::queue) enum Supply {
    /// The queue is empty or does not deliver.
    Exhausted,
    /// Messages are ready, but a consumer that could take one has found none to be deliverable.
    Blocked,
    /// A message waits for the disk, the log or a consumer.
    Pending,
}

impl LinkFlowState {
    fn is_suspended(&self) -> bool {
        self.grant.is_suspended || self.grant.timeouts < self.timeouts
    }
}

impl Consumer {
    #[inline]
    pub(in crate::queue) fn is_link(&self) -> bool {
        self.link.is_some()
    }

    /// Returns how many deliveries the link credit allows. It does not limit other consumers.
    #[inline]
    pub(super) fn link_credit(&self) -> u64 {
        match &self.link {
            None => u64::MAX,
            Some(link) if link.is_suspended() => 0,
            Some(link) if mutant!(LinkCreditExceeded) => {
                (link.grant.limit + 1).saturating_sub(link.sent)
            }
            Some(link) => link.grant.limit.saturating_sub(link.sent),
        }
    }

    pub(in crate::queue) fn is_suspended(&self) -> bool {
        self.link
            .as_deref()
            .is_some_and(LinkFlowState::is_suspended)
    }

    /// Whether the consumer's unacked messages show that it is the single active consumer. A link
    /// keeps its recent ones when it loses that role through a timeout.
    pub(super) fn appears_active(&self) -> bool {
        self.unacked.len() > 0 && self.link.as_ref().is_none_or(|link| !link.was_suspended)
    }

    /// Sends an event, if this is a link consumer.
    pub(super) fn notify_link(&self, event: LinkEvent, sink: &mut impl EventSink) {
        if let Some(link) = &self.link {
            sink.link_event(self.id, link.grant.generation, event);
        }
    }

    fn expects_delivery(&self, supply: Supply) -> bool {
        let is_coming = match supply {
            Supply::Exhausted => false,
            // The queue does not search on behalf of a consumer without room.
            Supply::Blocked => !self.has_room(),
            Supply::Pending => true,
        };
        is_coming && self.subscribed && !self.standby && self.link_credit() > 0
    }

    /// Sends a requested report. Returns false if it must wait.
    fn try_report(&mut self, supply: Supply, available: u64, sink: &mut impl EventSink) -> bool {
        let expects_delivery = self.expects_delivery(supply);
        // The session of a disconnected consumer asks again when it reattaches.
        let is_wanted =
            |link: &&mut Box<LinkFlowState>| link.grant.wants_report && !self.disconnected;
        let Some(link) = self.link.as_mut().filter(is_wanted) else {
            return true;
        };
        if link.grant.drain {
            if mutant!(DrainUnanswered) && available == 0 {
                return false;
            }
            if expects_delivery {
                return false;
            }
            link.grant.limit = link.sent;
        }
        link.grant.wants_report = false;
        let sequence = link.grant.sequence;
        self.notify_link(
            LinkEvent::Report {
                sequence,
                available,
            },
            sink,
        );
        true
    }
}

impl Consumers {
    /// Makes the consumer that was just added a link consumer.
    pub(in crate::queue) fn begin_link(&mut self, index: u32, grant: LinkGrant) {
        if let Some(consumer) = self.get_mut(index) {
            consumer.link = Some(Box::new(LinkFlowState {
                grant,
                ..LinkFlowState::default()
            }));
            // The link credit is the client's own limit.
            consumer.default_prefetch = 0;
        }
        self.change_link(index, |_| ());
    }

    pub(in crate::queue) fn update_link(&mut self, id: ConsumerId, grant: LinkGrant) {
        if let Some(index) = self.index_of(id) {
            self.change_link(index, |link| link.grant.update(grant));
        }
    }

    /// Suspends a link consumer, or cancels any other, because these deliveries have timed out.
    pub(in crate::queue) fn time_out(
        &mut self,
        index: u32,
        (positions, timeout_ms): (Vec<u64>, u64),
        sink: &mut impl EventSink,
    ) {
        let consumer = self.get(index);
        if consumer.is_link() {
            consumer.notify_link(
                LinkEvent::TimedOut {
                    positions,
                    timeout_ms,
                },
                sink,
            );
            self.change_link(index, |link| link.timeouts += 1);
        } else {
            sink.timed_out(consumer.id, positions, timeout_ms);
            self.cancel(consumer.id);
        }
    }

    pub(in crate::queue) fn report_dropped_annotations(
        &mut self,
        index: u32,
        sink: &mut impl EventSink,
    ) {
        if let Some(consumer) = self.get_mut(index)
            && let Some(link) = &mut consumer.link
            && !std::mem::replace(&mut link.has_dropped_annotations, true)
        {
            consumer.notify_link(LinkEvent::AnnotationsDropped, sink);
        }
    }

    #[inline]
    pub(in crate::queue) fn owes_reports(&self) -> bool {
        !self.report_seekers.is_empty()
    }

    /// Answers all echoes, and the drains that can get no further message.
    pub(in crate::queue) fn send_reports(
        &mut self,
        supply: Supply,
        available: u64,
        sink: &mut impl EventSink,
    ) {
        self.report_seekers.retain(|index| {
            let consumer = self.list[*index as usize].as_mut();
            consumer.is_some_and(|consumer| !consumer.try_report(supply, available, sink))
        });
    }

    /// Changes a link, and updates the lists that depend on it.
    fn change_link(&mut self, index: u32, change: impl FnOnce(&mut LinkFlowState)) {
        let Some(consumer) = &mut self.list[index as usize] else {
            return;
        };
        let Some(link) = &mut consumer.link else {
            return;
        };
        change(link);
        if link.grant.wants_report {
            self.report_seekers.insert(index);
        }
        let is_responsive = !link.is_suspended();
        link.was_suspended |= !is_responsive;
        if consumer.subscribed && consumer.seniority.is_responsive != is_responsive {
            self.by_seniority.remove(&consumer.seniority);
            consumer.seniority.is_responsive = is_responsive;
            self.by_seniority.insert(consumer.seniority, index);
            self.election_due = true;
        }
        self.join_rotation(index);
    }
}
