//! A blocking AMQP connection with synchronous requests.
//!
//! No operation blocks indefinitely: socket reads and writes time out every [`TICK`], and the
//! connection then checks its overall timeout. The socket and the receive buffer are public for
//! fast paths that parse frames in place.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use warren_amqp091::Method;

use crate::{
    Decoder, Error, Event, FRAME_MAX, Handshake, Login, ReceiveBuffer, Reply, Termination,
};
use crate::{is_timeout, request};

/// The socket's read and write timeout, and thus the interval at which a blocked operation checks
/// its overall timeout.
pub const TICK: Duration = Duration::from_millis(100);

/// A connection with its channel open. It sends no heartbeats.
#[derive(Debug)]
pub struct Connection {
    /// The socket; blocking, with timeouts of [`TICK`].
    pub socket: TcpStream,
    /// The bytes read so far.
    pub input: ReceiveBuffer,
    /// The negotiated frame size.
    pub frame_max: u32,
    decoder: Decoder,
    timeout: Duration,
}

impl Connection {
    /// Connects and opens the channel. `timeout` applies separately to connecting, to each write
    /// and to each wait.
    pub fn open(address: SocketAddr, login: Login<'_>, timeout: Duration) -> Result<Self, Error> {
        let socket = TcpStream::connect_timeout(&address, timeout)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TICK))?;
        socket.set_write_timeout(Some(TICK))?;
        let mut connection = Self {
            socket,
            input: ReceiveBuffer::default(),
            frame_max: FRAME_MAX,
            decoder: Decoder::strict(),
            timeout,
        };
        let mut handshake = Handshake::new(login);
        while let Some((bytes, expected)) = handshake.step() {
            connection.send(&bytes)?;
            if let Some(expected) = expected {
                handshake.handle_reply(&connection.wait_for_reply(expected)?.payload)?;
            }
        }
        connection.frame_max = handshake.tuning().frame_max;
        Ok(connection)
    }

    /// Closes the connection gracefully. On success, the broker has processed everything that was
    /// sent and has requeued the unacked messages.
    pub fn close(mut self) -> Result<(), Error> {
        self.call(request::close())
    }

    /// Sends a request and waits for its [reply](Self::wait_for_reply).
    pub fn call<'a>(&mut self, method: impl Into<Method<'a>>) -> Result<(), Error> {
        let method = method.into();
        self.send(&request::frame(method))?;
        self.wait_for_reply(request::reply_name_for(&method))
            .map(drop)
    }

    /// Writes all of `bytes`.
    pub fn send(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        let since = Instant::now();
        while !bytes.is_empty() {
            match self.socket.write(bytes) {
                Ok(count) => bytes = &bytes[count..],
                Err(error) if is_timeout(&error) => self.check_timeout("write progress", since)?,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Waits for the reply method called `name`. Any other reply, or a consumer cancellation, is an
    /// error. Deliveries, returns and confirms that arrive first are skipped.
    pub fn wait_for_reply(&mut self, name: &'static str) -> Result<Reply, Error> {
        let since = Instant::now();
        loop {
            match self.event_since(name, since)? {
                Event::Reply(reply) if reply.name == name => return Ok(reply),
                other @ (Event::Reply(_) | Event::GetOk(_) | Event::Cancelled(_)) => {
                    return Err(Error::Unexpected(Box::new(other), name));
                }
                Event::Confirm { .. }
                | Event::Returned(_)
                | Event::Delivered(_)
                | Event::Oversized { .. }
                | Event::Blocked(_) => {}
            }
        }
    }

    /// Waits for the next event of any kind. `awaited` describes it in the timeout error.
    pub fn event(&mut self, awaited: &'static str) -> Result<Event, Error> {
        self.event_since(awaited, Instant::now())
    }

    /// After a failure, reads the remaining input to find the reason that the broker gave for
    /// closing.
    pub fn close_reason(&mut self) -> Option<Termination> {
        loop {
            match self.decoder.next_event(&mut self.input, self.frame_max) {
                Ok(Some(_)) => {}
                Ok(None) => _ = self.input.fill(&mut self.socket).ok()??,
                Err(end) => return Some(end),
            }
        }
    }

    fn event_since(&mut self, awaited: &'static str, since: Instant) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.decoder.next_event(&mut self.input, self.frame_max)? {
                return Ok(event);
            }
            self.check_timeout(awaited, since)?;
            self.input.fill(&mut self.socket)?;
        }
    }

    fn check_timeout(&self, awaited: &'static str, since: Instant) -> Result<(), Error> {
        if since.elapsed() >= self.timeout {
            return Err(Error::TimedOut(awaited, self.timeout));
        }
        Ok(())
    }
}
