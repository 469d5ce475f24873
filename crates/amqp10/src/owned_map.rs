//! An encoded map that owns its bytes.

use crate::encode::Encoder;
use crate::value::Elements;

/// A map for the `properties`, `info` or `filter` field of an outgoing frame, or a decoded map
/// that outlives its frame.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OwnedMap {
    count: u32,
    bytes: Vec<u8>,
}

impl OwnedMap {
    /// Creates a map of the alternating keys and values that `fill` writes.
    pub fn new(fill: impl FnOnce(&mut Encoder<'_>)) -> Self {
        let mut bytes = Vec::new();
        let mut encoder = Encoder::new(&mut bytes);
        fill(&mut encoder);
        let count = encoder.count;
        Self { count, bytes }
    }

    /// Copies a decoded map.
    #[must_use]
    pub fn copy(map: Elements<'_>) -> Self {
        Self {
            count: map.count,
            bytes: map.bytes.to_vec(),
        }
    }

    /// Returns the keys and values.
    #[must_use]
    pub fn elements(&self) -> Elements<'_> {
        Elements {
            count: self.count,
            constructor_len: 0,
            bytes: &self.bytes,
        }
    }
}
