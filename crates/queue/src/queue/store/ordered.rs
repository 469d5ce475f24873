//! The store's part in *ordered publishes*: the retained MQTT publishes of a virtual host, and the others
//! that a client sends between them. The store's log is their order, for itself and for all subscribers.
//!
//! A retained publish arrives as two adjacent items with one record. The first is the value. The second,
//! the *copy*, leaves the store like a dead letter: it is handed to the worker once it is committed, and
//! removed once its queues have it. A new leader hands the remaining copies over again.
//!
//! Invariants:
//! - A value that is stored is also routed, even if its publisher's node fails.
//! - A value that is refused is not routed, unless it has QoS 0.
//! - Copies are handed over in the order of their positions.

use crate::protocol::store::{RoutingFailure, RoutingProgress, RoutingQuery};
use crate::queue::{Admission, Queue};
use crate::types::delivery_state::DeathReason;
use crate::types::keys::{KeyHolder, KeyUpdate, MessageKey};
use std::collections::{BTreeMap, VecDeque};
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::{Qos, StoreLimits};

/// The number of failures that are remembered. A publisher asks for its own within a round trip.
const FAILURES_MAX: usize = 16_384;
/// How long, and for how many publishes at QoS 2, the store recognizes a resend.
const PUBLISH_ID_TTL_MS: u64 = 600_000;
const PUBLISH_IDS_MAX: u64 = 65_536;
/// The approximate memory of an entry in either map, including node slack.
const ENTRY_BYTES: u64 = 48;

/// The result of routing a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoutedPublish {
    /// The copy's position in the store.
    pub position: u64,
    /// The number by which its publisher asks for this result.
    pub ticket: u64,
    /// One of the queues that do not have the message.
    pub failure: Option<RoutingFailure>,
}

#[derive(Debug, Default)]
pub(super) struct OrderedPublishes {
    /// The ticket and the admission of the value whose copy is the next item.
    last_value: Option<(u64, Admission)>,
    /// The positions of the unfinished copies, by ticket. An inherited one is added when it is read.
    unfinished: BTreeMap<u64, u64>,
    failures: BTreeMap<u64, RoutingFailure>,
    /// The keys of `failures`, oldest first.
    failed_tickets: VecDeque<u64>,
}

impl OrderedPublishes {
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.unfinished.len() + self.failures.len()) as u64 * ENTRY_BYTES
    }

    fn record_failure(&mut self, ticket: u64, failure: RoutingFailure) {
        if self.failures.insert(ticket, failure).is_none() {
            self.failed_tickets.push_back(ticket);
        }
        if self.failures.len() > FAILURES_MAX
            && let Some(oldest) = self.failed_tickets.pop_front()
        {
            self.failures.remove(&oldest);
        }
        debug_assert_eq!(self.failures.len(), self.failed_tickets.len());
    }
}

impl Queue {
    /// Admits either item of an ordered publish.
    pub(super) fn admit_ordered(
        &mut self,
        (record, message): (&[u8], &Message<'_>),
        ticket: u64,
        limits: StoreLimits,
        now_ms: u64,
    ) -> Admission {
        let part = MqttPart::read(message.native).unwrap_or_default();
        let publish_key = (part.retain && part.qos == Qos::ExactlyOnce)
            .then(|| super::super::keyed::publish_key_of(record))
            .flatten();
        let last_value = self.store_mut().ordered.last_value.take();
        let value = last_value.filter(|(of, _)| *of == ticket);
        if part.retain && value.is_none() {
            // The sessions' queues would drop a resend, so it must not replace a later value either.
            let is_resend = publish_key.is_some_and(|key| self.holder_of(key, now_ms).is_some());
            let admission = match is_resend {
                true => Admission::Duplicate,
                false => self.admit_value((record, message), limits, now_ms),
            };
            self.store_mut().ordered.last_value = Some((ticket, admission));
            return admission;
        }
        match value {
            Some((_, Admission::Refused)) if part.qos != Qos::AtMostOnce => Admission::Refused,
            Some((_, Admission::Duplicate)) if publish_key.is_some() => Admission::Duplicate,
            Some(_) | None => self.admit_copy(ticket, publish_key, now_ms),
        }
    }

    fn admit_copy(&mut self, ticket: u64, key: Option<MessageKey>, now_ms: u64) -> Admission {
        let position = self.next_admitted();
        let Some(replicated) = &mut self.replicated else {
            return Admission::Refused;
        };
        replicated.in_flight += 1;
        replicated.rejected.insert(position);
        // With one sequence number, the copies are sent in the order of their positions.
        self.add_dead_letter(position, 0, DeathReason::Rejected, 0);
        self.store_mut().ordered.unfinished.insert(ticket, position);
        if let Some(key) = key {
            let holder = KeyHolder {
                expires_ms: now_ms + PUBLISH_ID_TTL_MS,
                position,
            };
            // Keys with a TTL are evicted first, so this capacity spares the values.
            let capacity = u32::try_from(self.value_count() + PUBLISH_IDS_MAX);
            self.update_keys(KeyUpdate {
                now_ms,
                capacity: capacity.unwrap_or(u32::MAX),
                added: vec![(key, holder)],
            });
        }
        Admission::Forwarded
    }

    /// Notes the ticket of a copy that is being handed over.
    pub(in crate::queue) fn record_sent_copy(&mut self, position: u64, record: &[u8]) {
        if let Some(stamp) = OrderStamp::of(record) {
            let unfinished = &mut self.store_mut().ordered.unfinished;
            unfinished.insert(stamp.number, position);
        }
    }

    /// Keeps the result of a copy for its publisher. The caller then completes it as a dead letter.
    pub(crate) fn record_routed(&mut self, routed: RoutedPublish) {
        let ordered = &mut self.store_mut().ordered;
        ordered.unfinished.remove(&routed.ticket);
        if let Some(failure) = routed.failure {
            ordered.record_failure(routed.ticket, failure);
            // The resend of a QoS 2 publish must reach that queue.
            self.release_key(routed.position);
        }
    }

    /// Whether the response to a query would report progress.
    pub(crate) fn has_routed(&self, query: &RoutingQuery) -> bool {
        (query.tickets.is_empty() || self.next_ticket(query) > query.tickets.start)
            && self.routed_values_end() >= query.values_end
    }

    pub(crate) fn routing_progress(&self, query: &RoutingQuery) -> RoutingProgress {
        let next_ticket = self.next_ticket(query);
        let failures = self.store().into_iter().flat_map(|store| {
            let found = store
                .ordered
                .failures
                .range(query.tickets.start..next_ticket);
            found.map(|(ticket, failure)| (*ticket, *failure))
        });
        RoutingProgress {
            next_ticket,
            failures: failures.collect(),
            values_end: self.routed_values_end(),
        }
    }

    /// Returns the first ticket of a query that may be unfinished.
    fn next_ticket(&self, query: &RoutingQuery) -> u64 {
        let tickets = query.tickets.start..query.tickets.end.max(query.tickets.start);
        let (Some(dead), Some(replicated)) = (&self.dead_letters, &self.replicated) else {
            return tickets.end;
        };
        if dead
            .first_unsent()
            .is_some_and(|at| at < replicated.inherited)
        {
            return tickets.start;
        }
        // A damaged copy is removed without a result.
        let first = dead.first_unfinished().unwrap_or(u64::MAX);
        let stores = self.store().into_iter();
        let mut found = stores.flat_map(|store| store.ordered.unfinished.range(tickets.clone()));
        let unfinished = found.find(|(_, position)| **position >= first);
        unfinished.map_or(tickets.end, |(ticket, _)| *ticket)
    }

    /// Returns the position before which all values are routed. A value directly precedes its copy.
    fn routed_values_end(&self) -> u64 {
        let first = self
            .dead_letters
            .as_ref()
            .and_then(|dead| dead.first_unfinished());
        first.map_or(self.next, |copy| self.next.min(copy - 1))
    }
}
