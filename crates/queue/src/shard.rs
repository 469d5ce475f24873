//! A shard's replicated state: its queues' indexes, and up to which batch each session has published.
//!
//! Flow: every replica calls [`Shard::apply`] with each committed entry, in order; what the entry
//! led to comes back as [`Effect`]s, of which only the leader makes use. Equal entries make equal
//! states on all replicas, except for where a message lies ([`crate::index::Location`]), which is
//! each one's own matter.
//! Invariant: a batch is applied once, however often it is in the log: its number follows the
//! session's last one, or it is passed over.

use crate::cause::Cause;
use crate::entry::{BadEntry, Op, Reader, Run, Span, record_at};
use crate::index::{Index, Location, Traits};
use crate::mark::Mark;
use crate::refusals::Refusals;
use std::collections::BTreeMap;
use warren_model::head::Head;
use warren_model::planted;
use warren_model::{Incarnation, NodeId, QueueId, SessionId};

/// An effect of applying an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Messages of a run have arrived at a queue.
    Arrived {
        /// Where they lie in the entry.
        run: Run,
        /// The first one's position.
        position: u64,
        /// When; 0 before level 3.
        at_ms: u64,
    },
    /// Messages are removed.
    Removed(Span),
    /// Messages have got a mark.
    Marked(Span, Mark),
    /// The cause for which messages are removed or marked.
    Caused(Span, Cause),
    /// A session's batch of this number is applied.
    Applied(SessionId, u64),
    /// A session's batches are not counted any more.
    Gone(SessionId),
    /// Messages of a queue before this position may have been delivered.
    DeliveredTo(QueueId, u64),
}

/// The state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Shard {
    queues: BTreeMap<QueueId, Index>,
    sessions: BTreeMap<SessionId, u64>,
    refusals: Refusals,
    applied: u64,
    /// Queues that are gone since [`Shard::take_dropped`].
    dropped: Vec<QueueId>,
    /// Record bytes of messages that were removed since [`Shard::take_removed_bytes`].
    removed_bytes: u64,
}

impl Shard {
    /// A state that was kept: queues, sessions' last batches and refusals, and the entry applied
    /// last.
    pub fn restore(
        queues: impl IntoIterator<Item = (QueueId, Index)>,
        sessions: impl IntoIterator<Item = (SessionId, u64)>,
        refusals: Refusals,
        applied: u64,
    ) -> Self {
        Self {
            queues: queues.into_iter().collect(),
            sessions: sessions.into_iter().collect(),
            refusals,
            applied,
            dropped: Vec::new(),
            removed_bytes: 0,
        }
    }

    /// Index of the entry applied last.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// A queue's index, if anything has ever been published to it.
    pub fn queue(&self, id: QueueId) -> Option<&Index> {
        self.queues.get(&id)
    }

    /// All queues that have an index, in the order of their ids.
    pub fn queues(&self) -> impl Iterator<Item = (QueueId, &Index)> {
        self.queues.iter().map(|(id, index)| (*id, index))
    }

    /// The same, to be changed: only in what is each replica's own matter.
    pub fn queues_mut(&mut self) -> impl Iterator<Item = (QueueId, &mut Index)> {
        self.queues.iter_mut().map(|(id, index)| (*id, index))
    }

    /// The number of a session's last batch, 0 if there was none.
    pub fn last_batch(&self, session: SessionId) -> u64 {
        self.sessions.get(&session).copied().unwrap_or(0)
    }

    /// Sessions and the numbers of their last batches.
    pub fn sessions(&self) -> impl Iterator<Item = (SessionId, u64)> {
        self.sessions.iter().map(|(id, number)| (*id, *number))
    }

    /// The publishes that full queues have refused.
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Oldest entry of the log that a message lies in.
    pub fn oldest_entry(&self) -> Option<u64> {
        self.queues.values().filter_map(Index::oldest_entry).min()
    }

    /// Queues that are gone since this was last asked.
    pub fn take_dropped(&mut self) -> Vec<QueueId> {
        std::mem::take(&mut self.dropped)
    }

    /// Record bytes that were removed since this was last asked, which a checkpoint would free.
    pub fn take_removed_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.removed_bytes)
    }

    /// Applies the entry of this index. An error means a damaged entry, of which nothing further can be applied.
    pub fn apply(
        &mut self,
        index: u64,
        entry: &[u8],
        effects: &mut impl FnMut(Effect),
    ) -> Result<(), BadEntry> {
        self.applied = index;
        let (mut at_ms, mut cause) = (0, None);
        for op in Reader::new(entry) {
            let op = op?;
            if let (Op::Removed(span) | Op::Marked(span, _), Some(cause)) = (&op, cause) {
                effects(Effect::Caused(*span, cause));
            }
            match op {
                Op::Batch(batch) => {
                    let last = self.sessions.entry(batch.session).or_default();
                    if batch.number != *last + 1 && !(planted!(GapAccepted) && batch.number > *last)
                    {
                        continue;
                    }
                    *last = batch.number;
                    for run in batch.runs() {
                        let position = self.arrive(index, entry, &run, at_ms);
                        effects(Effect::Arrived {
                            run,
                            position,
                            at_ms,
                        });
                    }
                    for span in batch.removals() {
                        self.remove(&span, effects);
                    }
                    effects(Effect::Applied(batch.session, batch.number));
                }
                Op::Removed(span) => self.remove(&span, effects),
                Op::Returned(queue, position) => {
                    if let Some(index) = self.queues.get_mut(&queue) {
                        index.put_back(position);
                    }
                }
                Op::Dropped(queue) => {
                    if self.queues.remove(&queue).is_some() {
                        self.dropped.push(queue);
                    }
                }
                Op::Gone(session) => {
                    effects(Effect::Gone(session));
                    self.sessions.remove(&session);
                    self.refusals.forget(session);
                }
                Op::Ended(node, incarnation) => self.end(node, incarnation),
                Op::DeliveredTo(queue, position) => {
                    self.queues
                        .entry(queue)
                        .or_default()
                        .set_delivered_to(position);
                    effects(Effect::DeliveredTo(queue, position));
                }
                Op::Cause(next) => cause = Some(next),
                Op::Unused(queue, ms) => self.queues.entry(queue).or_default().set_unused_ms(ms),
                Op::Time(time) => at_ms = time,
                Op::Marked(span, mark) => {
                    if let Some(index) = self.queues.get_mut(&span.queue) {
                        index.mark(span.position, span.count, mark);
                        effects(Effect::Marked(span, mark));
                    }
                }
                Op::Refused(session, refused) => {
                    if refused.batch == self.last_batch(session) + 1 {
                        self.refusals.note(session, refused);
                    }
                }
                Op::Paused(queue, paused) => {
                    self.queues.entry(queue).or_default().set_paused(paused)
                }
                Op::Active(queue, consumer) => {
                    self.queues.entry(queue).or_default().set_active(consumer)
                }
            }
        }
        Ok(())
    }

    /// Returns the position of the run's first message.
    fn arrive(&mut self, index: u64, entry: &[u8], run: &Run, at_ms: u64) -> u64 {
        let records = (0..run.count)
            .filter_map(|n| record_at(entry, run.items_at, run.block_at, n))
            .map(|(start, len)| &entry[start as usize..][..len as usize]);
        let bytes = records.clone().map(|record| record.len() as u64).sum();
        let location = Location::Entry {
            index,
            items_at: run.items_at,
            block_at: run.block_at,
        };
        let queue = self.queues.entry(run.queue).or_default();
        let position = queue.arrive(run.count, bytes, location);
        if at_ms == 0 {
            return position;
        }
        let (mut traits, mut expiring) = (Traits::at(at_ms), false);
        for (n, head) in (0..).zip(records.map(Head::of)) {
            traits.body_bytes += u64::from(head.body_bytes);
            traits.note_priority(n, head.priority);
            expiring |= head.ttl_ms.is_some();
            if head.delay_ms > 0 {
                let mark = Mark::default().delayed(at_ms, head.delay_ms);
                queue.mark(position + u64::from(n), 1, mark);
            }
        }
        queue.describe_arrival(traits, expiring);
        position
    }

    fn remove(&mut self, span: &Span, effects: &mut impl FnMut(Effect)) {
        if let Some(index) = self.queues.get_mut(&span.queue) {
            let before = index.bytes();
            index.remove(span.position, span.count);
            self.removed_bytes += before - index.bytes();
            effects(Effect::Removed(*span));
        }
    }

    fn end(&mut self, node: NodeId, incarnation: Incarnation) {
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
            self.refusals.forget(session);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::Builder;

    #[derive(Default)]
    struct Seen(Vec<String>);

    impl Seen {
        fn notes(&mut self) -> impl FnMut(Effect) {
            |effect| {
                self.0.push(match effect {
                    Effect::Arrived { run, position, .. } => {
                        format!("{} x{} at {position}", run.queue.0, run.count)
                    }
                    Effect::Applied(session, number) => {
                        format!("{} applied {number}", session.number)
                    }
                    Effect::Gone(_)
                    | Effect::Removed(_)
                    | Effect::Marked(..)
                    | Effect::Caused(..)
                    | Effect::DeliveredTo(..) => format!("{effect:?}"),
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
        let mut builder = Builder::default();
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
    fn a_batch_counts_once_and_only_in_its_turn() {
        let (mut shard, mut seen) = (Shard::default(), Seen::default());
        for (index, batch) in [(1, 1), (2, 1), (3, 3), (4, 2), (5, 3)] {
            shard
                .apply(index, &publish(7, batch), &mut seen.notes())
                .unwrap();
        }
        assert_eq!(
            seen.0,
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
        let mut builder = Builder::default();
        builder.removed(&Span {
            queue: QueueId(1),
            position: 1,
            count: 6,
        });
        assert_eq!(shard.take_removed_bytes(), 0);
        shard.apply(6, &builder.take(), &mut seen.notes()).unwrap();
        assert_eq!(shard.take_removed_bytes(), 15);
        assert_eq!(shard.take_removed_bytes(), 0);
    }

    #[test]
    fn ended_incarnations_and_dropped_queues_leave_nothing() {
        let (mut shard, mut seen) = (Shard::default(), Seen::default());
        shard.apply(1, &publish(7, 1), &mut seen.notes()).unwrap();
        shard.apply(2, &publish(8, 1), &mut seen.notes()).unwrap();
        let mut builder = Builder::default();
        builder.gone(session(7));
        builder.dropped(QueueId(1));
        shard.apply(3, &builder.take(), &mut seen.notes()).unwrap();
        assert_eq!(shard.sessions().count(), 1);
        assert_eq!(
            (shard.queues().count(), shard.take_dropped()),
            (0, vec![QueueId(1)])
        );
        builder.ended(NodeId(1), Incarnation(1));
        shard.apply(4, &builder.take(), &mut seen.notes()).unwrap();
        assert_eq!(shard.sessions().count(), 0);
        assert!(shard.apply(5, &[9], &mut seen.notes()).is_err());
    }
}
