//! Search filters (RFC 4511, section 4.5.1.7). They are encoded directly rather than parsed from
//! text, so no value can change their structure.

use super::ber::{SEQUENCE, element, string};

const AND: u8 = 0xa0;
const OR: u8 = 0xa1;
const NOT: u8 = 0xa2;
const EQUAL: u8 = 0xa3;
const SUBSTRINGS: u8 = 0xa4;
const PRESENT: u8 = 0x87;
const INITIAL: u8 = 0x80;
const FINAL: u8 = 0x82;

/// An encoded filter.
#[derive(Clone)]
pub(super) struct Filter(pub(super) Vec<u8>);

impl Filter {
    pub(super) fn present(attribute: &str) -> Self {
        Self(element(PRESENT, attribute.as_bytes()))
    }

    pub(super) fn equal(attribute: &str, value: &str) -> Self {
        Self(element(EQUAL, &[string(attribute), string(value)].concat()))
    }

    /// Matches the values that begin with `prefix` and end with `suffix`.
    pub(super) fn around(attribute: &str, prefix: &str, suffix: &str) -> Self {
        let parts = [(INITIAL, prefix), (FINAL, suffix)].into_iter();
        let parts = parts.filter(|(_, text)| !text.is_empty());
        let parts: Vec<_> = parts
            .flat_map(|(tag, text)| element(tag, text.as_bytes()))
            .collect();
        if parts.is_empty() {
            return Self::present(attribute);
        }
        let content = [string(attribute), element(SEQUENCE, &parts)].concat();
        Self(element(SUBSTRINGS, &content))
    }

    pub(super) fn all(filters: impl IntoIterator<Item = Self>) -> Self {
        Self::combine(AND, filters)
    }

    pub(super) fn any(filters: impl IntoIterator<Item = Self>) -> Self {
        Self::combine(OR, filters)
    }

    pub(super) fn negated(self) -> Self {
        Self::combine(NOT, [self])
    }

    fn combine(tag: u8, filters: impl IntoIterator<Item = Self>) -> Self {
        let content: Vec<_> = filters.into_iter().flat_map(|filter| filter.0).collect();
        Self(element(tag, &content))
    }
}
