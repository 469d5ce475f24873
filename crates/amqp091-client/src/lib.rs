//! The AMQP 0-9-1 client of shovels and federation, the HTTP API and Warren's tests and tools.
//!
//! [`Handshake`] yields the bytes to send and the replies to expect until the channel is open. The
//! [`request`] module builds methods, and [`Decoder`] turns incoming frames into [`Event`]s.
//! These parts use no I/O, clock or randomness, so each caller can drive them over its own socket.
//! [`Connection`] drives them over a blocking TCP socket, with one channel.
//! [`stream`] has the same for the stream protocol.
//!
//! This crate may depend only on `warren-amqp091`. It shares that codec with the server, so only
//! the black-box tests can detect encoding bugs.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod connection;
mod decoder;
mod error;
mod event;
mod handshake;
mod input;
pub mod request;
mod sasl;
pub mod stream;
#[cfg(test)]
mod tests;

pub use connection::{Connection, TICK};
pub use decoder::Decoder;
pub use error::{CloseScope, Closed, Error, HandshakeError, Termination, Violation};
pub use event::{Delivery, Event, Message, QueueCounts, Reply};
pub use handshake::{Handshake, Limit, Login};
pub use input::{Input, ReceiveBuffer, is_timeout};
pub use sasl::Mechanism;

/// The number of the channel that carries messages.
pub const CHANNEL: u16 = 1;
/// The largest `frame_max` that [`Login::guest`] negotiates, in bytes.
pub const FRAME_MAX: u32 = 131_072;
