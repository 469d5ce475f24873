//! A session's link consumers of queues: sends their credit and modifications to the leaders, and
//! passes the leaders' notices to the session.
//!
//! Grants are sent once per iteration, after its settlements.

use super::attachment::ATTACHMENT_SHIFT;
use super::link_credit::LinkCredit;
use super::{PendingQueueRequest, ResponseAction, SessionHost};
use warren_model::Refusal;
use warren_model::metadata::{DeliveryCounts, RecordFlags};
use warren_node_core::cluster::clock::steps::shifted;
use warren_node_core::cluster::wire::{QueueRequestKind, QueueResponse};
use warren_queue::protocol::link::{LinkAttach, LinkEvent, LinkNotice, LinkRequest};
use warren_session_host::{
    Consuming, DeliveryHistory, HostReply, LinkFlow, Modification, QueueSession,
};

/// Reads the history of the record at the start of `record`.
pub(super) fn history_of(record: &[u8]) -> DeliveryHistory {
    let DeliveryCounts { failures, returns } = DeliveryCounts::of(record);
    DeliveryHistory {
        failures,
        returns,
        is_dead_letter: RecordFlags::of(record).has(RecordFlags::DEAD_LETTER | RecordFlags::MOVED),
    }
}

impl SessionHost {
    pub(super) fn link_of(&mut self, consumer: u32) -> Option<&mut LinkCredit> {
        self.attachments.get_mut(&consumer)?.link.as_deref_mut()
    }

    pub(super) fn update_link(&mut self, consumer: u32, flow: LinkFlow) {
        match self.link_of(consumer).map(|link| link.set(flow)) {
            // A client that stops its link and then releases messages must not get them again.
            Some(true) => {
                self.flush();
                self.send_grant(consumer);
            }
            Some(false) => {
                self.changed_links.insert(consumer);
            }
            None => self.streams.set_link_credit(consumer, flow),
        }
    }

    pub(super) fn send_changed_grants(&mut self) {
        while let Some(consumer) = self.changed_links.pop_first() {
            self.send_grant(consumer);
        }
    }

    /// A grant that finds no leader is repeated by the request that reattaches the consumer.
    fn send_grant(&mut self, consumer: u32) {
        if let Some((address, queue)) = self.leader_of(consumer)
            && let Some(link) = self.link_of(consumer)
        {
            let grant = link.next_grant();
            let request = LinkRequest {
                consumer,
                grant,
                attach: None,
            };
            self.send_supplement(address, queue, QueueRequestKind::Link(request.into()));
        }
    }

    /// If `kind` attaches a link consumer, begins a generation and returns the request to send in
    /// its place.
    pub(super) fn attach_link(&mut self, kind: &QueueRequestKind) -> Option<QueueRequestKind> {
        let consumer = kind.consumer()?;
        let link = self.link_of(consumer)?;
        let attach = Some(LinkAttach::from_request(kind)?);
        link.begin_generation();
        let grant = link.next_grant();
        Some(QueueRequestKind::Link(
            LinkRequest {
                consumer,
                grant,
                attach,
            }
            .into(),
        ))
    }

    /// Whether a response has attached an earlier generation of a link. The request then stays
    /// pending, because its latest attempt may still fail.
    pub(super) fn is_stale_attach(
        &mut self,
        kind: &QueueRequestKind,
        response: &QueueResponse,
    ) -> bool {
        matches!(
            (kind, response),
            (QueueRequestKind::Consume { .. }, QueueResponse::Done)
                | (
                    QueueRequestKind::Reattach {
                        subscription: Some(_),
                        ..
                    },
                    QueueResponse::Attached { .. }
                )
        ) && kind
            .consumer()
            .is_some_and(|consumer| self.is_attaching_link(consumer))
    }

    fn is_attaching_link(&mut self, consumer: u32) -> bool {
        self.link_of(consumer).is_some_and(|link| !link.is_attached)
    }

    /// Withdraws the pending requests of a link that ends. A retry would attach a consumer without
    /// any limit, whose deliveries would stay unacked.
    pub(super) fn abandon_link(&mut self, consumer: u32) {
        if self.link_of(consumer).is_none() {
            return;
        }
        self.forget(consumer);
        let starts_it = |_: &u64, request: &mut PendingQueueRequest| matches!(request.kind, QueueRequestKind::Consume { consumer: other, .. } if other == consumer);
        for (id, request) in Vec::from_iter(self.pending.extract_if(.., starts_it)) {
            if matches!(request.on_response, ResponseAction::Reply) {
                let refusal = Refusal::not_found("the link was detached");
                self.reply_through_inbox(request.channel, id, HostReply::Refused(refusal));
            }
        }
    }

    pub(super) fn send_modification(
        &mut self,
        consumer: u32,
        position: u64,
        modification: &Modification<'_>,
    ) {
        let has_details = !modification.annotations.is_empty() || modification.due_ms.is_some();
        let attachment = self.attachments.get(&consumer).filter(|_| has_details);
        // An unreplicated queue is a classic one, which ignores the details.
        let Some(queue) = attachment.and_then(|a| Some((a.shard()?, a.queue.id))) else {
            return self.settle(consumer, position, modification.settlement());
        };
        let stepped_ms = self.handles.cluster.clock.stepped_ms();
        let modification = Modification {
            due_ms: modification
                .due_ms
                .map(|due_ms| shifted(due_ms, -stepped_ms)),
            ..*modification
        };
        if !self
            .publisher
            .modify(queue, (consumer, position), modification)
        {
            self.log_dropped_annotations(consumer);
        }
    }

    /// Ignores the notices of earlier generations, because reattaching has made them obsolete.
    pub(super) fn handle_link_notice(
        &mut self,
        session: &mut impl QueueSession,
        notice: LinkNotice,
    ) {
        let consumer = notice.consumer;
        let Some(attachment) = self.attachments.get_mut(&consumer) else {
            return;
        };
        let link = attachment.link.as_mut();
        let Some(link) = link.filter(|link| link.generation() == notice.generation) else {
            return;
        };
        match notice.event {
            LinkEvent::Attached => link.is_attached = true,
            LinkEvent::Report {
                sequence,
                available,
            } => match link.handle_report(sequence, available) {
                Some(report) => session.report_link(consumer, report, self),
                None => self.changed_links.extend([consumer]),
            },
            LinkEvent::Activity {
                is_active,
                is_quorum,
            } => {
                attachment.single_active = Some(is_active);
                if link.handle_activity(is_active, is_quorum) {
                    session.handle_link_activity(consumer, is_active, self);
                }
            }
            LinkEvent::TimedOut {
                mut positions,
                timeout_ms,
            } => {
                link.suspend();
                for position in &mut positions {
                    *position |= attachment.epoch << ATTACHMENT_SHIFT;
                }
                self.log_link_timeout(consumer, timeout_ms);
                session.mark_deliveries_lost(consumer, &positions);
                session.handle_link_timeout(consumer, &positions, self);
            }
            LinkEvent::AnnotationsDropped => self.log_dropped_annotations(consumer),
        }
    }
}
