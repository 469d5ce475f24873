//! The encoding of the values within frames. Integers are little endian.
//!
//! ```text
//! flag        0 or 1 (1)
//! optional    flag [value]
//! list, text  count (4) element*
//! placement   queue (8) position (8) present (1) [state] [key] [offset (8)]
//! state       phase (1) reason (1) at (8) returns (4) failures (4)
//! key         hash (16) expires (8)
//! queue info  number (8) vhost name kind flags (1) [list of TTLs]
//! flags       1 paused, 2 restoring, 4 has TTLs
//! TTL         end position (8) milliseconds (8)
//! kind        0 queue | 1 stream: start (8) first (8) next (8) | 2 history | 3 retained
//! ```
//!
//! `present` has one bit for each optional field, lowest bit first. Other structs are their fields,
//! in the order of `struct_fields!`. Other enums are a code (1) and the fields in `enum_fields!`.

use super::{
    Amendment, BackupHeader, Change, Checkpoint, DetachedKey, Edit, InstantInfo, Key, MessageState,
    MissingQueue, Phase, Placement, PublisherSequence, QueueInfo, QueueKind, QueueNumber, Reason,
    SelectedKind, StreamNames, StreamOffsets,
};
use bytes::Bytes;

/// A value with exactly one encoding.
pub(super) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Removes a value from the start of `input`. Returns `None` if it is truncated or invalid.
    fn take(input: &mut &[u8]) -> Option<Self>;
}

macro_rules! integer_fields {
    ($($integer:ty),*) => {$(
        impl Field for $integer {
            fn put(&self, out: &mut Vec<u8>) {
                self.to_le_bytes().put(out);
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                Field::take(input).map(Self::from_le_bytes)
            }
        }
    )*};
}

macro_rules! struct_fields {
    ($($name:ident { $($field:ident),* })*) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: Field::take(input)?),* })
            }
        }
    )*};
}

macro_rules! enum_fields {
    ($($name:ident { $($code:literal => $variant:ident $(($($field:ident),*))?,)* })*) => {$(
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {$(
                    Self::$variant $(($($field),*))? => {
                        out.push($code);
                        $($($field.put(out);)*)?
                    }
                )*}
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                match u8::take(input)? {
                    $($code => {
                        $($(let $field = Field::take(input)?;)*)?
                        Some(Self::$variant $(($($field),*))?)
                    })*
                    _ => None,
                }
            }
        }
    )*};
}

integer_fields!(u8, u16, u32, u64);

struct_fields! {
    BackupHeader {
        created_ms, cluster, feature_level, non_durable_queues, exclusive_queues, deleted_queues,
        expected_messages
    }
    StreamOffsets { start, first, next }
    MessageState { phase, at, returns, failures }
    Key { hash, expires_ms }
    DetachedKey { key, position }
    StreamNames { offsets, publishers }
    PublisherSequence { reference, sequence, offset }
    MissingQueue { vhost, name, kind, as_of_ms }
    InstantInfo { checkpoint, has_definitions, copy_ms }
    Checkpoint {
        cluster_id, backup, digest, shards, silent_shards, is_complete, non_durable_queues,
        exclusive_queues, deleted_queues
    }
    Amendment { head, tail }
}

enum_fields! {
    SelectedKind {
        0 => Queue,
        1 => Stream,
        2 => History,
        3 => Retained,
    }
    Change {
        0 => Instant(info),
        1 => Listed(queues),
        2 => Deleted(queues),
        3 => ReusedText(start, end),
        4 => Edits(queue, edits),
        5 => StateEnd,
    }
    Edit {
        0 => Reset,
        1 => Cut(cut, next),
        2 => Removed(start, end),
        3 => Totals(messages, bytes),
        4 => State(position, state),
        5 => Key(expires_ms, position, hash),
        6 => Offset(position, offset),
        7 => Amended(position, amendment),
        8 => StoredOffset(name, offset),
        9 => Publisher(reference, last),
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        take_if(bool::take(input)?, input)
    }
}

impl<T: Field> Field for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        T::take(input).map(Self::new)
    }
}

impl Field for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let length = u32::take(input)? as usize;
        input.split_off(..length).map(Self::copy_from_slice)
    }
}

impl<const N: usize> Field for [u8; N] {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        input.split_off(..N)?.try_into().ok()
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        [false, true].get(usize::from(u8::take(input)?)).copied()
    }
}

/// The maximum number of elements of a list. A decoded element is larger than its encoding, so the
/// size of a frame is not a sufficient bound.
const ELEMENTS_MAX: u32 = 1 << 21;

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|element| element.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let count = u32::take(input).filter(|count| *count <= ELEMENTS_MAX)?;
        // The count is not trusted with an allocation. Most lists have one element.
        let mut elements = Self::with_capacity(count.min(1) as usize);
        for _ in 0..count {
            elements.push(T::take(input)?);
        }
        Some(elements)
    }
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Field::take(input)?).ok()
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Some((A::take(input)?, B::take(input)?))
    }
}

impl Field for QueueNumber {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        u64::take(input).map(Self)
    }
}

impl Field for QueueInfo {
    fn put(&self, out: &mut Vec<u8>) {
        self.number.put(out);
        self.vhost.put(out);
        self.name.put(out);
        self.kind.put(out);
        let has_ttls = !self.ttls.is_empty();
        out.push(
            u8::from(self.is_paused) | u8::from(self.is_restoring) << 1 | u8::from(has_ttls) << 2,
        );
        if has_ttls {
            self.ttls.put(out);
        }
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let ((number, vhost), (name, kind)) = Field::take(input)?;
        let flags = u8::take(input).filter(|bits| *bits < 8)?;
        let ttls = match flags & 4 {
            0 => Vec::new(),
            _ => Vec::take(input).filter(|ttls| are_valid_ttls(ttls))?,
        };
        Some(Self {
            number,
            vhost,
            name,
            kind,
            is_paused: flags & 1 != 0,
            is_restoring: flags & 2 != 0,
            ttls,
        })
    }
}

fn are_valid_ttls(ttls: &[(u64, u64)]) -> bool {
    const RANGES_MAX: usize = 33;
    ttls.len() <= RANGES_MAX
        && ttls.is_sorted_by(|a, b| a.0 < b.0)
        && ttls.last().is_some_and(|(end, _)| *end == u64::MAX)
}

impl Field for QueueKind {
    fn put(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Queue => out.push(0),
            Self::Stream(offsets) => (1u8, offsets).put(out),
            Self::History => out.push(2),
            Self::Retained => out.push(3),
        }
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let is_ordered = |at: &StreamOffsets| at.start <= at.first && at.first <= at.next;
        match u8::take(input)? {
            0 => Some(Self::Queue),
            1 => StreamOffsets::take(input)
                .filter(is_ordered)
                .map(Self::Stream),
            2 => Some(Self::History),
            3 => Some(Self::Retained),
            _ => None,
        }
    }
}

/// The reasons, indexed by their codes.
const REASONS: [Reason; 4] = [
    Reason::Rejected,
    Reason::Expired,
    Reason::Maxlen,
    Reason::DeliveryLimit,
];

impl Field for Phase {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&match *self {
            Self::Ready => [0, 0],
            Self::Delayed => [1, 0],
            Self::DeadLettering(reason) => [2, reason as u8],
            Self::Parked(reason) => [3, reason as u8],
        });
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let reason = |code: u8| REASONS.get(usize::from(code)).copied();
        match <[u8; 2]>::take(input)? {
            [0, 0] => Some(Self::Ready),
            [1, 0] => Some(Self::Delayed),
            [2, code] => reason(code).map(Self::DeadLettering),
            [3, code] => reason(code).map(Self::Parked),
            _ => None,
        }
    }
}

impl Field for Placement {
    fn put(&self, out: &mut Vec<u8>) {
        (self.queue, self.position).put(out);
        out.push(
            u8::from(self.state.is_some())
                | u8::from(self.key.is_some()) << 1
                | u8::from(self.offset.is_some()) << 2,
        );
        self.state.iter().for_each(|state| state.put(out));
        self.key.iter().for_each(|key| key.put(out));
        self.offset.iter().for_each(|offset| offset.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let queue = Field::take(input)?;
        let position = u64::take(input).filter(|position| *position < u64::MAX)?;
        let present = u8::take(input).filter(|bits| *bits < 8)?;
        Some(Self {
            queue,
            position,
            state: take_if(present & 1 != 0, input)?,
            key: take_if(present & 2 != 0, input)?,
            offset: take_if(present & 4 != 0, input)?,
        })
    }
}

fn take_if<T: Field>(is_present: bool, input: &mut &[u8]) -> Option<Option<T>> {
    match is_present {
        true => T::take(input).map(Some),
        false => Some(None),
    }
}
