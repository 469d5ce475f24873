//! Stores the Raft logs of all groups on a node in shared, preallocated segment files.
//!
//! [`LogFiles`] opens a log directory and provides the `LogStore`, and [`LogSettings`] configures
//! it. This crate may depend only on `warren-storage`.
//!
//! # Write path
//!
//! Under one lock, a write updates the group's bounds and the tail cache, which reads consult
//! first, and joins a queue. The thread `warren-log-writer` encodes the queued writes as one frame,
//! syncs it, and runs their callbacks in order. Writes that arrive during the sync make up the next
//! frame, which gives group commit. Large entries are written without being copied.
//!
//! # Segments
//!
//! Segments are written sequentially. Each begins with the bounds of all groups and all named
//! records, so that neither keeps an old segment alive. When an old segment has few live entries,
//! they are moved to a new segment, using at most an eighth of it. A segment without live entries
//! is reused or removed, and [`LogFiles::compact`] empties sparse segments while the log is idle.
//! The `frame` module defines the format, and `recover` describes how a directory is opened.
//!
//! # Damage
//!
//! An entry that fails a read, a move or a scrub is recorded as damaged, and stays where it is. A
//! repair appends the entry again in the format of a moved one, so no sector is overwritten.
//!
//! # Invariants
//!
//! - No write is acknowledged before it is synced.
//! - Frame n + 1 is written only after frame n is synced.
//! - An entry leaves the tail cache only after its location is in the index.
//! - A segment is freed only after the frame that makes it obsolete is synced.
//! - After a failed write, including one on a full disk, nothing is written until the directory is
//!   reopened.
//!
//! # Cost
//!
//! Memory use is the tail cache, the batch being written, and 16 bytes per entry on disk. Segments
//! are preallocated. Small frames are written over zeros, which makes their syncs faster.
//! `crates/docs/internals/decisions.md` explains why no library is used, and the `log_append`
//! example measures throughput.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod disk;
mod displacement;
mod engine;
mod frame;
mod index;
mod reads;
mod recover;
mod segment_index;
mod segments;
mod settings;
mod store;
mod tail;
#[cfg(test)]
mod tests;
mod volume;
mod watermark;
mod writer;

pub use displacement::check_in_place;
pub use engine::LogFiles;
pub use recover::peek_record;
pub use settings::LogSettings;
pub use volume::measure_volume;
