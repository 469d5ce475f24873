//! Administrative operations on a queue: statistics, pausing, purging, and removing or unparking
//! messages.

use crate::protocol::MessageSet;
use crate::queue::ready::ReadyMessages;
use crate::queue::records::lookup::SizeAccuracy;
use crate::queue::records::memory::CacheLimit;
use crate::queue::{MessageInfo, Queue, QueueChange, QueueEnv};
use crate::stats::{DeduplicationStats, QueueGauges};
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeliveryPhase, DeliveryState};
use crate::types::discard::DiscardReason;
use warren_amqp091::Properties;
use warren_model::message::Message;

/// How statistics get the first messages of a queue, if their records are not in memory.
#[derive(Debug)]
pub(crate) struct HeadLookup {
    may_read: bool,
    /// Set if a gauge is missing or estimated for lack of a record.
    pub(crate) has_missed: bool,
}

impl HeadLookup {
    /// Schedules reads, so that the next statistics have the results.
    pub(crate) fn with_reads() -> Self {
        Self {
            may_read: true,
            has_missed: false,
        }
    }

    pub(crate) fn without_reads() -> Self {
        Self {
            may_read: false,
            has_missed: false,
        }
    }

    fn find(
        &mut self,
        queue: &mut Queue,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> Option<MessageInfo> {
        // A report on many queues must not fill the memory with their heads while it is scarce.
        let info = match self.may_read && queue.cache_limit != CacheLimit::MIN {
            true => queue.lookup(position, context).ok(),
            false => queue.lookup_in_memory(position),
        };
        self.has_missed |= info.is_none();
        info
    }
}

impl Queue {
    /// Returns the queue's gauges. `arrived_ms` supplies a message's arrival time if it is known
    /// without reading the record.
    pub(crate) fn gauges(
        &mut self,
        arrived_ms: impl Fn(u64) -> Option<u64>,
        heads: &mut HeadLookup,
        context: &mut impl QueueEnv,
    ) -> QueueGauges {
        let mut oldest_ms = context.now_ms();
        for rank_index in 0..self.ready.ranks.len() {
            for (due_ms, position) in self.ready.ranks[rank_index].oldest().into_iter().flatten() {
                let known = (due_ms < u64::MAX)
                    .then_some(due_ms)
                    .or_else(|| arrived_ms(position));
                let read = || self.oldest_since_ms(rank_index, position, heads, context);
                oldest_ms = oldest_ms.min(known.or_else(read).unwrap_or(u64::MAX));
            }
        }
        QueueGauges {
            delayed: self.delayed.len() as u64,
            dead_lettering: self.dead_lettering(),
            parked: self
                .dead_letters
                .as_ref()
                .map_or(0, |dead| dead.parked.len() as u64),
            ready_bytes: self.ready.bytes,
            unacked_bytes: self.unacked_bytes,
            memory_bytes: self.records.pinned_bytes() + size_of::<Self>() as u64,
            oldest_age_ms: context.now_ms() - oldest_ms,
            active_ms: 0,
            paused: self.paused,
            has_capacity: self.consumers.next_in_turn().is_some(),
            capacity_permille: None,
            has_demand: self.has_demand(context.now_ms()),
            head_timestamp: self.head_timestamp(heads, context),
            deduplication: self.settings.deduplication.map(|_| DeduplicationStats {
                keys: self.keyed.as_ref().map_or(0, |keyed| keyed.index.len()),
                duplicates: self.discarded()[DiscardReason::Duplicate],
            }),
            discarded: self.discarded(),
            refused: self.refusals.as_ref().map_or(0, |refusals| refusals.count),
            is_full: self.is_full(),
            is_throttled: self.is_throttled(),
            waits: self.waits.as_deref().copied(),
            groups: self.group_stats(),
            stream: None,
            restore: self.load_progress(),
        }
    }

    /// Returns the `timestamp` property of the first ready message.
    fn head_timestamp(
        &mut self,
        heads: &mut HeadLookup,
        context: &mut impl QueueEnv,
    ) -> Option<u64> {
        if let Some(timestamp) = self.cache_head_timestamp() {
            return timestamp;
        }
        let first = self.ready.first()?;
        heads.find(self, first, context)?;
        self.cache_head_timestamp()?
    }

    /// Returns the first ready message's optional timestamp if it is cached or its record is in
    /// memory.
    fn cache_head_timestamp(&mut self) -> Option<Option<u64>> {
        let mut ranks = self.ready.ranks.iter_mut();
        let (position, rank) = ranks.find_map(|rank| Some((rank.first()?, rank)))?;
        if rank
            .cached_timestamp
            .is_none_or(|(known, _)| known != position)
        {
            let message = Message::read(self.records.get(position)?.bytes(), 0).ok();
            let properties = message.and_then(|message| Properties::parse(message.properties).ok());
            rank.cached_timestamp = Some((position, properties.and_then(|p| p.timestamp)));
        }
        rank.cached_timestamp.map(|(_, timestamp)| timestamp)
    }

    /// Returns since when a rank's oldest message has been waiting. The result is cached, so that
    /// listing an idle queue reads the message only once. Until then, the arrival time of its
    /// extent is used.
    fn oldest_since_ms(
        &mut self,
        rank_index: usize,
        position: u64,
        heads: &mut HeadLookup,
        context: &mut impl QueueEnv,
    ) -> Option<u64> {
        let since_ms = match self.ready.ranks[rank_index].cached_oldest {
            Some((known, since_ms)) if known == position => since_ms,
            _ => match heads.find(self, position, context) {
                Some(info) => self.cache_age(rank_index, &info),
                None => self.waiting_since_ms(&self.lookup_in_index(position, context)?),
            },
        };
        Some(since_ms.max(self.restarted_ms(position)))
    }

    /// Caches the age of each rank's oldest message if its record is in memory.
    pub(in crate::queue) fn cache_oldest(&mut self) {
        self.cache_head_timestamp();
        for rank_index in 0..self.ready.ranks.len() {
            if let [_, Some((_, position))] = self.ready.ranks[rank_index].oldest()
                && let Some(info) = self.lookup_in_memory(position)
            {
                self.cache_age(rank_index, &info);
            }
        }
    }

    fn cache_age(&mut self, rank_index: usize, info: &MessageInfo) -> u64 {
        let since_ms = self.waiting_since_ms(info);
        self.ready.ranks[rank_index].cached_oldest = Some((info.position, since_ms));
        since_ms
    }

    pub(in crate::queue) fn has_parked(&self) -> bool {
        self.dead_letters
            .as_ref()
            .is_some_and(|dead| !dead.parked.is_empty())
    }

    /// Counts the messages that are delayed, parked or being dead-lettered.
    pub(crate) fn undeliverable_count(&self) -> u64 {
        let parked = self
            .dead_letters
            .as_ref()
            .map_or(0, |dead| dead.parked.len());
        self.delayed.len() as u64 + parked as u64 + self.dead_lettering()
    }

    /// Pauses or resumes deliveries.
    pub(crate) fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
        self.log(QueueChange::Paused(paused));
    }

    /// Removes all ready, delayed and parked messages. The returned count excludes the parked ones,
    /// as all message counts do.
    pub(crate) fn purge(&mut self) -> u64 {
        let (ready, delayed): (ReadyMessages, _) = (
            std::mem::take(&mut self.ready),
            std::mem::take(&mut self.delayed),
        );
        self.delayed_bytes = 0;
        self.count_discarded(DiscardReason::Purged, ready.len());
        for run in ready.runs() {
            self.records.release_run(run.clone());
            self.states.remove(run.clone());
            self.log(QueueChange::Removed(run, ChangeCause::Purged));
        }
        let mut delayed: Vec<u64> = delayed.into_iter().map(|(_, position)| position).collect();
        delayed.sort_unstable();
        for position in &delayed {
            self.discard(*position, DiscardReason::Purged, ChangeCause::Purged);
        }
        while let Some(dead) = &mut self.dead_letters
            && let Some((&position, _)) = dead.parked.first_key_value()
        {
            dead.unpark(position);
            self.discard(position, DiscardReason::Purged, ChangeCause::Purged);
        }
        self.rebuild_groups();
        ready.len() + delayed.len() as u64
    }

    /// Removes those of `positions` that are in `set` and returns their number.
    pub(crate) fn remove_from(
        &mut self,
        set: MessageSet,
        positions: &[u64],
        context: &mut impl QueueEnv,
    ) -> u64 {
        let mut removed = 0;
        for &position in positions {
            let was_present = match set {
                MessageSet::Ready => self.take_if_ready(position, context),
                MessageSet::Delayed => self.take_if_delayed(position, context),
                MessageSet::Parked => self.dead_letter_state().unpark(position),
            };
            if was_present {
                self.remove(position, ChangeCause::ByOperator);
                removed += 1;
            }
        }
        removed
    }

    pub(in crate::queue) fn take_if_ready(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> bool {
        let due_ms = self.due_ms(position);
        if !self.ready.contains(position, due_ms) {
            return false;
        }
        let Some((info, accuracy)) = self.estimate(position, context) else {
            return false;
        };
        if accuracy == SizeAccuracy::Estimated {
            self.schedule_recount();
        }
        // `take_ready` would count towards the consumers' pace, and so widen the range of messages
        // that a crash flags as redelivered.
        self.ready
            .remove(position, due_ms, info.metadata.body_bytes)
    }

    /// Makes those of `positions` that are parked ready again, resetting their TTL and failure
    /// count. Returns their number.
    pub(crate) fn unpark(&mut self, positions: &[u64], context: &mut impl QueueEnv) -> u64 {
        let returned = DeliveryState {
            returns: 1,
            ..DeliveryState::default()
        };
        let state = returned.with_phase(DeliveryPhase::Ready, context.now_ms());
        let mut count = 0;
        for &position in positions {
            if self.dead_letter_state().parked.contains_key(&position)
                && let Some((info, accuracy)) = self.estimate(position, context)
            {
                self.dead_letter_state().unpark(position);
                self.log_state(position, state, ChangeCause::Unparked);
                if let Some(groups) = &mut self.groups {
                    groups.unparking(position);
                }
                let priority = self.priority(info.metadata.priority);
                self.make_ready(position, priority, info.metadata.body_bytes, state);
                self.track_deadline_at(position);
                if accuracy == SizeAccuracy::Estimated {
                    self.schedule_recount_of(position, info.metadata.body_bytes);
                }
                count += 1;
            }
        }
        self.ready.clear_cached_heads();
        count
    }
}
