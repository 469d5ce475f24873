//! Tests of the wire format through the public API: literal bytes, round trips, comparison with an
//! independent codec, and malformed input.

#![allow(clippy::unwrap_used)]

mod differential;
mod exercise;
mod frames;
mod hostile;
mod methods;
mod properties;
mod samples;
mod tables;
