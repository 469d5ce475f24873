//! The *annotations* of a queue's messages: headers that consumers have added when they returned them.
//!
//! A stored record never changes and may belong to several queues, so annotations are replicated
//! beside it, and merged into each copy that leaves the queue.
//!
//! ```text
//! map           count (4) { position (8) annotations }*
//! annotations   length (4) field table entries
//! ```

use crate::codec::{ByteReader, put_u32, put_u64};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use warren_amqp091::{Table, TableBuilder};
use warren_model::consumer::ANNOTATION_BYTES_MAX;

/// The approximate memory of a map entry and its allocation, without the headers.
const ENTRY_BYTES: u64 = 80;

/// The annotations of one message, most recent first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Annotations(Arc<[u8]>);

impl Annotations {
    /// Merges `added` into `earlier`. Also returns whether all fit into [`ANNOTATION_BYTES_MAX`];
    /// otherwise the oldest are left out.
    pub(crate) fn merge(earlier: Option<&Self>, added: Table<'_>) -> (Self, bool) {
        let earlier = earlier.map(Self::headers).unwrap_or_default();
        let mut merged = TableBuilder::with_capacity(added.as_bytes().len());
        let (mut names, mut fitting) = (std::collections::BTreeSet::new(), 0);
        for (name, value) in added.iter().chain(earlier.iter()) {
            if names.insert(name.as_bytes()) {
                merged.put_value(name.as_bytes(), &value);
            }
            match merged.as_table().as_bytes().len() {
                len @ ..=ANNOTATION_BYTES_MAX => fitting = len,
                _ => break,
            }
        }
        let bytes = merged.as_table().as_bytes();
        (Self(bytes[..fitting].into()), fitting == bytes.len())
    }

    pub(crate) fn headers(&self) -> Table<'_> {
        Table::parse(&self.0).unwrap_or_default()
    }

    /// Returns the approximate memory in a map, which exceeds the encoded size.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.len() as u64 + ENTRY_BYTES
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u32(out, self.0.len() as u32);
        out.extend_from_slice(&self.0);
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let len = read.u32()? as usize;
        Some(Self(read.0.split_off(..len)?.into()))
    }
}

/// A map from positions to annotations. It takes one word while it is empty, as in most queues.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct AnnotationMap(Option<Box<Entries>>);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Entries {
    by_position: BTreeMap<u64, Annotations>,
    bytes: u64,
}

impl AnnotationMap {
    #[inline]
    pub(crate) fn get(&self, position: u64) -> Option<&Annotations> {
        self.0.as_ref()?.by_position.get(&position)
    }

    /// Returns the sum of [`Annotations::bytes`].
    pub(crate) fn bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |entries| entries.bytes)
    }

    pub(crate) fn range(&self, positions: Range<u64>) -> impl Iterator<Item = (u64, &Annotations)> {
        let entries = self
            .0
            .iter()
            .flat_map(move |entries| entries.by_position.range(positions.start..));
        entries
            .take_while(move |(position, _)| **position < positions.end)
            .map(|(position, annotations)| (*position, annotations))
    }

    pub(crate) fn insert(&mut self, position: u64, annotations: Annotations) {
        let entries = self.0.get_or_insert_default();
        entries.bytes += annotations.bytes();
        if let Some(replaced) = entries.by_position.insert(position, annotations) {
            entries.bytes -= replaced.bytes();
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, positions: Range<u64>) {
        if let Some(entries) = &mut self.0 {
            let removed = entries.by_position.extract_if(positions, |_, _| true);
            entries.bytes -= removed.map(|(_, removed)| removed.bytes()).sum::<u64>();
            self.0.take_if(|entries| entries.by_position.is_empty());
        }
    }

    /// Encodes the annotations of these positions.
    pub(crate) fn encode(&self, positions: Range<u64>, out: &mut Vec<u8>) {
        put_u32(out, self.range(positions.clone()).count() as u32);
        for (position, annotations) in self.range(positions) {
            put_u64(out, position);
            annotations.encode(out);
        }
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let mut map = Self::default();
        for _ in 0..read.u32()? {
            map.insert(read.u64()?, Annotations::decode(read)?);
        }
        Some(map)
    }
}
