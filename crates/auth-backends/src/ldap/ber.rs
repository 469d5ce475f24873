//! The subset of ASN.1's Basic Encoding Rules that LDAP uses (RFC 4511, section 5.1): tags of one
//! byte and definite lengths. Decoding does not recurse, allocate or panic.

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const ENUMERATED: u8 = 0x0a;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// Encodes an element.
pub(super) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    match u8::try_from(content.len()) {
        Ok(short @ ..0x80) => [&[tag, short], content].concat(),
        Ok(_) | Err(_) => [
            &[tag, 0x84],
            &(content.len() as u32).to_be_bytes()[..],
            content,
        ]
        .concat(),
    }
}

pub(super) fn string(text: impl AsRef<[u8]>) -> Vec<u8> {
    element(OCTET_STRING, text.as_ref())
}

/// Returns how many bytes of the length follow its first byte, or `None` if LDAP does not allow
/// that form.
pub(super) fn extra_length_bytes(first: u8) -> Option<usize> {
    match first {
        ..=0x7f => Some(0),
        0x80 | 0x85.. => None,
        0x81..=0x84 => Some(usize::from(first & 0x7f)),
    }
}

/// Returns the length that a first byte and its extra bytes encode.
pub(super) fn length(first: u8, extra: &[u8]) -> usize {
    let start = if extra.is_empty() { first.into() } else { 0 };
    extra
        .iter()
        .fold(start, |length, byte| (length << 8) | usize::from(*byte))
}

/// Reads consecutive elements. Every method returns `None` for malformed input.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads the tag and the content of the next element.
    pub(super) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&[tag, first], rest) = self.0.split_first_chunk()?;
        let (extra, rest) = rest.split_at_checked(extra_length_bytes(first)?)?;
        let (content, rest) = rest.split_at_checked(length(first, extra))?;
        self.0 = rest;
        Some((tag, content))
    }

    pub(super) fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.any()
            .and_then(|(found, content)| (found == tag).then_some(content))
    }

    /// Reads an integer or an enumeration as an unsigned number.
    pub(super) fn number(&mut self, tag: u8) -> Option<u32> {
        let bytes = self
            .expect(tag)
            .filter(|bytes| (1..=4).contains(&bytes.len()))?;
        Some(
            bytes
                .iter()
                .fold(0, |number, byte| (number << 8) | u32::from(*byte)),
        )
    }

    pub(super) fn text(&mut self) -> Option<&'a str> {
        std::str::from_utf8(self.expect(OCTET_STRING)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_round_trip_and_truncated_ones_are_refused() {
        for size in [0, 127, 128, 300] {
            let (content, encoded) = (vec![7; size], string(vec![7; size]));
            assert_eq!(Reader(&encoded).any(), Some((OCTET_STRING, &content[..])));
            assert!((0..encoded.len()).all(|end| Reader(&encoded[..end]).any().is_none()));
        }
        assert_eq!(Reader(&[SEQUENCE, 0x80, 0, 0]).any(), None);
    }
}
