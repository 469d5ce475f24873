//! Queues as pure state machines, without I/O or a clock.
//!
//! A *shard* is a Raft group that stores many durable queues. A *session* is the state of one
//! client connection. Each message has a *position*, its sequence number within its queue, and a
//! *record*, its encoded contents.
//!
//! - [`shard`] holds the state that every replica keeps: an [`index`] for each queue, updated by
//!   each [`entry`] of the shard's log. It is independent of queue settings and consumers.
//! - `queue` holds the leader's state of one queue. It assigns messages to consumers and enforces
//!   the queue's settings. It works on positions and reads a record only when it needs one.
//! - [`stream`] adds a stream's offsets, retention and deduplication. [`stream_read`] plans and
//!   performs its reads on any replica.
//! - [`protocol::link`] has the messages of consumers with link credit.
//! - [`load`] has the requests with which a restore fills queues.
//! - [`preview`] predicts the messages that new settings would remove.
//! - [`leader`] contains `QueueLeader`, which serves all queues of a shard, or all unreplicated
//!   queues of one queue worker. It turns messages from sessions ([`protocol`]) into log
//!   entries, deliveries and responses.
//!
//! Invariant: the leader makes every decision and writes the result to the log. Followers never
//! consult a clock or a policy, so replicas cannot diverge because of either.
//!
//! Within the workspace, this crate may depend only on `warren-model` and `warren-amqp091`.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod codec;
mod format;
pub mod leader;
pub mod load;
mod message;
pub mod preview;
pub mod protocol;
mod queue;
mod replica;
pub mod stats;
pub mod stream;
pub mod stream_read;
#[cfg(test)]
mod testing;
mod types;

pub use format::entry::EARLY_MAX;
pub use format::{entry, stored};
pub use message::{death, headers};
pub use queue::{
    CacheLimit, DeadLetter, DeadLetterOutcome, FinishedSpans, HeldMessages, MemoryUse,
    OrderProperties, QueueSpan, RoutedPublish,
};
pub use replica::{index, lossy_replay, refusals, removed, shard, stand_in};
pub use stats::MessageCounts;
pub use types::annotations::Annotations;
pub use types::dead_letter_source::DeadLetterSource;
pub use types::horizon::DeliveryHorizon;
pub use types::keys::ExportedKey;
pub use types::keys::KeyUpdate;
pub use types::refused_items::RefusedItems;
pub use types::ttl_history::TtlHistory;
pub use types::wait_times::WaitTimes;
pub use types::{cause, delivery_state, discard};
