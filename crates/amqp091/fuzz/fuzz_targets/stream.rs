//! Fuzzes frame parsing and decoding, treating the input as a connection's receive buffer.
#![no_main]

#[path = "../../tests/wire/exercise.rs"]
#[allow(dead_code, reason = "each target uses its part of it")]
mod exercise;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    exercise::stream(data, 4096);
    exercise::stream(data, 0);
});
