//! A receive buffer: filled by large reads, consumed from the front, moved together before a read.

use std::io::{self, ErrorKind, Read};

/// Bytes by which the buffer grows when it is full: only once, if whole frames are consumed after
/// each read.
const INPUT_LEN: usize = 256 * 1024;

/// The buffer.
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

    /// Gives up bytes at the front.
    #[inline]
    pub fn consume(&mut self, count: usize) {
        self.start = (self.start + count).min(self.end);
    }

    /// One read. `None` if it brought nothing within the source's timeout.
    ///
    /// # Errors
    /// The source's, and `UnexpectedEof` at its end.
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

    /// One read, with the source's result as it is.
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

/// Whether a blocking socket's operation only ran into its timeout, or a signal.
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
