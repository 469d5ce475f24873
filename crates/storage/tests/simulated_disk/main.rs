//! Tests of the simulated storage.

#![allow(clippy::unwrap_used)]

mod conformance;
mod faults;
