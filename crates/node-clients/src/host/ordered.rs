//! A session's [ordered publishes](warren_node_core::publish::ordered), from their submission to their outcomes.
//!
//! Invariant: a session's messages reach each queue in the order of their publishes. The ordered ones and
//! the others take different paths, so either kind waits until none of the other is on its way.

use super::publish::outgoing;
use super::{ResponseAction, SessionHost};
use std::collections::{BTreeMap, VecDeque};
use warren_model::command::QueueLocation;
use warren_model::message::Message;
use warren_model::mqtt::Store;
use warren_model::{QueueRef, Refusal};
use warren_node_core::publish::ordered::{OrderedWrite, first_ticket, routing_request};
use warren_node_core::publish::{OutgoingMessage, PublishTag, PublishingUser, stores};
use warren_queue::protocol::store::{RoutingFailure, RoutingProgress, RoutingQuery};
use warren_routing::RouteError;
use warren_session_host::{
    HostReply, Publish, PublishOutcome, PublishStatus, QueueSession, RejectReason, shrink_if_sparse,
};

/// The series of the store's outcomes. It is no channel of an MQTT session, and no other has such writes.
pub(super) const ORDERED_WRITES: u16 = u16::MAX;
/// The window of a session's ordered publishes. It bounds the copies that wait in the store.
const PUBLISHES_MAX: usize = 4096;
const BYTES_MAX: usize = 2 << 20;

/// The ordered publishes that have not reached their queues.
#[derive(Default)]
pub(super) struct OrderedPublishes {
    store: Option<QueueRef>,
    /// The ticket of the first publish. The others follow without gaps.
    first_ticket: u64,
    publishes: VecDeque<Unrouted>,
    bytes: usize,
    /// The end of the tickets that the store's leader is being asked about.
    asked_end: Option<u64>,
    /// Whether a publish that was routed directly may still be on its way.
    follows_direct: bool,
}

struct Unrouted {
    /// The session's tag, and the number of outcomes that it expects.
    tag: Option<PublishTag>,
    outcomes: u32,
    bytes: usize,
    writes_left: u32,
    result: WriteResult,
    /// The message, if it must be routed directly when the store refuses it. Its publisher would neither
    /// learn of that, nor send it again.
    fallback: Option<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteResult {
    Accepted,
    /// The store has refused the value, but routes the message.
    Unretained,
    /// The store does not route the message.
    Failed(RejectReason),
}

impl OrderedPublishes {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.publishes.is_empty()
    }

    #[inline]
    pub(super) fn record_direct_publish(&mut self) {
        debug_assert!(self.is_empty(), "a publish overtakes an ordered one");
        self.follows_direct = true;
    }

    /// Returns whether an outcome with this series is one of the store's.
    #[inline]
    pub(super) fn owns(&self, series: u16) -> bool {
        series == ORDERED_WRITES && self.store.is_some()
    }

    pub(super) fn record_write(&mut self, ticket: u64, outcome: PublishOutcome<'_>) {
        let index = ticket.wrapping_sub(self.first_ticket) as usize;
        let Some(publish) = self.publishes.get_mut(index) else {
            return;
        };
        publish.writes_left -= 1;
        publish.result = match (outcome, publish.result) {
            (PublishOutcome::Accepted, WriteResult::Failed(_)) => WriteResult::Unretained,
            (PublishOutcome::Accepted, result) => result,
            (PublishOutcome::Rejected { reason, .. }, _) => WriteResult::Failed(reason),
            (PublishOutcome::Neutral | PublishOutcome::QueueDeleted, _) => {
                WriteResult::Failed(RejectReason::Unavailable)
            }
        };
        if publish.writes_left == 0 && outcome == PublishOutcome::Accepted {
            publish.fallback = None;
        }
    }

    fn pop(&mut self) -> Option<Unrouted> {
        let publish = self.publishes.pop_front()?;
        self.first_ticket += 1;
        self.bytes -= publish.bytes;
        shrink_if_sparse(&mut self.publishes);
        Some(publish)
    }
}

impl SessionHost {
    /// See [`warren_session_host::Publishing::publish_in_order`].
    pub(super) fn submit_in_order(&mut self, topic: &[u8], publish: &Publish<'_>) -> PublishStatus {
        if let Some(status) = self.check_admission(publish, false) {
            return status;
        }
        // A user who may not publish must not create the store.
        let found = stores::find(
            &self.handles.cluster,
            self.identity.vhost(),
            Store::Retained,
        );
        let Some((store, QueueLocation::Shard(shard))) = found.map(|queue| (queue, queue.location))
        else {
            return match self.check_retain(topic, publish) {
                Ok(()) => self.wait_for_store(Store::Retained),
                Err(refusal) => PublishStatus::Refused(refusal),
            };
        };
        if self.must_wait_to_store(shard, Some(publish)) {
            return PublishStatus::Busy;
        }
        let ordered = &self.ordered;
        let has_room = ordered.publishes.len() < self.publisher.limit(PUBLISHES_MAX)
            && ordered.bytes < self.publisher.limit(BYTES_MAX);
        let has_same_store = ordered.is_empty() || ordered.store == Some(store);
        if !has_room || !has_same_store || self.awaits_direct_publishes() {
            self.wait.wait_for_order();
            return PublishStatus::Busy;
        }
        if self.ordered.store.replace(store).is_none() {
            self.ordered.first_ticket = first_ticket(&self.handles.publish);
        }
        match self.send_to_store(store, topic, publish) {
            Ok(0) => PublishStatus::Remembered(1),
            Ok(queues) => PublishStatus::Routed(queues + 1),
            Err(refusal) if RouteError::is_replaying(&refusal) => {
                self.wait_for_replay(refusal.text)
            }
            Err(refusal) => PublishStatus::Refused(refusal),
        }
    }

    /// Returns the number of queues that the message matches.
    fn send_to_store(
        &mut self,
        store: QueueRef,
        topic: &[u8],
        publish: &Publish<'_>,
    ) -> Result<u32, Refusal> {
        let user = PublishingUser {
            principal: self.identity.principal(),
            vhost: self.identity.vhost(),
            actor: &|| self.identity.actor(),
        };
        let ticket = self.ordered.first_ticket + self.ordered.publishes.len() as u64;
        let write = OrderedWrite {
            store,
            topic,
            ticket,
        };
        let (message, series) = (outgoing(publish), publish.channel);
        let write_tag = PublishTag {
            series: ORDERED_WRITES,
            sequence: ticket,
        };
        self.publisher.firehose.channel = series;
        let submitted = self
            .publisher
            .publish_in_order(&user, &message, write, write_tag)?;
        let bytes = message.properties.len() + message.body.len() + message.native.stored_len();
        let is_unchecked = !self.handles.cluster.settings().queue_write_checks;
        let fallback =
            (publish.sequence.is_none() && submitted.queues > 0 && is_unchecked).then(|| {
                let stored = OutgoingMessage {
                    routing_key: topic,
                    ..message
                };
                Message::from(stored).to_record()
            });
        self.throttle.record_publish(message.cost());
        self.ordered.bytes += bytes;
        self.ordered.publishes.push_back(Unrouted {
            tag: publish
                .sequence
                .map(|sequence| PublishTag { series, sequence }),
            outcomes: submitted.queues + 1,
            bytes,
            writes_left: submitted.writes,
            result: WriteResult::Accepted,
            fallback,
        });
        Ok(submitted.queues)
    }

    /// Returns whether a publish that was routed directly has yet to reach its queues.
    fn awaits_direct_publishes(&mut self) -> bool {
        if self.ordered.follows_direct {
            let find = |store| stores::find(&self.handles.cluster, self.identity.vhost(), store);
            let stores =
                Store::ALL.map(|store| find(store).map(|queue| queue.id).unwrap_or_default());
            self.ordered.follows_direct = self.publisher.has_unfinished_publishes(&stores);
        }
        self.ordered.follows_direct
    }

    /// Finishes the first publishes if the store has refused them, and asks about the committed ones.
    pub(super) fn advance_ordered(&mut self, session: &mut impl QueueSession) {
        if self.wait.awaits_order()
            && self.ordered.follows_direct
            && !self.awaits_direct_publishes()
        {
            self.wait.order_advanced();
        }
        let (Some(store), None) = (self.ordered.store, self.ordered.asked_end) else {
            return;
        };
        while let Some(first) = self.ordered.publishes.front()
            && let (0, WriteResult::Failed(_)) = (first.writes_left, first.result)
        {
            self.finish_first(session, None);
        }
        let publishes = self.ordered.publishes.iter();
        let committed = publishes
            .take_while(|publish| publish.writes_left == 0)
            .count() as u64;
        if committed > 0 {
            let tickets = self.ordered.first_ticket..self.ordered.first_ticket + committed;
            self.ordered.asked_end = Some(tickets.end);
            self.last_internal_request += 1;
            let (id, request) = (
                self.last_internal_request,
                routing_request(RoutingQuery::Tickets(tickets)),
            );
            self.start_request(0, id, store, request, ResponseAction::Routed);
        }
    }

    /// Handles the response of the store's leader. Without one, the results are unknown.
    pub(super) fn handle_routing_progress(
        &mut self,
        session: &mut impl QueueSession,
        progress: Option<RoutingProgress>,
    ) {
        let (Some(store), Some(asked_end)) = (self.ordered.store, self.ordered.asked_end.take())
        else {
            return;
        };
        let (end, failures, otherwise) = match progress {
            Some(progress) => (progress.next_ticket.min(asked_end), progress.failures, None),
            None => (
                asked_end,
                Vec::new(),
                Some(RoutingFailure::Unreachable(store.id)),
            ),
        };
        let failures = BTreeMap::from_iter(failures);
        for ticket in self.ordered.first_ticket..end {
            self.finish_first(session, failures.get(&ticket).copied().or(otherwise));
        }
    }

    fn finish_first(&mut self, session: &mut impl QueueSession, failure: Option<RoutingFailure>) {
        let Some(publish) = self.ordered.pop() else {
            return;
        };
        self.wait.order_advanced();
        match (publish.tag, publish.result) {
            (Some(tag), WriteResult::Failed(reason)) => {
                let queue = Store::Retained.name();
                for _ in 0..publish.outcomes {
                    session.confirm(
                        tag.series,
                        tag.sequence,
                        PublishOutcome::Rejected { reason, queue },
                    );
                }
            }
            (Some(tag), WriteResult::Accepted | WriteResult::Unretained) => {
                self.publisher
                    .add_routed_outcomes(tag, publish.outcomes, failure);
            }
            (None, WriteResult::Accepted) => {}
            (None, WriteResult::Unretained) => self.handles.counters.keys.count_unretained(),
            (None, WriteResult::Failed(_)) => {
                self.handles.counters.keys.count_unretained();
                self.route_unretained(publish.fallback.as_deref().unwrap_or_default());
            }
        }
    }

    fn route_unretained(&mut self, record: &[u8]) {
        if let Ok(message) = Message::read(record, 0)
            && self.lease.is_held()
        {
            self.ordered.follows_direct = true;
            // As at any other time, a message at QoS 0 is dropped if it cannot be routed.
            let _ =
                (self.publisher).route_ordered(self.identity.vhost(), &message.into(), None, None);
            self.publisher.flush();
        }
    }

    /// Serves [`warren_session_host::HostRequest::AwaitRouted`].
    pub(super) fn await_routed(&mut self, channel: u16, id: u64, position: u64) {
        match stores::find(
            &self.handles.cluster,
            self.identity.vhost(),
            Store::Retained,
        ) {
            Some(store) => {
                let request = routing_request(RoutingQuery::Value(position));
                self.start_request(channel, id, store, request, ResponseAction::Reply);
            }
            None => self.reply_through_inbox(channel, id, HostReply::Routed(0)),
        }
    }
}
