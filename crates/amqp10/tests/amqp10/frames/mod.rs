//! Tests of the frame layer.

mod exercise;
mod golden;
mod limits;
mod properties;

use warren_amqp10::{Encoder, Frame, FrameBody, Performative, Value};

/// Decodes exactly one frame.
fn decode(bytes: &[u8]) -> Frame<'_> {
    let (frame, len) = Frame::decode(bytes, u32::MAX).unwrap().unwrap();
    assert_eq!(len, bytes.len());
    frame
}

fn performative(bytes: &[u8]) -> Performative<'_> {
    let FrameBody::Amqp(performative) = decode(bytes).body else {
        panic!("expected an AMQP frame")
    };
    performative
}

/// Returns an AMQP frame with any descriptor and fields.
fn frame_of(descriptor: Value<'_>, fill: impl FnOnce(&mut Encoder<'_>)) -> Vec<u8> {
    let mut body = Vec::new();
    Encoder::new(&mut body).descriptor(descriptor).list(fill);
    exercise::framed(0, &body)
}
