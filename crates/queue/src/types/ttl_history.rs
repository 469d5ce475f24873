//! The queue TTL that each message of a queue keeps, as a step function of its position.
//!
//! ```text
//! TTL history   steps (1) { end position (8) milliseconds (8) }*
//! ```

use crate::codec::{ByteReader, put_u64};
use rkyv::{Archive, Deserialize, Serialize};

/// The TTL of a message that does not expire.
pub(crate) const NO_TTL: u64 = u64::MAX;
/// The end of the step that covers all future messages.
const OPEN_END: u64 = u64::MAX;
/// Beyond this number, the two oldest steps are merged into one with the longer TTL.
const STEPS_MAX: usize = 33;

/// The queue TTL of each position. A step is an exclusive end position and a TTL in milliseconds,
/// which is `u64::MAX` if there is none.
///
/// A last step without a TTL is implied, so a queue that never had a TTL allocates nothing.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct TtlHistory(Box<[(u64, u64)]>);

impl TtlHistory {
    /// Parses the result of [`Self::steps`].
    pub fn from_steps(steps: &[(u64, u64)]) -> Option<Self> {
        (steps.len() <= STEPS_MAX && steps.is_sorted_by(|a, b| a.0 < b.0)).then(|| {
            Self(
                steps
                    .strip_suffix(&[(OPEN_END, NO_TTL)])
                    .unwrap_or(steps)
                    .into(),
            )
        })
    }

    /// Returns the steps in order. The last one ends at `u64::MAX`.
    pub fn steps(&self) -> Vec<(u64, u64)> {
        let mut steps = self.0.to_vec();
        if steps.last().is_none_or(|(end, _)| *end < OPEN_END) {
            steps.push((OPEN_END, NO_TTL));
        }
        steps
    }

    pub(crate) fn constant(ttl_ms: u64) -> Self {
        Self::compact(vec![(OPEN_END, ttl_ms)])
    }

    #[inline]
    pub(crate) fn at(&self, position: u64) -> u64 {
        let step = self.0.iter().find(|(end, _)| position < *end);
        step.map_or(NO_TTL, |(_, ttl_ms)| *ttl_ms)
    }

    pub(crate) fn has_shorter_than(&self, ttl_ms: u64) -> bool {
        self.0.iter().any(|(_, own)| *own < ttl_ms)
    }

    /// Returns a history in which the positions from `first` on have this TTL.
    pub(crate) fn changed_from(&self, first: u64, ttl_ms: u64) -> Self {
        let mut steps = self.0.to_vec();
        steps.retain(|(end, _)| *end < first);
        steps.extend([
            (first, self.at(first.saturating_sub(1))),
            (OPEN_END, ttl_ms),
        ]);
        Self::compact(steps)
    }

    fn compact(mut steps: Vec<(u64, u64)>) -> Self {
        steps.dedup_by(|later, earlier| {
            let is_same = later.1 == earlier.1;
            if is_same {
                earlier.0 = later.0;
            }
            is_same
        });
        while steps.len() > STEPS_MAX {
            let (_, oldest_ms) = steps.remove(0);
            steps[0].1 = steps[0].1.max(oldest_ms);
        }
        steps.pop_if(|(_, ttl_ms)| *ttl_ms == NO_TTL);
        Self(steps.into())
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.0.len() as u8);
        for (end, ttl_ms) in &self.0 {
            put_u64(out, *end);
            put_u64(out, *ttl_ms);
        }
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let [count] = read.take()?;
        let steps = (0..count).map(|_| Some((read.u64()?, read.u64()?)));
        Self::from_steps(&steps.collect::<Option<Vec<_>>>()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::{EntryBuilder, EntryOp, EntryReader};
    use crate::replica::index::QueueIndex;
    use warren_model::QueueId;

    #[test]
    fn history_has_fixed_encoding_in_entries_and_indexes() {
        let history = TtlHistory::constant(9).changed_from(7, NO_TTL);
        let encoded = b"\x01\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0";

        let mut builder = EntryBuilder::default();
        builder.ttls(QueueId(3), &history);
        let entry = builder.take();
        assert_eq!(
            entry,
            [&b"\x01\x14\x03\0\0\0\0\0\0\0"[..], encoded].concat()
        );
        assert!(EntryReader::new(&entry).eq([Ok(EntryOp::Ttls(QueueId(3), history.clone()))]));

        let mut index = QueueIndex::default();
        let plain = index.encode();
        index.set_ttl_history(history.clone());
        let stored = index.encode();
        assert_eq!(stored, [&[11][..], encoded, &plain].concat());
        assert_eq!(
            QueueIndex::decode(&stored).unwrap().ttl_history(),
            Some(&history)
        );
    }

    #[test]
    fn history_is_bounded_and_never_shortens_a_ttl() {
        let ttl_at = |position: u64| [NO_TTL, 5, position][position as usize % 3];
        let mut history = TtlHistory::default();
        for position in 1..200 {
            history = history.changed_from(position, ttl_at(position));
            assert_eq!(
                TtlHistory::from_steps(&history.steps()).as_ref(),
                Some(&history)
            );
        }
        assert!((1..200).all(|position| history.at(position) >= ttl_at(position)));
        assert!((170..200).all(|position| history.at(position) == ttl_at(position)));
    }
}
