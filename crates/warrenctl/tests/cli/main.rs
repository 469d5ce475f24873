//! Tests that run the `warrenctl` program.

#![allow(clippy::unwrap_used)]

mod certificates;
mod commands;
