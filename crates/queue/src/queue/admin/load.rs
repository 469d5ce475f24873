//! A replicated queue's part in a restore: it admits loaded messages regardless of its limits and
//! keys, and gives them the state that they had in their original queue.

use crate::load::{LoadProgress, LoadState, LoadedKey, LoadedPlacement};
use crate::queue::{MessageInfo, Queue};
use crate::types::delivery_state::{DeliveryPhase, DeliveryState};
use crate::types::keys::{KeyHolder, KeyUpdate, MessageKey, WITH_MESSAGE};
use std::collections::VecDeque;
use warren_model::message::Message;
use warren_model::metadata::RecordMetadata;
use warren_model::queue_settings::DeadLetterStrategy;

/// The leader's state for a queue that a restore has used.
#[derive(Debug, Default)]
pub(in crate::queue) struct QueueLoad {
    /// The state that the log has, or will have once the proposed entries are applied.
    state: LoadState,
    /// The positions and delivery states of the in-flight messages that have one, in order.
    arriving: VecDeque<(u64, DeliveryState)>,
}

/// A loaded message that must be added to the log.
pub(crate) struct AdmittedLoad {
    pub(crate) position: u64,
    /// The delivery state to log after the message.
    pub(crate) state: Option<DeliveryState>,
}

impl Queue {
    #[inline]
    pub(crate) fn load_state(&self) -> Option<&LoadState> {
        Some(&self.replicated.as_ref()?.load.as_ref()?.state)
    }

    /// Returns `None` for an unreplicated queue. The caller must log its changes.
    pub(crate) fn load_state_mut(&mut self) -> Option<&mut LoadState> {
        Some(&mut self.replicated.as_mut()?.load.get_or_insert_default().state)
    }

    #[inline]
    pub(crate) fn load_progress(&self) -> Option<LoadProgress> {
        self.load_state()?.progress
    }

    /// Whether a restore keeps the queue out of service.
    #[inline]
    pub(crate) fn is_restoring(&self) -> bool {
        self.load_progress().is_some_and(LoadProgress::is_restoring)
    }

    /// Returns the load state if the dead letters of restored messages wait for the end of a restore.
    /// Until then their target may be restoring, and one that is sent at most once would be lost.
    /// Those of clients' messages do not wait, because nothing would limit their number.
    #[inline]
    pub(in crate::queue) fn load_holding_dead_letters(&self) -> Option<&LoadState> {
        self.load_state().filter(|load| {
            load.progress.is_some()
                && self.settings.strategy() == Some(DeadLetterStrategy::AtMostOnce)
        })
    }

    /// Whether a message comes from a backup, so that its original cluster may have delivered it.
    #[inline]
    pub(in crate::queue) fn is_restored(&self, position: u64) -> bool {
        self.load_state()
            .is_some_and(|load| load.is_restored(position))
    }

    /// Returns when a restore restarted a message's TTL, or 0 if none did.
    pub(in crate::queue) fn ttl_restarted_ms(&self, position: u64) -> u64 {
        let load = self.load_state().filter(|load| load.is_restored(position));
        load.map_or(0, |load| load.ttl_start_ms)
    }

    /// Returns the number of messages in any state, including those in flight.
    pub(crate) fn total_messages(&self) -> u64 {
        let parked = self
            .dead_letters
            .as_ref()
            .map_or(0, |dead| dead.parked.len());
        let in_flight = self.next_admitted() - self.next;
        let waiting = self.counts().ready + (self.delayed.len() + parked) as u64;
        waiting + self.unacked + self.dead_lettering() + in_flight
    }

    /// Admits a loaded message. Returns `None` if it is a last value that has been replaced. The
    /// queue's changes must follow the message in the same entry.
    pub(crate) fn admit_loaded(
        &mut self,
        record: &[u8],
        placed: &LoadedPlacement,
        now_ms: u64,
    ) -> Option<AdmittedLoad> {
        let position = self.next_admitted();
        let state = if self.settings.keeps_last_values {
            let is_current = self.is_restoring() || self.lacks_last_value(record, placed);
            if !(is_current && self.admit_last_value(record, now_ms).is_confirmed()) {
                return None;
            }
            None
        } else {
            if let Some(key) = placed.key {
                self.load_key(key, position, now_ms);
            }
            self.reserve_loaded(record, position, placed.state)
        };
        let load = self.replicated.as_mut()?.load.get_or_insert_default();
        load.state.add_restored(position);
        load.arriving.extend(state.map(|state| (position, state)));
        Some(AdmittedLoad { position, state })
    }

    /// Whether the message was a last value in the backup, and this queue has no newer one.
    fn lacks_last_value(&self, record: &[u8], placed: &LoadedPlacement) -> bool {
        let is_unknown = |message: Message<'_>| self.last_value(message.routing_key).is_none();
        placed.key.is_some() && Message::read(record, 0).is_ok_and(is_unknown)
    }

    /// Counts a message as in flight. Returns the state that it gets on arrival.
    fn reserve_loaded(
        &mut self,
        record: &[u8],
        position: u64,
        state: Option<DeliveryState>,
    ) -> Option<DeliveryState> {
        if let Some(state) = state
            && let DeliveryPhase::DeadLettering(reason) = state.phase
        {
            self.reserve(0, false);
            self.replicated.as_mut()?.rejected.insert(position);
            self.release_key(position);
            self.add_dead_letter(position, state.at, reason, state.failures);
            return None;
        }
        let metadata = RecordMetadata::of(record);
        self.reserve(metadata.body_bytes.into(), metadata.delay_ms > 0);
        state
    }

    /// Adds a key that has outlived its message.
    pub(crate) fn load_detached_key(&mut self, key: LoadedKey, now_ms: u64) {
        if key.expires_ms != WITH_MESSAGE && !self.settings.keeps_last_values {
            let position = self
                .keyed
                .get_or_insert_default()
                .index
                .next_detached_position();
            self.load_key(key, position, now_ms);
        }
    }

    /// Adds a key, unless it has expired or a queue in service has it already.
    fn load_key(&mut self, LoadedKey { hash, expires_ms }: LoadedKey, position: u64, now_ms: u64) {
        let key = MessageKey::from_hash(hash);
        if expires_ms > now_ms && (self.is_restoring() || self.holder_of(key, now_ms).is_none()) {
            self.update_keys(KeyUpdate {
                now_ms,
                // The node's budget for keys still applies to a queue that lacks its policy.
                capacity: self
                    .settings
                    .deduplication
                    .map_or(u32::MAX, |rule| rule.keys_max),
                added: vec![(
                    key,
                    KeyHolder {
                        expires_ms,
                        position,
                    },
                )],
            });
        }
    }

    /// Returns the delivery state of an arriving message, if it was loaded with one.
    #[inline]
    pub(in crate::queue) fn take_loaded_state(&mut self, position: u64) -> Option<DeliveryState> {
        let arriving = &mut self.replicated.as_mut()?.load.as_mut()?.arriving;
        let (_, state) = arriving.pop_front_if(|(at, _)| *at == position)?;
        if arriving.is_empty() {
            arriving.shrink_to_fit();
        }
        Some(state)
    }

    /// Adds an arriving message in the state with which it was loaded.
    #[cold]
    pub(in crate::queue) fn enqueue_with_state(
        &mut self,
        info: &MessageInfo,
        priority: i16,
        state: DeliveryState,
    ) {
        let (position, body_bytes) = (info.position, info.metadata.body_bytes);
        match state.phase {
            DeliveryPhase::Ready => {
                self.make_ready(position, priority, body_bytes, state);
                self.track_deadline(info);
            }
            DeliveryPhase::Delayed => self.delay(position, state, body_bytes),
            DeliveryPhase::Parked(reason) => {
                self.dead_letter_state()
                    .restore_parked(position, state.at, reason);
            }
            // Admission has already counted it as a dead letter.
            DeliveryPhase::DeadLettering(_) => {}
        }
    }
}
