//! Delivers messages that were published without confirms before their commit.
//!
//! The leader offers such messages on admission. The queue delivers one as soon as it is the next of
//! all messages and a consumer can take it. It is then an ordinary unacked message, and its settlement
//! follows it in the log. One that is not delivered in time arrives with its entry, like any other.
//!
//! If the leader fails, its successor may lack the entry. The publisher's session then resends the
//! message, which gets a new position and counts as requeued once.
//!
//! Invariants:
//! - A position never names two messages, because a stale settlement would remove the wrong one. A queue
//!   delivers early only once its applied index allows that, and only [`EARLY_MAX`] positions beyond
//!   that index. Every later leader skips as many before it admits a message.
//! - The record of a message that was delivered early stays here until its entry is applied. Lookups
//!   find it here, whatever the cache has evicted.
//!
//! Cost: at most [`EARLY_MAX`] messages per queue. Their blocks belong to uncommitted batches, which the
//! leader's window bounds.

use crate::format::entry::EARLY_MAX;
use crate::queue::{MessageInfo, Queue, QueueChange, QueueEnv, Record};
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::DeliveryState;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use warren_model::metadata::RecordMetadata;
use warren_model::{QueueSettings, mutant};

/// The offered messages for which a queue keeps room while it has none.
const CAPACITY_KEPT: usize = 8;

/// The admitted messages of unawaited batches whose entries are not applied yet.
#[derive(Debug, Default)]
pub(in crate::queue) struct EarlyState {
    /// Sorted by position. Those before the queue's next position have been delivered.
    offered: VecDeque<OfferedMessage>,
    /// The positions of the messages that an earlier leader may have delivered, in order.
    resent: VecDeque<Range<u64>>,
    /// Whether this leader has logged that the queue delivers early.
    is_announced: bool,
}

#[derive(Clone, Debug)]
struct OfferedMessage {
    info: MessageInfo,
    block: Bytes,
    offset: u32,
    len: u32,
}

impl OfferedMessage {
    fn record(&self) -> Record<'_> {
        Record {
            block: &self.block,
            offset: self.offset,
            len: self.len,
            arrived_ms: self.info.arrived_ms,
        }
    }
}

impl EarlyState {
    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.offered.is_empty() && self.resent.is_empty()
    }

    fn get(&self, position: u64) -> Option<&OfferedMessage> {
        let found = self
            .offered
            .binary_search_by_key(&position, |offered| offered.info.position);
        self.offered.get(found.ok()?)
    }

    fn push(&mut self, info: MessageInfo, record: &Record<'_>) {
        debug_assert!(
            self.offered
                .back()
                .is_none_or(|last| last.info.position < info.position)
        );
        self.offered.push_back(OfferedMessage {
            info,
            block: record.block.clone(),
            offset: record.offset,
            len: record.len,
        });
    }
}

impl Queue {
    /// Whether the queue has a consumer, no backlog, and settings that allow early delivery.
    #[inline]
    pub(crate) fn may_deliver_early(&self) -> bool {
        self.consumers.len() > 0
            && (self.ready.len() == 0 || mutant!(EarlyOvertakes))
            && allows_early_delivery(&self.settings)
    }

    /// Offers the messages that were admitted last. Returns whether all of them were delivered.
    pub(crate) fn offer_early<'a>(
        &mut self,
        records: impl ExactSizeIterator<Item = Record<'a>>,
        context: &mut impl QueueEnv,
    ) -> bool {
        let end = self.next_admitted();
        // The applied index only grows, so a position that is allowed now stays allowed.
        let allowed_end = match mutant!(EarlyUnlimited) {
            true => end,
            false => context.applied_end().0 + EARLY_MAX,
        };
        for (position, record) in (end - records.len() as u64..allowed_end).zip(records) {
            let info = MessageInfo::from_record(position, &record);
            if suits_early_delivery(&info.metadata)
                && self.reservation_for(&info, context).is_none()
                && let Some(early) = self.early_mut()
            {
                early.push(info, &record);
            }
        }
        self.deliver_early(context);
        self.next == end
    }

    /// Delivers the offered messages that are next, for as long as consumers can take them.
    #[inline]
    pub(in crate::queue) fn deliver_early(&mut self, context: &mut impl QueueEnv) {
        while let Some(offered) = self.early().and_then(|early| early.get(self.next)).cloned()
            && self.may_deliver_early()
            && self.can_deliver()
            && self.reservation_for(&offered.info, context).is_none()
            && let Some(receiver) = self.consumers.next_receiver()
            && !self.consumers.get(receiver).is_link()
            && self.announce_early_delivery(context)
            && self.deliver_on_arrival(&offered.info, &offered.record(), false, context)
        {
            self.record_arrival(&offered.info);
            context.delivered_early(offered.info.position, &offered.record());
        }
    }

    /// Returns whether the applied log says that the queue delivers early, and otherwise logs that.
    fn announce_early_delivery(&mut self, context: &impl QueueEnv) -> bool {
        let (_, is_applied) = context.applied_end();
        if !is_applied
            && let Some(early) = self.early_mut()
            && !std::mem::replace(&mut early.is_announced, true)
        {
            self.log(QueueChange::Early);
        }
        is_applied
    }

    /// Skips the positions that an earlier leader may have delivered, in a queue that was just restored.
    pub(in crate::queue) fn skip_early_positions(&mut self) {
        if !mutant!(PositionsNotSkipped) {
            self.next += EARLY_MAX;
            self.next_at_last_tick = self.next;
            self.log(QueueChange::Skipped(self.next));
        }
    }

    /// Records that an earlier leader may have delivered the messages that were admitted last.
    pub(crate) fn flag_resent<'a>(&mut self, records: impl ExactSizeIterator<Item = &'a [u8]>) {
        for (position, record) in (self.next_admitted() - records.len() as u64..).zip(records) {
            let Some(log) = &mut self.replicated else {
                return;
            };
            if !suits_early_delivery(&RecordMetadata::of(record))
                || log.rejected.contains(&position)
            {
                continue;
            }
            let resent = &mut log.early.get_or_insert_default().resent;
            match resent.back_mut() {
                Some(last) if last.end == position => last.end += 1,
                Some(_) | None => resent.push_back(position..position + 1),
            }
            if !mutant!(ResendFlagNotLogged) {
                self.log_state(position, resent_state(), ChangeCause::NodeLost);
            }
        }
    }

    /// Returns the delivery state of an arriving message, if it was [resent](Self::flag_resent).
    #[inline]
    pub(in crate::queue) fn take_resent_state(&mut self, position: u64) -> Option<DeliveryState> {
        let resent = &mut self.replicated.as_mut()?.early.as_mut()?.resent;
        resent
            .front_mut()
            .filter(|run| run.start == position)?
            .start += 1;
        resent.pop_front_if(|run| run.start == run.end);
        Some(resent_state())
    }

    /// Forgets the offered messages before `end`, which the applied index has now.
    #[inline]
    pub(crate) fn arrivals_applied(&mut self, end: u64) {
        let Some(early) = self.replicated.as_mut().and_then(|log| log.early.as_mut()) else {
            return;
        };
        let applied = early
            .offered
            .partition_point(|offered| offered.info.position < end);
        early.offered.drain(..applied);
        // Release the capacity left over from a burst.
        if early.offered.is_empty() {
            early.offered.shrink_to(CAPACITY_KEPT);
        }
    }

    /// Looks up a message that was delivered early, and that the index lacks so far.
    pub(in crate::queue) fn lookup_early(&self, position: u64) -> Option<MessageInfo> {
        Some(self.delivered_early(position)?.info)
    }

    /// Like [`Self::lookup_early`], but returns the record.
    pub(in crate::queue) fn early_record(&self, position: u64) -> Option<Record<'_>> {
        Some(self.delivered_early(position)?.record())
    }

    /// Returns the memory of the offered messages, without their blocks.
    pub(in crate::queue) fn early_bytes(&self) -> u64 {
        let count = self.early().map_or(0, |early| early.offered.len());
        (count * size_of::<OfferedMessage>()) as u64
    }

    fn delivered_early(&self, position: u64) -> Option<&OfferedMessage> {
        self.early()?.get(position).filter(|_| position < self.next)
    }

    #[inline]
    fn early(&self) -> Option<&EarlyState> {
        self.replicated.as_ref()?.early.as_deref()
    }

    fn early_mut(&mut self) -> Option<&mut EarlyState> {
        Some(self.replicated.as_mut()?.early.get_or_insert_default())
    }
}

fn resent_state() -> DeliveryState {
    DeliveryState {
        returns: 1,
        ..DeliveryState::default()
    }
}

/// A message with a TTL of 0 would expire when it is resent, because it then passes the ready set.
fn suits_early_delivery(metadata: &RecordMetadata) -> bool {
    metadata.delay_ms == 0 && metadata.ttl_ms != Some(0)
}

/// Whether a repeat after a failover breaks no promise of these settings. This names every field, so that
/// a new one cannot be overlooked.
fn allows_early_delivery(settings: &QueueSettings) -> bool {
    let QueueSettings {
        quorum,
        message_ttl_ms,
        delivery_limit,
        retry,
        single_active_consumer,
        group_by,
        stream,
        deduplication,
        keeps_last_values,
        store,
        is_inert,
        // These matter only if the queue rejects publishes.
        length_max: _,
        bytes_max: _,
        overflow: _,
        exact_expiry: _,
        expires_ms: _,
        memory_length_max: _,
        memory_bytes_max: _,
        dead_letters: _,
        priority_max: _,
        consumer_timeout_ms: _,
        disconnected_timeout_ms: _,
        default_prefetch: _,
        deduplication_header: _,
        exempt_bytes: _,
        // An early delivery and its repeat each take a token.
        delivery_rate: _,
    } = settings;
    let counts_deliveries = *quorum || delivery_limit.is_some() || retry.is_some();
    (!counts_deliveries || mutant!(QuorumDeliveredEarly))
        && *message_ttl_ms != Some(0)
        && !(*single_active_consumer || *keeps_last_values || *is_inert)
        && group_by.is_none()
        && stream.is_none()
        && deduplication.is_none()
        && store.is_none()
        && !settings.rejects_publishes()
}
