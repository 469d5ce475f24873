//! Reads and writes the protocol's primitive types: integers, strings with a 16-bit length, and
//! byte strings and arrays with a 32-bit length. A negative length stands for an absent value.

use super::{ResponseCode, key};

/// The size of a frame's length prefix.
pub(crate) const SIZE_BYTES: usize = 4;

/// The reason why a frame cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum DecodeError {
    #[error("truncated frame")]
    Truncated,
    #[error("string is not valid UTF-8")]
    BadUtf8,
    #[error("unknown frame with key {key:#06x} and version {version}")]
    UnknownCommand { key: u16, version: u16 },
    #[error("unknown offset type {0}")]
    UnknownOffsetType(u16),
}

/// Reads fields from the front of a frame.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.fixed().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.fixed().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.fixed().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.fixed().map(u64::from_be_bytes)
    }

    /// Reads a string without checking its encoding.
    pub(crate) fn short_bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.u16()?.cast_signed();
        self.take(usize::try_from(len).unwrap_or(0))
    }

    pub(crate) fn string(&mut self) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.short_bytes()?).map_err(|_| DecodeError::BadUtf8)
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.length()?;
        self.take(len)
    }

    /// Reads an array. Every item takes at least one byte, so the frame bounds the allocation.
    pub(crate) fn array<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        (0..self.length()?).map(|_| item(self)).collect()
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (head, rest) = self.0.split_at_checked(len).ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(head)
    }

    fn length(&mut self) -> Result<usize, DecodeError> {
        Ok(usize::try_from(self.u32()?.cast_signed()).unwrap_or(0))
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(DecodeError::Truncated)?;
        self.0 = rest;
        Ok(*head)
    }
}

/// Identifies the request that a response answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RequestId {
    pub(crate) key: u16,
    pub(crate) correlation: u32,
}

/// Appends one frame to a buffer, and fills in its size when dropped.
pub(crate) struct FrameWriter<'o> {
    pub(crate) out: &'o mut Vec<u8>,
    start: usize,
}

impl<'o> FrameWriter<'o> {
    pub(crate) fn new(out: &'o mut Vec<u8>, key: u16) -> Self {
        Self::versioned(out, key, 1)
    }

    pub(crate) fn versioned(out: &'o mut Vec<u8>, key: u16, version: u16) -> Self {
        let start = out.len();
        let mut frame = Self { out, start };
        frame.u32(0).u16(key).u16(version);
        frame
    }

    /// Starts a response with its correlation id and code.
    pub(crate) fn response(out: &'o mut Vec<u8>, request: RequestId, code: ResponseCode) -> Self {
        let mut frame = Self::new(out, request.key | key::RESPONSE);
        frame.u32(request.correlation).code(code);
        frame
    }

    /// Returns the size of the frame so far, including its length prefix.
    pub(crate) fn len(&self) -> usize {
        self.out.len() - self.start
    }

    pub(crate) fn u8(&mut self, value: u8) -> &mut Self {
        self.raw(&[value])
    }

    pub(crate) fn u16(&mut self, value: u16) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    #[inline]
    pub(crate) fn u32(&mut self, value: u32) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    #[inline]
    pub(crate) fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_be_bytes())
    }

    pub(crate) fn code(&mut self, code: ResponseCode) -> &mut Self {
        self.u16(code as u16)
    }

    /// Appends a string, truncated to the 32,767 bytes that its length can express.
    pub(crate) fn string(&mut self, text: &str) -> &mut Self {
        let text = &text[..text.floor_char_boundary(i16::MAX as usize)];
        self.u16(text.len() as u16).raw(text.as_bytes())
    }

    pub(crate) fn array<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.u32(items.len() as u32);
        items.iter().for_each(|item| write(self, item));
    }

    pub(crate) fn strings(&mut self, strings: &[impl AsRef<str>]) {
        self.array(strings, |frame, text| {
            frame.string(text.as_ref());
        });
    }

    pub(crate) fn pairs(&mut self, pairs: &[(impl AsRef<str>, impl AsRef<str>)]) {
        self.array(pairs, |frame, (key, value)| {
            frame.string(key.as_ref()).string(value.as_ref());
        });
    }

    #[inline]
    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.out.extend_from_slice(bytes);
        self
    }

    /// Overwrites bytes that were written earlier, at `position` in the buffer.
    pub(crate) fn patch(&mut self, position: usize, bytes: &[u8]) {
        self.out[position..][..bytes.len()].copy_from_slice(bytes);
    }
}

impl Drop for FrameWriter<'_> {
    fn drop(&mut self) {
        let size = (self.len() - SIZE_BYTES) as u32;
        self.patch(self.start, &size.to_be_bytes());
    }
}
