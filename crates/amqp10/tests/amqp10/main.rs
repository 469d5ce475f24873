//! Tests of the AMQP 1.0 codec, message conversion and filters.

#![allow(clippy::unwrap_used)]

mod conversion;
mod filters;
mod frames;
mod native;
