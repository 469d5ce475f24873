//! Checks the properties that hold for any input. Shared by the tests and the fuzz target.

use warren_amqp10::{Frame, FrameBody, OwnedAttach, Performative};

/// Decodes frames until one is invalid, and returns their number. Each must survive encoding.
pub fn stream(mut input: &[u8]) -> usize {
    let mut frames = 0;
    while let Ok(Some((frame, len))) = Frame::decode(input, 131_072) {
        let (first, mut second) = (encoded(&frame), Vec::new());
        // One long symbol widens the lengths of all symbols in its array.
        assert!(first.len() <= 4 * len + 64, "{frame:?} grows");
        if let Ok(Some((decoded, _))) = Frame::decode(&first, u32::MAX) {
            second = encoded(&decoded);
        }
        assert_eq!(first, second, "{frame:?} changes");
        if let FrameBody::Amqp(Performative::Attach(attach)) = &frame.body {
            let owned = OwnedAttach::new(attach);
            assert_eq!(OwnedAttach::new(&owned.get()), owned);
        }
        (input, frames) = (&input[len..], frames + 1);
    }
    frames
}

/// Returns the encoding of a frame.
pub fn encoded(frame: &Frame<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    frame.encode(&mut out);
    out
}

/// Puts a frame header before `body`.
pub fn framed(frame_type: u8, body: &[u8]) -> Vec<u8> {
    let size = (body.len() as u32 + 8).to_be_bytes();
    [&size, &[2, frame_type, 0, 0], body].concat()
}
