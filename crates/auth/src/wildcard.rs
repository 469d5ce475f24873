//! The patterns in scopes: percent-encoded text, with `*` for any text and `{name}` for variables.
//!
//! A pattern matches a whole name. The value of a variable is always literal text, so a user whose
//! name contains `*` or `/` gains nothing by it. Matching never backtracks.

use crate::ScopeError;
use percent_encoding::percent_decode_str;
use std::borrow::Cow;
use std::fmt;

/// A compiled pattern.
#[derive(Clone, Debug)]
pub(crate) struct Wildcard {
    /// The text between the stars. Each segment is split where the virtual host's name belongs.
    segments: Vec<Vec<String>>,
}

impl Wildcard {
    /// Compiles a pattern. If `variables` has no value for `{vhost}`, it stands for the virtual
    /// host that is being accessed.
    pub(crate) fn parse(
        pattern: &str,
        variables: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, ScopeError> {
        let segments = pattern.split('*');
        let segments = segments.map(|segment| parse_segment(segment, variables));
        Ok(Self {
            segments: segments.collect::<Result<_, _>>()?,
        })
    }

    /// Returns whether the pattern contains `{vhost}`.
    pub(crate) fn has_vhost(&self) -> bool {
        self.segments.iter().any(|pieces| pieces.len() > 1)
    }

    /// Returns whether the pattern consists only of stars.
    pub(crate) fn matches_everything(&self) -> bool {
        let is_empty = |pieces: &Vec<String>| matches!(&pieces[..], [only] if only.is_empty());
        self.segments.len() > 1 && self.segments.iter().all(is_empty)
    }

    pub(crate) fn matches(&self, name: &str, vhost: &str) -> bool {
        let mut segments = self.segments.iter().map(|pieces| match &pieces[..] {
            [only] => Cow::Borrowed(only.as_str()),
            pieces => Cow::Owned(pieces.join(vhost)),
        });
        let Some(rest) = segments.next().and_then(|first| name.strip_prefix(&*first)) else {
            return false;
        };
        let Some(last) = segments.next_back() else {
            return rest.is_empty();
        };
        rest.strip_suffix(&*last).is_some_and(|middle| {
            let skip_past = |rest, segment: Cow<'_, str>| {
                str::split_once(rest, &*segment).map(|(_, after)| after)
            };
            segments.try_fold(middle, skip_past).is_some()
        })
    }
}

fn parse_segment(
    mut text: &str,
    variables: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<String>, ScopeError> {
    let (mut pieces, mut piece) = (Vec::new(), String::new());
    while let Some((before, rest)) = text.split_once('{')
        && let Some((name, after)) = rest.split_once('}')
    {
        piece += &decode(before)?;
        match variables(name) {
            Some(value) => piece += &value,
            None if name == "vhost" => pieces.push(std::mem::take(&mut piece)),
            None => return Err(ScopeError::UnknownVariable(name.to_owned())),
        }
        text = after;
    }
    pieces.push(piece + &decode(text)?);
    Ok(pieces)
}

pub(crate) fn decode(text: &str) -> Result<Cow<'_, str>, ScopeError> {
    let decoded = percent_decode_str(text).decode_utf8();
    decoded.map_err(|_| ScopeError::Encoding)
}

/// Escapes literal text for a pattern.
pub(crate) fn encode(text: &str) -> String {
    let escapes = [("%", "%25"), ("/", "%2F"), ("*", "%2A"), ("{", "%7B")];
    let escape = |text: String, (from, to): &(&str, &str)| text.replace(from, to);
    escapes.iter().fold(text.to_owned(), escape)
}

/// Writes the pattern with the values of its variables.
impl fmt::Display for Wildcard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let segment = |pieces: &Vec<String>| {
            let pieces: Vec<_> = pieces.iter().map(|piece| encode(piece)).collect();
            pieces.join("{vhost}")
        };
        let segments: Vec<_> = self.segments.iter().map(segment).collect();
        f.write_str(&segments.join("*"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pattern: &str) -> Result<Wildcard, ScopeError> {
        Wildcard::parse(pattern, &|name| (name == "sub").then(|| "a*/b".to_owned()))
    }

    #[test]
    fn pattern_matches_whole_name() {
        for (pattern, name, expected) in [
            ("*", "", true),
            ("q", "q", true),
            ("q", "qq", false),
            ("q*", "q1", true),
            ("q*", "xq", false),
            ("a*a", "a", false),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*b*c", "a-b-c", false),
            ("%2F%2A", "/*", true),
            ("%2A", "x", false),
            ("u.{sub}", "u.a*/b", true),
            ("u.{sub}", "u.ax/b", false),
            ("{vhost}.*", "v*.q", true),
            ("{vhost}.*", "vx.q", false),
        ] {
            let matches = parse(pattern).unwrap().matches(name, "v*");
            assert_eq!(matches, expected, "{pattern} {name}");
        }
    }

    #[test]
    fn pattern_is_shown_with_escaped_values() {
        let shown = parse("{sub}*{vhost}").unwrap().to_string();
        assert_eq!(shown, "a%2A%2Fb*{vhost}");
    }
}
