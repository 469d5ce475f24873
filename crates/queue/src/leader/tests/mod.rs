//! A leader with a log, a store and sessions around it, all in memory and on a clock of their own.

mod failover;
mod naive;
mod rig;
mod rules;
