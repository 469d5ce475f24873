//! Applies one queue's limits and TTLs to its messages in a backup, as its leader will: the length
//! limits first, in the order of delivery, and then the TTLs.
//!
//! Memory does not grow with the messages. One pass measures them, and a second counts.

use std::collections::BTreeMap;
use std::ops::{Add, AddAssign};

use serde::Serialize;
use warren_api_types::restore::{RestoreTarget, TargetRules};
use warren_backup::{MessageFrame, Phase, Placement, QueueKind, StoredQueue};
use warren_model::QueueSettings;
use warren_model::message::Message;
use warren_model::metadata::RecordMetadata;
use warren_model::stream::StreamPayload;

use crate::commands::backup::restore::source::describe_queue;

/// The most routing keys by which a queue's dead letters are counted. Others count under `None`.
const ROUTING_KEYS_MAX: usize = 256;

/// The messages that leave one queue as soon as it is restored. Each counts under one cause.
#[derive(Serialize, Default)]
pub(crate) struct Departures {
    pub(crate) object: String,
    vhost: String,
    name: String,
    /// All of its messages in the backup.
    pub(crate) messages: u64,
    pub(crate) expired: u64,
    pub(crate) overflowed: u64,
    /// Those that were pending dead letters at the backup.
    pub(crate) dead_lettering: u64,
    /// Those that a stream still stored after their truncation.
    pub(crate) truncated: u64,
    pub(crate) dead_letter_exchange: Option<String>,
}

impl Departures {
    pub(crate) fn total(&self) -> u64 {
        self.expired + self.overflowed + self.dead_lettering + self.truncated
    }
}

/// A number of messages and their body bytes.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Size(u64, u64);

impl Size {
    pub(super) fn ready_in(target: &RestoreTarget) -> Self {
        Self(target.ready, target.ready_bytes)
    }

    pub(super) fn exceeds(self, rules: &TargetRules) -> bool {
        rules.length_max.is_some_and(|max| self.0 > max)
            || rules.bytes_max.is_some_and(|max| self.1 > max)
    }
}

impl Add for Size {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self(self.0 + more.0, self.1 + more.1)
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, more: Self) {
        *self = *self + more;
    }
}

/// A priority, and whether a delay has ended. Greater ranks are delivered and dropped first.
type Rank = (i16, bool);

pub(super) struct Tally {
    pub(super) queue: StoredQueue,
    pub(super) target: RestoreTarget,
    pub(super) departures: Departures,
    /// The messages that go to the dead-letter exchange, by their routing key there.
    pub(super) dead_letters: BTreeMap<Option<String>, Size>,
    pub(super) is_counted: bool,
    /// The dead letters of other restored queues, which arrive behind its own messages.
    arrivals: Size,
    now_ms: u64,
    restarts_ttl: bool,
    /// The ready messages of each rank. While counting, those from the next one to the queue's tail.
    ranks: BTreeMap<Rank, Size>,
    /// The ready messages that no earlier attempt has loaded.
    pub(super) unloaded: Size,
    cursor: StreamCursor,
    /// A stream drops the segments that start before this many bytes.
    kept_from: u64,
}

#[derive(Default)]
struct StreamCursor {
    offsets: u64,
    bytes: u64,
    segment_start: u64,
}

impl Tally {
    pub(super) fn new(
        queue: &StoredQueue,
        target: RestoreTarget,
        now_ms: u64,
        restarts_ttl: bool,
    ) -> Self {
        Self {
            departures: Departures {
                object: describe_queue(&queue.info),
                vhost: queue.info.vhost.clone(),
                name: queue.info.name.clone(),
                messages: queue.messages,
                dead_letter_exchange: target.rules.dead_letter_exchange.clone(),
                ..Departures::default()
            },
            queue: queue.clone(),
            target,
            dead_letters: BTreeMap::new(),
            is_counted: false,
            arrivals: Size::default(),
            now_ms,
            restarts_ttl,
            ranks: BTreeMap::new(),
            unloaded: Size::default(),
            cursor: StreamCursor::default(),
            kept_from: 0,
        }
    }

    /// Starts over if these dead letters may change the result.
    pub(super) fn set_arrivals(&mut self, arrivals: Size) {
        if std::mem::replace(&mut self.arrivals, arrivals) != arrivals && self.may_exceed_limits() {
            *self = Self::new(
                &self.queue,
                self.target.clone(),
                self.now_ms,
                self.restarts_ttl,
            );
            self.arrivals = arrivals;
        }
    }

    pub(super) fn may_exceed_limits(&self) -> bool {
        let all = Size(self.queue.messages, self.queue.bytes) + Size::ready_in(&self.target);
        (all + self.arrivals).exceeds(&self.target.rules)
    }

    pub(super) fn may_lose_messages(&self) -> bool {
        self.may_exceed_limits()
            || self.queue.has_departing_messages
            || (self.target.ttl_ms)
                .is_some_and(|ttl_ms| self.queue.oldest_ms.saturating_add(ttl_ms) <= self.now_ms)
            || matches!(self.queue.info.kind, QueueKind::Stream(offsets) if offsets.start < offsets.first)
    }

    /// Whether appending would exceed the limits of a queue that has messages of clients.
    pub(super) fn displaces_live_messages(&self) -> bool {
        self.target.ready > self.target.messages
            && self.unloaded.0 > 0
            && (Size::ready_in(&self.target) + self.unloaded).exceeds(&self.target.rules)
    }

    /// Adds the next message in the first pass.
    pub(super) fn measure(&mut self, message: &MessageFrame, placement: &Placement) {
        if let QueueKind::Stream(_) = self.queue.info.kind {
            return self.advance_cursor(message);
        }
        let metadata = self.metadata_of(message);
        if let Some(rank) = self.rank_if_ready(message, placement, &metadata) {
            let size = Size(1, metadata.body_bytes.into());
            *self.ranks.entry(rank).or_default() += size;
            if placement.position >= self.target.next_position {
                self.unloaded += size;
            }
        }
    }

    pub(super) fn end_measuring(&mut self) {
        let mut behind = self.arrivals;
        for size in self.ranks.values_mut() {
            behind += *size;
            *size = behind;
        }
        let closed_bytes = std::mem::take(&mut self.cursor).segment_start;
        self.kept_from =
            closed_bytes.saturating_sub(self.target.rules.bytes_max.unwrap_or(u64::MAX));
    }

    /// Adds the next message in the second pass.
    pub(super) fn count(&mut self, message: &MessageFrame, placement: &Placement) {
        let metadata = self.metadata_of(message);
        let overflows = if let QueueKind::Stream(offsets) = self.queue.info.kind {
            self.advance_cursor(message);
            if self.cursor.offsets <= offsets.first - offsets.start {
                self.departures.truncated += 1;
                return;
            }
            self.cursor.segment_start < self.kept_from
        } else if let Some(rank) = self.rank_if_ready(message, placement, &metadata) {
            let rest = self.ranks.entry(rank).or_default();
            let after = Size(
                rest.0.saturating_sub(1),
                rest.1.saturating_sub(metadata.body_bytes.into()),
            );
            std::mem::replace(rest, after).exceeds(&self.target.rules)
        } else {
            if (placement.state).is_some_and(|state| matches!(state.phase, Phase::DeadLettering(_)))
            {
                self.departures.dead_lettering += 1;
                self.add_dead_letter(message, &metadata);
            }
            return;
        };
        if overflows {
            self.departures.overflowed += 1;
        } else if self.has_expired(message, placement, &metadata) {
            self.departures.expired += 1;
        } else {
            return;
        }
        self.add_dead_letter(message, &metadata);
    }

    fn advance_cursor(&mut self, message: &MessageFrame) {
        let cursor = &mut self.cursor;
        if cursor.bytes - cursor.segment_start
            >= self.target.rules.segment_bytes.unwrap_or(u64::MAX)
        {
            cursor.segment_start = cursor.bytes;
        }
        cursor.bytes += message.record.len() as u64;
        cursor.offsets += StreamPayload::of(&message.record).records();
    }

    /// Only queues apply a message's own TTL and delay.
    fn metadata_of(&self, message: &MessageFrame) -> RecordMetadata {
        let metadata = RecordMetadata::of(&message.record);
        match self.queue.info.kind {
            QueueKind::Queue => metadata,
            QueueKind::Stream(_) | QueueKind::History => RecordMetadata {
                ttl_ms: None,
                delay_ms: 0,
                ..metadata
            },
        }
    }

    fn rank_if_ready(
        &self,
        message: &MessageFrame,
        placement: &Placement,
        metadata: &RecordMetadata,
    ) -> Option<Rank> {
        let due_ms = match placement.state.map(|state| (state.phase, state.at)) {
            Some((Phase::DeadLettering(_) | Phase::Parked(_), _)) => return None,
            Some((Phase::Delayed, at)) => Some(at),
            None if metadata.delay_ms > 0 => {
                Some(message.arrived_ms.saturating_add(metadata.delay_ms))
            }
            Some((Phase::Ready, _)) | None => None,
        };
        let settings = QueueSettings {
            quorum: self.target.rules.is_quorum,
            priority_max: self.target.rules.priority_max,
            ..QueueSettings::default()
        };
        let priority =
            match settings.quorum && placement.state.is_some_and(|state| state.returns > 0) {
                true => i16::MAX,
                false => settings.priority(metadata.priority),
            };
        (due_ms <= Some(self.now_ms)).then_some((priority, due_ms.is_some()))
    }

    fn has_expired(
        &self,
        message: &MessageFrame,
        placement: &Placement,
        metadata: &RecordMetadata,
    ) -> bool {
        let unparked = placement.state.filter(|state| state.phase == Phase::Ready);
        let mut since_ms = (message.arrived_ms.saturating_add(metadata.delay_ms))
            .max(unparked.map_or(0, |state| state.at));
        if self.restarts_ttl || message.arrived_ms == 0 {
            since_ms = since_ms.max(self.now_ms);
        }
        let original = (self.queue.info.ttls.iter()).find(|(end, _)| placement.position < *end);
        let of_queue =
            (self.target.ttl_ms).map(|ttl_ms| ttl_ms.max(original.map_or(0, |range| range.1)));
        let own = metadata.ttl_ms.filter(|_| !self.target.rules.is_inert);
        (own.into_iter().chain(of_queue))
            .any(|ttl_ms| since_ms.saturating_add(ttl_ms) <= self.now_ms)
    }

    fn add_dead_letter(&mut self, message: &MessageFrame, metadata: &RecordMetadata) {
        if self.target.rules.dead_letter_exchange.is_none() {
            return;
        }
        let key = self
            .target
            .rules
            .dead_letter_routing_key
            .clone()
            .unwrap_or_else(|| {
                let own = Message::read(&message.record, 0).map(|message| message.routing_key);
                String::from_utf8_lossy(own.unwrap_or_default()).into_owned()
            });
        let size = Size(1, metadata.body_bytes.into());
        let key = Some(key);
        let has_room =
            self.dead_letters.len() < ROUTING_KEYS_MAX || self.dead_letters.contains_key(&key);
        *self
            .dead_letters
            .entry(key.filter(|_| has_room))
            .or_default() += size;
    }
}
