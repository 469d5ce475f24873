//! A minimal AMQP 0-9-1 client for Warren's own tools: one connection with one channel.
//!
//! [`Handshake`] yields the bytes to send and the replies to expect until the channel is open. The
//! [`request`] module builds methods, and [`Assembler`] turns incoming frames into [`Event`]s.
//! These parts use no I/O, clock or randomness, so the simulator and the crash test can drive them
//! over their own sockets. [`Connection`] drives them over a blocking TCP socket.
//! [`stream`] has the same for the stream protocol.
//!
//! This crate may depend only on `warren-protocol`. It shares that codec with the server, so only
//! the black-box tests can detect encoding bugs.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod assembler;
mod connection;
mod error;
mod event;
mod handshake;
mod input;
pub mod request;
pub mod stream;
#[cfg(test)]
mod tests;

pub use assembler::Assembler;
pub use connection::{Connection, TICK};
pub use error::{CloseScope, Closed, Error, Termination};
pub use event::{Delivery, Event, ReplyMethod};
pub use handshake::{Handshake, Login};
pub use input::{ReceiveBuffer, is_timeout};

/// The number of the client's only channel.
pub const CHANNEL: u16 = 1;
/// The largest `frame_max` that the client negotiates, in bytes.
pub const FRAME_MAX: u32 = 131_072;
