//! Regular expressions over names, as RabbitMQ's users write them: Perl's, with look-around and
//! backreferences.
//!
//! Most patterns need neither, and are matched in time linear in the name. The others are matched
//! by trying, with a bound on how much: a name that takes more does not match.

use thiserror::Error;

/// A pattern's compiled size.
const BYTES_MAX: usize = 10 << 20;
/// So often may a match go back and try something else. Patterns that people use take some hundred
/// tries for the longest name.
const TRIES_MAX: usize = 10_000;

/// A compiled regular expression.
#[derive(Clone, Debug)]
pub struct Pattern(Kind);

#[derive(Clone, Debug)]
enum Kind {
    Linear(regex::Regex),
    Trying(Box<fancy_regex::Regex>),
}

/// Why a text is no regular expression.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct BadPattern(String);

impl Pattern {
    /// Compiles a regular expression.
    pub fn new(text: &str) -> Result<Self, BadPattern> {
        Self::within(text, BYTES_MAX)
    }

    /// Compiles a regular expression that may take so much memory.
    pub fn within(text: &str, bytes_max: usize) -> Result<Self, BadPattern> {
        let linear = regex::RegexBuilder::new(text).size_limit(bytes_max).build();
        let error = match linear {
            Ok(regex) => return Ok(Self(Kind::Linear(regex))),
            Err(error @ regex::Error::CompiledTooBig(_)) => {
                return Err(BadPattern(error.to_string()));
            }
            Err(error) => error,
        };
        let trying = fancy_regex::RegexBuilder::new(text)
            .delegate_size_limit(bytes_max)
            .backtrack_limit(TRIES_MAX)
            .build();
        // The first engine's error shows the mistake best, with its place in the text.
        let regex = trying.map_err(|_| BadPattern(error.to_string()))?;
        Ok(Self(Kind::Trying(Box::new(regex))))
    }

    /// Whether it looks around or back.
    #[must_use]
    pub fn looks_around(&self) -> bool {
        matches!(self.0, Kind::Trying(_))
    }

    /// Whether it fits a part of a text.
    #[must_use]
    pub fn is_match(&self, text: &str) -> bool {
        match &self.0 {
            Kind::Linear(regex) => regex.is_match(text),
            Kind::Trying(regex) => regex.is_match(text).unwrap_or(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fits(pattern: &str, text: &str) -> bool {
        Pattern::new(pattern).unwrap().is_match(text)
    }

    #[test]
    fn patterns_look_ahead_behind_and_back() {
        for (pattern, text, expected) in [
            (r"^(?!amq\.).*", "orders", true),
            (r"^(?!amq\.).*", "amq.gen-1", false),
            (r"^.*(?<!error)$", "orders", true),
            (r"^.*(?<!error)$", "orders.error", false),
            (r"^(\w+)\.\1$", "a.a", true),
            (r"^(\w+)\.\1$", "a.b", false),
            (r"^(?:(?!error|retry).)*$", "orders.retry", false),
            ("orders", "my.orders-3", true),
            ("(?i)^(?!X)a", "ABC", true),
        ] {
            assert_eq!(fits(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn only_patterns_that_need_it_are_tried() {
        assert!(!Pattern::new(r"^orders-\d+$").unwrap().looks_around());
        assert!(Pattern::new(r"^orders-(?!x)").unwrap().looks_around());
    }

    #[test]
    fn what_is_no_pattern_is_told() {
        let error = Pattern::new("a(").unwrap_err().to_string();
        assert!(error.contains("unclosed group"), "{error}");
        assert!(Pattern::within(r"\w{100}{100}", 1 << 20).is_err());
    }

    #[test]
    fn a_match_that_takes_too_many_tries_is_none() {
        let name = "a".repeat(255);
        assert!(!fits(r"^(?=(a+)+$)(a*)*\2b$", &name));
        // The second branch fits, once the first has been tried in all its ways.
        let late = r"^(?:(a+)+\1b|a+)$";
        assert!(fits(late, &name[..4]) && !fits(late, &name[..16]));
        assert!(fits(r"^(?:(?!error|retry).)*$", &name));
        assert!(fits(r"(?<!b).*a(?!b)$", &name));
    }
}
