//! Stores the bulk of a large index incrementally, so that a checkpoint costs what has changed.
//!
//! The *journal* holds the parts of an index that are unbounded: its keys, and the extents and
//! delivery states of the messages that have left the log. A checkpoint appends the changes to
//! those. The index record holds the rest, which the log's size limit bounds. Like the locations of
//! messages, a journal is local to its replica, and no snapshot carries it.
//!
//! ```text
//! journal   change*
//! change    1 from (8) length (8) index   replaces the messages from a position on
//!           2 position (8) count (4)      messages were removed
//!           3 position (8) delivery state (18)
//!           4 key index                   replaces all keys
//!           5 key update
//!           6 position (8) count (4)      the keys that end with these messages were removed
//!           7 position (8) annotations
//! ```
//!
//! Invariant: replaying the journal yields the keys and the messages before [`Journal::end`], as
//! they were at the last checkpoint.
//!
//! Cost: the journal is rewritten only once half of it is obsolete, so each change is written a
//! constant number of times on average.

use super::{ExtentLocation, QueueIndex};
use crate::codec::{ByteReader, put_u32, put_u64};
use crate::types::annotations::Annotations;
use crate::types::delivery_state::DeliveryState;
use crate::types::keys::{KeyIndex, KeyUpdate};

const MESSAGES: u8 = 1;
const REMOVED: u8 = 2;
const STATE: u8 = 3;
const KEYS: u8 = 4;
const KEY_UPDATE: u8 = 5;
const KEYS_REMOVED: u8 = 6;
const ANNOTATED: u8 = 7;
/// An index with less to put into a journal is stored as one record.
const JOURNAL_BYTES_MIN: u64 = 512;

/// The stored journal of an index, and the changes that it lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Journal {
    /// The journal holds the messages before this position.
    pub(super) end: u64,
    pub(super) stored_bytes: u64,
    pending: Vec<u8>,
}

/// What a checkpoint must do to the stored journal of an index.
#[derive(Debug, Default)]
pub struct JournalUpdate {
    /// Whether to delete the stored journal first.
    pub replaces: bool,
    /// The bytes to append.
    pub appended: Vec<u8>,
}

impl Journal {
    #[inline]
    pub(super) fn removed(&mut self, position: u64, count: u32) {
        if position < self.end && self.begin(REMOVED) {
            put_u64(&mut self.pending, position);
            put_u32(&mut self.pending, count);
        }
    }

    pub(super) fn keys_removed(&mut self, position: u64, count: u32) {
        if self.begin(KEYS_REMOVED) {
            put_u64(&mut self.pending, position);
            put_u32(&mut self.pending, count);
        }
    }

    pub(super) fn state_set(&mut self, position: u64, state: DeliveryState) {
        if position < self.end && self.begin(STATE) {
            put_u64(&mut self.pending, position);
            state.encode(&mut self.pending);
        }
    }

    pub(super) fn annotated(&mut self, position: u64, annotations: &Annotations) {
        if position < self.end && self.begin(ANNOTATED) {
            put_u64(&mut self.pending, position);
            annotations.encode(&mut self.pending);
        }
    }

    pub(super) fn keys_updated(&mut self, update: &KeyUpdate) {
        if self.begin(KEY_UPDATE) {
            update.encode(&mut self.pending);
        }
    }

    /// Starts a change. Returns false if the next checkpoint rewrites the journal anyway.
    #[inline]
    fn begin(&mut self, tag: u8) -> bool {
        let is_recording = !self.has_overflowed();
        self.pending.extend(is_recording.then_some(tag));
        is_recording
    }

    /// Whether the changes are so many that they are no longer recorded.
    #[inline]
    fn has_overflowed(&self) -> bool {
        self.pending.len() as u64 > self.stored_bytes
    }
}

impl QueueIndex {
    /// Takes the changes since the last call. They must be stored atomically with the next result
    /// of [`Self::encode_without_pages`], which omits what the journal holds.
    pub fn take_journal_update(&mut self) -> JournalUpdate {
        let before = self.journal.take();
        let had_journal = before.is_some();
        let stored = self
            .extents_from(0)
            .take_while(|e| e.location == ExtentLocation::Stored);
        let (end, extent_bytes) = stored.fold((0, 0), |(_, bytes), extent| {
            (extent.end(), bytes + extent.encoded_bytes())
        });
        let annotations = self.annotations.range(0..end);
        let needed_bytes = extent_bytes
            + annotations.map(|(_, added)| added.bytes()).sum::<u64>()
            + self.states.encoded_bytes_before(end)
            + self.keys().map_or(0, KeyIndex::encoded_bytes);
        if self.stream.is_some() || needed_bytes < JOURNAL_BYTES_MIN {
            return JournalUpdate {
                replaces: had_journal,
                appended: Vec::new(),
            };
        }
        let kept = before.filter(|journal| {
            !journal.has_overflowed()
                && journal.stored_bytes + journal.pending.len() as u64 <= 2 * needed_bytes
        });
        let replaces = kept.is_none();
        let mut journal = kept.unwrap_or_default();
        let mut appended = std::mem::take(&mut journal.pending);
        if let Some(keys) = self.keys().filter(|_| replaces) {
            appended.push(KEYS);
            keys.encode(&mut appended);
        }
        if end > journal.end {
            // The journal's last extent may have been merged with later ones.
            let merged = self.extents_from(journal.end).next();
            let from = merged.map_or(journal.end, |extent| extent.first.min(journal.end));
            appended.push(MESSAGES);
            put_u64(&mut appended, from);
            let length_at = appended.len();
            put_u64(&mut appended, 0);
            self.encode_messages(from..end, &mut appended);
            let length = (appended.len() - length_at - 8) as u64;
            appended[length_at..][..8].copy_from_slice(&length.to_le_bytes());
            journal.end = end;
        }
        journal.stored_bytes += appended.len() as u64;
        self.journal = Some(journal);
        JournalUpdate { replaces, appended }
    }

    /// Completes a decoded index record with its journal, which holds the messages before `end`.
    /// Returns `None` if the journal is malformed.
    pub(super) fn with_journal(mut self, end: u64, journal: &[u8]) -> Option<Self> {
        let (mut read, mut all, mut keys) =
            (ByteReader(journal), Self::default(), KeyIndex::default());
        while let Some([tag]) = read.take() {
            match tag {
                MESSAGES => {
                    let (from, length) = (read.u64()?, usize::try_from(read.u64()?).ok()?);
                    let mut part = Self::decode(read.0.split_off(..length)?)?;
                    all.replace_messages(from, &mut part)?;
                }
                REMOVED => {
                    all.remove(read.u64()?, read.u32()?);
                }
                KEYS_REMOVED => {
                    let (position, count) = (read.u64()?, read.u32()?);
                    keys.messages_removed(position..position.saturating_add(count.into()));
                }
                STATE => all.set_state(read.u64()?, 1, DeliveryState::decode(&mut read)?),
                ANNOTATED => all.annotate(read.u64()?, Annotations::decode(&mut read)?),
                KEYS => keys = KeyIndex::decode(&mut read)?,
                KEY_UPDATE => keys.apply(&KeyUpdate::decode(&mut read)?),
                _ => return None,
            }
        }
        all.replace_messages(end, &mut self)?;
        Some(Self {
            extents: all.extents,
            live: all.live,
            position_sum: all.position_sum,
            bytes: all.bytes,
            empty_extents: all.empty_extents,
            states: all.states,
            annotations: all.annotations,
            keys: (keys.len() > 0).then(|| Box::new(keys)),
            journal: Some(Box::new(Journal {
                end,
                stored_bytes: journal.len() as u64,
                pending: Vec::new(),
            })),
            ..self
        })
    }

    /// Replaces the messages from the position `from` on with those of `part`. Returns `None` if
    /// the two do not fit together.
    fn replace_messages(&mut self, from: u64, part: &mut Self) -> Option<()> {
        if part.next < self.next || part.extents.front().is_some_and(|e| e.first < from) {
            return None;
        }
        while let Some(extent) = self.extents.pop_back_if(|extent| extent.end() > from) {
            if extent.live > 0 && extent.first < from {
                return None;
            }
            self.live -= u64::from(extent.live);
            self.position_sum = self.position_sum.wrapping_sub(extent.position_sum());
            self.bytes -= extent.bytes;
            self.empty_extents -= usize::from(extent.live == 0);
        }
        if self.extents.back().is_some_and(|e| e.end() > part.next) {
            return None;
        }
        self.next = part.next;
        self.live += part.live;
        self.position_sum = self.position_sum.wrapping_add(part.position_sum);
        self.bytes = self.bytes.checked_add(part.bytes)?;
        self.extents.append(&mut part.extents);
        self.states.remove(from..u64::MAX);
        self.states.append(std::mem::take(&mut part.states));
        self.annotations.remove(from..u64::MAX);
        for (position, annotations) in part.annotations.range(from..u64::MAX) {
            self.annotations.insert(position, annotations.clone());
        }
        Some(())
    }
}

#[cfg(test)]
mod tests;
