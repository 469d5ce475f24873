//! Describes a version of the definitions by ranges of the previous one, so that a declaration stores
//! about one row.
//!
//! The text is compared in pieces that end with a closing brace. It is never parsed, so the result has
//! the same bytes and the same order.

use crate::{Change, Frame};
use bytes::Bytes;
use std::collections::HashMap;

/// A frame of new text ends with the piece that takes it to this size.
const FRAME_BYTES: usize = 1 << 20;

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

fn reuse(range: &std::ops::Range<usize>) -> Frame {
    Frame::Change(Change::ReusedText(range.start as u64, range.end as u64))
}
