//! Tracks each message from publish to delivery to detect loss, duplication and reordering.

pub mod bitmap;
pub mod checker;
pub mod confirms;
pub mod plan;
pub mod stamp;
