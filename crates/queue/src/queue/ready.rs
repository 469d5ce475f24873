//! The ready messages of a queue, in the order in which they are delivered. Positions only.
//!
//! A higher rank comes first. Within a rank, messages whose delay is over come first, by its end;
//! then all others by position.

use super::runs::Runs;
use crate::calls::Cursor;
use std::collections::BTreeSet;
use std::ops::Range;

/// A priority, or [`RETURNED`].
pub(super) type Rank = i16;
/// The rank above all priorities, of messages that came back to a quorum queue.
pub(super) const RETURNED: Rank = 256;

#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) rank: Rank,
    /// End of the delay, and position.
    due: BTreeSet<(u64, u64)>,
    runs: Runs,
    /// Position and deadline of the head that was last looked at, which need not be read again.
    pub(super) known_head: Option<(u64, u64)>,
    /// Position of the message whose age was last asked for, and since when it waits.
    pub(super) known_oldest: Option<(u64, u64)>,
}

impl Line {
    #[inline]
    pub(super) fn first(&self) -> Option<u64> {
        let due = self.due.first().map(|(_, position)| *position);
        due.or_else(|| self.runs.first())
    }

    /// The first message that had a delay and the first that had none, as the next has them.
    pub(super) fn oldest(&self) -> [Option<(u64, u64)>; 2] {
        let undelayed = self.runs.first().map(|position| (u64::MAX, position));
        [self.due.first().copied(), undelayed]
    }

    /// End of the delay (`u64::MAX`: there was none) and position of messages, from such a pair on.
    fn starting_at(&self, from: (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        let position = if from.0 == u64::MAX { from.1 } else { 0 };
        let undelayed = self.runs.starting_at(position).flatten();
        (self.due.range(from..).copied()).chain(undelayed.map(|position| (u64::MAX, position)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Ready {
    /// One for each rank that was ever used, the highest first.
    pub(super) lines: Vec<Line>,
    len: u64,
    /// Body bytes. Of messages that an earlier leader took in, they are an estimate, unless the
    /// queue limits them.
    pub(super) bytes: u64,
}

impl Ready {
    #[inline]
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    #[inline]
    pub(super) fn first(&self) -> Option<u64> {
        self.lines.iter().find_map(Line::first)
    }

    #[inline]
    fn line(&mut self, rank: Rank) -> &mut Line {
        let at = self.lines.partition_point(|line| line.rank > rank);
        if self.lines.get(at).is_none_or(|line| line.rank != rank) {
            // Most queues never have a second one.
            self.lines.reserve_exact(1);
            self.lines.insert(
                at,
                Line {
                    rank,
                    ..Line::default()
                },
            );
        }
        &mut self.lines[at]
    }

    #[inline]
    pub(super) fn insert(&mut self, rank: Rank, run: Range<u64>, bytes: u64) {
        self.len += run.end - run.start;
        self.bytes += bytes;
        self.line(rank).runs.insert(run);
    }

    /// Adds a message whose delay ended at `due_ms`.
    pub(super) fn insert_due(&mut self, rank: Rank, due_ms: u64, position: u64, bytes: u64) {
        self.len += 1;
        self.bytes += bytes;
        self.line(rank).due.insert((due_ms, position));
    }

    /// False if the message was not there. `due_ms`: the end of its delay, if it had one.
    #[inline]
    pub(super) fn remove(&mut self, position: u64, due_ms: Option<u64>, bytes: u32) -> bool {
        let found = self.lines.iter_mut().any(|line| match due_ms {
            Some(due_ms) => line.due.remove(&(due_ms, position)),
            None => line.runs.remove(position),
        });
        if found {
            self.len -= 1;
            let left = self.bytes.saturating_sub(u64::from(bytes));
            self.bytes = if self.len == 0 { 0 } else { left };
        }
        found
    }

    /// Gives a message another rank, if it is there.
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

    pub(super) fn contains(&self, position: u64, due_ms: Option<u64>) -> bool {
        let key = (due_ms.unwrap_or(u64::MAX), position);
        (self.lines.iter()).any(|line| line.starting_at(key).next() == Some(key))
    }

    /// The messages behind a cursor and before a position, in the order of their delivery.
    pub(super) fn behind(
        &self,
        cursor: Option<Cursor>,
        before: u64,
    ) -> impl Iterator<Item = Cursor> {
        let lines = self.lines.iter();
        let lines = lines.filter(move |line| cursor.is_none_or(|c| line.rank <= c.rank));
        lines.flat_map(move |line| {
            let (rank, within) = (line.rank, cursor.filter(|c| c.rank == line.rank));
            let from = within.map_or((0, 0), |c| (c.due_ms, c.position.saturating_add(1)));
            line.starting_at(from)
                .take_while(move |key| *key < (u64::MAX, before))
                .filter(move |(_, position)| *position < before)
                .map(move |(due_ms, position)| Cursor {
                    rank,
                    due_ms,
                    position,
                })
        })
    }

    /// All positions as runs, in their order.
    pub(super) fn runs(&self) -> Vec<Range<u64>> {
        let mut runs = Vec::new();
        for line in &self.lines {
            runs.extend(line.due.iter().map(|(_, position)| *position..position + 1));
            runs.extend(line.runs.starting_at(0));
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

    /// Deadlines have changed.
    pub(super) fn forget_heads(&mut self) {
        for line in &mut self.lines {
            line.known_head = None;
        }
    }
}
