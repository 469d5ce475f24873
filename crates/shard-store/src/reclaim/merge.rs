//! Finds the small chunks that are worth merging. A stream's segment files are merged only with each
//! other, and so are the shared chunks.
//! The crate's [terms](crate#terms) define sections.
//!
//! Invariant: no chunk outside a group holds positions of a queue between those in the group, which
//! keeps the catalog's sections from overlapping.
//!
//! Cost: a merge at least doubles the oldest chunk of a stream's group. A quiet stream therefore has
//! a logarithmic number of small chunks, and each byte is copied a logarithmic number of times.

use crate::chunk::ChunkSummary;
use std::collections::BTreeMap;
use warren_model::QueueId;

/// Chunks below the target size divided by this number are merged with small neighbours.
const SMALL_DIVISOR: u64 = 4;
/// Maximum messages in a merged chunk, which bounds the work of a merge.
const MERGED_MESSAGES_MAX: u64 = 1 << 19;

/// Consecutive small chunks.
#[derive(Default)]
struct Group {
    /// The order and size of each chunk.
    chunks: Vec<(u64, u64)>,
    bytes: u64,
    messages: u64,
    is_of_stream: bool,
}

/// Returns the orders of each group of two or more chunks to merge. `chunks` yields each chunk's
/// order, summary and live messages, in order.
pub(crate) fn groups<'a>(
    chunks: impl Iterator<Item = (u64, &'a ChunkSummary, u64)>,
    target_bytes: u64,
    is_stream: impl Fn(QueueId) -> bool,
) -> Vec<Vec<u64>> {
    let (mut closed, mut shared) = (Vec::new(), Group::default());
    // For each stream, its open group and the order of its latest segment file.
    let mut streams: BTreeMap<QueueId, (Group, u64)> = BTreeMap::new();
    for (order, summary, live) in chunks {
        let group = match &summary.sections[..] {
            [only] if is_stream(only.queue) => {
                let (group, latest) = streams.entry(only.queue).or_default();
                (group.is_of_stream, *latest) = (true, order);
                group
            }
            _ if streams.is_empty() => &mut shared,
            sections => {
                // A stream is in a shared chunk if the disk had no room for its own copy.
                for section in sections {
                    if let Some((group, latest)) = streams.get_mut(&section.queue) {
                        closed.extend(group.close());
                        if shared.chunks.first().is_some_and(|first| first.0 < *latest) {
                            closed.extend(shared.close());
                        }
                    }
                }
                &mut shared
            }
        };
        let is_small = summary.bytes < target_bytes / SMALL_DIVISOR;
        let fits = group.bytes + summary.bytes <= target_bytes
            && group.messages + live <= MERGED_MESSAGES_MAX;
        if !is_small || !fits {
            closed.extend(group.close());
        }
        if is_small {
            group.chunks.push((order, summary.bytes));
            group.bytes += summary.bytes;
            group.messages += live;
        }
    }
    closed.extend(shared.close());
    closed.extend(streams.values_mut().filter_map(|(group, _)| group.close()));
    closed
}

impl Group {
    /// Empties the group, and returns the orders of the chunks that are worth merging.
    fn close(&mut self) -> Option<Vec<u64>> {
        let mut later_bytes = std::mem::take(&mut self.bytes);
        self.messages = 0;
        let outweighs_later = |(_, bytes): &(u64, u64)| {
            later_bytes -= bytes;
            self.is_of_stream && *bytes > later_bytes
        };
        let merged = self.chunks.drain(..).skip_while(outweighs_later);
        let orders: Vec<u64> = merged.map(|(order, _)| order).collect();
        (orders.len() > 1).then_some(orders)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chunk::ChunkBuilder;

    /// Groups chunks, each given as its queues and its size. Queues from 10 on are streams.
    fn groups_of(chunks: &[(&[u64], usize)]) -> Vec<Vec<u64>> {
        let summary = |(queues, bytes): &(&[u64], usize)| {
            let mut builder = ChunkBuilder::default();
            let source = builder.add_source(vec![0; *bytes].into());
            let value = builder.add_value(source, 0..*bytes, 0);
            queues
                .iter()
                .for_each(|queue| builder.add_message(QueueId(*queue), 1, value));
            builder.finish(0).unwrap().0
        };
        let summaries: Vec<_> = chunks.iter().map(summary).collect();
        let chunks = (0..)
            .zip(&summaries)
            .map(|(order, chunk)| (order, chunk, 1));
        let mut found = groups(chunks, 40_000, |queue| queue.0 >= 10);
        found.sort_unstable();
        found
    }

    #[test]
    fn each_stream_is_merged_by_itself() {
        let round: [(&[u64], usize); 3] = [(&[1, 2], 9), (&[10], 9), (&[11], 9)];
        assert_eq!(groups_of(&round.repeat(2)), [[0, 3], [1, 4], [2, 5]]);
    }

    #[test]
    fn stream_chunk_is_not_copied_to_add_a_much_smaller_one() {
        let chunks: [(&[u64], usize); 3] = [(&[10], 5000), (&[10], 9), (&[10], 9)];
        assert_eq!(groups_of(&chunks), [[1, 2]]);
    }

    #[test]
    fn no_group_spans_another_chunk_of_its_stream() {
        let round: [(&[u64], usize); 2] = [(&[10, 11], 9), (&[10], 9)];
        assert!(groups_of(&round.repeat(2)).is_empty());
        assert!(groups_of(&[(&[10], 9), (&[10], 20_000), (&[10], 9)]).is_empty());
    }
}
