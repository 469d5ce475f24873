//! Decodes one LZ4 frame into a buffer of the size that its batch declares.
//!
//! The library's frame decoder sizes its buffers by the frame's header instead. For a batch of a few
//! bytes it would allocate and clear up to 16 MiB.

use std::io;

use twox_hash::XxHash32;

const MAGIC: u32 = 0x184d_2204;
/// Introduces the legacy format: independent blocks of 8 MiB, without a header or checksums.
const LEGACY_MAGIC: u32 = 0x184c_2102;
const INDEPENDENT_BLOCKS: u8 = 0x20;
const BLOCK_CHECKSUMS: u8 = 0x10;
const CONTENT_SIZE: u8 = 0x08;
const CONTENT_CHECKSUM: u8 = 0x04;
/// The flags for the version, a reserved bit and a dictionary, and the only supported value of them.
const FIXED_FLAGS: (u8, u8) = (0xc3, 0x40);
/// Marks the length of a block that is not compressed.
const STORED_BLOCK: u32 = 1 << 31;
/// How far a block may refer back into earlier ones.
const WINDOW_BYTES: usize = 64 << 10;
/// No byte of a block produces more output than this.
const RATIO_MAX: usize = 255;

struct Header {
    flags: u8,
    block_bytes_max: usize,
    content_size: Option<u64>,
}

/// Returns the contents of the frame at the start of `data`. Fails if they exceed `size` bytes.
pub(crate) fn decompress(mut data: &[u8], size: usize) -> io::Result<Vec<u8>> {
    let header = Header::read(&mut data)?;
    let (mut out, mut len) = (vec![0; size.min(data.len().saturating_mul(RATIO_MAX))], 0);
    // The legacy format has no end mark.
    while let Ok(length) = fixed(&mut data).map(u32::from_le_bytes) {
        if length == 0 {
            if header
                .content_size
                .is_some_and(|declared| declared != len as u64)
            {
                return Err(io::Error::other("content size mismatch"));
            }
            if header.has(CONTENT_CHECKSUM) {
                verify(&out[..len], &mut data)?;
            }
            break;
        }
        let block = data.split_off(..(length & !STORED_BLOCK) as usize);
        let block = block.filter(|block| block.len() <= header.block_bytes_max);
        let block = block.ok_or_else(|| io::Error::other("invalid block length"))?;
        if header.has(BLOCK_CHECKSUMS) {
            verify(block, &mut data)?;
        }
        let end = out.len().min(len + header.block_bytes_max);
        let (earlier, room) = out[..end].split_at_mut(len);
        len += if length & STORED_BLOCK != 0 {
            let room = room.get_mut(..block.len());
            room.ok_or_else(|| io::Error::other("data continues after the declared size"))?
                .copy_from_slice(block);
            block.len()
        } else {
            let window = usize::from(!header.has(INDEPENDENT_BLOCKS)) * len.min(WINDOW_BYTES);
            lz4_flex::block::decompress_into_with_dict(block, room, &earlier[len - window..])
                .map_err(io::Error::other)?
        };
    }
    out.truncate(len);
    Ok(out)
}

impl Header {
    fn read(data: &mut &[u8]) -> io::Result<Self> {
        let magic = u32::from_le_bytes(fixed(data)?);
        if magic == LEGACY_MAGIC {
            return Ok(Self {
                flags: INDEPENDENT_BLOCKS,
                block_bytes_max: 8 << 20,
                content_size: None,
            });
        }
        let descriptor = *data;
        let [flags, block_size] = fixed(data)?;
        if magic != MAGIC || flags & FIXED_FLAGS.0 != FIXED_FLAGS.1 || block_size & 0xcf != 0x40 {
            return Err(io::Error::other("unsupported frame header"));
        }
        let content_size = (flags & CONTENT_SIZE != 0).then(|| fixed(data));
        let content_size = content_size.transpose()?.map(u64::from_le_bytes);
        let expected =
            XxHash32::oneshot(0, &descriptor[..descriptor.len() - data.len()]).to_le_bytes()[1];
        if fixed(data)? != [expected] {
            return Err(io::Error::other("header checksum mismatch"));
        }
        Ok(Self {
            flags,
            block_bytes_max: 256 << (2 * (block_size >> 4)),
            content_size,
        })
    }

    fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

fn fixed<const N: usize>(data: &mut &[u8]) -> io::Result<[u8; N]> {
    let (head, rest) = data
        .split_first_chunk()
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    *data = rest;
    Ok(*head)
}

/// Compares the checksum of `contents` with the one at the start of `data`.
fn verify(contents: &[u8], data: &mut &[u8]) -> io::Result<()> {
    if fixed(data)? != XxHash32::oneshot(0, contents).to_le_bytes() {
        return Err(io::Error::other("checksum mismatch"));
    }
    Ok(())
}
