//! Assembles a chunk, and decides the order of its values.
//! The crate's [terms](crate#terms) define sections and runs.

use super::{ChunkSummary, KnownFile, OFFSET_BYTES, Run, Section, list};
use crate::ChunkLayout;
use bytes::{BufMut, Bytes};
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::QueueId;
use warren_queue::{OrderProperties, stored};

/// A reordered section gets a list if its runs would have fewer messages than this on average.
const RUN_MESSAGES_MIN: usize = 16;

/// The position of a message, and the index of its value in [`ChunkBuilder::values`].
type PendingMessage = (u64, usize);

/// A value that has yet to be copied into a chunk.
struct PendingValue {
    source: usize,
    range: Range<usize>,
    arrived_ms: u64,
}

impl PendingValue {
    fn len(&self) -> usize {
        stored::value_len(self.range.len(), self.arrived_ms)
    }
}

/// Assembles a chunk. It refers to its sources, and copies each value once at the end.
#[derive(Default)]
pub(crate) struct ChunkBuilder {
    sources: Vec<Bytes>,
    values: Vec<PendingValue>,
    /// Each queue's messages by position, with handles as their values. Runs keep the memory
    /// proportional to the chunk's size, however many queues share a value.
    queues: BTreeMap<QueueId, Vec<Run>>,
    bytes: u64,
}

impl ChunkBuilder {
    /// Adds a log entry or a chunk, and returns its handle for [`Self::add_value`].
    pub(crate) fn add_source(&mut self, source: Bytes) -> usize {
        self.sources.push(source);
        self.sources.len() - 1
    }

    /// Adds a value and returns its handle for [`Self::add_message`]. It consists of a range of a
    /// source, followed by `arrived_ms` unless that is 0.
    pub(crate) fn add_value(
        &mut self,
        source: usize,
        range: Range<usize>,
        arrived_ms: u64,
    ) -> usize {
        let value = PendingValue {
            source,
            range,
            arrived_ms,
        };
        self.bytes += value.len() as u64;
        self.values.push(value);
        self.values.len() - 1
    }

    /// Adds a message. A queue's messages must be added in ascending order of position.
    pub(crate) fn add_message(&mut self, queue: QueueId, position: u64, value: usize) {
        self.bytes += OFFSET_BYTES;
        Run::append(
            self.queues.entry(queue).or_default(),
            position,
            value as u32,
        );
    }

    /// Returns the approximate size of the chunk so far.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the chunk in position order and its summary, or `None` if no message was added.
    #[cfg(test)]
    pub(crate) fn finish(self, number: u64) -> Option<(ChunkSummary, Bytes)> {
        self.finish_in_order(number, &ChunkLayout::default())
    }

    /// Returns the chunk and its summary, or `None` if no message was added. Each queue's values are in
    /// the order that `layout` gives.
    pub(crate) fn finish_in_order(
        self,
        number: u64,
        layout: &ChunkLayout,
    ) -> Option<(ChunkSummary, Bytes)> {
        let reordered = self.reorder(layout);
        let (numbers, values) = self.number_values(&reordered);
        let (mut sections, mut runs) = (Vec::new(), Vec::new());
        for (&queue, pending) in &self.queues {
            let numbered = |(position, handle): PendingMessage| (position, numbers[handle]);
            let positions = pending.first()?.position..messages_of(pending).next_back()?.0 + 1;
            let (first_run, own_runs) =
                (runs_in(&runs), runs_of(messages_of(pending).map(numbered)));
            let listed = reordered.get(&queue).filter(|in_order| {
                own_runs.len() * RUN_MESSAGES_MIN > in_order.len()
                    && positions.end - positions.start <= u32::MAX.into()
            });
            if let Some(in_order) = listed {
                let entries: Vec<_> = in_order.iter().copied().map(numbered).collect();
                list::encode(positions.start, &entries, &mut runs);
            } else {
                own_runs.iter().for_each(|run| run.encode(&mut runs));
            }
            sections.push(Section {
                queue,
                positions,
                messages: pending.iter().map(|run| run.count).sum(),
                runs: first_run..runs_in(&runs),
                cursors: listed.map(|_| list::ListCursors::default()),
            });
        }
        let mut summary = ChunkSummary {
            number,
            bytes: 0,
            values: values.len() as u32,
            largest_value: values.iter().map(|value| value.len() as u32).max()?,
            sections,
            known_file: KnownFile::default(),
        };
        let mut offset = summary.offsets().end;
        summary.bytes = offset + values.iter().map(|value| value.len() as u64).sum::<u64>();
        let mut out = Vec::with_capacity(summary.bytes as usize);
        summary.encode(&mut out);
        out.extend_from_slice(&runs);
        out.put_u32_le(offset as u32);
        for value in &values {
            offset += value.len() as u64;
            out.put_u32_le(offset as u32);
        }
        for value in values {
            stored::append_value(&mut out, self.bytes_of(value), value.arrived_ms);
        }
        Some((summary, out.into()))
    }

    fn bytes_of(&self, value: &PendingValue) -> &[u8] {
        &self.sources[value.source][value.range.clone()]
    }

    /// Returns the messages in delivery order, for each queue in which that is not position order.
    fn reorder(&self, layout: &ChunkLayout) -> BTreeMap<QueueId, Vec<PendingMessage>> {
        let values = self.values.iter();
        let properties = values.map(|v| OrderProperties::of(self.bytes_of(v), v.arrived_ms));
        let is_plain = |properties: OrderProperties| properties == OrderProperties::default();
        if layout.is_by_position() || properties.clone().all(is_plain) {
            return BTreeMap::new();
        }
        let properties: Vec<OrderProperties> = properties.collect();
        let reordered = self.queues.iter().filter_map(|(&queue, pending)| {
            let settings = layout.settings(queue)?;
            let key = |message: &PendingMessage| properties[message.1].sort_key(&settings);
            if messages_of(pending).is_sorted_by_key(|message| key(&message)) {
                return None;
            }
            let mut in_order = Vec::from_iter(messages_of(pending));
            in_order.sort_by_cached_key(key);
            Some((queue, in_order))
        });
        reordered.collect()
    }

    /// Numbers the values in the order of their first use. Returns the number for each handle, and
    /// the values in that order.
    ///
    /// The queues in position order come first. They read shared values as a stream, which another
    /// order would slow down far more than it speeds up the other queues.
    fn number_values(
        &self,
        reordered: &BTreeMap<QueueId, Vec<PendingMessage>>,
    ) -> (Vec<u32>, Vec<&PendingValue>) {
        let by_position = self
            .queues
            .iter()
            .filter(|(queue, _)| !reordered.contains_key(queue));
        let (mut numbers, mut values) = (vec![u32::MAX; self.values.len()], Vec::new());
        let by_position = by_position.flat_map(|(_, pending)| messages_of(pending));
        for (_, handle) in by_position.chain(reordered.values().flatten().copied()) {
            if numbers[handle] == u32::MAX {
                numbers[handle] = values.len() as u32;
                values.push(&self.values[handle]);
            }
        }
        (numbers, values)
    }
}

fn messages_of(runs: &[Run]) -> impl DoubleEndedIterator<Item = PendingMessage> {
    runs.iter().copied().flat_map(Run::messages)
}

/// Groups positions, which must ascend, and their values into runs.
fn runs_of(messages: impl Iterator<Item = (u64, u32)>) -> Vec<Run> {
    let mut runs = Vec::new();
    messages.for_each(|(position, value)| Run::append(&mut runs, position, value));
    runs
}

fn runs_in(encoded: &[u8]) -> u32 {
    (encoded.len() as u64 / super::RUN_BYTES) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_values_take_one_run_per_queue() {
        let mut builder = ChunkBuilder::default();
        let source = builder.add_source("m".into());
        for position in 1..=100 {
            let value = builder.add_value(source, 0..1, 0);
            (0..50).for_each(|queue| builder.add_message(QueueId(queue), position, value));
        }
        assert_eq!(builder.queues.values().flatten().count(), 50);
        assert_eq!(builder.finish(0).unwrap().0.messages(), 5000);
    }
}
