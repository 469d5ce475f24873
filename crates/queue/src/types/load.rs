//! The replicated state of a queue that a restore loads or has loaded, and its logged changes.
//!
//! ```text
//! change    1 state | 2 next offset (8) | 3 length (1) reference publishing id (8) offset (8)
//! state     TTL start (8) ranges (4) { start (8) end (8) }* has progress (1) [progress]
//! progress  restore (16) phase (1) next position (8) messages (8) updated (8)
//! ```

use crate::codec::{ByteReader, put_u32, put_u64};
use rkyv::{Archive, Deserialize, Serialize};
use std::ops::Range;
use warren_model::{Incarnation, NodeId, SessionId};

/// The session of the batches that hold loaded messages. It ends in the same entry, because a
/// queue's progress already keeps a message from being loaded twice.
pub(crate) const LOAD_SESSION: SessionId = SessionId {
    node: NodeId(0),
    incarnation: Incarnation(0),
    number: u64::MAX,
};
/// Maximum ranges of restored positions. The last one then also covers the publishes that arrive
/// between two loads.
const RANGES_MAX: usize = 32;

const STATE: u8 = 1;
const NEXT_OFFSET: u8 = 2;
const PUBLISHER: u8 = 3;

/// How a restore is using a queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoadPhase {
    /// The queue is loading. It refuses publishes, and neither delivers nor drops a message.
    Restoring,
    /// The queue is loading while clients use it.
    Appending,
    /// The queue is complete and in service, but the restore has not ended.
    Loaded,
}

/// The progress of a restore with one queue.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadProgress {
    /// Identifies the restore. A repeated command has the same id.
    pub restore: [u8; 16],
    /// The phase.
    pub phase: LoadPhase,
    /// The messages before this position of the original queue have been loaded.
    pub next_position: u64,
    /// The number of those messages.
    pub messages: u64,
    /// The Unix time of the last change, in milliseconds.
    pub updated_ms: u64,
}

/// What a queue knows about restores. The leader logs the complete value.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LoadState {
    /// Set until the restore ends.
    pub(crate) progress: Option<LoadProgress>,
    /// The positions of the restored messages, in order. Streams have none.
    pub(crate) restored: Vec<Range<u64>>,
    /// The TTLs and the retention of restored messages count from this time at the earliest.
    pub(crate) ttl_start_ms: u64,
}

/// A logged change that only a restore makes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LoadChange {
    /// Replaces the queue's state.
    State(LoadState),
    /// Raises the offset of a stream's next entry.
    NextOffset(u64),
    /// Sets the sequence of a stream's named publisher.
    Publisher(LoadedPublisher),
}

/// The last publish of a stream's named publisher.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct LoadedPublisher {
    /// The publisher's reference, of at most 255 bytes.
    pub reference: Vec<u8>,
    /// Its highest publishing id.
    pub sequence: u64,
    /// The offset of that entry.
    pub offset: u64,
}

impl LoadPhase {
    /// All phases, indexed by their stored codes.
    const ALL: [Self; 3] = [Self::Restoring, Self::Appending, Self::Loaded];
}

impl LoadProgress {
    /// Whether the queue is out of service.
    #[inline]
    pub fn is_restoring(self) -> bool {
        self.phase == LoadPhase::Restoring
    }

    /// Whether the queue expects more messages.
    pub fn is_loading(self) -> bool {
        self.phase != LoadPhase::Loaded
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.restore);
        out.push(self.phase as u8);
        for number in [self.next_position, self.messages, self.updated_ms] {
            put_u64(out, number);
        }
    }

    fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let (restore, [phase]) = (read.take()?, read.take()?);
        Some(Self {
            restore,
            phase: *LoadPhase::ALL.get(usize::from(phase))?,
            next_position: read.u64()?,
            messages: read.u64()?,
            updated_ms: read.u64()?,
        })
    }
}

impl LoadState {
    pub(crate) fn is_restored(&self, position: u64) -> bool {
        self.restored_range(position).is_some()
    }

    /// Returns the range of restored positions that contains `position`.
    pub(crate) fn restored_range(&self, position: u64) -> Option<&Range<u64>> {
        let at = self.restored.partition_point(|range| range.end <= position);
        self.restored
            .get(at)
            .filter(|range| range.contains(&position))
    }

    /// Adds a position that follows all earlier ones.
    pub(crate) fn add_restored(&mut self, position: u64) {
        let is_full = self.restored.len() >= RANGES_MAX;
        match self.restored.last_mut() {
            Some(last) if last.end >= position || is_full => last.end = position + 1,
            Some(_) | None => self.restored.push(position..position + 1),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.ttl_start_ms);
        put_u32(out, self.restored.len() as u32);
        for range in &self.restored {
            put_u64(out, range.start);
            put_u64(out, range.end);
        }
        out.push(self.progress.is_some().into());
        if let Some(progress) = &self.progress {
            progress.encode(out);
        }
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        let ttl_start_ms = read.u64()?;
        let ranges = (0..read.u32()?).map(|_| Some(read.u64()?..read.u64()?));
        Some(Self {
            ttl_start_ms,
            restored: ranges.collect::<Option<_>>()?,
            progress: match read.flag()? {
                true => Some(LoadProgress::decode(read)?),
                false => None,
            },
        })
    }
}

impl LoadChange {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::State(state) => {
                out.push(STATE);
                state.encode(out);
            }
            Self::NextOffset(offset) => {
                out.push(NEXT_OFFSET);
                put_u64(out, *offset);
            }
            Self::Publisher(publisher) => {
                let len = u8::try_from(publisher.reference.len()).unwrap_or(u8::MAX);
                out.extend([PUBLISHER, len]);
                out.extend(&publisher.reference[..len.into()]);
                put_u64(out, publisher.sequence);
                put_u64(out, publisher.offset);
            }
        }
    }

    pub(crate) fn decode(read: &mut ByteReader<'_>) -> Option<Self> {
        Some(match read.take()? {
            [STATE] => Self::State(LoadState::decode(read)?),
            [NEXT_OFFSET] => Self::NextOffset(read.u64()?),
            [PUBLISHER] => {
                let [len] = read.take()?;
                Self::Publisher(LoadedPublisher {
                    reference: read.0.split_off(..usize::from(len))?.to_vec(),
                    sequence: read.u64()?,
                    offset: read.u64()?,
                })
            }
            _ => return None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_positions_are_exact_up_to_the_limit_and_never_omitted() {
        let mut state = LoadState::default();
        (1..1000).for_each(|n| state.add_restored(2 * n));
        assert_eq!(state.restored.len(), RANGES_MAX);
        assert!((1..1000).all(|n| state.is_restored(2 * n)));
        assert!([1, 3, 63, 1999].iter().all(|at| !state.is_restored(*at)));
    }
}
