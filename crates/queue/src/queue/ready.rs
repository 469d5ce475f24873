//! The positions of a queue's ready messages, in delivery order.
//!
//! Higher ranks come first. Within a rank, messages whose delay has ended come first, ordered by
//! due time. All others follow in position order.

use super::runs::PositionSet;
use crate::protocol::BrowseCursor;
use std::collections::BTreeSet;
use std::ops::Range;

/// A message priority, or [`REQUEUED_RANK`].
pub(super) type Rank = i16;
/// The rank of requeued messages in a quorum queue, above all priorities.
pub(super) const REQUEUED_RANK: Rank = 256;

/// The ready messages of one rank.
#[derive(Debug, Default)]
pub(super) struct RankQueue {
    pub(super) rank: Rank,
    len: u64,
    /// Messages whose delay has ended, as due time and position.
    due: BTreeSet<(u64, u64)>,
    runs: PositionSet,
    /// Position and deadline of the last checked head, cached to avoid reading it again.
    pub(super) cached_head: Option<(u64, u64)>,
    /// Position of the message whose age was last requested, and since when it has been waiting.
    pub(super) cached_oldest: Option<(u64, u64)>,
    /// Position and `timestamp` property of the last head whose record was in memory.
    pub(super) cached_timestamp: Option<(u64, Option<u64>)>,
}

impl RankQueue {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    #[inline]
    pub(super) fn first(&self) -> Option<u64> {
        let due = self.due.first().map(|(_, position)| *position);
        due.or_else(|| self.runs.first())
    }

    /// Returns the first formerly delayed message and the first undelayed one, as keys in the
    /// format of `starting_at`.
    pub(super) fn oldest(&self) -> [Option<(u64, u64)>; 2] {
        let undelayed = self.runs.first().map(|position| (u64::MAX, position));
        [self.due.first().copied(), undelayed]
    }

    /// Returns the messages whose delay has ended, as due time and position.
    pub(super) fn due(&self) -> &BTreeSet<(u64, u64)> {
        &self.due
    }

    /// Returns the positions of the undelayed messages from `position` onwards.
    pub(super) fn positions_from(&self, position: u64) -> impl Iterator<Item = u64> + use<'_> {
        self.runs.starting_at(position).flatten()
    }

    /// Returns the keys from `from` onwards. A key is the due time (`u64::MAX` if undelayed) and
    /// the position.
    fn starting_at(&self, from: (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        let position = if from.0 == u64::MAX { from.1 } else { 0 };
        let undelayed = self.runs.starting_at(position).flatten();
        self.due
            .range(from..)
            .copied()
            .chain(undelayed.map(|position| (u64::MAX, position)))
    }
}

#[derive(Debug, Default)]
pub(super) struct ReadyMessages {
    /// One queue for each rank that has ever been used, highest rank first.
    pub(super) ranks: Vec<RankQueue>,
    /// The number of leading ranks that are empty.
    top: usize,
    len: u64,
    /// Total body bytes. Messages admitted by an earlier leader are estimated, unless the queue has
    /// a byte limit.
    pub(super) bytes: u64,
}

impl ReadyMessages {
    #[inline]
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    #[inline]
    pub(super) fn first(&self) -> Option<u64> {
        self.ranks.get(self.top)?.first()
    }

    /// Returns the ranks that are priorities.
    pub(super) fn priorities(&self) -> impl Iterator<Item = &RankQueue> {
        self.ranks
            .iter()
            .filter(|queue| queue.rank != REQUEUED_RANK)
    }

    /// Counts `count` new messages, of which there must be at least one, and returns their rank.
    #[inline]
    fn grow(&mut self, rank: Rank, count: u64) -> &mut RankQueue {
        debug_assert!(count > 0, "no message is added");
        let at = self.index_of(rank);
        if self.ranks.get(at).is_none_or(|queue| queue.rank != rank) {
            // Most queues only ever have one rank.
            self.ranks.reserve_exact(1);
            self.ranks.insert(
                at,
                RankQueue {
                    rank,
                    ..RankQueue::default()
                },
            );
        }
        self.top = self.top.min(at);
        self.len += count;
        self.ranks[at].len += count;
        &mut self.ranks[at]
    }

    #[inline]
    pub(super) fn insert(&mut self, rank: Rank, run: Range<u64>, bytes: u64) {
        self.bytes += bytes;
        self.grow(rank, run.end - run.start).runs.insert(run);
    }

    /// Adds a message whose delay ended at `due_ms`.
    pub(super) fn insert_due(&mut self, rank: Rank, due_ms: u64, position: u64, bytes: u64) {
        self.bytes += bytes;
        let is_new = self.grow(rank, 1).due.insert((due_ms, position));
        debug_assert!(is_new, "message {position} is already ready");
    }

    /// Removes a message and returns whether it was present. `due_ms` is the end of its delay, if
    /// it had one.
    #[inline]
    pub(super) fn remove(&mut self, position: u64, due_ms: Option<u64>, bytes: u32) -> bool {
        let found = self.ranks[self.top..].iter_mut().any(|queue| {
            #[cfg(test)]
            crate::testing::count_step();
            let found = match due_ms {
                Some(due_ms) => queue.due.remove(&(due_ms, position)),
                None => queue.runs.remove(position),
            };
            queue.len -= u64::from(found);
            found
        });
        if found {
            while self.ranks.get(self.top).is_some_and(|queue| queue.len == 0) {
                self.top += 1;
            }
            self.len -= 1;
            let left = self.bytes.saturating_sub(u64::from(bytes));
            self.bytes = if self.len == 0 { 0 } else { left };
        }
        found
    }

    /// Moves a message to another rank, if it is present.
    pub(super) fn rerank(&mut self, rank: Rank, position: u64, due_ms: Option<u64>) {
        let bytes = self.bytes;
        if self.remove(position, due_ms, 0) {
            match due_ms {
                Some(due_ms) => self.insert_due(rank, due_ms, position, 0),
                None => self.insert(rank, position..position + 1, 0),
            }
            self.bytes = bytes;
        }
    }

    /// Returns the first message of [`Self::iter_after`], and the end of its run.
    pub(super) fn run_after(
        &self,
        cursor: Option<BrowseCursor>,
        before: u64,
    ) -> Option<(BrowseCursor, u64)> {
        let first = self.iter_after(cursor, before).next()?;
        let end = match first.due_ms {
            u64::MAX => {
                self.ranks[self.index_of(first.rank)]
                    .runs
                    .starting_at(first.position)
                    .next()?
                    .end
            }
            _ => first.position + 1,
        };
        Some((first, end))
    }

    /// Moves a prefix of a run that [`Self::run_after`] has returned to another rank.
    pub(super) fn rerank_run(&mut self, rank: Rank, first: BrowseCursor, end: u64) {
        if first.due_ms != u64::MAX {
            return self.rerank(rank, first.position, Some(first.due_ms));
        }
        let (at, count) = (self.index_of(first.rank), end - first.position);
        self.ranks[at].runs.remove_run(first.position..end);
        self.ranks[at].len -= count;
        self.len -= count;
        self.insert(rank, first.position..end, 0);
        while self.ranks[self.top].len == 0 {
            self.top += 1;
        }
    }

    #[inline]
    fn index_of(&self, rank: Rank) -> usize {
        self.ranks.partition_point(|queue| queue.rank > rank)
    }

    pub(super) fn contains(&self, position: u64, due_ms: Option<u64>) -> bool {
        let key = (due_ms.unwrap_or(u64::MAX), position);
        self.ranks[self.top..]
            .iter()
            .any(|queue| queue.starting_at(key).next() == Some(key))
    }

    /// Returns the messages that follow `cursor` and precede the position `before`, in delivery
    /// order.
    pub(super) fn iter_after(
        &self,
        cursor: Option<BrowseCursor>,
        before: u64,
    ) -> impl Iterator<Item = BrowseCursor> {
        let ranks = self.ranks.iter();
        let ranks = ranks.filter(move |queue| cursor.is_none_or(|c| queue.rank <= c.rank));
        ranks.flat_map(move |queue| {
            let (rank, within) = (queue.rank, cursor.filter(|c| c.rank == queue.rank));
            let from = within.map_or((0, 0), |c| (c.due_ms, c.position.saturating_add(1)));
            queue
                .starting_at(from)
                .take_while(move |key| *key < (u64::MAX, before))
                .filter(move |(_, position)| *position < before)
                .map(move |(due_ms, position)| BrowseCursor {
                    rank,
                    due_ms,
                    position,
                })
        })
    }

    /// Returns the positions in delivery order from `head`, which is the first message of a rank.
    pub(super) fn iter_from_head(&self, head: u64) -> impl Iterator<Item = u64> {
        let ranks = self.ranks[self.top..].iter();
        ranks
            .skip_while(move |queue| queue.first() != Some(head))
            .flat_map(|queue| queue.starting_at((0, 0)))
            .map(|(_, position)| position)
    }

    /// Returns all positions as sorted runs.
    pub(super) fn runs(&self) -> Vec<Range<u64>> {
        let mut runs = Vec::new();
        for queue in &self.ranks {
            runs.extend(
                queue
                    .due
                    .iter()
                    .map(|(_, position)| *position..position + 1),
            );
            runs.extend(queue.runs.starting_at(0));
        }
        runs.sort_by_key(|run| run.start);
        runs.dedup_by(|next, run| {
            let joins = run.end == next.start;
            if joins {
                run.end = next.end;
            }
            joins
        });
        runs
    }

    /// Returns the number of entries in the ordered sets, as a measure of their memory.
    pub(super) fn set_entries(&self) -> u64 {
        let entries = |queue: &RankQueue| (queue.due.len() + queue.runs.stored_runs()) as u64;
        self.ranks.iter().map(entries).sum()
    }

    /// Invalidates the cached head deadlines.
    pub(super) fn clear_cached_heads(&mut self) {
        for queue in &mut self.ranks {
            queue.cached_head = None;
        }
    }
}
