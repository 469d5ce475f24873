//! Leader tests, run against an in-memory log, store and session with a simulated clock.

mod causes;
mod clocks;
mod failover;
mod naive;
#[cfg(feature = "planted-bugs")]
mod planted;
mod reading;
mod rig;
mod rules;
mod rules_together;
mod slow_disk;
