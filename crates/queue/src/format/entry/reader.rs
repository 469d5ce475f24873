//! Decodes the operations of a [log entry](super), and locates its records without copying them.

use super::{
    ACTIVE, ANNOTATED, BATCH, BATCH_HEADER_BYTES, CAUSE, DEAD_LETTER_SOURCE, DELIVERED_TO, DROPPED,
    EARLY, ENDED, EntryOp, GONE, HORIZON, ITEM_BYTES, KEYS, LOAD, MessageRun, MessageSpan, PAUSED,
    REFUSED, REMOVED, RETURNED, RUN_BYTES, SEALED, SKIPPED, SPAN_BYTES, STATE_SET, STREAM, TIME,
    TTLS, UNUSED, VERSION,
};
use crate::codec::ByteReader;
use crate::stream::StreamChange;
use crate::types::annotations::Annotations;
use crate::types::cause::ChangeCause;
use crate::types::dead_letter_source::DeadLetterSource;
use crate::types::delivery_state::DeliveryState;
use crate::types::horizon::DeliveryHorizon;
use crate::types::keys::KeyUpdate;
use crate::types::load::LoadChange;
use crate::types::refused_items::RefusedItems;
use crate::types::ttl_history::TtlHistory;
use warren_model::{Incarnation, NodeId, QueueId, SessionId};

/// The error for an entry that cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed shard log entry at byte {at}")]
pub struct MalformedEntry {
    /// The byte offset at which decoding failed.
    pub at: usize,
}

/// Iterates over the operations of an entry. An empty entry has none.
#[derive(Debug)]
pub struct EntryReader<'a> {
    entry: &'a [u8],
    at: usize,
}

impl<'a> EntryReader<'a> {
    /// Creates a reader at the start of `entry`.
    pub fn new(entry: &'a [u8]) -> Self {
        Self { entry, at: 0 }
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], MalformedEntry> {
        let bad = MalformedEntry { at: self.at };
        let end = self.at.checked_add(len).ok_or(bad)?;
        let taken = self.entry.get(self.at..end).ok_or(bad)?;
        self.at = end;
        Ok(taken)
    }

    fn table(&mut self, count: u32, each: usize) -> Result<&'a [u8], MalformedEntry> {
        let bad = MalformedEntry { at: self.at };
        self.take((count as usize).checked_mul(each).ok_or(bad)?)
    }

    fn next_op(&mut self) -> Result<EntryOp<'a>, MalformedEntry> {
        if self.at == 0 && self.take(1)? != [VERSION] {
            return Err(MalformedEntry { at: 0 });
        }
        let at = self.at;
        let bad = MalformedEntry { at };
        Ok(match self.take(1)? {
            [BATCH] => {
                let head = self.take(BATCH_HEADER_BYTES)?;
                let [runs, items, removals, block] = [32, 36, 40, 44].map(|i| u32_at(head, i));
                let runs = self.table(runs, RUN_BYTES)?;
                let (each_run, _) = runs.as_chunks::<RUN_BYTES>();
                let counted: u64 = each_run.iter().map(|run| u64::from(u32_at(run, 8))).sum();
                if counted != u64::from(items) {
                    return Err(bad);
                }
                let items_at = u32::try_from(self.at).map_err(|_| bad)?;
                let items = self.table(items, ITEM_BYTES)?;
                let removals = self.table(removals, SPAN_BYTES)?;
                let block_at = u32::try_from(self.at).map_err(|_| bad)?;
                self.take(block as usize)?;
                let inside = |item: &[u8; ITEM_BYTES]| {
                    u64::from(u32_at(item, 0)) + u64::from(u32_at(item, 4)) <= u64::from(block)
                };
                if !items.as_chunks().0.iter().all(inside) {
                    return Err(bad);
                }
                EntryOp::Batch(EntryBatch {
                    session: session_at(head, 0),
                    number: u64_at(head, 24),
                    runs,
                    removals,
                    items_at,
                    block_at,
                })
            }
            [REMOVED] => EntryOp::Removed(span_of(self.take(SPAN_BYTES)?)),
            [RETURNED] => {
                let op = self.take(16)?;
                EntryOp::Returned(QueueId(u64_at(op, 0)), u64_at(op, 8))
            }
            [DROPPED] => EntryOp::Dropped(self.queue()?),
            [GONE] => EntryOp::SessionEnded(session_at(self.take(24)?, 0)),
            [ENDED] => {
                let op = self.take(16)?;
                EntryOp::IncarnationEnded(NodeId(u64_at(op, 0)), Incarnation(u64_at(op, 8)))
            }
            [DELIVERED_TO] => {
                let op = self.take(16)?;
                EntryOp::DeliveredTo(QueueId(u64_at(op, 0)), u64_at(op, 8))
            }
            [TIME] => EntryOp::Time(self.read(ByteReader::u64)?),
            [STATE_SET] => EntryOp::StateSet(
                span_of(self.take(SPAN_BYTES)?),
                self.read(DeliveryState::decode)?,
            ),
            [REFUSED] => EntryOp::Refused(
                self.read(ByteReader::session)?,
                self.read(RefusedItems::decode)?,
            ),
            [PAUSED] => EntryOp::Paused(self.queue()?, self.read(ByteReader::flag)?),
            [SEALED] => EntryOp::Sealed(self.queue()?),
            [EARLY] => EntryOp::Early(self.queue()?),
            [SKIPPED] => EntryOp::Skipped(self.queue()?, self.read(ByteReader::u64)?),
            [ACTIVE] => EntryOp::Active(self.queue()?, self.read(ByteReader::consumer)?),
            [CAUSE] => EntryOp::Cause(
                *ChangeCause::ALL
                    .get(usize::from(self.take(1)?[0]))
                    .ok_or(bad)?,
            ),
            [UNUSED] => EntryOp::Unused(self.queue()?, self.read(ByteReader::u64)?),
            [STREAM] => EntryOp::Stream(self.queue()?, self.read(StreamChange::decode)?),
            [HORIZON] => EntryOp::Horizon(self.queue()?, self.read(DeliveryHorizon::decode)?),
            [TTLS] => EntryOp::Ttls(self.queue()?, self.read(TtlHistory::decode)?),
            [KEYS] => EntryOp::Keys(self.queue()?, self.read(KeyUpdate::decode)?),
            [DEAD_LETTER_SOURCE] => EntryOp::DeadLetterSource(
                self.queue()?,
                self.read(DeadLetterSource::decode)?.into(),
            ),
            [ANNOTATED] => EntryOp::Annotated(
                self.queue()?,
                self.read(ByteReader::u64)?,
                self.read(Annotations::decode)?,
            ),
            [LOAD] => EntryOp::Load(self.queue()?, self.read(LoadChange::decode)?),
            _ => return Err(bad),
        })
    }

    fn queue(&mut self) -> Result<QueueId, MalformedEntry> {
        self.read(ByteReader::u64).map(QueueId)
    }

    fn read<T>(
        &mut self,
        part: impl FnOnce(&mut ByteReader<'a>) -> Option<T>,
    ) -> Result<T, MalformedEntry> {
        let mut read = ByteReader(&self.entry[self.at..]);
        let part = part(&mut read).ok_or(MalformedEntry { at: self.at })?;
        self.at = self.entry.len() - read.0.len();
        Ok(part)
    }
}

impl<'a> Iterator for EntryReader<'a> {
    type Item = Result<EntryOp<'a>, MalformedEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.entry.len() {
            return None;
        }
        let op = self.next_op();
        if op.is_err() {
            self.at = self.entry.len();
        }
        Some(op)
    }
}

/// A borrowed view of a batch within an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryBatch<'a> {
    /// The publishing session.
    pub session: SessionId,
    /// Sequence number among the session's batches for this shard, starting at 1.
    pub number: u64,
    runs: &'a [u8],
    removals: &'a [u8],
    items_at: u32,
    block_at: u32,
}

impl EntryBatch<'_> {
    /// Returns the runs. Those of one queue are in arrival order.
    pub fn runs(&self) -> impl Iterator<Item = MessageRun> + '_ {
        let (mut items_at, block_at) = (self.items_at, self.block_at);
        let (runs, _) = self.runs.as_chunks::<RUN_BYTES>();
        runs.iter().map(move |run| {
            let count = u32_at(run, 8);
            let at = items_at;
            items_at += count * ITEM_BYTES as u32;
            MessageRun {
                queue: QueueId(u64_at(run, 0)),
                count,
                items_at: at,
                block_at,
            }
        })
    }

    /// Returns the spans of removed messages.
    pub fn removals(&self) -> impl Iterator<Item = MessageSpan> + '_ {
        let (spans, _) = self.removals.as_chunks::<SPAN_BYTES>();
        spans.iter().map(|span| span_of(span))
    }

    /// Returns a batch with the number 1 and without the removals.
    pub(crate) fn publishes_as_first_batch(self) -> Self {
        Self {
            number: 1,
            removals: &[],
            ..self
        }
    }
}

/// Returns the offset and length, within the entry, of a run's `n`th record, or `None` if the entry
/// is too short.
#[inline]
pub fn record_at(entry: &[u8], items_at: u32, block_at: u32, n: u32) -> Option<(u32, u32)> {
    let at = items_at as usize + n as usize * ITEM_BYTES;
    let item = entry.get(at..at + ITEM_BYTES)?;
    let (offset, len) = (u32_at(item, 0), u32_at(item, 4));
    let start = block_at.checked_add(offset)?;
    let end = start.checked_add(len)?;
    (end as usize <= entry.len()).then_some((start, len))
}

fn span_of(bytes: &[u8]) -> MessageSpan {
    MessageSpan {
        queue: QueueId(u64_at(bytes, 0)),
        position: u64_at(bytes, 8),
        count: u32_at(bytes, 16),
    }
}

#[inline]
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut n = [0; 8];
    n.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(n)
}

#[inline]
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut n = [0; 4];
    n.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(n)
}

fn session_at(bytes: &[u8], at: usize) -> SessionId {
    SessionId {
        node: NodeId(u64_at(bytes, at)),
        incarnation: Incarnation(u64_at(bytes, at + 8)),
        number: u64_at(bytes, at + 16),
    }
}
