//! A connection of the stream protocol over a blocking TCP socket.

use std::io::{self, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::{Frame, Malformed, OK, parse};
use crate::ReceiveBuffer;

/// Why a [`StreamConnection`] is unusable.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// The socket failed, or the broker did not respond in time.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The broker violated the protocol.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// A request got an error response.
    #[error("failed to {action}: response code {code}")]
    Failed {
        /// The purpose of the request.
        action: &'static str,
        /// The response code.
        code: u16,
    },
    /// The broker sent [`Frame::Refused`] or [`Frame::Ended`].
    #[error("the broker refused a message or withdrew the stream")]
    Refused,
}

/// An open connection. Each wait fails after the connection's timeout.
#[derive(Debug)]
pub struct StreamConnection {
    socket: TcpStream,
    input: ReceiveBuffer,
}

impl StreamConnection {
    /// Connects, and sends the requests of a [handshake](super::handshake).
    pub fn open(
        address: SocketAddr,
        handshake: &[Vec<u8>],
        timeout: Duration,
    ) -> Result<Self, StreamError> {
        let socket = TcpStream::connect_timeout(&address, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let input = ReceiveBuffer::default();
        let mut connection = Self { socket, input };
        for request in handshake {
            connection.require(request, "open a connection")?;
        }
        Ok(connection)
    }

    /// Sends a request that must succeed.
    pub fn require(&mut self, request: &[u8], action: &'static str) -> Result<(), StreamError> {
        match self.request(request)? {
            OK => Ok(()),
            code => Err(StreamError::Failed { action, code }),
        }
    }

    /// Sends a request and returns the code of its response. Later frames stay in the buffer.
    pub fn request(&mut self, request: &[u8]) -> Result<u16, StreamError> {
        self.send(request)?;
        loop {
            match parse(self.input.unread())? {
                None => self.fill()?,
                Some((Frame::Response(code), size)) => {
                    self.input.consume(size);
                    return Ok(code);
                }
                Some((_, size)) => self.input.consume(size),
            }
        }
    }

    /// Sends frames that have no response.
    pub fn send(&mut self, frames: &[u8]) -> Result<(), StreamError> {
        Ok(self.socket.write_all(frames)?)
    }

    /// Waits for a frame, and passes all complete frames to `handle`.
    pub fn receive(&mut self, mut handle: impl FnMut(Frame<'_>)) -> Result<(), StreamError> {
        while parse(self.input.unread())?.is_none() {
            self.fill()?;
        }
        while let Some((frame, size)) = parse(self.input.unread())? {
            if matches!(frame, Frame::Refused | Frame::Ended) {
                return Err(StreamError::Refused);
            }
            handle(frame);
            self.input.consume(size);
        }
        Ok(())
    }

    /// Waits for a frame, and returns the number of entries that the received frames confirm.
    pub fn receive_confirms(&mut self) -> Result<u64, StreamError> {
        let mut confirmed = 0;
        self.receive(|frame| {
            if let Frame::Confirmed(entries) = frame {
                confirmed += u64::from(entries);
            }
        })?;
        Ok(confirmed)
    }

    /// Waits for a frame, passes each received body to `handle`, and renews the used credit.
    pub fn receive_messages(&mut self, mut handle: impl FnMut(&[u8])) -> Result<(), StreamError> {
        let mut chunks = 0;
        self.receive(|frame| {
            if let Frame::Chunk(bodies) = frame {
                chunks += 1;
                bodies.for_each(&mut handle);
            }
        })?;
        self.send(&super::credit(chunks))
    }

    fn fill(&mut self) -> io::Result<()> {
        let read = self.input.fill(&mut self.socket)?;
        let timed_out =
            || io::Error::new(ErrorKind::TimedOut, "the broker did not respond in time");
        read.map(drop).ok_or_else(timed_out)
    }
}
