//! Writes a session's output to the client and flushes it.
//!
//! The flush is required because a stream may buffer bytes that it has accepted, as TLS does while
//! its socket is full, and sends them only when polled again.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// With this much pending output, the client is considered not to be reading, and its deliveries
/// wait.
pub(crate) const WRITE_HIGH: usize = 512 * 1024;

/// Tracks how much of a session's output buffer has been written. The session appends to the
/// buffer, and only this type removes bytes from its front.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// Bytes at the front of the buffer that the stream has accepted.
    written: usize,
    /// Whether the stream may still be buffering accepted bytes.
    needs_flush: bool,
    /// Bytes that the stream has accepted since the buffer was last empty.
    accepted: usize,
    /// Bytes of deliveries appended since the buffer was last empty.
    delivered: usize,
}

/// The result of one poll of the stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct WriteProgress {
    pub(crate) bytes: u64,
    pub(crate) writes: u64,
    /// Whether this poll wrote the last pending byte.
    pub(crate) drained: bool,
}

impl Output {
    /// Returns the number of bytes waiting to be written.
    pub(crate) fn pending(&self, out: &[u8]) -> usize {
        out.len() - self.written
    }

    /// Returns an upper bound on the pending bytes that are responses to the client's requests.
    /// Deliveries are excluded, because consumer credit already bounds them.
    pub(crate) fn pending_responses(&self, out: &[u8]) -> usize {
        self.pending(out) - self.delivered.saturating_sub(self.accepted)
    }

    /// Records that `bytes` bytes of deliveries were appended.
    pub(crate) fn record_deliveries(&mut self, bytes: usize) {
        self.delivered += bytes;
    }

    /// Writes as much as the stream accepts, and flushes it once the buffer is empty.
    pub(crate) fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        out: &mut Vec<u8>,
        cx: &mut Context<'_>,
    ) -> io::Result<WriteProgress> {
        let mut wrote = WriteProgress::default();
        while self.written < out.len() {
            match Pin::new(&mut *stream).poll_write(cx, &out[self.written..]) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(n)) => {
                    self.written += n;
                    self.accepted += n;
                    self.needs_flush = true;
                    wrote.bytes += n as u64;
                    wrote.writes += 1;
                    wrote.drained = self.written == out.len();
                }
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => break,
            }
        }
        if self.written == out.len() {
            out.clear();
            (self.written, self.accepted, self.delivered) = (0, 0, 0);
            // Release the capacity left over from a burst.
            out.shrink_to(4 * WRITE_HIGH);
            if self.needs_flush {
                match Pin::new(stream).poll_flush(cx) {
                    Poll::Ready(Ok(())) => self.needs_flush = false,
                    Poll::Ready(Err(error)) => return Err(error),
                    Poll::Pending => {}
                }
            }
        } else if self.written > WRITE_HIGH && self.written >= out.len() / 2 {
            out.drain(..self.written);
            self.written = 0;
        }
        Ok(wrote)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    /// A stream that accepts every write but forwards it only when flushed while not full, like TLS
    /// over a full socket.
    #[derive(Default)]
    struct BufferingStream {
        buffered: Vec<u8>,
        forwarded: Vec<u8>,
        is_full: bool,
    }

    impl AsyncWrite for BufferingStream {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.buffered.extend_from_slice(bytes);
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            if self.is_full {
                return Poll::Pending;
            }
            let buffered = std::mem::take(&mut self.buffered);
            self.forwarded.extend(buffered);
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_flush(cx)
        }
    }

    #[test]
    fn buffered_output_is_flushed_when_socket_drains() {
        let mut cx = Context::from_waker(Waker::noop());
        let (mut output, mut out) = (Output::default(), b"the last of a burst".to_vec());
        let mut stream = BufferingStream {
            is_full: true,
            ..BufferingStream::default()
        };
        let wrote = output.poll_write(&mut stream, &mut out, &mut cx).unwrap();
        assert!(wrote.drained && out.is_empty() && stream.forwarded.is_empty());
        // The socket becomes writable and wakes the connection, which has nothing new to write.
        stream.is_full = false;
        let wrote = output.poll_write(&mut stream, &mut out, &mut cx).unwrap();
        assert_eq!(wrote, WriteProgress::default());
        assert_eq!(stream.forwarded, b"the last of a burst");
    }

    #[test]
    fn deliveries_do_not_count_as_pending_responses() {
        let mut output = Output::default();
        let out = vec![0; 1000];
        output.record_deliveries(900);
        assert_eq!(
            (output.pending(&out), output.pending_responses(&out)),
            (1000, 100)
        );
        // The written bytes may have been deliveries.
        (output.written, output.accepted) = (300, 300);
        assert_eq!(
            (output.pending(&out), output.pending_responses(&out)),
            (700, 100)
        );
        (output.written, output.accepted) = (950, 950);
        assert_eq!(
            (output.pending(&out), output.pending_responses(&out)),
            (50, 50)
        );
    }
}
