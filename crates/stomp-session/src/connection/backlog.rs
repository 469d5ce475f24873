//! Complete frames outside the host's read buffer, and the queue in which they wait for their turn.

use crate::codec::Extent;
use crate::config::FRAME_OVERHEAD;
use std::borrow::Cow;
use std::collections::VecDeque;
use warren_session_host::shrink_if_sparse;

/// The way in which a frame has reached the point of its processing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Origin {
    #[default]
    Input,
    /// The host has let the connection collect it piece by piece, so it may finish under pressure.
    Assembled,
    /// Its transaction was committed.
    Committed,
}

/// A complete frame that is not decoded.
#[derive(Debug)]
pub(super) struct RawFrame<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    pub(super) extent: Extent,
    pub(super) origin: Origin,
}

impl RawFrame<'_> {
    pub(super) fn head(&self) -> &[u8] {
        &self.bytes[..self.extent.head_len]
    }

    pub(super) fn is_command(&self, command: &[u8]) -> bool {
        matches!(self.head().strip_prefix(command), Some([b'\r' | b'\n', ..]))
    }

    /// Returns the memory that is counted for the frame.
    pub(super) fn cost(&self) -> u64 {
        (self.extent.len + FRAME_OVERHEAD) as u64
    }

    pub(super) fn into_owned(self) -> RawFrame<'static> {
        RawFrame {
            bytes: Cow::Owned(self.bytes.into_owned()),
            extent: self.extent,
            origin: self.origin,
        }
    }
}

/// The start of a frame that is too large to wait in the host's read buffer.
#[derive(Debug, Default)]
pub(super) struct PartialFrame {
    pub(super) bytes: Vec<u8>,
    pub(super) origin: Origin,
}

/// One step of a connection's waiting work.
#[derive(Debug)]
pub(super) enum Entry {
    Frame(RawFrame<'static>),
    /// Follows the frames of a `COMMIT` that has this receipt.
    CommitEnd(Box<[u8]>),
}

impl Entry {
    fn cost(&self) -> u64 {
        match self {
            Self::Frame(frame) => frame.cost(),
            Self::CommitEnd(receipt) => receipt.len() as u64,
        }
    }
}

/// The waiting work, oldest first.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The oldest entries, which a `SUBSCRIBE` may pass. Keeping them apart makes its search linear.
    passed: VecDeque<Entry>,
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.passed.is_empty() && self.entries.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn push_back(&mut self, entry: Entry) {
        self.bytes += entry.cost();
        self.entries.push_back(entry);
    }

    pub(super) fn push_front(&mut self, entry: Entry) {
        self.bytes += entry.cost();
        match self.passed.is_empty() {
            true => self.entries.push_front(entry),
            false => self.passed.push_front(entry),
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<Entry> {
        let oldest = match self.passed.is_empty() {
            true => &mut self.entries,
            false => &mut self.passed,
        };
        let entry = oldest.pop_front()?;
        self.bytes -= entry.cost();
        shrink_if_sparse(oldest);
        Some(entry)
    }

    /// Removes the first `SUBSCRIBE`, if `may_pass` is true for all frames before it.
    pub(super) fn take_subscribe(
        &mut self,
        mut may_pass: impl FnMut(&RawFrame<'_>) -> bool,
    ) -> Option<RawFrame<'static>> {
        loop {
            match self.entries.pop_front()? {
                Entry::Frame(raw) if raw.is_command(b"SUBSCRIBE") => {
                    self.bytes -= raw.cost();
                    return Some(raw);
                }
                Entry::Frame(raw) if may_pass(&raw) => self.passed.push_back(Entry::Frame(raw)),
                entry @ (Entry::Frame(_) | Entry::CommitEnd(_)) => {
                    self.entries.push_front(entry);
                    return None;
                }
            }
            shrink_if_sparse(&mut self.entries);
        }
    }

    /// Returns the number of `SEND` frames.
    pub(super) fn sends(&self) -> usize {
        let is_send =
            |entry: &&Entry| matches!(entry, Entry::Frame(raw) if raw.is_command(b"SEND"));
        self.iter().filter(is_send).count()
    }

    fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.passed.iter().chain(&self.entries)
    }

    /// Returns the receipt of the `COMMIT` whose frames are being processed.
    pub(super) fn commit_receipt(&self) -> Option<&[u8]> {
        self.iter().find_map(|entry| match entry {
            Entry::CommitEnd(receipt) => Some(&**receipt),
            Entry::Frame(_) => None,
        })
    }
}
