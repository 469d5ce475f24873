//! The server side of one AMQP 0-9-1 connection, as a state machine without I/O or a clock.
//!
//! A *session* is the state of one client connection and its channels (the term is unrelated to
//! AMQP 1.0 sessions). The main type is [`Session`], which calls the node that runs it through
//! [`warren_session_host::Host`]. This crate may depend only on `warren-session-host`, `warren-model` and
//! `warren-amqp091`.
//!
//! # Usage
//!
//! The host reads from the socket and passes the bytes to [`Session::input`]. It takes the output
//! through [`warren_session_host::ProtocolSession`], completes requests and publishes through
//! [`warren_session_host::QueueSession`], and delivers messages through [`warren_session_host::ConsumerSession`].
//!
//! # Invariants
//!
//! - The frames of a channel take effect in order. While a request is pending, later frames of that
//!   channel wait in its backlog and other channels continue. Declarations that cannot conflict are
//!   the exception: they are pipelined so that they can share a Raft log entry.
//! - basic.return is written before the confirm that covers the returned message.
//! - Once either side closes a channel, all its frames except close and close-ok are ignored. The
//!   server sends its close or close-ok only after the channel's unacked messages are back in their
//!   queues.
//!
//! # Cost
//!
//! A publish whose frames are contiguous in the read buffer reaches the host without a copy or an
//! allocation.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod authorization;
mod channel;
mod channels;
mod close;
mod config;
mod connection;
mod consumers;
mod handshake;
mod header_fit;
mod input;
mod native;
mod replies;
mod secret;
mod stats;

pub use channel::publish::{check_properties, check_size};
pub use channel::reply_to::with_reply_address;
pub use config::{Limits, ServerIdentity};
pub use connection::{Phase, Session};
pub use stats::ChannelStatus;
pub use warren_session_host::REPLY_TO;

use warren_amqp091::{CONNECTION_FORCED, DecodeError, is_connection_error, reply_name};
use warren_model::Refusal;
use warren_session_host::NoLease;

/// The reason for rejecting a frame: an AMQP reply code and reply text. The connection adds the
/// class and method id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ProtocolError {
    /// Closes the channel.
    Channel(u16, String),
    /// Closes the connection.
    Connection(u16, String),
}

impl From<Refusal> for ProtocolError {
    fn from(refusal: Refusal) -> Self {
        let text = format!("{} - {}", reply_name(refusal.code), refusal.text);
        if is_connection_error(refusal.code) {
            Self::Connection(refusal.code, text)
        } else {
            Self::Channel(refusal.code, text)
        }
    }
}

impl From<NoLease> for ProtocolError {
    fn from(_: NoLease) -> Self {
        let text = "this node has lost contact with the majority of the cluster and its definitions may be stale; connect to another node";
        Refusal::new(CONNECTION_FORCED, text).into()
    }
}

impl From<DecodeError> for ProtocolError {
    fn from(error: DecodeError) -> Self {
        Refusal::new(error.reply_code(), error.to_string()).into()
    }
}

/// The outcome of handling a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FrameOutcome {
    /// The frame was handled.
    Done,
    /// The channel is waiting for a reply from the host. Keep the frame and retry it after the
    /// reply.
    Stall,
    /// The host cannot accept the frame now. Stop reading, and retry these bytes when it can.
    HostBusy,
}
