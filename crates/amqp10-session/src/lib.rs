//! The server side of one AMQP 1.0 connection, as a state machine without I/O or a clock.
//!
//! The main type is [`Connection`], which calls the node that runs it through
//! [`warren_session_host::Host`]. In this crate, *session* and *link* have their meanings from the standard:
//! a connection has sessions, and a session has links. An *incoming* link carries messages to the
//! broker, and an *outgoing* link carries them to the client.
//!
//! # Usage
//!
//! In each iteration, the host calls the methods of [`warren_session_host::DuplexSession`], and finally
//! [`warren_session_host::QueueSession::flush_confirms`]. It completes
//! requests and publishes through [`warren_session_host::QueueSession`], and delivers messages through
//! [`warren_session_host::ConsumerSession`].
//!
//! # Invariants
//!
//! - The messages of a link take effect in order. Those that must wait for the host stay in the
//!   link's backlog, while other links continue.
//! - A message takes effect after the earlier attaches and management requests of its session.
//! - The broker uses the client's channel numbers and handles.
//! - `detach`, `end` and `close` are answered once earlier messages are published, unsettled
//!   deliveries are back in their queues, and temporary queues are deleted. During an alarm, `detach`
//!   does not wait for the messages.
//! - No `disposition` for a link's deliveries follows the broker's `detach`. The response to a sender's
//!   `detach` therefore waits for its outcomes, except during an alarm.
//! - A link has at most one pending request, and keeps its handle until the reply. The limits on
//!   channels and handles therefore also bound the requests.
//!
//! # Cost
//!
//! The body of a single-frame transfer reaches the host without a copy. A delivery is copied only
//! into the output, unless it must wait for the client's window.
//!
//! # Sources
//!
//! OASIS AMQP 1.0, parts 2 (transport), 3 (messaging) and 5 (security). Where the standard leaves a
//! choice, the crate follows RabbitMQ 4.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address;
mod config;
mod connection;
mod error;
mod limits;
mod link;
mod management;
mod session;
mod status;
mod terminus;
mod unconfirmed;

pub use config::Config;
pub use connection::Connection;
pub use status::{IncomingLinkStatus, OutgoingLinkStatus, SessionStatus};
