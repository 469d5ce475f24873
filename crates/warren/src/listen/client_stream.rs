//! A client's TCP stream, which shows the progress of a slow reader.
//!
//! Linux reports a full socket as writable only once a third of its buffer is free, which can take a
//! slow client minutes. The node would take it for one that does not read. A write succeeds as soon as
//! any room is free, so a blocked write is attempted now and then regardless of readiness.

use socket2::SockRef;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

/// The minimum time between such attempts. A connection with unread output polls every second.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);

/// An accepted connection.
#[derive(Debug)]
pub struct ClientStream {
    stream: TcpStream,
    attempted_at: Instant,
}

impl From<TcpStream> for ClientStream {
    fn from(stream: TcpStream) -> Self {
        Self {
            stream,
            attempted_at: Instant::now(),
        }
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl ClientStream {
    /// Writes although tokio waits for the socket to become writable, if an attempt is due.
    fn attempt(&mut self, slices: &[io::IoSlice<'_>]) -> Poll<io::Result<usize>> {
        // A task that has used up its budget must yield.
        if self.attempted_at.elapsed() < ATTEMPT_INTERVAL
            || !tokio::task::coop::has_budget_remaining()
        {
            return Poll::Pending;
        }
        match SockRef::from(&self.stream).send_vectored(slices) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.attempted_at = Instant::now();
                Poll::Pending
            }
            result => Poll::Ready(result),
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            Poll::Pending => self.attempt(&[io::IoSlice::new(bytes)]),
            ready @ Poll::Ready(_) => ready,
        }
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write_vectored(cx, slices) {
            Poll::Pending => self.attempt(slices),
            ready @ Poll::Ready(_) => ready,
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
