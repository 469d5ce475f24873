//! Helpers shared by Warren's tests and test tools: a seeded generator ([`Rng`]) and a flag for
//! termination signals ([`Interrupt`]).
//!
//! This crate depends on no other Warren crate, and no shipped program depends on it.

mod interrupt;
mod rng;

pub use interrupt::{EX_INTERRUPTED, Interrupt, Interrupted};
pub use rng::Rng;
