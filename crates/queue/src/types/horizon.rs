//! A queue's delivery horizon: the logged bounds beyond which no leader has delivered a message for
//! the first time. A new leader does not flag the messages beyond them as redelivered.
//!
//! ```text
//! horizon   bounds (4) { sequence (2) bound (8) }*
//! ```
//!
//! An update of the queue can move messages to other sequences, so a horizon names the priority scale
//! that it refers to. That takes the form of a bound for a sequence without messages, which earlier
//! releases ignore.

use crate::codec::{ByteReader, put_u32, put_u64};
use warren_model::mutant;
use warren_model::queue_settings::PriorityScale;

const QUORUM_SCALE: u64 = 256;

/// Messages of a queue whose first deliveries follow the order of a *key*.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Sequence(i16);

impl Sequence {
    /// The messages that were published with a delay. Their key is the due time.
    pub(crate) const DELAYED: Self = Self(i16::MIN);
    /// Its bound is the highest priority of a classic queue, or [`QUORUM_SCALE`].
    const SCALE: Self = Self(i16::MIN + 1);

    /// The undelayed messages of one priority. Their key is the position.
    pub(crate) fn of_priority(priority: i16) -> Self {
        Self(priority)
    }
}

/// For each sequence of messages, the key from which none has been delivered. A sequence that is
/// not listed has no bound.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DeliveryHorizon(Vec<(Sequence, u64)>);

impl DeliveryHorizon {
    /// The bound of a sequence in which any message may have been delivered.
    pub(crate) const UNBOUNDED: u64 = u64::MAX;

    pub(crate) fn new(mut bounds: Vec<(Sequence, u64)>) -> Self {
        bounds.retain(|(_, bound)| *bound != Self::UNBOUNDED);
        bounds.sort_unstable();
        Self(bounds)
    }

    pub(crate) fn is_unbounded(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn bound(&self, sequence: Sequence) -> u64 {
        let at = self.0.binary_search_by_key(&sequence, |(own, _)| *own);
        at.map_or(Self::UNBOUNDED, |at| self.0[at].1)
    }

    /// Returns the scale that the bounds refer to, if the horizon names one.
    pub(crate) fn scale(&self) -> Option<PriorityScale> {
        if mutant!(HorizonScaleIgnored) {
            return None;
        }
        match self.bound(Sequence::SCALE) {
            QUORUM_SCALE => Some(PriorityScale::Quorum),
            max => u8::try_from(max).ok().map(PriorityScale::Classic),
        }
    }

    /// Names the scale, unless the horizon has one or needs none.
    pub(crate) fn assume_scale(&mut self, scale: PriorityScale) {
        if !self.is_unbounded() && self.scale().is_none() {
            let code = match scale {
                PriorityScale::Classic(max) => max.into(),
                PriorityScale::Quorum => QUORUM_SCALE,
            };
            self.0.push((Sequence::SCALE, code));
            self.0.sort_unstable();
        }
    }

    /// Returns the bound of a sequence of `scale`, or `None` if the horizon has other sequences.
    pub(crate) fn bound_in(&self, scale: PriorityScale, sequence: Sequence) -> Option<u64> {
        (sequence == Sequence::DELAYED || self.scale().is_none_or(|own| own == scale))
            .then(|| self.bound(sequence))
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u32(out, self.0.len() as u32);
        for (Sequence(sequence), bound) in &self.0 {
            out.extend(sequence.to_le_bytes());
            put_u64(out, *bound);
        }
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let bounds = (0..read.u32()?)
            .map(|_| Some((Sequence(i16::from_le_bytes(read.take()?)), read.u64()?)));
        bounds.collect::<Option<_>>().map(Self::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::{EntryBuilder, EntryOp, EntryReader};
    use crate::replica::index::QueueIndex;
    use warren_model::QueueId;

    #[test]
    fn horizon_has_fixed_encoding_in_entries_and_indexes() {
        let bounds = [(Sequence::of_priority(-4), 7), (Sequence::DELAYED, 9)];
        let horizon = DeliveryHorizon::new(bounds.into());
        let encoded = b"\x02\0\0\0\0\x80\x09\0\0\0\0\0\0\0\xfc\xff\x07\0\0\0\0\0\0\0";

        let mut builder = EntryBuilder::default();
        builder.horizon(QueueId(3), &horizon);
        let entry = builder.take();
        assert_eq!(
            entry,
            [&b"\x01\x0f\x03\0\0\0\0\0\0\0"[..], encoded].concat()
        );
        let op = EntryOp::Horizon(QueueId(3), horizon.clone());
        assert!(EntryReader::new(&entry).eq([Ok(op)]));

        let mut index = QueueIndex::default();
        let unbounded = index.encode();
        index.set_horizon(horizon.clone());
        let stored = index.encode();
        assert_eq!(stored, [&[5][..], encoded, &unbounded].concat());
        assert_eq!(QueueIndex::decode(&stored).unwrap().horizon(), &horizon);
    }
}
