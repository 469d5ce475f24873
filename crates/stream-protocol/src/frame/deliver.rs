//! Writes Deliver frames, each of which carries one [`Chunk`].

use super::key;
use super::wire::FrameWriter;
use crate::chunks::Chunk;

const MAGIC_AND_VERSION: u8 = 0x50;
/// The chunk type for messages.
const USER_DATA: u8 = 0;
/// The most that a frame adds to its chunk's data.
pub(crate) const OVERHEAD_BYTES: usize = 65;

/// The state of a stream when entries were read from it.
#[derive(Clone, Copy, Debug)]
pub struct ChunkOrigin {
    /// The leader's term.
    pub epoch: u64,
    /// The first offset of the newest committed chunk.
    pub committed_chunk: u64,
}

/// Appends a Deliver frame.
pub(crate) fn write_deliver(
    out: &mut Vec<u8>,
    version: u16,
    subscription: u8,
    origin: ChunkOrigin,
    chunk: &Chunk<'_>,
) {
    let mut frame = FrameWriter::versioned(out, key::DELIVER, version);
    frame.u8(subscription);
    if version >= 2 {
        frame.u64(origin.committed_chunk);
    }
    frame.u8(MAGIC_AND_VERSION).u8(USER_DATA);
    frame.u16(chunk.entries).u32(chunk.messages);
    frame.u64(chunk.timestamp_ms).u64(origin.epoch);
    frame.u64(chunk.first_offset);
    frame.u32(chunk.crc).u32(chunk.data.len() as u32);
    // The sizes of the trailer and the filter, and padding.
    frame.raw(&[0; 8]).raw(chunk.data);
}
