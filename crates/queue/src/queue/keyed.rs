//! The two uses of message keys. With deduplication, a queue drops a message whose key it already
//! knows. A queue of last values drops the previous message with that routing key instead.
//!
//! The decision is part of admission. A key is recorded only for an accepted message, and in the
//! same log entry, so the retry of a refused or lost publish is never taken for a duplicate. A
//! duplicate is left out of its batch. That batch follows the original in the log, so its confirm
//! implies that the original is committed.
//!
//! Deduplication drops a publisher's repeat, never the only copy of a message:
//! - A key is released in the log before its message is dead-lettered, parked or discarded.
//! - Dead letters and moved messages are not checked.
//! - A delayed message whose key is taken is checked again when it becomes due, because a consumer may
//!   publish a delayed retry before it acknowledges the original. Only the leader that admitted it
//!   does so. Another would have to read every due message, and has no record of earlier checks.

use super::admission::Admission;
use super::store::StoreState;
use super::{Queue, QueueChange, ServiceMode};
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::DeliveryState;
use crate::types::discard::DiscardReason;
use crate::types::keys::{
    DETACHED_POSITION_MIN, KeyHolder, KeyIndex, KeyUpdate, MessageKey, WITH_MESSAGE,
};
use std::collections::BTreeMap;
use std::ops::Range;
use warren_amqp091::{Properties, Table, Value};
use warren_model::message::Message;
use warren_model::message::Origin;
use warren_model::metadata::{RecordFlags, RecordMetadata};
use warren_model::mqtt::queues::PUBLISH_ID_HEADER;
use warren_model::queue_settings::Deduplication;

/// The header with which a message overrides the queue's `x-cache-ttl`.
const TTL_HEADER: &str = "x-cache-ttl";
/// How long expired keys may stay in memory, so that one log entry removes many.
const SWEEP_DELAY_MS: u64 = 1000;
/// Maximum keys that one call of [`Queue::limit_keys`] evicts, so that neither the leader nor a
/// replica stalls.
const EVICTED_KEYS_MAX: u64 = 1 << 16;
/// How far the previous leader's clock may have been ahead. Nodes agree on the time within a second.
const LEADER_SKEW_MAX_MS: u64 = 5000;
/// The approximate memory of a deferred claim, including node slack.
const DEFERRED_CLAIM_BYTES: u64 = 96;

/// The leader's state for a queue that has had keys.
#[derive(Debug, Default)]
pub(super) struct KeyedState {
    pub(super) index: KeyIndex,
    /// The claims of delayed messages whose key was taken when they arrived, by position.
    deferred: BTreeMap<u64, KeyClaim>,
    pub(super) store: Option<Box<StoreState>>,
}

impl KeyedState {
    pub(super) fn new(index: KeyIndex) -> Self {
        Self {
            index,
            ..Self::default()
        }
    }

    /// Whether the state equals that of a queue that has never had keys.
    pub(super) fn is_unused(&self) -> bool {
        self.index.len() == 0 && self.deferred.is_empty() && self.store.is_none()
    }

    /// Returns the memory of the deferred claims, which is released with their messages.
    pub(super) fn deferred_bytes(&self) -> u64 {
        self.deferred.len() as u64 * DEFERRED_CLAIM_BYTES
    }

    pub(super) fn messages_removed(&mut self, positions: Range<u64>) {
        self.index.messages_removed(positions.clone());
        if let Some(store) = &mut self.store {
            store.release(positions.clone());
        }
        self.deferred
            .extract_if(positions, |_, _| true)
            .for_each(drop);
    }
}

/// A message's claim to a deduplication key.
#[derive(Debug)]
struct KeyClaim {
    key: MessageKey,
    ttl_ms: Option<u64>,
    capacity: u32,
}

impl KeyClaim {
    fn of(record: &[u8], header: &str, rule: Deduplication) -> Option<Self> {
        let headers = headers_of(record)?;
        let value = headers.get(header)?;
        let key = match header {
            PUBLISH_ID_HEADER => mqtt_publish_key(record, value)?,
            _ => key_of(value)?,
        };
        let own_ttl = headers.get(TTL_HEADER).and_then(|ttl| ttl.as_integer());
        let own_ttl = own_ttl.and_then(|ms| u64::try_from(ms).ok());
        Some(Self {
            key,
            ttl_ms: own_ttl.filter(|ms| *ms > 0).or(rule.ttl_ms),
            capacity: rule.keys_max,
        })
    }
}

impl Queue {
    /// Admits a message to a queue with deduplication.
    #[inline(never)]
    pub(super) fn admit_unless_duplicate(
        &mut self,
        record: &[u8],
        rule: Deduplication,
        now_ms: u64,
    ) -> Admission {
        let header = self.settings.deduplication_header.as_deref();
        let Some(claim) = KeyClaim::of(record, header.unwrap_or(Deduplication::HEADER), rule)
        else {
            return self.admit_within_limits(record, now_ms);
        };
        let is_exempt = RecordFlags::of(record).has(RecordFlags::DEAD_LETTER | RecordFlags::MOVED);
        let holder = self.holder_of(claim.key, now_ms).filter(|_| !is_exempt);
        let may_be_retry_of = |holder| {
            RecordMetadata::of(record).delay_ms > 0 && self.has_been_deliverable(holder, now_ms)
        };
        if holder.is_some_and(|holder| !may_be_retry_of(holder)) {
            self.count_discarded(DiscardReason::Duplicate, 1);
            return Admission::Duplicate;
        }
        let position = self.next_admitted();
        let admission = self.admit_within_limits(record, now_ms);
        if admission == Admission::Accepted {
            match holder {
                None => self.record_key(&claim, position, now_ms),
                Some(_) => {
                    let keyed = self.keyed.get_or_insert_default();
                    keyed.deferred.insert(position, claim);
                    // The deferred check does not read the record.
                    self.follow(position, record, None);
                }
            }
        }
        admission
    }

    /// Whether a message may be past the log and its initial delay.
    fn has_been_deliverable(&self, position: u64, now_ms: u64) -> bool {
        let state = self.states.get(position).filter(|state| state.returns == 0);
        // The previous leader may have delivered it early, to a consumer that has yet to reattach.
        let may_be_claimed = self.mode == ServiceMode::Suspended
            && self
                .replicated
                .as_ref()
                .is_some_and(|r| position < r.inherited);
        let latest_ms = now_ms.saturating_add(u64::from(may_be_claimed) * LEADER_SKEW_MAX_MS);
        // The end of a delay is not logged, so a new leader lists every such message as delayed.
        let is_waiting = state
            .and_then(DeliveryState::due_ms)
            .is_some_and(|ms| ms > latest_ms && self.delayed.contains(&(ms, position)));
        (position < self.next && !is_waiting) || position >= DETACHED_POSITION_MIN
    }

    /// Makes the deferred check of a detached message whose delay has ended, if it needs one. Returns
    /// true if the message is a duplicate, which is removed.
    pub(super) fn drop_if_duplicate(&mut self, position: u64, now_ms: u64) -> bool {
        let claim = self
            .keyed
            .as_mut()
            .and_then(|keyed| keyed.deferred.remove(&position));
        let Some(claim) = claim.filter(|_| self.settings.deduplication.is_some()) else {
            return false;
        };
        if self.holder_of(claim.key, now_ms).is_none() {
            self.record_key(&claim, position, now_ms);
            self.unfollow(position);
            return false;
        }
        self.discard(position, DiscardReason::Duplicate, ChangeCause::Duplicate);
        true
    }

    /// Frees the key of a message that no consumer of this queue will process.
    #[inline]
    pub(super) fn release_key(&mut self, position: u64) {
        if let Some(update) = self
            .keyed
            .as_ref()
            .and_then(|keyed| keyed.index.release_of(position))
        {
            self.update_keys(update);
        }
    }

    pub(super) fn holder_of(&self, key: MessageKey, now_ms: u64) -> Option<u64> {
        let position = self.keyed.as_ref()?.index.find(key, now_ms)?;
        // Earlier releases kept the keys of parked messages.
        let dead = self.dead_letters.as_ref();
        (!dead.is_some_and(|dead| dead.parked.contains_key(&position))).then_some(position)
    }

    fn record_key(&mut self, claim: &KeyClaim, position: u64, now_ms: u64) {
        let expiry_after = |ttl_ms| now_ms.saturating_add(ttl_ms).min(WITH_MESSAGE - 1);
        let holder = KeyHolder {
            expires_ms: claim.ttl_ms.map_or(WITH_MESSAGE, expiry_after),
            position,
        };
        self.update_keys(KeyUpdate {
            now_ms,
            capacity: claim.capacity,
            added: vec![(claim.key, holder)],
        });
    }

    /// Admits a message to a replicated queue of last values. The previous value is removed in the same
    /// log entry.
    #[inline(never)]
    pub(super) fn admit_last_value(&mut self, record: &[u8], now_ms: u64) -> Admission {
        let position = self.next_admitted();
        let admission = self.admit_within_limits(record, now_ms);
        if admission == Admission::Accepted
            && let Ok(message) = Message::read(record, 0)
        {
            if let Some(previous) = self.last_value(message.routing_key) {
                self.log(QueueChange::Removed(
                    previous..previous + 1,
                    ChangeCause::Maxlen,
                ));
            }
            let holder = KeyHolder {
                expires_ms: WITH_MESSAGE,
                position,
            };
            if self.settings.store.is_some() {
                self.store_mut().add_size(position, record.len());
            }
            // The queue's length limit bounds the keys.
            self.update_keys(KeyUpdate {
                now_ms,
                capacity: u32::MAX,
                added: vec![(MessageKey::new(b'r', message.routing_key), holder)],
            });
        }
        admission
    }

    /// Returns the position of the last value for a routing key. The message may still be in flight.
    pub(crate) fn last_value(&self, routing_key: &[u8]) -> Option<u64> {
        self.keyed
            .as_ref()?
            .index
            .find(MessageKey::new(b'r', routing_key), 0)
    }

    /// Takes replaced values out of the ready messages once their removal is applied, because they may
    /// have been in flight when it was decided. Such a queue has no byte limit, so sizes do not matter.
    pub(super) fn forget_replaced_values(&mut self, positions: Range<u64>) {
        if self.settings.store.is_some() {
            self.store_mut().removal_applied(positions.clone());
        }
        for position in positions {
            self.ready.remove(position, None, 0);
        }
    }

    /// Returns the position that the next admitted message will get.
    pub(super) fn next_admitted(&self) -> u64 {
        self.next + self.replicated.as_ref().map_or(0, |r| r.in_flight)
    }

    pub(super) fn update_keys(&mut self, update: KeyUpdate) {
        self.keyed.get_or_insert_default().index.apply(&update);
        self.log(QueueChange::Keys(Box::new(update)));
    }

    /// Returns the approximate memory of the leader's copy of the keys.
    #[inline]
    pub(crate) fn key_bytes(&self) -> u64 {
        self.keyed.as_ref().map_or(0, |keyed| {
            let sorted = keyed.store.as_ref().map(|store| store.memory_bytes());
            // The node doubles this figure for the replica's copy, which has no sorted values.
            keyed.index.memory_bytes() + sorted.unwrap_or(0) / 2
        })
    }

    /// Evicts keys as a lower `x-cache-size` would, until they take about `bytes_max`. Returns their
    /// number. A last value is removed with its key, since no binding could find it any more. A store
    /// evicts nothing, and stops growing instead.
    pub(crate) fn limit_keys(&mut self, bytes_max: u64, now_ms: u64) -> u64 {
        if self.settings.store.is_some() {
            self.store_mut().pause_growth(now_ms);
            return 0;
        }
        let Some(index) = self.keyed.as_ref().map(|keyed| &keyed.index) else {
            return 0;
        };
        let fitting = index.len().saturating_mul(bytes_max) / index.memory_bytes().max(1);
        let excess = index
            .len()
            .saturating_sub(fitting.max(1))
            .min(EVICTED_KEYS_MAX);
        if self.settings.keeps_last_values {
            let oldest: Vec<u64> = index.positions().take(excess as usize).collect();
            for position in oldest {
                let run = position..position + 1;
                self.log(QueueChange::Removed(run, ChangeCause::Maxlen));
            }
        } else if excess > 0
            && let Some(update) = index.eviction_to((index.len() - excess) as u32)
        {
            self.update_keys(update);
        }
        excess
    }

    /// Removes expired keys. Returns when that is due next.
    #[inline]
    pub(super) fn sweep_keys(&mut self, now_ms: u64) -> Option<u64> {
        if self.next_sweep_ms()? <= now_ms {
            self.update_keys(KeyUpdate {
                now_ms,
                capacity: 0,
                added: Vec::new(),
            });
        }
        self.next_sweep_ms()
    }

    #[inline]
    fn next_sweep_ms(&self) -> Option<u64> {
        let expiry_ms = self.keyed.as_ref()?.index.next_expiry_ms()?;
        Some(expiry_ms.saturating_add(SWEEP_DELAY_MS))
    }
}

fn headers_of(record: &[u8]) -> Option<Table<'_>> {
    let message = Message::read(record, 0).ok()?;
    Properties::parse(message.properties).ok()?.headers
}

/// Returns the key of a record that is a persistent MQTT session's publish at QoS 2.
pub(super) fn publish_key_of(record: &[u8]) -> Option<MessageKey> {
    mqtt_publish_key(record, headers_of(record)?.get(PUBLISH_ID_HEADER)?)
}

/// Returns the key of a QoS 2 publish. Another client that copies its headers publishes a new message, and
/// so does a shovel that changes its routing key.
fn mqtt_publish_key(record: &[u8], id: Value<'_>) -> Option<MessageKey> {
    let message = Message::read(record, 0).ok()?;
    message.native.data_of(Origin::Mqtt)?;
    let mut identity = Vec::new();
    id.encode(&mut identity);
    identity.extend_from_slice(message.routing_key);
    Some(MessageKey::new(b'm', &identity))
}

/// Returns the key for a header value. Client libraries differ in the types that they choose, so
/// strings equal byte arrays, and integers of different widths equal each other.
fn key_of(value: Value<'_>) -> Option<MessageKey> {
    if let Value::LongStr(bytes) | Value::Bytes(bytes) = value {
        return Some(MessageKey::new(b's', bytes));
    }
    if let Some(number) = value.as_integer() {
        return Some(MessageKey::new(b'i', &number.to_le_bytes()));
    }
    (value != Value::Void).then(|| {
        let mut encoded = Vec::new();
        value.encode(&mut encoded);
        MessageKey::new(b'v', &encoded)
    })
}
