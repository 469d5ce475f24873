//! Fuzzes a connection, treating the input as a script of events and as the client's bytes.
#![no_main]
#![allow(dead_code, reason = "the target uses a part of the tests' helpers")]

#[path = "../../tests/connection/exercise.rs"]
mod exercise;
#[path = "../../../amqp10-session/tests/connection/host.rs"]
mod host;
#[path = "../../tests/connection/peer.rs"]
mod peer;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    exercise::script(data);
    exercise::raw_input(data);
});
