//! The parts of a connection's task that all protocols share.

pub(crate) mod inbox;
pub(crate) mod lifecycle;
pub(crate) mod lingering_close;
mod memory;
pub(crate) mod output;
pub(crate) mod socket;
