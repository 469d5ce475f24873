//! Writes a session's output to the client and flushes it.
//!
//! The flush is required because a stream may buffer bytes that it has accepted, as TLS and
//! WebSockets do while their socket is full, and sends them only when polled again. A flush that does not
//! complete reveals such bytes, which count as the connection's memory like the rest of its output.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// With this much pending output, the client is considered not to be reading, and its deliveries
/// wait.
pub const WRITE_HIGH: usize = 512 * 1024;
/// The most that a stream buffers: 64 KiB each for TLS and a WebSocket.
const STREAM_BUFFER_MAX: usize = 128 * 1024;

/// Tracks how much of a session's output buffer has been written. The session appends to the
/// buffer, and only this type removes bytes from its front.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// Bytes at the front of the buffer that the stream has accepted.
    written: usize,
    /// Bytes that the stream has accepted since its last complete flush, up to [`STREAM_BUFFER_MAX`].
    unflushed: usize,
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

    /// Returns an upper bound on the bytes that wait in the stream's own buffers.
    pub(crate) fn unflushed(&self) -> usize {
        self.unflushed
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

    /// Writes as much as the stream accepts, and flushes it.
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
                    self.unflushed = STREAM_BUFFER_MAX.min(self.unflushed + n);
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
        } else if self.written > WRITE_HIGH && self.written >= out.len() / 2 {
            out.drain(..self.written);
            self.written = 0;
        }
        if self.unflushed > 0 && Pin::new(stream).poll_flush(cx)?.is_ready() {
            self.unflushed = 0;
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
        assert_eq!(output.unflushed(), stream.buffered.len());
        // The socket becomes writable and wakes the connection, which has nothing new to write.
        stream.is_full = false;
        let wrote = output.poll_write(&mut stream, &mut out, &mut cx).unwrap();
        assert_eq!(wrote, WriteProgress::default());
        assert_eq!(stream.forwarded, b"the last of a burst");
        assert_eq!(output.unflushed(), 0);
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
