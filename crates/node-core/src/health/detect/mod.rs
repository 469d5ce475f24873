//! The detectors of partial failures. Each only measures; the [policy](super::policy) reacts.

pub mod disk;
pub mod lag;
pub(super) mod links;
pub(super) mod lossy_links;
pub(super) mod threads;
pub(super) mod timed_storage;
