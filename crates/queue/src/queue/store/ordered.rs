//! The store's part in *ordered publishes*: the retained MQTT publishes of a virtual host, and the others
//! that a client sends right after them. The store's log is their order, for itself and for all subscribers.
//!
//! A retained publish arrives as two adjacent items with one record. The first is the value. The second,
//! the *copy*, leaves the store like a dead letter: it is handed to the worker once it is committed, and
//! removed once its queues have it. A new leader hands the remaining copies over again.
//!
//! Invariants:
//! - A value that is stored is also routed, even if its publisher's node fails.
//! - A value that is refused is not routed, unless it has QoS 0.
//! - Copies are handed over in the order of their positions.
//! - A resend at QoS 2 never replaces a value, because the sessions that have the message drop it. It is
//!   routed again, with the stamp of its first attempt, unless that attempt has reached all its queues.
//! - A failure is logged before its copy is removed, so no later leader takes it for a success. It is a key
//!   with a TTL, whose bytes are `ticket (8) queue (8)`, big-endian. The highest bit of `queue` is set if
//!   that was unreachable.

use crate::protocol::QueueResponse;
use crate::protocol::store::{RoutingFailure, RoutingProgress, RoutingQuery};
use crate::queue::keyed::publish_key_of;
use crate::queue::{Admission, DeadLetterOutcome, Queue};
use crate::types::delivery_state::DeathReason;
use crate::types::keys::{KeyHolder, KeyUpdate, MessageKey};
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::QueueId;
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::{Qos, StoreLimits};

/// The lifetime and the number of the keys that are no topics: failures, and the ids by which the store
/// recognizes a resend at QoS 2.
const NOTE_TTL_MS: u64 = 600_000;
const NOTES_MAX: u64 = 65_536;
const UNREACHABLE: u64 = 1 << 63;
/// The approximate memory of an unfinished copy's ticket, including node slack.
const TICKET_BYTES: u64 = 48;

/// The result of routing a copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoutedPublish {
    /// The copy's position in the store.
    pub position: u64,
    /// The number by which its publisher asks for this result.
    pub ticket: u64,
    /// One of the queues that do not have the message.
    pub failure: Option<RoutingFailure>,
    /// Whether all its queues have an outcome. A failure is reported before that.
    pub is_finished: bool,
}

#[derive(Debug, Default)]
pub(super) struct OrderedPublishes {
    /// The ticket and the admission of the value whose copy is the next item.
    last_value: Option<(u64, Admission)>,
    /// The positions of the unfinished copies, by ticket. An inherited one is added when it is read.
    unfinished: BTreeMap<u64, u64>,
    /// The copies before this position may be inherited.
    inherited_end: u64,
}

impl OrderedPublishes {
    pub(super) fn inherit(&mut self, end: u64) {
        self.inherited_end = end;
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.unfinished.len() as u64 * TICKET_BYTES
    }
}

fn failure_key(ticket: u64, queue: u64) -> [u8; 16] {
    (u128::from(ticket) << 64 | u128::from(queue)).to_be_bytes()
}

/// Returns the key which notes that a queue lacks the first copy of a publish at QoS 2.
fn partial_key(copy: u64) -> MessageKey {
    MessageKey::new(b'p', &copy.to_be_bytes())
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
            .then(|| publish_key_of(record))
            .flatten();
        let first_copy = publish_key.and_then(|key| self.holder_of(key, now_ms));
        let last_value = self.store_mut().ordered.last_value.take();
        let value = last_value.filter(|(of, _)| *of == ticket);
        if part.retain && value.is_none() {
            let admission = match first_copy {
                Some(_) => Admission::Duplicate,
                None => self.admit_value((record, message), limits, now_ms),
            };
            self.store_mut().ordered.last_value = Some((ticket, admission));
            return admission;
        }
        match (value, first_copy) {
            (Some((_, Admission::Refused)), _) if part.qos != Qos::AtMostOnce => Admission::Refused,
            (_, Some(first)) if self.has_reached_all_queues(first, now_ms) => Admission::Duplicate,
            (_, Some(_)) => self.admit_copy(ticket, None, now_ms),
            (_, None) => self.admit_copy(ticket, publish_key, now_ms),
        }
    }

    fn has_reached_all_queues(&self, copy: u64, now_ms: u64) -> bool {
        self.is_copy_finished(copy) && self.holder_of(partial_key(copy), now_ms).is_none()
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
            self.add_note(key, position, now_ms);
        }
        Admission::Forwarded
    }

    fn add_note(&mut self, key: MessageKey, position: u64, now_ms: u64) {
        let holder = KeyHolder {
            expires_ms: now_ms + NOTE_TTL_MS,
            position,
        };
        // Keys with a TTL are evicted first, so this capacity spares the values.
        let capacity = u32::try_from(self.value_count() + NOTES_MAX);
        self.update_keys(KeyUpdate {
            now_ms,
            capacity: capacity.unwrap_or(u32::MAX),
            added: vec![(key, holder)],
        });
    }

    fn add_detached_note(&mut self, key: MessageKey, now_ms: u64) {
        let index = &self.keyed.get_or_insert_default().index;
        let position = index.next_detached_position();
        self.add_note(key, position, now_ms);
    }

    /// Returns the position of the first copy of a retained publish at QoS 2, while its note lasts.
    pub(super) fn first_copy_of(&self, record: &[u8], now_ms: u64) -> Option<u64> {
        self.holder_of(publish_key_of(record)?, now_ms)
    }

    /// Returns when the copy at `position` was admitted, if it is the first of a publish at QoS 2.
    fn first_attempt_ms(&self, position: u64) -> Option<u64> {
        let expires_ms = self.keyed.as_ref()?.index.expiry_at(position)?;
        expires_ms.checked_sub(NOTE_TTL_MS)
    }

    /// Notes the ticket of a copy that is being handed over, and returns the stamp for its queues.
    pub(in crate::queue) fn hand_over_copy(
        &mut self,
        position: u64,
        record: &[u8],
        now_ms: u64,
    ) -> Option<OrderStamp> {
        let stamp = OrderStamp::of(record)?;
        let unfinished = &mut self.store_mut().ordered.unfinished;
        unfinished.insert(stamp.number, position);
        let first = self.first_copy_of(record, now_ms);
        let first = first.filter(|first| *first < position);
        let first_ms = first.and_then(|first| self.first_attempt_ms(first));
        Some(OrderStamp {
            number: first.unwrap_or(position),
            published_ms: first_ms.unwrap_or(stamp.published_ms),
            is_retry: first.is_some(),
        })
    }

    /// Keeps a failure for its publisher, and removes a copy that is finished.
    pub(crate) fn complete_copy(&mut self, routed: RoutedPublish, now_ms: u64) {
        if let Some(failure) = routed.failure {
            let has_publish_key = self.first_attempt_ms(routed.position).is_some();
            if has_publish_key {
                self.add_detached_note(partial_key(routed.position), now_ms);
            }
            let queue = match failure {
                RoutingFailure::Refused(queue) => queue.0,
                RoutingFailure::Unreachable(queue) => queue.0 | UNREACHABLE,
            };
            let key = MessageKey::from_hash(failure_key(routed.ticket, queue));
            self.add_detached_note(key, now_ms);
        }
        if routed.is_finished {
            self.store_mut().ordered.unfinished.remove(&routed.ticket);
            self.complete_dead_letter(routed.position, DeadLetterOutcome::Confirmed, now_ms);
        }
    }

    /// Whether the response to a query would report progress.
    pub(crate) fn has_routed(&self, query: &RoutingQuery) -> bool {
        match query {
            RoutingQuery::Tickets(tickets) => self.next_ticket(tickets) > tickets.start,
            RoutingQuery::Value(position) => self.is_value_routed(*position),
        }
    }

    pub(crate) fn routing_response(&self, query: &RoutingQuery) -> QueueResponse {
        let tickets = match query {
            RoutingQuery::Tickets(tickets) => tickets,
            RoutingQuery::Value(position) if self.is_value_routed(*position) => {
                return QueueResponse::RoutedValues(self.routed_values_end());
            }
            RoutingQuery::Value(_) => return QueueResponse::Empty,
        };
        let next_ticket = self.next_ticket(tickets);
        let keys = failure_key(tickets.start, 0)..failure_key(next_ticket, 0);
        let found = self
            .keyed
            .iter()
            .flat_map(|keyed| keyed.index.expiring_in(keys.clone()));
        let failures = found.map(u128::from_be_bytes).map(|key| {
            let (ticket, queue) = ((key >> 64) as u64, QueueId(key as u64 & !UNREACHABLE));
            match key as u64 & UNREACHABLE {
                0 => (ticket, RoutingFailure::Refused(queue)),
                _ => (ticket, RoutingFailure::Unreachable(queue)),
            }
        });
        QueueResponse::Routing(Box::new(RoutingProgress {
            next_ticket,
            failures: failures.collect(),
        }))
    }

    /// Whether the copy of the value at `position` is finished. It directly follows that value.
    fn is_value_routed(&self, position: u64) -> bool {
        self.is_copy_finished(position + 1)
    }

    fn is_copy_finished(&self, copy: u64) -> bool {
        self.dead_letters.as_ref().is_none_or(|dead| {
            !dead.is_in_flight(copy) && dead.first_waiting().is_none_or(|waiting| waiting > copy)
        })
    }

    /// Returns the first ticket of a query that may be unfinished.
    fn next_ticket(&self, tickets: &Range<u64>) -> u64 {
        let tickets = tickets.start..tickets.end.max(tickets.start);
        let (Some(dead), Some(store)) = (&self.dead_letters, self.store()) else {
            return tickets.end;
        };
        let inherited_end = store.ordered.inherited_end;
        if dead.first_unsent().is_some_and(|at| at < inherited_end) {
            return tickets.start;
        }
        // A damaged copy is removed without a result.
        let first = dead.first_unfinished().unwrap_or(u64::MAX);
        let mut found = store.ordered.unfinished.range(tickets.clone());
        let unfinished = found.find(|(_, position)| **position >= first);
        unfinished.map_or(tickets.end, |(ticket, _)| *ticket)
    }

    /// Returns the position before which all values are routed.
    fn routed_values_end(&self) -> u64 {
        let first = self
            .dead_letters
            .as_ref()
            .and_then(|dead| dead.first_unfinished());
        first.map_or(self.next, |copy| self.next.min(copy - 1))
    }
}
