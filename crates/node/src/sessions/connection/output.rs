//! Bytes on their way to the client: written as the stream takes it, then flushed. A stream may
//! take bytes and keep them (TLS does while its socket is full), and goes on with them only when it
//! is asked to.

use super::WRITE_HIGH;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::AsyncWrite;

/// How much of a session's output is written. The session appends to it, and only this takes from
/// its front.
#[derive(Debug, Default)]
pub(super) struct Output {
    /// Bytes at its front that the stream has taken.
    written: usize,
    /// The stream may still keep some of what it has taken.
    kept: bool,
    /// Bytes that the stream has taken since there was nothing to write.
    taken: usize,
    /// Bytes of deliveries that have come since then.
    delivered: usize,
}

/// The result of one poll of the stream.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Wrote {
    pub(super) bytes: u64,
    pub(super) writes: u64,
    /// It has taken the last that there was.
    pub(super) all: bool,
}

impl Output {
    /// Bytes that wait to be written.
    pub(super) fn pending(&self, out: &[u8]) -> usize {
        out.len() - self.written
    }

    /// Of them, those that the client's own requests have led to, or a few more: deliveries are
    /// bounded by what their queues' owners may send.
    pub(super) fn asked_for(&self, out: &[u8]) -> usize {
        self.pending(out) - self.delivered.saturating_sub(self.taken)
    }

    /// So many bytes of deliveries were appended.
    pub(super) fn delivered(&mut self, bytes: usize) {
        self.delivered += bytes;
    }

    /// Writes what the stream takes now, and has it pass on what it keeps.
    pub(super) fn poll_write<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        out: &mut Vec<u8>,
        cx: &mut Context<'_>,
    ) -> io::Result<Wrote> {
        let mut wrote = Wrote::default();
        while self.written < out.len() {
            match Pin::new(&mut *stream).poll_write(cx, &out[self.written..]) {
                Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Poll::Ready(Ok(n)) => {
                    self.written += n;
                    self.taken += n;
                    self.kept = true;
                    wrote.bytes += n as u64;
                    wrote.writes += 1;
                    wrote.all = self.written == out.len();
                }
                Poll::Ready(Err(error)) => return Err(error),
                Poll::Pending => break,
            }
        }
        if self.written == out.len() {
            out.clear();
            (self.written, self.taken, self.delivered) = (0, 0, 0);
            // A burst must not pin its peak for ever.
            if out.capacity() > 4 * WRITE_HIGH {
                out.shrink_to(WRITE_HIGH);
            }
            if self.kept {
                match Pin::new(stream).poll_flush(cx) {
                    Poll::Ready(Ok(())) => self.kept = false,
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

    /// Takes all that it is given, and passes it on when it is flushed and there is room, as TLS
    /// does behind a full socket.
    #[derive(Default)]
    struct Keeps {
        kept: Vec<u8>,
        passed_on: Vec<u8>,
        is_full: bool,
    }

    impl AsyncWrite for Keeps {
        fn poll_write(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.kept.extend_from_slice(bytes);
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            if self.is_full {
                return Poll::Pending;
            }
            let kept = std::mem::take(&mut self.kept);
            self.passed_on.extend(kept);
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            self.poll_flush(cx)
        }
    }

    #[test]
    fn what_a_stream_keeps_is_passed_on_when_there_is_room() {
        let mut cx = Context::from_waker(Waker::noop());
        let (mut output, mut out) = (Output::default(), b"the last of a burst".to_vec());
        let mut stream = Keeps {
            is_full: true,
            ..Keeps::default()
        };
        let wrote = output.poll_write(&mut stream, &mut out, &mut cx).unwrap();
        assert!(wrote.all && out.is_empty() && stream.passed_on.is_empty());
        // The socket has room again, which wakes the connection; there is nothing more to write.
        stream.is_full = false;
        let wrote = output.poll_write(&mut stream, &mut out, &mut cx).unwrap();
        assert_eq!(wrote, Wrote::default());
        assert_eq!(stream.passed_on, b"the last of a burst");
    }

    #[test]
    fn deliveries_do_not_count_as_asked_for() {
        let mut output = Output::default();
        let out = vec![0; 1000];
        output.delivered(900);
        assert_eq!((output.pending(&out), output.asked_for(&out)), (1000, 100));
        // The written bytes may have been deliveries.
        (output.written, output.taken) = (300, 300);
        assert_eq!((output.pending(&out), output.asked_for(&out)), (700, 100));
        (output.written, output.taken) = (950, 950);
        assert_eq!((output.pending(&out), output.asked_for(&out)), (50, 50));
    }
}
