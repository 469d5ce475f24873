//! The detectors of partial failures. Each only measures.

pub(crate) mod disk;
pub(crate) mod lag;
pub(super) mod links;
pub(super) mod lossy_links;
pub(super) mod threads;
pub(super) mod timed_storage;
