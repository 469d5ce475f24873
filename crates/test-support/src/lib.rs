//! Helpers shared by Warren's tests and test tools: a seeded generator ([`Rng`]), a flag for
//! termination signals ([`Interrupt`]) and the check of consumer groups ([`ActivePeriods`]).
//!
//! This crate depends on no other Warren crate, and no shipped program depends on it.

mod active_periods;
mod interrupt;
mod rng;

pub use active_periods::{ActivePeriod, ActivePeriods};
pub use interrupt::{EX_INTERRUPTED, Interrupt, Interrupted};
pub use rng::Rng;
