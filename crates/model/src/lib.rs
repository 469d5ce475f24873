//! Data types shared by Warren's state machines and wire formats: ids, commands, queue settings and
//! message records. The crate has no behaviour beyond encoding, simple accessors, [`redact`],
//! [`Backoff`] and [`units`].
//!
//! A session (one client connection) turns a client's request into a [`Command`]. The metadata Raft
//! group orders the commands, and every node applies them to its routing table and gets the same
//! [`CommandOutcome`]. Published messages travel in batches as [`message`] records, unchanged from
//! the publishing session through the queue to the delivering session. `FeatureLevel` determines
//! which formats a cluster may use during a rolling upgrade.
//!
//! Invariant: no code here reads a clock, uses randomness or iterates over a randomly ordered map.
//!
//! Within the workspace, this crate may depend only on `warren-amqp091`.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod backoff;
pub mod consumer;
pub mod delivery_rate;
pub mod feature_level;
pub mod group_by;
pub mod ids;
pub mod long_id;
pub mod message;
pub mod metadata;
pub mod mqtt;
pub mod mutant;
pub mod native_framing;
pub mod queue_settings;
pub mod redact;
pub mod spans;
pub mod stomp;
pub mod stream;
mod table;
pub mod units;
pub mod websocket;

pub use backoff::Backoff;
pub use command::Command;
pub use consumer::{ConsumerId, ConsumerOptions, Credit, QueueRef, Settlement, Subscription};
pub use definition::Definition;
pub use feature_level::FeatureLevel;
pub use ids::{Incarnation, NodeId, QueueId, SessionId, ShardId};
pub use outcome::{CommandOutcome, Refusal};
pub use queue_settings::QueueSettings;
pub use table::{
    author, change, command, consumer_group, definition, exposure, global_parameter, link,
    mqtt_client, outcome, ring, sweep, topology, update,
};

/// The characters to escape in a part of a URL or an address: all but the unreserved ones of RFC 3986.
pub const URL_ESCAPED: &percent_encoding::AsciiSet = &percent_encoding::NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
