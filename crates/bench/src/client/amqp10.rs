//! An AMQP 1.0 connection over a blocking TCP socket.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use warren_amqp10::{Encoder, SectionKind, Value};
use warren_amqp10_client::{Client, Event, Options};
use warren_amqp091_client::{ReceiveBuffer, TICK};

use crate::client::target::Target;

/// The longest wait for input, or for a write.
const TIMEOUT: Duration = Duration::from_secs(30);

/// An open connection with one session.
pub struct Amqp10Connection {
    /// The protocol state. [`Self::exchange`] sends its output.
    pub client: Client,
    socket: TcpStream,
    input: ReceiveBuffer,
    active_at: Instant,
}

impl Amqp10Connection {
    /// Connects, logs in and begins the session.
    pub fn open(target: &Target) -> Result<Self> {
        Self::connect(target)
            .with_context(|| format!("failed to connect to {} over AMQP 1.0", target.label))
    }

    fn connect(target: &Target) -> Result<Self> {
        let socket = TcpStream::connect_timeout(&target.address, TIMEOUT)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TICK))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let options = Options {
            user: &target.user,
            password: &target.password,
            vhost: &target.vhost,
            ..Options::guest("warren-bench")
        };
        let mut connection = Self {
            client: Client::new(&options),
            socket,
            input: ReceiveBuffer::default(),
            active_at: Instant::now(),
        };
        connection.complete()?;
        Ok(connection)
    }

    /// Waits for the broker to answer the handshake, the attaches or the close.
    pub fn complete(&mut self) -> Result<()> {
        while self.client.is_waiting() {
            self.exchange(|_| Ok(()))?;
        }
        Ok(())
    }

    /// Sends the output, reads for up to one [`TICK`], and passes each event to `handle`.
    pub fn exchange(&mut self, mut handle: impl FnMut(Event<'_>) -> Result<()>) -> Result<()> {
        self.flush()?;
        if self.input.fill(&mut self.socket)?.is_some() {
            self.active_at = Instant::now();
        }
        ensure!(
            self.active_at.elapsed() < TIMEOUT,
            "the broker sent nothing for {TIMEOUT:?}"
        );
        let mut rest = self.input.unread();
        while let Some(event) = self.client.handle_input(&mut rest)? {
            handle(event)?;
        }
        let consumed = self.input.unread().len() - rest.len();
        self.input.consume(consumed);
        Ok(())
    }

    /// Sends the output.
    pub fn flush(&mut self) -> Result<()> {
        let output = self.client.poll_output();
        if !output.is_empty() {
            self.socket.write_all(output)?;
            output.clear();
            self.active_at = Instant::now();
        }
        Ok(())
    }

    /// Closes the connection, and waits for the broker's answer.
    pub fn close(mut self) -> Result<()> {
        self.client.close();
        self.complete()
    }

    /// Frees the buffers. The returned socket keeps the connection open.
    pub fn into_socket(mut self) -> Result<TcpStream> {
        self.flush()?;
        Ok(self.socket)
    }
}

/// Returns a durable message whose last `size` bytes are its body.
pub fn durable_message(size: usize) -> Vec<u8> {
    let mut message = Vec::new();
    let mut sections = Encoder::new(&mut message);
    sections
        .descriptor(SectionKind::Header.descriptor())
        .fields(&[Value::Bool(true)]);
    sections
        .descriptor(SectionKind::Data.descriptor())
        .value(Value::Binary(&vec![0; size]));
    message
}
