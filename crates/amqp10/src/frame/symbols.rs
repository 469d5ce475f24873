//! A field that holds any number of symbols, such as capabilities.

use super::field::Field;
use crate::encode::Encoder;
use crate::value::{DecodeError, Elements, Value};
use std::fmt;

/// A sequence of symbols. It is decoded from an array, a list or a single symbol, and encoded as
/// an array.
#[derive(Clone, Copy)]
pub struct Symbols<'a>(Storage<'a>);

#[derive(Clone, Copy)]
enum Storage<'a> {
    Slice(&'a [&'a str]),
    Single(&'a str),
    Encoded(Elements<'a>),
}

impl<'a> Symbols<'a> {
    /// Wraps a slice of symbols.
    #[must_use]
    pub const fn new(symbols: &'a [&'a str]) -> Self {
        Self(Storage::Slice(symbols))
    }

    /// Iterates the symbols.
    pub fn iter(self) -> impl Iterator<Item = &'a str> {
        let (slice, single, encoded) = match self.0 {
            Storage::Slice(slice) => (slice, None, Elements::default()),
            Storage::Single(single) => (&[][..], Some(single), Elements::default()),
            Storage::Encoded(encoded) => (&[][..], None, encoded),
        };
        let decoded = encoded.iter().map_while(|symbol| symbol.as_str());
        slice.iter().copied().chain(single).chain(decoded)
    }

    /// Returns whether `symbol` is in the sequence.
    #[must_use]
    pub fn contains(self, symbol: &str) -> bool {
        self.iter().any(|candidate| candidate == symbol)
    }

    /// Returns whether the sequence has no symbols.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.iter().next().is_none()
    }
}

impl<'a> Field<'a> for Symbols<'a> {
    fn read(value: Value<'a>) -> Result<Option<Self>, DecodeError> {
        let (Value::Array(elements) | Value::List(elements)) = value else {
            return Ok(value.as_str().map(|symbol| Self(Storage::Single(symbol))));
        };
        // A zero-width element is not text, so the input's length bounds this loop.
        let valid = elements.iter().all(|symbol| symbol.as_str().is_some());
        Ok(valid.then_some(Self(Storage::Encoded(elements))))
    }

    fn write(&self, encoder: &mut Encoder<'_>) {
        if self.is_empty() {
            encoder.value(Value::Null);
        } else if self
            .iter()
            .all(|symbol| symbol.len() <= usize::from(u8::MAX))
        {
            encoder.short_symbol_array(self.iter().map(str::as_bytes));
        } else {
            encoder.symbol_array(self.iter().map(str::as_bytes));
        }
    }
}

impl Default for Symbols<'_> {
    fn default() -> Self {
        Self::new(&[])
    }
}

impl PartialEq for Symbols<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Symbols<'_> {}

impl fmt::Debug for Symbols<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}
