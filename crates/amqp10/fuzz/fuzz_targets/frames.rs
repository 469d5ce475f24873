//! Fuzzes the frame decoder and encoder, treating the input as a receive buffer and as a frame body.
#![no_main]

#[path = "../../tests/amqp10/frames/exercise.rs"]
mod exercise;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    exercise::stream(data);
    exercise::stream(&exercise::framed(0, data));
    exercise::stream(&exercise::framed(1, data));
});
