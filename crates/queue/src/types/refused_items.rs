//! The publishes of one batch that full queues have refused.

use crate::codec::{ByteReader, put_u32, put_u64};

/// The refused items of one batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RefusedItems {
    /// The batch's sequence number.
    pub batch: u64,
    /// Sorted ranges of refused items, each as first index and length.
    runs: Vec<(u32, u32)>,
}

impl RefusedItems {
    /// Creates the set from the sorted item indexes of batch number `batch`.
    pub fn new(batch: u64, items: &[u32]) -> Self {
        let runs = items.chunk_by(|a, b| a + 1 == *b);
        let runs = runs.map(|run| (run[0], run.len() as u32)).collect();
        Self { batch, runs }
    }

    pub(crate) fn contains(&self, item: u32) -> bool {
        let before = self.runs.partition_point(|(first, _)| *first <= item);
        let run = self.runs[..before].last();
        run.is_some_and(|(first, count)| item - first < *count)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.batch);
        put_u32(out, self.runs.len() as u32);
        for (first, count) in &self.runs {
            put_u32(out, *first);
            put_u32(out, *count);
        }
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let batch = read.u64()?;
        let runs = (0..read.u32()?).map(|_| Some((read.u32()?, read.u32()?)));
        let runs: Vec<(u32, u32)> = runs.collect::<Option<_>>()?;
        runs.is_sorted().then_some(Self { batch, runs })
    }
}
