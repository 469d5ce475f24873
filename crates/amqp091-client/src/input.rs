//! The buffers that hold the bytes from a broker until they are decoded.

use std::io::{self, ErrorKind, Read};

use bytes::{Bytes, BytesMut};

/// Number of bytes by which the buffer grows when it is full. It grows only once if the caller
/// consumes all complete frames after each read.
const INPUT_LEN: usize = 256 * 1024;

/// A buffer from which a [`Decoder`](crate::Decoder) takes its frames.
pub trait Input {
    /// Returns the bytes that have been read and not taken.
    fn unread(&self) -> &[u8];

    /// Removes and returns the first `count` of those bytes.
    fn take_front(&mut self, count: usize) -> Bytes;
}

/// Frames share the buffer's memory.
impl Input for BytesMut {
    #[inline]
    fn unread(&self) -> &[u8] {
        self
    }

    #[inline]
    fn take_front(&mut self, count: usize) -> Bytes {
        self.split_to(count).freeze()
    }
}

/// Frames are copied, because each read reuses the buffer's memory.
impl Input for ReceiveBuffer {
    fn unread(&self) -> &[u8] {
        Self::unread(self)
    }

    fn take_front(&mut self, count: usize) -> Bytes {
        let front = Bytes::copy_from_slice(&self.unread()[..count]);
        self.consume(count);
        front
    }
}

/// A buffer for blocking sockets. It is filled by large reads, consumed from the front, and
/// compacted before each read.
#[derive(Debug, Default)]
pub struct ReceiveBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl ReceiveBuffer {
    /// The bytes read and not consumed.
    #[inline]
    pub fn unread(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Discards `count` bytes from the front.
    #[inline]
    pub fn consume(&mut self, count: usize) {
        self.start = (self.start + count).min(self.end);
    }

    /// Reads once from `source` and returns the number of bytes, or `None` if the read timed out.
    ///
    /// # Errors
    /// Returns the source's error, or `UnexpectedEof` at the end of the stream.
    pub fn fill(&mut self, source: &mut impl Read) -> io::Result<Option<usize>> {
        match self.read_from(source) {
            Ok(0) => Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the broker closed the connection",
            )),
            Ok(count) => Ok(Some(count)),
            Err(error) if is_timeout(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads once from `source` and returns its result unchanged.
    pub fn read_from(&mut self, source: &mut impl Read) -> io::Result<usize> {
        self.bytes.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        if self.end == self.bytes.len() {
            self.bytes.resize(self.end + INPUT_LEN, 0);
        }
        let count = source.read(&mut self.bytes[self.end..])?;
        self.end += count;
        Ok(count)
    }
}

/// Returns whether an operation on a blocking socket merely timed out or was interrupted by a
/// signal.
pub fn is_timeout(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_grows_only_when_full() {
        let mut input = ReceiveBuffer::default();
        for (consumed, read) in [(0, INPUT_LEN), (5, 5), (0, INPUT_LEN)] {
            input.consume(consumed);
            assert_eq!(input.fill(&mut io::repeat(1)).unwrap(), Some(read));
        }
    }

    #[test]
    fn unconsumed_bytes_survive_next_read() {
        let mut input = ReceiveBuffer::default();
        assert_eq!(input.fill(&mut &b"abc"[..]).unwrap(), Some(3));
        input.consume(2);
        assert_eq!(input.fill(&mut &b"de"[..]).unwrap(), Some(2));
        assert_eq!(input.unread(), b"cde");
        assert_eq!(
            input.fill(&mut &b""[..]).unwrap_err().kind(),
            ErrorKind::UnexpectedEof
        );
    }
}
