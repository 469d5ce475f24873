//! [`Fold`], the first pass over a chain. It applies each instant's changes, and so learns which instant
//! holds each live message.

use super::live_ranges::{LiveRanges, remove_entries};
use super::text_patch::PatchedText;
use crate::{
    Amendment, BackupHeader, Change, Edit, Frame, FrameDecoder, MessageState, MissingQueue,
    QueueInfo, QueueNumber,
};
use bytes::Bytes;
use std::collections::BTreeMap;

/// Why no backup can be extracted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FoldError {
    /// The instant lacks this virtual host or queue.
    #[error("the instant has no {0}")]
    NoMatch(String),
    /// The stored bytes are not a chain.
    #[error("the stored frames are invalid: {0}")]
    Damaged(String),
}

/// The state of a chain after some of its instants. It must not be used after an error.
#[derive(Clone, Debug, Default)]
pub struct Fold {
    decoder: FrameDecoder,
    /// The number of instants whose state has ended.
    pub(super) instants: usize,
    /// Whether the next one has begun.
    pub(super) is_open: bool,
    pub(super) header: BackupHeader,
    pub(super) definitions: PatchedText,
    next_definitions: Option<PatchedText>,
    pub(super) queues: BTreeMap<QueueNumber, FoldedQueue>,
    pub(super) missing: BTreeMap<QueueNumber, MissingQueue>,
}

#[derive(Clone, Debug)]
pub(super) struct FoldedQueue {
    pub(super) info: QueueInfo,
    /// Each range has the number of the instant that holds its messages.
    pub(super) live: LiveRanges<usize>,
    pub(super) details: Details,
}

/// The state that [`Edit::Reset`] forgets.
#[derive(Clone, Debug, Default)]
pub(super) struct Details {
    pub(super) states: BTreeMap<u64, MessageState>,
    /// By expiry time and position, which is the order of eviction.
    pub(super) keys: BTreeMap<(u64, u64), [u8; 16]>,
    pub(super) offsets: BTreeMap<u64, u64>,
    pub(super) amendments: BTreeMap<u64, Box<Amendment>>,
    pub(super) stored_offsets: BTreeMap<Vec<u8>, u64>,
    pub(super) publishers: BTreeMap<Vec<u8>, (u64, u64)>,
}

impl Fold {
    /// Takes the next bytes of an instant. Returns true once its state has ended: the rest is not needed,
    /// and the next call must pass the start of the next instant.
    pub fn push(&mut self, bytes: &[u8]) -> Result<bool, FoldError> {
        self.decoder.push(bytes);
        while let Some(frame) = self.decoder.next_frame().map_err(damaged)? {
            self.apply(frame)?;
            if !self.is_open {
                self.decoder = FrameDecoder::default();
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn apply(&mut self, frame: Frame) -> Result<(), FoldError> {
        match (self.is_open, frame) {
            (false, Frame::Begin(header)) => (self.header, self.is_open) = (header, true),
            (true, Frame::Definitions(text)) => {
                // The frame shares its memory with the messages that follow it.
                let (next, text) = (
                    self.next_definitions.get_or_insert_default(),
                    Bytes::copy_from_slice(&text),
                );
                next.add(text).ok_or_else(invalid_patch)?;
            }
            (true, Frame::Change(Change::ReusedText(start, end))) => {
                let next = self.next_definitions.get_or_insert_default();
                next.reuse(&self.definitions, start as usize..end as usize)
                    .ok_or_else(invalid_patch)?;
            }
            (true, Frame::Change(Change::Deleted(numbers))) => {
                for number in numbers {
                    self.queues.remove(&number);
                    self.missing.remove(&number);
                }
            }
            (true, Frame::Missing(number, queue)) => _ = self.missing.insert(number, queue),
            (true, Frame::Queue(info)) => self.describe(info),
            (true, Frame::Change(Change::Edits(number, edits))) => {
                let queue = self.queues.get_mut(&number).ok_or_else(misplaced)?;
                for edit in edits {
                    queue.apply(edit, self.instants)?;
                }
            }
            (true, Frame::Change(Change::StateEnd)) => {
                if let Some(text) = self.next_definitions.take() {
                    self.definitions = text;
                }
                (self.instants, self.is_open) = (self.instants + 1, false);
            }
            _ => return Err(misplaced()),
        }
        Ok(())
    }

    /// A source describes each queue that was missing, because it has no copy to compare it with.
    fn describe(&mut self, info: QueueInfo) {
        self.missing.remove(&info.number);
        let queue = self
            .queues
            .entry(info.number)
            .or_insert_with(|| FoldedQueue {
                info: info.clone(),
                live: LiveRanges::default(),
                details: Details::default(),
            });
        queue.info = info;
    }
}

impl FoldedQueue {
    fn apply(&mut self, edit: Edit, instant: usize) -> Result<(), FoldError> {
        let details = &mut self.details;
        match edit {
            Edit::Reset => *details = Details::default(),
            Edit::Cut(cut, next) => self.live.replace_tail(cut..next, instant),
            Edit::Removed(start, end) => {
                self.live.remove(start..end);
                remove_entries(&mut details.states, start..end);
                remove_entries(&mut details.offsets, start..end);
                remove_entries(&mut details.amendments, start..end);
            }
            Edit::Totals(messages, _) if messages == self.live.count() => {}
            Edit::Totals(..) => return Err(damaged("a queue has the wrong number of messages")),
            Edit::State(position, state) => set(&mut details.states, position, state),
            Edit::Key(expires_ms, position, hash) => {
                set(&mut details.keys, (expires_ms, position), hash);
            }
            Edit::Offset(position, offset) => set(&mut details.offsets, position, offset),
            Edit::Amended(position, added) => set(&mut details.amendments, position, Some(added)),
            Edit::StoredOffset(name, offset) => set(&mut details.stored_offsets, name, offset),
            Edit::Publisher(name, last) => set(&mut details.publishers, name, last),
        }
        Ok(())
    }
}

fn set<K: Ord, V>(entries: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => entries.insert(key, value),
        None => entries.remove(&key),
    };
}

fn invalid_patch() -> FoldError {
    damaged("the definitions exceed 4 GiB, or reuse text that does not exist")
}

pub(super) fn damaged(cause: impl ToString) -> FoldError {
    FoldError::Damaged(cause.to_string())
}

fn misplaced() -> FoldError {
    damaged("a frame is out of place")
}
