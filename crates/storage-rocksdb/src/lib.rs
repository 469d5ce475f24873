//! The production storage engine: the applied state in RocksDB, and the Raft logs in the segment
//! files of [`warren_storage_log`].
//!
//! [`RocksStorage`] implements the `Storage` trait, and [`RocksSettings`] configures it. This crate
//! may depend only on `warren-storage` and `warren-storage-log`.
//!
//! State writes go to RocksDB on the calling thread, without a sync. `sync` syncs RocksDB's
//! write-ahead log. Neither waits for the Raft logs, which have their own files, thread and syncs.
//!
//! # Layout
//!
//! The logs are in the subdirectory `raft-log`. The state is in the column families `state` (small,
//! long-lived data), `queue` and `message`, with keys as defined in [`warren_storage::key`]. Warren
//! adds no checksum to the state, because RocksDB verifies every block and write-ahead log record.
//! Chunks are files in the subdirectory `chunks`, and `reserve` and `reserve-inodes` hold the disk
//! reserve. The file `state-synced-mark` proves how much of the write-ahead log and of the manifest
//! was synced.
//!
//! # Invariants
//!
//! After the first failed write, to either the logs or the state, nothing is written until the
//! directory is reopened. The exception is a chunk for which there is no space.
//!
//! # Cost
//!
//! Memory use is independent of the amount of stored state. It consists of the write buffers, the
//! block cache, and the memory of the logs, as configured in [`RocksSettings`].

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod allocate;
mod chunks;
mod compaction;
mod damage_marker;
mod database;
mod engine;
mod error;
mod evidence;
mod garbage;
mod manifest;
mod reclaim;
mod record_types;
mod reserve;
mod scan;
mod settings;
mod state;
mod throttle;
mod verify;
mod volume;
mod watermark;

pub use engine::RocksStorage;
pub use settings::RocksSettings;
pub use warren_storage_log::measure_volume;
