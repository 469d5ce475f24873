//! A leader with a log, a store and sessions around it, all in memory and on a clock of their own.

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
