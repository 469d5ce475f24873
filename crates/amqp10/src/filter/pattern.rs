//! The patterns of `LIKE`.
//!
//! The `%` wildcards split a pattern into *segments*, each with a fixed number of characters. The
//! leftmost match of a segment is always the best, so matching never returns to an earlier segment.
//!
//! Cost: linear, unless a segment between two `%` contains `_`. The [`Budget`] bounds that case.

use super::budget::Budget;

// Neither byte occurs in UTF-8.
const ANY_TEXT: u8 = 0xfe;
const ANY_CHARACTER: u8 = 0xff;

/// UTF-8 text with wildcards.
#[derive(Debug)]
pub(super) struct Pattern(Vec<u8>);

impl Pattern {
    /// Returns `None` if the pattern has a control character, or ends with its escape character.
    pub(super) fn parse(text: &str, escape: Option<char>) -> Option<Self> {
        let (mut bytes, mut characters) = (Vec::with_capacity(text.len()), text.chars());
        while let Some(first) = characters.next() {
            let is_escaped = Some(first) == escape;
            let character = if is_escaped {
                characters.next()?
            } else {
                first
            };
            match character {
                '%' if !is_escaped => bytes.push(ANY_TEXT),
                '_' if !is_escaped => bytes.push(ANY_CHARACTER),
                _ if character.is_ascii_control() => return None,
                _ => bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        Some(Self(bytes))
    }

    /// Returns the pattern of the texts with this prefix and suffix.
    pub(super) fn affixes(prefix: &str, suffix: &str) -> Self {
        Self([prefix.as_bytes(), &[ANY_TEXT], suffix.as_bytes()].concat())
    }

    /// Returns `None` if the pattern counts characters and the subject is not UTF-8. The result is
    /// meaningless once the budget is exhausted.
    pub(super) fn matches(&self, subject: &[u8], budget: &mut Budget) -> Option<bool> {
        budget.spend(self.0.len() + subject.len())?;
        if self.0.contains(&ANY_CHARACTER) {
            std::str::from_utf8(subject).ok()?;
        }
        Some(self.match_segments(subject, budget).is_some())
    }

    fn match_segments(&self, subject: &[u8], budget: &mut Budget) -> Option<()> {
        let mut segments = self.0.split(|byte| *byte == ANY_TEXT);
        let rest = strip_prefix(subject, segments.next()?, budget)?;
        let Some(last) = segments.next_back() else {
            return rest.is_empty().then_some(());
        };
        let mut rest = strip_suffix(rest, last)?;
        for segment in segments {
            rest = skip_past(rest, segment, budget)?;
        }
        Some(())
    }
}

/// Returns the text after the first match of a segment.
fn skip_past<'a>(mut text: &'a [u8], segment: &[u8], budget: &mut Budget) -> Option<&'a [u8]> {
    if !segment.contains(&ANY_CHARACTER) {
        return Some(&text[memchr::memmem::find(text, segment)? + segment.len()..]);
    }
    loop {
        if let Some(rest) = strip_prefix(text, segment, budget) {
            return Some(rest);
        }
        text = strip_prefix(text, &[ANY_CHARACTER], budget)?;
    }
}

fn strip_prefix<'a>(mut text: &'a [u8], segment: &[u8], budget: &mut Budget) -> Option<&'a [u8]> {
    for &expected in segment {
        budget.spend(1)?;
        text = if expected == ANY_CHARACTER {
            text.get(text.first()?.leading_ones().max(1) as usize..)?
        } else {
            text.strip_prefix(&[expected])?
        };
    }
    Some(text)
}

fn strip_suffix<'a>(mut text: &'a [u8], segment: &[u8]) -> Option<&'a [u8]> {
    let starts_character = |byte: &u8| byte.leading_ones() != 1;
    for &expected in segment.iter().rev() {
        text = if expected == ANY_CHARACTER {
            &text[..text.iter().rposition(starts_character)?]
        } else {
            text.strip_suffix(&[expected])?
        };
    }
    Some(text)
}
