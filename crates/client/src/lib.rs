//! The AMQP 0-9-1 client of Warren's own tools: one connection with one channel.
//!
//! Flow: a [`Handshake`] says what to write and to wait for until the channel is open, [`request`]
//! makes what is sent on it, and an [`Assembler`] turns the frames that come into [`Event`]s. These
//! do no I/O, read no clock and draw no random number, so the simulator and the crash test drive
//! them over sockets of their own. [`Connection`] drives them over a blocking one.
//!
//! It shares its encoding with the server, so a mistake in that is for the black-box tests to find.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod assembler;
mod connection;
mod error;
mod event;
mod handshake;
mod input;
pub mod request;
#[cfg(test)]
mod tests;

pub use assembler::Assembler;
pub use connection::{Connection, TICK};
pub use error::{CloseScope, Closed, Error, Termination};
pub use event::{Delivery, Event, ReplyMethod};
pub use handshake::{Handshake, Login};
pub use input::{ReceiveBuffer, is_timeout};

/// The one channel that is used.
pub const CHANNEL: u16 = 1;
/// The largest frame that is asked for, in bytes.
pub const FRAME_MAX: u32 = 131_072;
