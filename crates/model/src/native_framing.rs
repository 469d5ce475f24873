//! Carries a message's [`Native`](crate::message::Native) part in AMQP 0-9-1 content frames, between
//! a shovel or federation link and its session on the same node. It never crosses a network.
//!
//! The native part follows the body. Its length precedes the properties, behind a flags word that no
//! valid property list has.

use std::borrow::Cow;

const MARKER: [u8; 2] = [0, 1];
/// The size of the marker and the length.
pub const PREFIX_BYTES: u32 = 6;

/// Returns the properties to send for a message whose native part has `native_len` bytes.
#[must_use]
pub fn frame(properties: &[u8], native_len: usize) -> Cow<'_, [u8]> {
    // Properties from another broker could otherwise forge a native part.
    if native_len == 0 && !properties.starts_with(&MARKER) {
        return properties.into();
    }
    let length = (native_len as u32).to_be_bytes();
    [&MARKER[..], &length, properties].concat().into()
}

/// Returns the properties and the length of the native part.
#[must_use]
pub fn unframe(framed: &[u8]) -> (&[u8], usize) {
    match framed
        .strip_prefix(&MARKER)
        .and_then(<[u8]>::split_first_chunk)
    {
        Some((length, properties)) => (properties, u32::from_be_bytes(*length) as usize),
        None => (framed, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_properties_round_trip() {
        for properties in [&[0, 0][..], &[], &[0, 1, 0, 0, 0, 9, 0, 0]] {
            for length in [0, 7] {
                assert_eq!(unframe(&frame(properties, length)), (properties, length));
            }
        }
    }
}
