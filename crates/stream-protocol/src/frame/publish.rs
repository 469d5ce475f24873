//! The entries of a Publish frame.

use super::wire::{DecodeError, Reader};
use crate::sub_batch::SubBatch;

/// The bit in an entry's first byte that marks a sub-entry batch.
pub(crate) const SUB_BATCH_FLAG: u8 = 0x80;
/// The position of the compression code in that byte.
pub(crate) const COMPRESSION_SHIFT: u8 = 4;

/// A message or a sub-entry batch, borrowed from the read buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PublishedEntry<'a> {
    /// The number by which the entry is confirmed and deduplicated.
    pub publishing_id: u64,
    /// The value that consumers' filters match; empty if there is none.
    pub filter_value: &'a [u8],
    /// Set if `data` is a batch of messages.
    pub sub_batch: Option<SubBatch>,
    /// The encoded message or batch.
    pub data: &'a [u8],
}

impl<'a> PublishedEntry<'a> {
    pub(crate) fn decode(fields: &mut Reader<'a>, version: u16) -> Result<Self, DecodeError> {
        let publishing_id = fields.u64()?;
        let filter_value = if version >= 2 {
            fields.short_bytes()?
        } else {
            &[]
        };
        let sub_batch = match fields.0.first() {
            Some(first) if first & SUB_BATCH_FLAG != 0 => Some(SubBatch {
                compression: (fields.u8()? & !SUB_BATCH_FLAG) >> COMPRESSION_SHIFT,
                records: fields.u16()?,
                uncompressed_bytes: fields.u32()?,
            }),
            _ => None,
        };
        let len = fields.u32()?;
        Ok(Self {
            publishing_id,
            filter_value,
            sub_batch,
            data: fields.take(len as usize)?,
        })
    }
}
