//! Builds a stand-in for a log entry that cannot be read, from the stored values of its live
//! messages.
//!
//! [`record_at`](crate::format::entry::record_at) finds each of those messages in the stand-in where the
//! index says that it is, so deliveries, moves and snapshots can use it like the entry. It holds no
//! operations, and must never be applied or written to a log.

use crate::format::entry::ITEM_BYTES;
use crate::format::stored;
use crate::replica::index::{Extent, ExtentLocation};
use bytes::Bytes;
use std::collections::BTreeMap;
use warren_model::QueueId;

/// Returns the stand-in for the entry that holds `extents`, or `None` if `value_of` lacks one of
/// their live messages. Messages whose values share memory also share a record.
pub fn build<'a>(
    extents: &[(QueueId, Extent)],
    value_of: impl Fn(QueueId, u64) -> Option<&'a Bytes>,
) -> Option<Bytes> {
    let layout = |extent: &Extent| match extent.location {
        ExtentLocation::Entry {
            items_at, block_at, ..
        } => Some((items_at as usize, block_at as usize)),
        ExtentLocation::Stored => None,
    };
    // The records follow all item tables and the starts of all blocks.
    let mut records_at = 0;
    for (_, extent) in extents {
        let (items_at, block_at) = layout(extent)?;
        let items_end = items_at + extent.count as usize * ITEM_BYTES;
        records_at = records_at.max(items_end).max(block_at);
    }
    let (mut entry, mut starts) = (vec![0; records_at], BTreeMap::new());
    for (queue, extent) in extents {
        let (items_at, block_at) = layout(extent)?;
        let arrival_bytes = stored::value_len(0, extent.summary.arrived_ms);
        for n in (0..extent.count).filter(|n| extent.is_live(*n)) {
            let value = value_of(*queue, extent.first + u64::from(n))?;
            let record = &value[..value.len().checked_sub(arrival_bytes)?];
            let start = *starts
                .entry((record.as_ptr(), record.len()))
                .or_insert_with(|| {
                    entry.extend_from_slice(record);
                    entry.len() - record.len()
                });
            let item = [start - block_at, record.len()].map(|field| (field as u32).to_le_bytes());
            entry[items_at + n as usize * ITEM_BYTES..][..ITEM_BYTES]
                .copy_from_slice(item.as_flattened());
        }
    }
    u32::try_from(entry.len()).is_ok().then(|| entry.into())
}
