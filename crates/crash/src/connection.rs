//! A non-blocking AMQP connection with one channel, used by the crash test's clients. It never
//! blocks beyond the given timeout.
//!
//! The caller buffers output with [`AmqpConnection::send`] and [`AmqpConnection::publish`], calls
//! [`AmqpConnection::pump`] to perform socket I/O, and then calls [`AmqpConnection::event`] until
//! it returns `None`. Events that arrived before the connection ended are returned before the
//! error.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use thiserror::Error;
use warren_amqp091::{Method, QueueDeclare, Table, TableBuilder};
use warren_amqp091_client::{
    CloseScope, Closed, Decoder, Event, FRAME_MAX, Handshake, Limit, Login, QueueCounts,
    ReceiveBuffer, Reply, Termination, request,
};

/// Timeout for connecting, and for each response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum bytes read per call, so that a flood of input cannot starve writes.
const MAX_READ_BYTES: usize = 1 << 20;

/// The reason why a connection is unusable.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConnectionError {
    /// The connection could not be opened, was closed, or failed.
    #[error("{0}")]
    Lost(String),
    /// The broker violated the protocol.
    #[error("{0}")]
    Protocol(String),
}

impl From<std::io::Error> for ConnectionError {
    fn from(error: std::io::Error) -> Self {
        Self::Lost(error.to_string())
    }
}

/// A connection with one open channel.
#[derive(Debug)]
pub struct AmqpConnection {
    socket: TcpStream,
    input: ReceiveBuffer,
    output: Vec<u8>,
    /// Number of bytes of `output` that have been written.
    written: usize,
    frame_max: u32,
    decoder: Decoder,
    end: Option<ConnectionError>,
}

impl AmqpConnection {
    /// Connects as guest to the virtual host `/` and opens the channel.
    pub fn open(address: SocketAddr, name: &str) -> Result<Self, ConnectionError> {
        let socket = TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let mut wire = Self {
            socket,
            input: ReceiveBuffer::default(),
            output: Vec::new(),
            written: 0,
            frame_max: FRAME_MAX,
            decoder: Decoder::strict(),
            end: None,
        };
        let properties = &[("connection_name", name)];
        let mut handshake = Handshake::new(Login {
            properties,
            channel_max: Limit::Exactly(16),
            ..Login::guest()
        });
        while let Some((bytes, response)) = handshake.step() {
            wire.output.extend(bytes);
            if let Some(response) = response {
                let handled = handshake.handle_reply(&wire.expect(response)?.payload);
                handled.map_err(|error| ConnectionError::Protocol(error.to_string()))?;
            }
        }
        wire.frame_max = handshake.tuning().frame_max;
        Ok(wire)
    }

    /// Declares a durable queue of type `kind`, optionally passively. Returns the number of ready
    /// messages.
    pub fn declare(
        &mut self,
        queue: &str,
        kind: &str,
        passive: bool,
    ) -> Result<u32, ConnectionError> {
        let mut arguments = TableBuilder::new();
        arguments.put("x-queue-type", &kind.into());
        // One node declares all queues, and a fault of any node should hit some of their leaders.
        arguments.put("x-queue-leader-locator", &"balanced".into());
        let response = self.call(QueueDeclare {
            passive,
            arguments: arguments.as_table(),
            ..request::declare_queue(queue, true)
        })?;
        if let Some(counts) = QueueCounts::from_reply(&response.payload) {
            return Ok(counts.ready);
        }
        Err(ConnectionError::Protocol(format!(
            "expected queue.declare-ok, received {response:?}"
        )))
    }

    /// Closes the connection gracefully. On success, the broker has received everything sent
    /// before.
    pub fn close(mut self) -> Result<(), ConnectionError> {
        self.send(request::close());
        // Ignore deliveries that were in flight when the close was sent.
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            let event = self.next(deadline, "connection.close-ok")?;
            if event.name() == "connection.close-ok" {
                return Ok(());
            }
        }
    }

    /// Buffers a method for sending.
    pub fn send<'a>(&mut self, method: impl Into<Method<'a>>) {
        self.output.extend(request::frame(method));
    }

    /// Buffers a persistent, mandatory publish to `queue`.
    pub fn publish(&mut self, queue: &str, body: &[u8]) {
        let frames = request::publish("", queue, true, Table::EMPTY, body, self.frame_max);
        self.output.extend(frames);
    }

    /// Returns the number of buffered bytes that have not been written.
    pub fn unwritten(&self) -> usize {
        self.output.len() - self.written
    }

    /// Sends a method and waits for its response.
    pub fn call<'a>(&mut self, method: impl Into<Method<'a>>) -> Result<Reply, ConnectionError> {
        let method = method.into();
        self.send(method);
        self.expect(request::reply_name_for(&method))
    }

    fn expect(&mut self, name: &str) -> Result<Reply, ConnectionError> {
        let event = self.next(Instant::now() + RESPONSE_TIMEOUT, name)?;
        if let Event::Reply(response) = &event
            && response.name == name
        {
            return Ok(response.clone());
        }
        Err(ConnectionError::Protocol(format!(
            "expected {name}, received {event:?}"
        )))
    }

    fn next(&mut self, deadline: Instant, awaited: &str) -> Result<Event, ConnectionError> {
        loop {
            if let Some(event) = self.event()? {
                return Ok(event);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ConnectionError::Lost(format!(
                    "no {awaited} within {RESPONSE_TIMEOUT:?}"
                )));
            }
            self.pump(left);
        }
    }

    /// Writes buffered output and reads available input, waiting at most `wait` for the socket.
    pub fn pump(&mut self, wait: Duration) {
        if self.end.is_none()
            && let Err(end) = self.try_pump(wait)
        {
            self.end = Some(end);
        }
    }

    fn try_pump(&mut self, wait: Duration) -> Result<(), ConnectionError> {
        self.flush()?;
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, self.unwritten() > 0);
        // A timeout below one millisecond would round to zero and make the caller spin.
        let millis = u16::try_from(wait.as_millis()).unwrap_or(u16::MAX).max(1);
        let mut polled = [PollFd::new(self.socket.as_fd(), flags)];
        match poll(&mut polled, PollTimeout::from(millis)) {
            Ok(0) | Err(Errno::EINTR) => return Ok(()),
            Ok(_) => {}
            Err(error) => return Err(ConnectionError::Lost(format!("poll: {error}"))),
        }
        self.flush()?;
        self.fill()
    }

    fn flush(&mut self) -> Result<(), ConnectionError> {
        while self.unwritten() > 0 {
            match self.socket.write(&self.output[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    // Read any remaining input, which may contain the broker's reason for closing.
                    let _ = self.fill();
                    return Err(error.into());
                }
            }
        }
        if self.unwritten() == 0 {
            self.output.clear();
            self.written = 0;
        }
        Ok(())
    }

    fn fill(&mut self) -> Result<(), ConnectionError> {
        let mut read = 0;
        while read < MAX_READ_BYTES {
            match self.input.read_from(&mut (&self.socket).take(64 * 1024)) {
                Ok(0) => {
                    return Err(ConnectionError::Lost(
                        "the broker closed the socket".to_owned(),
                    ));
                }
                Ok(count) => read += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the next event, if any. A connection error is returned only after all earlier
    /// events.
    pub fn event(&mut self) -> Result<Option<Event>, ConnectionError> {
        match self.decoder.next_event(&mut self.input, self.frame_max) {
            Ok(None) => self.end.clone().map_or(Ok(None), Err),
            Ok(Some(Event::GetOk(_))) => Err(ConnectionError::Protocol(
                "basic.get-ok without a get".to_owned(),
            )),
            Ok(event) => Ok(event),
            Err(Termination::ProtocolViolation(why)) => {
                Err(ConnectionError::Protocol(why.to_string()))
            }
            Err(Termination::Closed(Closed { scope, code, text })) => {
                if scope == CloseScope::Connection {
                    self.send(Method::ConnectionCloseOk);
                    let _ = self.flush();
                }
                Err(ConnectionError::Lost(format!(
                    "{scope} closed: {code} {text}"
                )))
            }
        }
    }
}
