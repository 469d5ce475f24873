//! Sub-entry batches: several messages that a client packs, and may compress, into one entry.
//!
//! A stream stores and delivers a batch as it was published. The server unpacks it to verify it
//! when it arrives, and to convert its messages for an AMQP 0-9-1 consumer.
//!
//! Cost: decompression stops within one block of the size that the batch declares, which is 128 KiB at
//! most. No size in the compressed data's headers determines an allocation of more than a few MiB.

use crate::frame::wire::Reader;
use std::borrow::Cow;
use std::io::{self, Read};

/// The maximum size of a batch after decompression.
pub const UNCOMPRESSED_MAX: usize = 64 << 20;

/// The header of a sub-entry batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubBatch {
    /// 0 for none, 1 for gzip, 2 for framed Snappy, 3 for LZ4 frames, 4 for Zstandard.
    pub compression: u8,
    /// The number of messages.
    pub records: u16,
    /// The size of the data after decompression.
    pub uncompressed_bytes: u32,
}

/// The reason why a sub-entry batch is refused.
#[derive(Debug, thiserror::Error)]
pub enum SubBatchError {
    /// The compression code is not defined.
    #[error("unknown compression {0}")]
    UnknownCompression(u8),
    /// The declared size exceeds [`UNCOMPRESSED_MAX`].
    #[error("the uncompressed size exceeds {UNCOMPRESSED_MAX} bytes")]
    TooLarge,
    /// The compressed data is malformed, or its checksum is wrong.
    #[error("failed to decompress the batch: {0}")]
    Corrupt(#[from] io::Error),
    /// The data does not decompress to the declared size.
    #[error("the uncompressed size differs from the declared one")]
    SizeMismatch,
    /// The data does not consist of the declared number of messages, or that number is 0.
    #[error("the batch does not contain the declared number of messages")]
    CountMismatch,
}

/// The verified, uncompressed data of a batch.
#[derive(Debug)]
pub struct Unpacked<'a>(Cow<'a, [u8]>);

impl SubBatch {
    /// Decompresses `data`, and checks that it holds exactly the declared messages.
    ///
    /// # Errors
    /// Fails if the data and this header disagree.
    pub fn unpack(self, data: &[u8]) -> Result<Unpacked<'_>, SubBatchError> {
        let unpacked = Unpacked(match self.compression {
            0 => data.into(),
            _ => self.decompress(data)?.into(),
        });
        let mut entries = Reader(&unpacked.0);
        let is_complete = (0..self.records).all(|_| next_message(&mut entries).is_some());
        if self.records == 0 || !is_complete || !entries.0.is_empty() {
            return Err(SubBatchError::CountMismatch);
        }
        Ok(unpacked)
    }

    fn decompress(self, data: &[u8]) -> Result<Vec<u8>, SubBatchError> {
        let size = self.uncompressed_bytes as usize;
        if size > UNCOMPRESSED_MAX {
            return Err(SubBatchError::TooLarge);
        }
        let out = match self.compression {
            1 => read_beyond(flate2::bufread::MultiGzDecoder::new(data), size),
            2 => read_beyond(snap::read::FrameDecoder::new(data), size),
            3 => crate::lz4::decompress(data, size),
            4 => read_zstd(data, size),
            unknown => return Err(SubBatchError::UnknownCompression(unknown)),
        }?;
        if out.len() != size {
            return Err(SubBatchError::SizeMismatch);
        }
        Ok(out)
    }
}

impl Unpacked<'_> {
    /// Iterates the encoded messages.
    pub fn messages(&self) -> impl Iterator<Item = &[u8]> {
        let mut entries = Reader(&self.0);
        std::iter::from_fn(move || next_message(&mut entries))
    }
}

fn next_message<'a>(entries: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = entries.u32().ok()?;
    entries.take(len as usize).ok()
}

/// Reads up to one byte more than `size`, which shows whether the data has that size.
fn read_beyond(decoder: impl Read, size: usize) -> io::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(size + 1);
    decoder.take(size as u64 + 1).read_to_end(&mut out)?;
    Ok(out)
}

/// Decompresses one Zstandard frame of at most `size` bytes. The library's reader is not used,
/// because it decodes a whole window, whose size the client chooses, before it returns any byte.
fn read_zstd(mut data: &[u8], size: usize) -> io::Result<Vec<u8>> {
    use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
    let mut decoder = FrameDecoder::new();
    // A new decoder allocates only for its output, so the window's size does no harm.
    decoder.set_max_window_size(u64::MAX);
    decoder.init(&mut data).map_err(io::Error::other)?;
    let strategy = BlockDecodingStrategy::UptoBytes(size + 1);
    if !decoder
        .decode_blocks(&mut data, strategy)
        .map_err(io::Error::other)?
        || !data.is_empty()
    {
        return Err(io::Error::other("data continues after the declared size"));
    }
    let mut out = Vec::with_capacity(decoder.can_collect());
    decoder.read_to_end(&mut out)?;
    match decoder.get_checksum_from_data() {
        Some(expected) if decoder.get_calculated_checksum() != Some(expected) => {
            Err(io::Error::other("checksum mismatch"))
        }
        _ => Ok(out),
    }
}
