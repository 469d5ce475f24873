//! The AMQP 1.0 client of shovels, the simulator and the benchmarks.
//!
//! A [`Client`] is one connection with one session. It uses no I/O, clock or randomness: the caller
//! writes [`Client::poll_output`] to its socket, and passes the input to [`Client::handle_input`].
//!
//! The client obeys the broker's link credit and session window, and reports a [`Violation`] if the
//! broker exceeds its own. It shares its codec with the server, so it cannot detect encoding bugs.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod client;
mod error;
mod event;
mod link;
#[cfg(test)]
mod tests;

pub use client::{Broker, Client, Mechanism, Options};
pub use error::{Error, Violation};
pub use event::{Delivery, Event};
pub use link::{CreditMode, LinkId, SettleMode};
