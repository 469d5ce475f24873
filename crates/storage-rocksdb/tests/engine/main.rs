//! Tests of the RocksDB storage on real files.

#![allow(clippy::unwrap_used)]

mod conformance;
mod damaged_files;
mod processes;
mod reopen;
mod space;
mod write_ahead_log;
