//! A minimal MQTT 3.1.1 and STOMP 1.2 client, which publishes to one destination or subscribes to it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::client::target::Target;

/// The timeout for any input from the broker.
const TIMEOUT: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 256 << 10;

// The first byte of each MQTT packet.
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;

/// A protocol and its delivery guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// MQTT at this QoS, which is 0 or 1.
    Mqtt(u8),
    /// STOMP with persistent messages and receipts, through a queue of this type.
    Stomp(&'static str),
}

impl Protocol {
    /// Returns the port that is as far from `amqp` as the protocol's usual port is from 5672.
    fn port(self, amqp: u16) -> Option<u16> {
        match self {
            Self::Mqtt(_) => amqp.checked_sub(5672 - 1883),
            Self::Stomp(_) => amqp.checked_add(61613 - 5672),
        }
    }
}

/// A connection that is logged in.
#[derive(Debug)]
pub struct PubSubClient {
    protocol: Protocol,
    socket: BufReader<TcpStream>,
    /// The last STOMP frame without its NUL, or the last MQTT packet without its fixed header.
    frame: Vec<u8>,
    output: Vec<u8>,
}

impl PubSubClient {
    /// Logs in. The client id `id` and `is_persistent` select an MQTT session.
    pub fn open(
        target: &Target,
        protocol: Protocol,
        id: &str,
        is_persistent: bool,
    ) -> Result<Self> {
        let port = protocol.port(target.address.port());
        let port = port.context("no listener's port corresponds to this AMQP port")?;
        let socket = TcpStream::connect((target.address.ip(), port))
            .with_context(|| format!("failed to connect to port {port}"))?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        let mut client = Self {
            protocol,
            socket: BufReader::with_capacity(READ_BYTES, socket),
            frame: Vec::new(),
            output: Vec::new(),
        };
        let (vhost, user, password) = (&target.vhost, &target.user, &target.password);
        match protocol {
            Protocol::Mqtt(_) => {
                let flags = if is_persistent { 0xC0 } else { 0xC2 };
                let user = format!("{vhost}:{user}");
                let login = [id, user.as_str(), password.as_str()]
                    .map(prefixed)
                    .concat();
                let parts: [&[u8]; 3] = [b"\0\x04MQTT\x04", &[flags, 0, 0], &login];
                write_packet(&mut client.output, CONNECT, &parts);
                client.read_packet(CONNACK)?;
                let code = client.frame.last();
                ensure!(code == Some(&0), "the login was refused with {code:?}");
            }
            Protocol::Stomp(_) => {
                write!(
                    client.output,
                    "CONNECT\naccept-version:1.2\nhost:{vhost}\nlogin:{user}\npasscode:{password}\n\n\0"
                )?;
                client.read_frame("CONNECTED")?;
            }
        }
        Ok(client)
    }

    /// Subscribes to a topic, or declares a queue and subscribes to it.
    pub fn subscribe(&mut self, name: &str) -> Result<()> {
        match self.protocol {
            Protocol::Mqtt(qos) => {
                let parts: [&[u8]; 3] = [&[0, 1], &prefixed(name), &[qos]];
                write_packet(&mut self.output, SUBSCRIBE, &parts);
                self.read_packet(SUBACK)?;
                let code = self.frame.last();
                ensure!(code == Some(&qos), "the subscription got the code {code:?}");
                Ok(())
            }
            Protocol::Stomp(queue_type) => {
                write!(
                    self.output,
                    "SUBSCRIBE\nid:0\ndestination:/queue/{name}\nx-queue-type:{queue_type}\n\
                     ack:client\nprefetch-count:1000\nreceipt:0\n\n\0"
                )?;
                self.read_frame("RECEIPT")
            }
        }
    }

    /// Buffers a message. The body must not contain NUL.
    pub fn publish(&mut self, name: &str, number: u64, body: &[u8]) -> Result<()> {
        match self.protocol {
            Protocol::Mqtt(qos) => {
                let length = u16::try_from(name.len())?.to_be_bytes();
                let id = u16::try_from(number % 65_535 + 1)?.to_be_bytes();
                let id = &id[..2 * usize::from(qos)];
                let parts: [&[u8]; 4] = [&length, name.as_bytes(), id, body];
                write_packet(&mut self.output, PUBLISH | (qos << 1), &parts);
            }
            Protocol::Stomp(_) => {
                write!(
                    self.output,
                    "SEND\ndestination:/amq/queue/{name}\npersistent:true\nreceipt:{number}\n\n"
                )?;
                self.output.extend_from_slice(body);
                self.output.push(0);
            }
        }
        Ok(())
    }

    /// Waits for one PUBACK or receipt. QoS 0 has neither.
    pub fn read_confirm(&mut self) -> Result<()> {
        match self.protocol {
            Protocol::Mqtt(0) => Ok(()),
            Protocol::Mqtt(_) => self.read_packet(PUBACK),
            Protocol::Stomp(_) => self.read_frame("RECEIPT"),
        }
    }

    /// Waits for a message, and buffers its acknowledgement. The result ends with the body.
    pub fn receive(&mut self, name: &str) -> Result<&[u8]> {
        match self.protocol {
            Protocol::Mqtt(0) => self.read_packet(PUBLISH)?,
            Protocol::Mqtt(qos) => {
                self.read_packet(PUBLISH | (qos << 1))?;
                let id = self.frame.get(name.len() + 2..name.len() + 4);
                let id = id.context("a PUBLISH has no packet identifier")?;
                write_packet(&mut self.output, PUBACK, &[id]);
            }
            Protocol::Stomp(_) => {
                self.read_frame("MESSAGE")?;
                // One ACK covers all messages of a read.
                if !self.has_input() {
                    let mut lines = std::str::from_utf8(&self.frame)?.lines();
                    let id = lines.find_map(|line| line.strip_prefix("ack:"));
                    let id = id.context("a MESSAGE has no ack header")?;
                    write!(self.output, "ACK\nid:{id}\n\n\0")?;
                }
            }
        }
        Ok(&self.frame)
    }

    /// Returns whether the start of another frame has been read. A line feed may follow a STOMP frame.
    pub fn has_input(&self) -> bool {
        !matches!(self.socket.buffer(), [] | [b'\n'])
    }

    /// Sends the buffered output.
    pub fn flush(&mut self) -> Result<()> {
        self.socket.get_mut().write_all(&self.output)?;
        self.output.clear();
        Ok(())
    }

    fn read_packet(&mut self, expected: u8) -> Result<()> {
        if !self.has_input() {
            self.flush()?;
        }
        let first = self.read_byte()?;
        ensure!(
            first == expected,
            "expected the packet {expected:#x}, but received {first:#x}"
        );
        let mut length = 0;
        for shift in [0, 7, 14, 21] {
            let byte = self.read_byte()?;
            length |= usize::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                break;
            }
        }
        self.frame.resize(length, 0);
        Ok(self.socket.read_exact(&mut self.frame)?)
    }

    fn read_byte(&mut self) -> Result<u8> {
        let mut byte = [0];
        let read = self.socket.read_exact(&mut byte);
        read.context("failed to read an MQTT packet")?;
        Ok(byte[0])
    }

    fn read_frame(&mut self, command: &str) -> Result<()> {
        if !self.has_input() {
            self.flush()?;
        }
        self.frame.clear();
        let read = self.socket.read_until(0, &mut self.frame);
        read.context("failed to read a STOMP frame")?;
        let is_whole = self.frame.pop() == Some(0);
        ensure!(
            is_whole
                && self
                    .frame
                    .trim_ascii_start()
                    .starts_with(command.as_bytes()),
            "expected {command}, but received {:?}",
            String::from_utf8_lossy(&self.frame)
        );
        Ok(())
    }
}

/// Encodes an MQTT string.
fn prefixed(text: &str) -> Vec<u8> {
    let mut encoded = (text.len() as u16).to_be_bytes().to_vec();
    encoded.extend_from_slice(text.as_bytes());
    encoded
}

fn write_packet(output: &mut Vec<u8>, first: u8, parts: &[&[u8]]) {
    let mut length: usize = parts.iter().map(|part| part.len()).sum();
    output.push(first);
    while length >= 0x80 {
        output.push((length as u8) | 0x80);
        length >>= 7;
    }
    output.push(length as u8);
    for part in parts {
        output.extend_from_slice(part);
    }
}
