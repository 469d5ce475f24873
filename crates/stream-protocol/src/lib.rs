//! RabbitMQ's stream protocol: its frames, and the state machine of one connection.
//!
//! The node passes the bytes that it reads to [`Session::input`], and takes the output through
//! [`warren_session_host::ProtocolSession`]. The session calls a [`Host`] for everything outside the
//! connection. Operations that must wait are completed later, through the session's other methods.
//!
//! # Invariants
//!
//! - The crate performs no I/O and reads no clock.
//! - Decoding never panics, and allocates no more than a small multiple of the frame's size.
//! - A sub-entry batch reaches the host only if it decompresses, within a limit, to the records
//!   that it declares. Consumers therefore never receive one that they cannot read.
//! - A late result never reaches a newer publisher or subscription with the same id.
//! - A member of a consumer group receives messages only between the answer to its activation and
//!   its deactivation, and gives up its turn only after it has answered the deactivation.
//!
//! # Cost
//!
//! Linear in the bytes received, decompressed and delivered. One call of [`Session::input`] does a
//! bounded amount of work.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod chunks;
mod error_counts;
mod frame;
mod host;
mod lz4;
mod session;
mod sub_batch;

pub use chunks::{Chunk, ChunkBuilder, ChunkLimits, Chunks};
pub use error_counts::ErrorCounts;
pub use frame::ResponseCode;
pub use frame::client::{Pairs, Start};
pub use frame::deliver::ChunkOrigin;
pub use frame::publish::PublishedEntry;
pub use host::{
    Filter, GroupRole, Host, Permission, Reply, Request, Resource, StreamKey, StreamStats,
    SubscriptionKey,
};
pub use session::publishers::Publisher;
pub use session::subscriptions::Subscription;
pub use session::{Config, Phase, Session, Stall};
pub use sub_batch::{SubBatch, SubBatchError, UNCOMPRESSED_MAX, Unpacked};
