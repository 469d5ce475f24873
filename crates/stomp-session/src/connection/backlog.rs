//! Complete frames outside the host's read buffer, and the queue in which they wait for their turn.

use crate::codec::Extent;
use crate::config::FRAME_OVERHEAD;
use std::borrow::Cow;
use std::collections::VecDeque;
use warren_host::shrink_if_sparse;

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
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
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
        self.entries.push_front(entry);
    }

    pub(super) fn pop_front(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.cost();
        shrink_if_sparse(&mut self.entries);
        Some(entry)
    }

    /// Returns the receipt of the `COMMIT` whose frames are being processed.
    pub(super) fn commit_receipt(&self) -> Option<&[u8]> {
        self.entries.iter().find_map(|entry| match entry {
            Entry::CommitEnd(receipt) => Some(&**receipt),
            Entry::Frame(_) => None,
        })
    }
}
