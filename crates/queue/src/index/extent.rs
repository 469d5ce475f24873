//! An extent: messages of one queue with neighbouring positions that lie in one place.

use smallvec::SmallVec;
use std::ops::Range;

/// Positions that an extent in the state store may span, as neighbouring ones are made one. Some more for one that came in one entry.
const STORED_MAX: u64 = 4096;

/// Where an extent's messages lie.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExtentLocation {
    /// In an entry of the log.
    Entry {
        /// Index of the entry.
        index: u64,
        /// Where the item of the extent's first message starts in it, see [`crate::entry`].
        items_at: u32,
        /// Where their block starts.
        block_at: u32,
    },
    /// In the state store, under their positions.
    Stored,
}

/// A run of messages with neighbouring positions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Extent {
    /// Position of the first.
    pub first: u64,
    /// How many there were at the beginning.
    pub count: u32,
    /// Where they lie.
    pub location: ExtentLocation,
    /// The facts that a leader needs of them without reading them.
    pub summary: ExtentSummary,
    /// Record bytes of all of them.
    pub(super) bytes: u64,
    pub(super) live: u32,
    /// How many at the beginning are gone.
    pub(super) prefix: u32,
    /// Which of the others are gone; empty if none.
    pub(super) removed: Vec<u64>,
}

/// Facts about an extent's messages that are known without their records. None, before level 3.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExtentSummary {
    /// When the first one arrived. In an entry all did then; in the store each has its own time.
    pub arrived_ms: u64,
    /// Body bytes of all that there were at the beginning.
    pub body_bytes: u64,
    /// Their property `priority`. The last one listed stands for all behind it.
    pub(super) priorities: SmallVec<[Option<u8>; 4]>,
}

impl ExtentSummary {
    /// Messages that arrive at this time.
    pub fn at(arrived_ms: u64) -> Self {
        Self {
            arrived_ms,
            ..Self::default()
        }
    }

    /// The priority of the `n`th message.
    #[inline]
    pub fn priority(&self, n: u32) -> Option<u8> {
        let listed = self.priorities.get(n as usize);
        *listed.or(self.priorities.last())?
    }

    /// The `n`th message, which is behind all that were noted, has this priority.
    #[inline]
    pub fn record_priority(&mut self, n: u32, priority: Option<u8>) {
        let before = self.priority(n);
        if before != priority {
            self.priorities.resize(n as usize, before);
            self.priorities.push(priority);
        }
    }
}

impl Extent {
    pub(super) fn new(first: u64, count: u32, bytes: u64, location: ExtentLocation) -> Self {
        Self {
            first,
            count,
            location,
            summary: ExtentSummary::default(),
            bytes,
            live: count,
            prefix: 0,
            removed: Vec::new(),
        }
    }

    /// Calls `each` with the positions that are still there and their priority, in order.
    pub fn for_each_run(&self, mut each: impl FnMut(Range<u64>, Option<u8>)) {
        if self.removed.is_empty() && self.summary.priorities.len() <= 1 {
            return each(self.span(), self.summary.priority(0));
        }
        for n in (self.prefix..self.count).filter(|n| self.is_live(*n)) {
            let position = self.first + u64::from(n);
            each(position..position + 1, self.summary.priority(n));
        }
    }

    /// Body bytes of so many of its messages, by their average; record bytes where only those are
    /// known.
    pub fn body_bytes_of(&self, messages: u64) -> u64 {
        match self.summary.arrived_ms {
            0 => self.record_bytes_of(messages),
            _ => self.summary.body_bytes * messages / u64::from(self.count),
        }
    }

    /// Record bytes of so many of its messages, by their average.
    pub(crate) fn record_bytes_of(&self, messages: u64) -> u64 {
        self.bytes * messages / u64::from(self.live.max(1))
    }

    /// Position behind the last.
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Its positions, from the first message that is still there on.
    pub fn span(&self) -> Range<u64> {
        self.first + u64::from(self.prefix)..self.end()
    }

    /// Messages that are still there.
    pub fn live(&self) -> u32 {
        self.live
    }

    /// Whether the `n`th message is still there.
    #[inline]
    pub fn is_live(&self, n: u32) -> bool {
        n < self.count
            && n >= self.prefix
            && self
                .removed
                .get(n as usize / 64)
                .is_none_or(|word| word >> (n % 64) & 1 == 0)
    }

    /// Whether the next extent can become a part of this one: in the store, each message lies under its own position.
    pub(super) fn can_merge(&self, next: &Extent) -> bool {
        let stored =
            self.location == ExtentLocation::Stored && next.location == ExtentLocation::Stored;
        let alike = (self.summary.arrived_ms == 0) == (next.summary.arrived_ms == 0);
        stored && alike && next.end() - self.first <= STORED_MAX
    }

    /// Takes in the next extent. Positions between the two are gone.
    pub(super) fn append(&mut self, next: &Extent) {
        let at = (next.first - self.first) as u32;
        let before = self.count;
        self.count = at + next.count;
        self.live += next.live;
        self.bytes += next.bytes;
        // The gap counts with messages like the next ones, so that the average holds.
        self.summary.body_bytes +=
            next.summary.body_bytes * u64::from(self.count - before) / u64::from(next.count);
        for n in 0..next.summary.priorities.len().max(1) as u32 {
            self.summary
                .record_priority(at + n, next.summary.priority(n));
        }
        let removed = (before..at).chain((at..self.count).filter(|n| !next.is_live(n - at)));
        for n in removed {
            self.removed
                .resize(self.removed.len().max(n as usize / 64 + 1), 0);
            self.removed[n as usize / 64] |= 1 << (n % 64);
        }
        if !self.removed.is_empty() {
            self.removed.resize((self.count as usize).div_ceil(64), 0);
        }
    }

    /// Removes messages `from..until`; returns how many were there.
    pub(super) fn remove(&mut self, from: u32, until: u32) -> u32 {
        let before = self.live;
        if from <= self.prefix {
            for n in self.prefix..until {
                self.live -= u32::from(self.is_live(n));
            }
            self.prefix = self.prefix.max(until);
        } else {
            if self.removed.is_empty() {
                self.removed = vec![0; (self.count as usize).div_ceil(64)];
            }
            for n in from..until {
                if self.is_live(n) {
                    self.removed[n as usize / 64] |= 1 << (n % 64);
                    self.live -= 1;
                }
            }
        }
        // Messages gone right behind the prefix belong to it.
        while !self.removed.is_empty() && self.prefix < self.count && !self.is_live(self.prefix) {
            self.prefix += 1;
        }
        if self.prefix == self.count {
            self.removed = Vec::new();
        }
        before - self.live
    }
}
