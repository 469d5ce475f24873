//! An open WebSocket as a byte stream.

use super::decoder::{Decoder, End};
use super::encoder::{Encoder, write_frame};
use super::endpoint::{Endpoint, Protocol};
use super::{CLOSE, FINAL, NORMAL_CLOSURE, PONG};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf};

/// How long a client has to read the server's last bytes and close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of consecutive reads without payload after which the task yields.
const EMPTY_READS_MAX: usize = 16;

/// Reads give the payload of the client's messages, and end at its close frame. Writes must be
/// flushed. One task must do both, because a read may write a pong.
pub struct WebSocket<S> {
    stream: S,
    decoder: Decoder,
    encoder: Encoder,
    /// Bytes that arrived with the handshake.
    early_input: Vec<u8>,
    /// Whole frames, of which the stream has accepted `written` bytes.
    output: Vec<u8>,
    written: usize,
    /// Whether a pong may be waiting in `output` or in the stream.
    has_unflushed_pong: bool,
    /// Whether the close frame has been added to the output.
    is_closing: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    pub(super) fn new(stream: S, endpoint: &Endpoint, early_input: Vec<u8>) -> Self {
        Self {
            stream,
            decoder: Decoder::new(endpoint.protocol == Protocol::Stomp),
            encoder: Encoder::new(endpoint.protocol, endpoint.sends_text),
            early_input,
            output: Vec::new(),
            written: 0,
            has_unflushed_pong: false,
            is_closing: false,
        }
    }

    /// Sends the close frame, unless a shutdown has done that. A session drops its stream when a
    /// read fails or ends, but the client expects the status.
    pub async fn close(mut self: Box<Self>) {
        if !self.is_closing
            && let Ok(Ok(())) = tokio::time::timeout(CLOSE_TIMEOUT, self.shutdown()).await
        {
            discard_input(&mut self.stream).await;
        }
    }

    fn poll_input(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.early_input.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let length = self.early_input.len().min(buffer.remaining());
        buffer.put_slice(&self.early_input[..length]);
        self.early_input = self.early_input.split_off(length);
        Poll::Ready(Ok(()))
    }

    /// Writes all frames, and a pong if one is due. A pong joins only an empty output, so a client
    /// that pings without reading cannot make the output grow.
    fn poll_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while self.written < self.output.len() {
                let rest = &self.output[self.written..];
                match ready!(Pin::new(&mut self.stream).poll_write(cx, rest))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    length => self.written += length,
                }
            }
            (self.output, self.written) = (Vec::new(), 0);
            match self.decoder.take_ping() {
                Some(payload) if !self.is_closing => {
                    write_frame(&mut self.output, FINAL | PONG, &payload);
                    self.has_unflushed_pong = true;
                }
                Some(_) | None => return Poll::Ready(Ok(())),
            }
        }
    }

    /// Sends a pong as far as that is possible now. The next write reports any error, so that the
    /// remaining input can still be read.
    fn answer_ping(&mut self, cx: &mut Context<'_>) {
        if self.has_unflushed_pong || self.decoder.has_ping() {
            let _ = Pin::new(self).poll_flush(cx);
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        self.answer_ping(cx);
        for _ in 0..EMPTY_READS_MAX {
            match self.decoder.end() {
                None => ready!(self.poll_input(cx, buffer))?,
                Some(End::Closed(_)) => {}
                Some(End::Violated(violation)) => {
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, violation)));
                }
            }
            let input = &mut buffer.filled_mut()[start..];
            let is_at_end = input.is_empty();
            let payload = self.decoder.decode(input);
            buffer.set_filled(start + payload);
            self.answer_ping(cx);
            if payload > 0 || is_at_end {
                return Poll::Ready(Ok(()));
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.is_closing {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        ready!(this.poll_output(cx))?;
        Poll::Ready(Ok(this.encoder.encode(bytes, &mut this.output)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_output(cx))?;
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.has_unflushed_pong = false;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.is_closing, true) {
            let status = self.decoder.end().map_or(NORMAL_CLOSURE, End::status);
            write_frame(&mut self.output, FINAL | CLOSE, &status.to_be_bytes());
        }
        ready!(self.poll_output(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Ends the output, and waits briefly for the client to close its side.
pub(super) async fn close_gently<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) {
    if let Ok(Ok(())) = tokio::time::timeout(CLOSE_TIMEOUT, stream.shutdown()).await {
        discard_input(stream).await;
    }
}

/// Closing a socket with unread input would reset the connection, and discard the last output.
async fn discard_input<S: AsyncRead + Unpin>(stream: &mut S) {
    let mut sink = tokio::io::sink();
    // Errors and timeouts need no handling, because the stream is dropped next.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, tokio::io::copy(stream, &mut sink)).await;
}
