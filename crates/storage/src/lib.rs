//! The storage interface of a node: the traits, the record and key formats, and an in-memory engine
//! for simulation.
//!
//! A [`Storage`] engine holds two kinds of data:
//! - [`LogStore`]: the logs of all Raft groups on the node. Every write is synced, and concurrent
//!   writes share one sync.
//! - [`StateStore`]: the applied state, as sorted keys. Writes are not synced individually, because
//!   they can be replayed from the log. It includes a [`ChunkStore`] of immutable files for message
//!   bodies.
//!
//! All writers of a node share the engine's [`DiskBudget`].
//!
//! There are two engines: `warren-storage-rocksdb` for production, and [`memory`], whose
//! [`memory::Disk`] outlives simulated processes and loses unsynced writes in a simulated crash.
//! The test suite in `conformance` (feature `conformance`) runs on both. This crate may depend only
//! on `warren-model`.
//!
//! # Crash guarantees
//!
//! - Every log write whose callback received `Ok` survives, as does every state write that preceded
//!   a successful [`StateStore::sync`].
//! - Of the later log writes, a prefix in call order survives. The first write after that prefix
//!   may leave a prefix of its entries.
//! - Of the later state writes, a prefix in call order survives, each write atomically.
//! - State and log are not ordered relative to each other, so either may be ahead. The state
//!   therefore records its applied index, and the log is purged only up to a synced state.
//! - All data that a newly opened engine serves is durable.
//!
//! # Write failures
//!
//! The first failed write or sync stops the engine. All later writes fail with
//! [`StorageError::Stopped`] until the directory is reopened. A failed sync may have lost any
//! unsynced page, so continuing could acknowledge data that is not on disk. Reads keep working. A
//! chunk for which there is no space is only refused, because nothing refers to it yet.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod budget;
mod chunk;
#[cfg(feature = "conformance")]
pub mod conformance;
mod corruption;
mod engine;
mod error;
pub mod key;
mod log;
mod log_damage;
pub mod memory;
pub mod record;
mod record_sum;
pub mod reserve;
mod space;
mod state;

pub use budget::{BudgetLimits, BudgetStatus, DiskBudget, Purpose, Reservation};
pub use chunk::{CHUNK_BLOCK_BYTES, ChunkId, ChunkStore};
pub use corruption::FirstCorruption;
pub use engine::{Storage, StorageStats};
pub use error::{StorageError, StorageLocation};
pub use log::{LogBounds, LogEntry, LogStore, ScrubPosition, Scrubbed, WriteCallback};
pub use log_damage::{DamagedEntries, LogDamage};
pub use record_sum::RecordSum;
pub use space::{DiskSpace, VolumeState, is_out_of_space};
pub use state::{Scan, Space, StateStore, Write};
