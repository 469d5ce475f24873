//! The Raft state machine of a shard: an index for each queue, and the last applied batch of each
//! session.
//!
//! Every replica calls [`ShardState::apply`] with each committed entry, in order. The resulting
//! [`ApplyEffect`]s drive the leader's queues. The same entries produce the same state on all
//! replicas, except for the storage location of messages ([`crate::replica::index::ExtentLocation`]), which
//! is local to each replica.
//!
//! Invariant: a batch is applied once, however often it appears in the log. It is skipped unless
//! its number directly follows the session's last one.

use crate::format::entry::{
    EntryOp, EntryReader, MalformedEntry, MessageRun, MessageSpan, record_at,
};
use crate::replica::index::{ExtentLocation, ExtentSummary, IndexUsage, QueueIndex};
use crate::replica::index_table::IndexTable;
use crate::replica::refusals::Refusals;
use crate::stream::StreamIndex;
use crate::types::annotations::Annotations;
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::DeliveryState;
use crate::types::keys::KeyUpdate;
use crate::types::load::LOAD_SESSION;
use std::collections::BTreeMap;
use warren_model::metadata::RecordMetadata;
use warren_model::mutant;
use warren_model::{Incarnation, NodeId, QueueId, SessionId};

pub use crate::replica::index_table::EntryShare;

/// An effect of applying an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ApplyEffect {
    /// A run of messages was appended to a queue.
    Arrived {
        /// The location of the messages in the entry.
        run: MessageRun,
        /// The position of the first message.
        position: u64,
        /// Arrival time in Unix milliseconds, or 0 before feature level 3.
        at_ms: u64,
    },
    /// Messages were removed.
    Removed(MessageSpan),
    /// The delivery state of messages was set.
    StateSet(MessageSpan, DeliveryState),
    /// The cause of a removal or state change.
    Caused(MessageSpan, ChangeCause),
    /// The session's batch with this number was applied.
    Applied(SessionId, u64),
    /// The session's batch numbers are no longer tracked.
    SessionEnded(SessionId),
    /// Messages of a queue before this position may have been delivered.
    DeliveredTo(QueueId, u64),
    /// A queue's delivery horizon was set.
    HorizonSet(QueueId),
    /// A stream was changed, and this many messages were appended to it.
    StreamChanged(QueueId, u64),
    /// A stream has dropped this many messages as duplicates.
    StreamDuplicates(QueueId, u64),
}

/// The replicated state of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardState {
    pub(super) queues: IndexTable,
    sessions: BTreeMap<SessionId, u64>,
    refusals: Refusals,
    applied: u64,
    /// See [`ShardState::pruned_through`].
    pub(super) pruned_through: u64,
    /// Queues deleted since the last call to [`ShardState::take_dropped`].
    dropped: Vec<QueueId>,
    /// Record bytes removed since the last call to [`ShardState::take_removed_bytes`].
    removed_bytes: u64,
    /// The sum of [`QueueIndex::key_bytes`].
    key_bytes: u64,
    /// The sum of [`QueueIndex::offset_bytes`].
    offset_bytes: u64,
    /// See [`ShardState::take_changes`].
    changes: u64,
}

impl ShardState {
    /// Rebuilds the state from stored queue indexes, last batch numbers, refusals and the index of
    /// the last applied entry.
    pub fn restore(
        queues: impl IntoIterator<Item = (QueueId, QueueIndex)>,
        sessions: impl IntoIterator<Item = (SessionId, u64)>,
        refusals: Refusals,
        applied: u64,
    ) -> Self {
        let queues = IndexTable::new(queues.into_iter());
        Self {
            key_bytes: queues.iter().map(|(_, index)| index.key_bytes()).sum(),
            offset_bytes: queues.iter().map(|(_, index)| index.offset_bytes()).sum(),
            queues,
            sessions: sessions.into_iter().collect(),
            refusals,
            applied,
            pruned_through: 0,
            dropped: Vec::new(),
            removed_bytes: 0,
            changes: 0,
        }
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns a queue's index, or `None` if no entry has created one.
    pub fn queue(&self, id: QueueId) -> Option<&QueueIndex> {
        self.queues.get(id)
    }

    /// Returns a stream's state, or `None` if no entry has made the queue a stream.
    pub fn stream(&self, id: QueueId) -> Option<&StreamIndex> {
        self.queue(id)?.stream()
    }

    /// Returns all queues that have an index, ordered by id.
    pub fn queues(&self) -> impl Iterator<Item = (QueueId, &QueueIndex)> {
        self.queues.iter()
    }

    /// Returns the ids of the queues that have an index, in order from `first` on.
    pub(crate) fn queue_ids_from(&self, first: QueueId) -> impl Iterator<Item = QueueId> {
        self.queues.ids_from(first)
    }

    /// Returns all indexes for modification. Callers may change only replica-local state, such as
    /// storage locations.
    pub fn queues_mut(&mut self) -> impl Iterator<Item = (QueueId, &mut QueueIndex)> {
        self.queues.iter_mut()
    }

    /// Returns the queues whose index may have changed or been removed since the last call.
    ///
    /// Call it regularly: measurements, checksums and the search for messages in the log visit these
    /// queues one by one, and take the others from running totals.
    pub fn take_changed_queues(&mut self) -> Vec<QueueId> {
        self.queues.take_changed()
    }

    /// Calls `save` with each index that has changed since the last call, ordered by id. It may change
    /// only the index's journal.
    pub fn save_dirty_indexes(&mut self, save: impl FnMut(QueueId, &mut QueueIndex)) {
        self.queues.save_dirty(save);
    }

    /// Returns the queues that have live messages in the entries up to `through`, ordered by id.
    pub fn queues_in_log(&self, through: u64) -> impl Iterator<Item = (QueueId, &QueueIndex)> {
        let ids = self.queues.ids_in_log(through).into_iter();
        ids.filter_map(|id| Some((id, self.queue(id)?)))
    }

    /// Returns the live messages of the entries up to `through`, with the index of each share's entry.
    /// The order is arbitrary, and an entry may have several shares.
    pub fn entry_shares(&self, through: u64) -> impl Iterator<Item = (u64, EntryShare)> {
        self.queues.entry_shares(through)
    }

    /// Records that the messages in the entries up to `through` have moved to the state store.
    pub fn moved_to_store(&mut self, through: u64) {
        for id in self.queues.ids_in_log(through) {
            self.queues.get_or_create(id).moved_to_store(through);
        }
    }

    /// Returns the sum of [`QueueIndex::bytes`].
    pub fn record_bytes(&self) -> u64 {
        self.queues.bytes()
    }

    /// Measures the indexes of all queues, without their message keys.
    pub fn index_usage(&self) -> IndexUsage {
        self.queues.usage()
    }

    /// Returns the number of a session's last applied batch, or 0 if there is none.
    pub fn last_batch(&self, session: SessionId) -> u64 {
        self.sessions.get(&session).copied().unwrap_or(0)
    }

    /// Returns each session with the number of its last applied batch.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, u64)> {
        self.sessions.iter().map(|(id, number)| (*id, *number))
    }

    /// Returns the number of queues and sessions, which bounds the cost of a checksum.
    pub fn queues_and_sessions(&self) -> usize {
        self.queues.len() + self.sessions.len()
    }

    /// Returns the approximate memory of all queues' keys.
    pub fn key_bytes(&self) -> u64 {
        self.key_bytes
    }

    /// Returns the approximate memory of all streams' stored offsets.
    pub fn offset_bytes(&self) -> u64 {
        self.offset_bytes
    }

    /// Returns the publishes that full queues have refused.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Returns the index of the oldest log entry that still holds a message.
    pub fn oldest_entry(&self) -> Option<u64> {
        self.queues.oldest_entry()
    }

    /// Returns the queues deleted since the last call.
    pub fn take_dropped(&mut self) -> Vec<QueueId> {
        std::mem::take(&mut self.dropped)
    }

    /// Returns the record bytes removed since the last call, which a checkpoint could reclaim.
    pub fn take_removed_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.removed_bytes)
    }

    /// Returns how much the indexes may have grown or shrunk since the last call, in the unit of
    /// [`IndexUsage::steps`].
    pub fn take_changes(&mut self) -> u64 {
        std::mem::take(&mut self.changes)
    }

    /// Applies the entry at log index `index`. An error means that the entry is corrupt; its
    /// remaining operations are not applied.
    pub fn apply(
        &mut self,
        index: u64,
        entry: &[u8],
        effects: &mut impl FnMut(ApplyEffect),
    ) -> Result<(), MalformedEntry> {
        self.apply_ops(index, entry, EntryReader::new(entry), effects)
    }

    /// Like [`Self::apply`], with `ops` in place of the entry's operations.
    pub(super) fn apply_ops<'a>(
        &mut self,
        index: u64,
        entry: &[u8],
        ops: impl Iterator<Item = Result<EntryOp<'a>, MalformedEntry>>,
        effects: &mut impl FnMut(ApplyEffect),
    ) -> Result<(), MalformedEntry> {
        self.applied = index;
        let (mut at_ms, mut cause) = (0, None);
        for op in ops {
            let op = op?;
            if let (EntryOp::Removed(span) | EntryOp::StateSet(span, _), Some(cause)) = (&op, cause)
            {
                effects(ApplyEffect::Caused(*span, cause));
            }
            match op {
                EntryOp::Batch(batch) => {
                    let last = self.sessions.entry(batch.session).or_default();
                    if mutant!(GapAccepted) && batch.number > *last {
                        *last = batch.number - 1;
                    }
                    if batch.number != *last + 1 {
                        continue;
                    }
                    *last = batch.number;
                    let is_loaded = batch.session == LOAD_SESSION;
                    // No leader writes an empty run, and an index cannot hold one.
                    for run in batch.runs().filter(|run| run.count > 0) {
                        self.changes += IndexUsage::steps_of(run.count.into());
                        let queue = self.queues.get_or_create(run.queue);
                        if let Some((count, duplicates)) =
                            queue.append_to_stream((index, entry), &run, at_ms, is_loaded)
                        {
                            effects(ApplyEffect::StreamChanged(run.queue, count));
                            if duplicates > 0 {
                                effects(ApplyEffect::StreamDuplicates(run.queue, duplicates));
                            }
                            continue;
                        }
                        let position = self.append_run(index, entry, &run, at_ms);
                        effects(ApplyEffect::Arrived {
                            run,
                            position,
                            at_ms,
                        });
                    }
                    for span in batch.removals() {
                        self.remove(&span, effects);
                    }
                    if !is_loaded {
                        effects(ApplyEffect::Applied(batch.session, batch.number));
                    }
                }
                EntryOp::Removed(span) => self.remove(&span, effects),
                EntryOp::Returned(queue, position) => {
                    if let Some(index) = self.queues.get_mut(queue) {
                        index.record_requeue(position);
                    }
                }
                EntryOp::Dropped(queue) => self.drop_queue(queue),
                EntryOp::SessionEnded(session) => {
                    effects(ApplyEffect::SessionEnded(session));
                    self.sessions.remove(&session);
                    self.refusals.remove_session(session);
                }
                EntryOp::IncarnationEnded(node, incarnation) => {
                    self.end_incarnation(node, incarnation)
                }
                EntryOp::DeliveredTo(queue, position) => {
                    self.queues.get_or_create(queue).set_delivered_to(position);
                    effects(ApplyEffect::DeliveredTo(queue, position));
                }
                EntryOp::Horizon(queue, horizon) => {
                    if let Some(index) = self.queues.get_mut(queue) {
                        index.set_horizon(horizon);
                    }
                    effects(ApplyEffect::HorizonSet(queue));
                }
                EntryOp::Stream(queue, change) => {
                    let index = self.queues.get_or_create(queue);
                    let before = index.bytes();
                    self.offset_bytes -= index.offset_bytes();
                    index.change_stream(&change);
                    self.offset_bytes += index.offset_bytes();
                    self.removed_bytes += before - index.bytes();
                    effects(ApplyEffect::StreamChanged(queue, 0));
                }
                EntryOp::Keys(queue, update) => self.update_keys(queue, &update),
                EntryOp::DeadLetterSource(queue, source) => self
                    .queues
                    .get_or_create(queue)
                    .set_dead_letter_source(source),
                EntryOp::Load(queue, change) => {
                    let index = self.queues.get_or_create(queue);
                    index.apply_load(change);
                    if index.stream().is_some() {
                        effects(ApplyEffect::StreamChanged(queue, 0));
                    }
                }
                EntryOp::Annotated(queue, position, added) => self.annotate(queue, position, added),
                EntryOp::Ttls(queue, ttls) => {
                    self.queues.get_or_create(queue).set_ttl_history(ttls)
                }
                EntryOp::Cause(next) => cause = Some(next),
                EntryOp::Unused(queue, ms) => self.queues.get_or_create(queue).set_unused_ms(ms),
                EntryOp::Time(time) => at_ms = time,
                EntryOp::StateSet(span, state) => {
                    if let Some(index) = self.queues.get_mut(span.queue) {
                        index.set_state(span.position, span.count, state);
                        self.changes += IndexUsage::steps_of(span.count.into());
                        effects(ApplyEffect::StateSet(span, state));
                    }
                }
                EntryOp::Refused(session, refused) => {
                    if refused.batch == self.last_batch(session) + 1 {
                        self.refusals.insert(session, refused);
                    }
                }
                EntryOp::Sealed(queue) => self.queues.get_or_create(queue).seal(),
                EntryOp::Early(queue) => self.queues.get_or_create(queue).allow_early_delivery(),
                EntryOp::Skipped(queue, next) => {
                    if let Some(index) = self.queues.get_mut(queue) {
                        index.skip_to(next);
                    }
                }
                EntryOp::Paused(queue, paused) => {
                    self.queues.get_or_create(queue).set_paused(paused)
                }
                EntryOp::Active(queue, consumer) => {
                    self.queues.get_or_create(queue).set_active(consumer)
                }
            }
        }
        Ok(())
    }

    /// Appends a run to its queue's index and returns the position of its first message.
    fn append_run(&mut self, index: u64, entry: &[u8], run: &MessageRun, at_ms: u64) -> u64 {
        let records = (0..run.count)
            .filter_map(|n| record_at(entry, run.items_at, run.block_at, n))
            .map(|(start, len)| &entry[start as usize..][..len as usize]);
        let bytes = records.clone().map(|record| record.len() as u64).sum();
        let location = ExtentLocation::Entry {
            index,
            items_at: run.items_at,
            block_at: run.block_at,
        };
        let queue = self.queues.get_or_create(run.queue);
        let position = queue.append(run.count, bytes, location);
        if at_ms == 0 {
            return position;
        }
        let (mut summary, mut expiring) = (ExtentSummary::at(at_ms), false);
        for (n, head) in (0..).zip(records.map(RecordMetadata::of)) {
            summary.body_bytes += u64::from(head.body_bytes);
            summary.record_priority(n, head.priority);
            expiring |= head.ttl_ms.is_some();
            if head.delay_ms > 0 {
                let state = DeliveryState::default().delayed(at_ms, head.delay_ms);
                queue.set_state(position + u64::from(n), 1, state);
            }
        }
        queue.summarize_last_run(summary, expiring);
        position
    }

    fn remove(&mut self, span: &MessageSpan, effects: &mut impl FnMut(ApplyEffect)) {
        if let Some(index) = self.queues.get_mut(span.queue) {
            let before = index.bytes();
            self.key_bytes -= index.key_bytes();
            index.remove(span.position, span.count);
            self.key_bytes += index.key_bytes();
            self.removed_bytes += before - index.bytes();
            self.changes += IndexUsage::steps_of(span.count.into());
            effects(ApplyEffect::Removed(*span));
        }
    }

    fn annotate(&mut self, queue: QueueId, position: u64, annotations: Annotations) {
        if let Some(index) = self.queues.get_mut(queue) {
            self.changes += annotations.bytes().div_ceil(IndexUsage::bytes_of(1));
            index.annotate(position, annotations);
        }
    }

    fn update_keys(&mut self, queue: QueueId, update: &KeyUpdate) {
        if let Some(index) = self.queues.get_mut(queue) {
            self.key_bytes -= index.key_bytes();
            index.update_keys(update);
            self.key_bytes += index.key_bytes();
        }
    }

    fn drop_queue(&mut self, queue: QueueId) {
        if let Some(index) = self.queues.remove(queue) {
            self.key_bytes -= index.key_bytes();
            self.offset_bytes -= index.offset_bytes();
            self.dropped.push(queue);
        }
    }

    fn end_incarnation(&mut self, node: NodeId, incarnation: Incarnation) {
        let first = SessionId {
            node,
            incarnation: Incarnation(0),
            number: 0,
        };
        let last = SessionId {
            node,
            incarnation,
            number: u64::MAX,
        };
        let ended: Vec<SessionId> = self.sessions.range(first..=last).map(|(s, _)| *s).collect();
        for session in ended {
            self.sessions.remove(&session);
            self.refusals.remove_session(session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::EntryBuilder;

    #[derive(Default)]
    struct EffectLog(Vec<String>);

    impl EffectLog {
        fn recorder(&mut self) -> impl FnMut(ApplyEffect) {
            |effect| {
                self.0.push(match effect {
                    ApplyEffect::Arrived { run, position, .. } => {
                        format!("{} x{} at {position}", run.queue.0, run.count)
                    }
                    ApplyEffect::Applied(session, number) => {
                        format!("{} applied {number}", session.number)
                    }
                    ApplyEffect::SessionEnded(_)
                    | ApplyEffect::Removed(_)
                    | ApplyEffect::StateSet(..)
                    | ApplyEffect::Caused(..)
                    | ApplyEffect::HorizonSet(_)
                    | ApplyEffect::StreamChanged(..)
                    | ApplyEffect::StreamDuplicates(..)
                    | ApplyEffect::DeliveredTo(..) => format!("{effect:?}"),
                });
            }
        }
    }

    fn session(number: u64) -> SessionId {
        SessionId {
            node: NodeId(1),
            incarnation: Incarnation(1),
            number,
        }
    }

    fn publish(number: u64, batch: u64) -> bytes::Bytes {
        let mut builder = EntryBuilder::default();
        builder.batch(
            session(number),
            batch,
            [(QueueId(1), 0, 2), (QueueId(1), 2, 3)].into_iter(),
            &[],
            b"abcde",
        );
        builder.take()
    }

    #[test]
    fn batch_is_applied_once_and_in_sequence() {
        let (mut shard, mut log) = (ShardState::default(), EffectLog::default());
        for (index, batch) in [(1, 1), (2, 1), (3, 3), (4, 2), (5, 3)] {
            shard
                .apply(index, &publish(7, batch), &mut log.recorder())
                .unwrap();
        }
        assert_eq!(
            log.0,
            [
                "1 x2 at 1",
                "7 applied 1",
                "1 x2 at 3",
                "7 applied 2",
                "1 x2 at 5",
                "7 applied 3"
            ]
        );
        let queue = shard.queue(QueueId(1)).unwrap();
        assert_eq!(
            (queue.live(), queue.bytes(), shard.oldest_entry()),
            (6, 15, Some(1))
        );
        assert_eq!((shard.last_batch(session(7)), shard.applied()), (3, 5));
        let mut builder = EntryBuilder::default();
        builder.removed(&MessageSpan {
            queue: QueueId(1),
            position: 1,
            count: 6,
        });
        assert_eq!(shard.take_removed_bytes(), 0);
        shard
            .apply(6, &builder.take(), &mut log.recorder())
            .unwrap();
        assert_eq!(shard.take_removed_bytes(), 15);
        assert_eq!(shard.take_removed_bytes(), 0);
    }

    #[test]
    fn ended_incarnations_and_dropped_queues_leave_no_state() {
        let (mut shard, mut log) = (ShardState::default(), EffectLog::default());
        shard.apply(1, &publish(7, 1), &mut log.recorder()).unwrap();
        shard.apply(2, &publish(8, 1), &mut log.recorder()).unwrap();
        let mut builder = EntryBuilder::default();
        builder.session_ended(session(7));
        builder.dropped(QueueId(1));
        shard
            .apply(3, &builder.take(), &mut log.recorder())
            .unwrap();
        assert_eq!(shard.sessions().count(), 1);
        assert_eq!(
            (shard.queues().count(), shard.take_dropped()),
            (0, vec![QueueId(1)])
        );
        builder.incarnation_ended(NodeId(1), Incarnation(1));
        shard
            .apply(4, &builder.take(), &mut log.recorder())
            .unwrap();
        assert_eq!(shard.sessions().count(), 0);
        assert!(shard.apply(5, &[9], &mut log.recorder()).is_err());
    }
}
