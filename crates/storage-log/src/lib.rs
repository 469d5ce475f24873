//! The Raft logs of all groups of a node, in preallocated segment files that the groups share.
//!
//! Flow of a log call: under one lock it changes the group's bounds and the tail cache, which reads look at first, and joins the
//! queue. The thread `warren-log-writer` turns what has queued up into one frame, syncs it, then calls the `done`s in order.
//! While it syncs, the next frame gathers: that is the whole group commit. Large contents are written from where they are.
//!
//! Segments are written one after the other. Each begins with the bounds of all groups and all small records, so that neither
//! keeps an old segment alive; what little is still alive in old segments moves into new ones, an eighth of a segment at most
//! each time. A segment in which nothing is alive is written over or removed. The format is in `frame`, opening in `recover`.
//!
//! Invariants: nothing is answered before it is synced; frame n + 1 is written only once n is synced; an entry leaves the tail
//! cache only once its place is in the index; a segment is freed only after a synced frame that no longer needs it. After a
//! failed write, also for want of room, nothing is written until the folder is opened again.
//!
//! Memory: the tail cache of [`LogSettings`], the batch that is being written, and 16 bytes an entry that is on disk.
//! Segments filled with zeros beforehand sync no faster than reserved ones. `crates/decisions.md`
//! says why no library does this; `examples/log_append.rs` measures it.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod disk;
mod engine;
mod frame;
mod index;
mod mark;
mod outline;
mod recover;
mod segments;
mod settings;
mod tail;
#[cfg(test)]
mod tests;
mod visible;
mod writer;

pub use engine::LogFiles;
pub use settings::LogSettings;
