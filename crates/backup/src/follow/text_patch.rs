//! Describes a version of the definitions by ranges of the previous one, so that a declaration stores
//! about one row.
//!
//! The text is compared in pieces that end with a closing brace. It is never parsed, so the result has
//! the same bytes and the same order.

use crate::{Change, Frame};
use bytes::Bytes;
use std::collections::HashMap;
use std::ops::Range;

/// A frame of new text ends with the piece that takes it to this size.
const FRAME_BYTES: usize = 1 << 20;

/// Reused text can multiply a small input, so the result needs a bound of its own.
const TEXT_BYTES_MAX: usize = u32::MAX as usize;

/// A version of the definitions, in pieces that it shares with earlier versions. Applying a patch thus
/// takes time for each earlier change, and not for each byte.
#[derive(Clone, Debug, Default)]
pub(super) struct PatchedText {
    /// Each piece, after the offset at which it ends. None is empty.
    pieces: Vec<(usize, Bytes)>,
}

impl PatchedText {
    fn len(&self) -> usize {
        self.pieces.last().map_or(0, |(end, _)| *end)
    }

    /// Returns `None` if the text becomes too long.
    pub(super) fn add(&mut self, piece: Bytes) -> Option<()> {
        let end = self.len() + piece.len();
        self.pieces
            .extend((!piece.is_empty()).then_some((end, piece)));
        (end <= TEXT_BYTES_MAX).then_some(())
    }

    /// Appends a range of `old`. Returns `None` if it has no such range.
    pub(super) fn reuse(&mut self, old: &Self, mut range: Range<usize>) -> Option<()> {
        let first = old.pieces.partition_point(|(end, _)| *end <= range.start);
        let mut pieces = old.pieces[first..].iter();
        while !range.is_empty() {
            let (end, piece) = pieces.next()?;
            let start = end - piece.len();
            self.add(piece.slice(range.start - start..range.end.min(*end) - start))?;
            range.start = *end;
        }
        Some(())
    }

    pub(super) fn join(&self) -> Vec<u8> {
        let mut text = Vec::with_capacity(self.len());
        self.pieces
            .iter()
            .for_each(|(_, piece)| text.extend_from_slice(piece));
        text
    }
}

/// Passes at least one frame to `emit`. Together they spell `new`.
pub(super) fn diff(old: &[u8], new: &[u8], emit: &mut impl FnMut(Frame)) {
    let (mut starts, mut at) = (HashMap::new(), 0);
    for piece in pieces(old) {
        starts.entry(piece).or_insert(at);
        at += piece.len();
    }
    // Text is either added or reused, so at most one of the two is not empty.
    let (mut added, mut reused) = (Vec::new(), 0..0);
    for piece in pieces(new) {
        if added.is_empty() && old[reused.end..].starts_with(piece) {
            reused.end += piece.len();
            continue;
        }
        let found = starts.get(piece).map(|start| *start..start + piece.len());
        if !reused.is_empty() {
            emit(reuse(&reused));
        }
        if !added.is_empty() && (found.is_some() || added.len() >= FRAME_BYTES) {
            emit(Frame::Definitions(std::mem::take(&mut added).into()));
        }
        if found.is_none() {
            added.extend_from_slice(piece);
        }
        reused = found.unwrap_or_default();
    }
    emit(match reused.is_empty() {
        true => Frame::Definitions(Bytes::from(added)),
        false => reuse(&reused),
    });
}

fn pieces(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split_inclusive(|byte| *byte == b'}')
}

fn reuse(range: &Range<usize>) -> Frame {
    Frame::Change(Change::ReusedText(range.start as u64, range.end as u64))
}
