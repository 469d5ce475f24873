//! Regular expressions over names, as RabbitMQ's users write them: Perl's, with look-around and
//! backreferences.
//!
//! Most patterns need neither, and are matched in time linear in the name. The others are matched
//! by trying, with a bound on how much: a name that takes more does not match.
//!
//! Both engines have a dialect of their own, into which a pattern is [`rewritten`] first.

use crate::pcre::{rewritten, with_boundaries_spelt_out};
use thiserror::Error;
use warren_model::Level;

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
    ///
    /// Patterns that earlier releases took may be stored, so each of them is still taken, and its
    /// brackets keep their meaning.
    pub fn within(text: &str, bytes_max: usize) -> Result<Self, BadPattern> {
        // A size of nothing ends the attempt as soon as the syntax is known to be right.
        let is_native = match regex::RegexBuilder::new(text).size_limit(0).build() {
            Ok(_) | Err(regex::Error::CompiledTooBig(_)) => true,
            Err(_) => Self::native(text, text, bytes_max).is_ok(),
        };
        let linear = rewritten(text, is_native);
        Self::native(&linear, &with_boundaries_spelt_out(&linear), bytes_max)
            .or_else(|error| Self::native(text, text, bytes_max).map_err(|_| error))
    }

    /// Compiles a regular expression as all nodes of a cluster of this level do.
    pub(crate) fn at(level: Level, text: &str, bytes_max: usize) -> Result<Self, BadPattern> {
        if level >= Level::PCRE_PATTERNS {
            return Self::within(text, bytes_max);
        }
        Self::native(text, text, bytes_max)
    }

    /// Compiles a pattern that is given in the dialect of each engine.
    fn native(linear: &str, trying: &str, bytes_max: usize) -> Result<Self, BadPattern> {
        let linear = regex::RegexBuilder::new(linear)
            .size_limit(bytes_max)
            .build();
        let error = match linear {
            Ok(regex) => return Ok(Self(Kind::Linear(regex))),
            Err(error @ regex::Error::CompiledTooBig(_)) => {
                return Err(BadPattern(error.to_string()));
            }
            Err(error) => error.to_string(),
        };
        let trying = fancy_regex::RegexBuilder::new(trying)
            .delegate_size_limit(bytes_max)
            .backtrack_limit(TRIES_MAX)
            .build();
        // The first engine's error shows the mistake best, with its place in the text, unless that
        // engine has stopped at something that only the second one has.
        let regex = trying.map_err(|second| match error.ends_with("not supported") {
            true => BadPattern(second.to_string()),
            false => BadPattern(error),
        })?;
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
    fn patterns_are_read_as_pcre_reads_them() {
        for (pattern, fitting, other) in [
            (r"^\w{1,32}$", "a_1", "grüße"),
            (r"^[\w.-]{1,64}$", "a.b-c", "a b"),
            (r"^[\w\-\.]{1,255}$", "a.b-c", "a/b"),
            (r"^[\w-.]+$", "a-b.c", "a,b"),
            (r"^[.-\d]+$", "1-2.", "A"),
            (r"^(?!amq\.)[\w-.]+$", "a-b.c", "amq.a"),
            (r"^\Qa.b\E$", "a.b", "axb"),
            (r"^[\Q]-\E]\Q(", "-(", "a("),
            (r"^[^[]+$", "a]", "a["),
            (r"^[][]+$", "[]", "a"),
            (r"^[[:digit:][&&]+$", "1[&", "a"),
            (r"^\W\D\S[^\w]$", "ü٣\u{a0}ß", "a٣\u{a0}ß"),
            (r"^a\h\\w$", r"a \w", r"ab\w"),
            (r"gr\b", "grüße", "gras"),
            (r"^(?!x)gr\b.\B", "grüße", "gras"),
        ] {
            let compiled = Pattern::within(pattern, 1 << 20).unwrap();
            assert!(compiled.is_match(fitting), "{pattern} {fitting}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }

    #[test]
    fn patterns_of_earlier_releases_keep_their_brackets() {
        for (pattern, fitting, other) in [
            (r"^[a-z&&[^x]]+$", "abc", "axc"),
            (r"^[\w--\d]+$", "abc", "a1"),
            (r"^\p{Greek}[äö]$", "αä", "aä"),
            (r"\b{start}a", "b a", "ba"),
        ] {
            assert!(fits(pattern, fitting) && !fits(pattern, other), "{pattern}");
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
        assert!(Pattern::within(r"\w{1000}{1000}", 1 << 20).is_err());
        let error = Pattern::new(r"^(?!amq\.)[z-a]").unwrap_err().to_string();
        assert!(!error.contains("look-around"), "{error}");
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
