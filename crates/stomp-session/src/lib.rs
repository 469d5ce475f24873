//! The server side of one STOMP 1.0, 1.1 or 1.2 connection, as a state machine without I/O or a
//! clock.
//!
//! The main type is [`Connection`]. The node drives it as a [`warren_session_host::DuplexSession`], and it
//! calls the node through [`warren_session_host::Host`], which checks all permissions.
//!
//! # Invariants
//!
//! - Frames take effect in order. During an alarm, `ACK` and `NACK` outside transactions overtake
//!   the frames that wait.
//! - At most one request to the host is pending.
//! - Every failure is reported in an `ERROR` frame, which is the last output.
//! - The receipt of `SEND`, `COMMIT` or `DISCONNECT` follows the confirms of its messages. So do the
//!   settlements of a transaction.
//!
//! # Cost
//!
//! Parsing is linear however the input is split, and `content-length` allocates nothing. A body
//! reaches the host without a copy, unless its frame is large, is in a transaction, or must wait.
//!
//! # Sources
//!
//! The STOMP 1.2 specification. Destinations, headers and error messages are those of RabbitMQ 4.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod codec;
mod config;
mod connection;
mod destination;
mod error;
mod md5;
mod message;
mod queue_headers;

pub use codec::{Version, output_frame_len};
pub use config::Config;
pub use connection::{Connection, HeartBeats};
