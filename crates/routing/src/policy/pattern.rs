//! PCRE-compatible regular expressions for matching names in policies and permissions.
//!
//! Most patterns use neither look-around nor backreferences and are matched in linear time by
//! `regex`. The others use the backtracking engine `fancy_regex` with a step limit. A name that
//! exceeds the limit does not match.
//!
//! Both engines differ from PCRE in syntax, so patterns first pass through `translate_pcre`.

use crate::policy::pcre::{expand_word_boundaries, translate_pcre};
use crate::replay_rules;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use thiserror::Error;
use warren_model::FeatureLevel;

/// Default limit on a pattern's compiled size.
const COMPILED_BYTES_MAX: usize = 10 << 20;
/// Maximum backtracking steps per match. Realistic patterns need a few hundred for the longest
/// name.
const BACKTRACK_LIMIT: usize = 10_000;

/// A compiled regular expression.
#[derive(Clone, Debug)]
pub struct Pattern {
    engine: Engine,
    /// Every matching text starts with this.
    prefix: Box<str>,
}

#[derive(Clone, Debug)]
enum Engine {
    Linear(regex::Regex),
    Backtracking(Box<fancy_regex::Regex>),
}

/// The error returned for an invalid regular expression.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct PatternError(String);

impl Pattern {
    /// Compiles a regular expression.
    pub fn new(text: &str) -> Result<Self, PatternError> {
        Self::with_size_limit(text, COMPILED_BYTES_MAX)
    }

    /// Compiles a regular expression whose compiled size may not exceed `bytes_max`.
    ///
    /// Patterns accepted by earlier releases may still be stored, so they remain valid and their
    /// character classes keep their meaning.
    pub fn with_size_limit(text: &str, bytes_max: usize) -> Result<Self, PatternError> {
        // A size limit of zero stops compilation as soon as the syntax has been validated.
        let is_native = match regex::RegexBuilder::new(text).size_limit(0).build() {
            Ok(_) | Err(regex::Error::CompiledTooBig(_)) => true,
            Err(_) => Self::compile_native(text, text, bytes_max).is_ok(),
        };
        let linear = translate_pcre(text, is_native);
        Self::compile_native(&linear, &expand_word_boundaries(&linear), bytes_max)
            .or_else(|error| Self::compile_native(text, text, bytes_max).map_err(|_| error))
    }

    /// Compiles a regular expression with the syntax of a log entry at `level`.
    pub(crate) fn for_level(
        level: FeatureLevel,
        text: &str,
        bytes_max: usize,
    ) -> Result<Self, PatternError> {
        if replay_rules::follows_pcre(level) {
            return Self::with_size_limit(text, bytes_max);
        }
        Self::compile_native(text, text, bytes_max)
    }

    /// Compiles a pattern that is already in each engine's syntax, preferring the linear engine.
    fn compile_native(
        linear: &str,
        backtracking: &str,
        bytes_max: usize,
    ) -> Result<Self, PatternError> {
        let prefix = literal_prefix(linear).into();
        let linear = regex::RegexBuilder::new(linear)
            .size_limit(bytes_max)
            .build();
        let error = match linear {
            Ok(regex) => {
                let engine = Engine::Linear(regex);
                return Ok(Self { engine, prefix });
            }
            Err(error @ regex::Error::CompiledTooBig(_)) => {
                return Err(PatternError(error.to_string()));
            }
            Err(error) => error.to_string(),
        };
        let backtracking = fancy_regex::RegexBuilder::new(backtracking)
            .delegate_size_limit(bytes_max)
            .backtrack_limit(BACKTRACK_LIMIT)
            .build();
        // Prefer the linear engine's error, which shows the position of the mistake, unless that
        // engine stopped at a feature that only the backtracking engine supports.
        let regex = backtracking.map_err(|second| match error.ends_with("not supported") {
            true => PatternError(second.to_string()),
            false => PatternError(error),
        })?;
        let engine = Engine::Backtracking(Box::new(regex));
        Ok(Self { engine, prefix })
    }

    /// Returns whether the pattern needs the backtracking engine, for example for look-around or
    /// backreferences.
    #[must_use]
    pub fn needs_backtracking(&self) -> bool {
        matches!(self.engine, Engine::Backtracking(_))
    }

    /// Returns whether the pattern matches anywhere in `text`.
    #[must_use]
    pub fn is_match(&self, text: &str) -> bool {
        text.starts_with(&*self.prefix) && self.engine.is_match(text)
    }

    /// Returns the objects whose names may match, without visiting the others.
    pub(crate) fn candidates<'a>(
        &'a self,
        slots: &'a BTreeMap<Arc<str>, u32>,
    ) -> impl Iterator<Item = (&'a str, u32)> {
        with_prefix(slots, &self.prefix)
    }
}

impl Engine {
    fn is_match(&self, text: &str) -> bool {
        match self {
            Self::Linear(regex) => regex.is_match(text),
            Self::Backtracking(regex) => regex.is_match(text).unwrap_or(false),
        }
    }
}

/// Returns the objects whose names start with `prefix`.
pub(crate) fn with_prefix<'a>(
    slots: &'a BTreeMap<Arc<str>, u32>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a str, u32)> {
    let later = slots.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    let later = later.map(|(name, slot)| (&**name, *slot));
    later.take_while(move |(name, _)| name.starts_with(prefix))
}

/// Returns a text with which every match of `pattern` starts. It understands only the syntax that all
/// dialects share, and ends at anything else.
pub(crate) fn literal_prefix(pattern: &str) -> String {
    let mut prefix = String::new();
    let Some(mut rest) = pattern.strip_prefix('^').filter(|rest| !rest.contains('|')) else {
        return prefix;
    };
    loop {
        let (literal, len) = match rest.as_bytes() {
            [b'\\', escaped @ (b'.' | b'-'), ..] => (escaped, 2),
            [plain, ..] if plain.is_ascii_alphanumeric() || b"-_:/".contains(plain) => (plain, 1),
            [] | [b'$' | b'.' | b'[', ..] => return prefix,
            // A quantifier may follow, even after a comment, and make the last character optional.
            [_, ..] => {
                prefix.pop();
                return prefix;
            }
        };
        prefix.push(char::from(*literal));
        rest = &rest[len..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: &str, text: &str) -> bool {
        Pattern::new(pattern).unwrap().is_match(text)
    }

    #[test]
    fn look_around_and_backreferences_match() {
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
            assert_eq!(is_match(pattern, text), expected, "{pattern} {text}");
        }
    }

    #[test]
    fn patterns_follow_pcre_syntax() {
        for (pattern, matching, other) in [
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
            let compiled = Pattern::with_size_limit(pattern, 1 << 20).unwrap();
            assert!(compiled.is_match(matching), "{pattern} {matching}");
            assert!(!compiled.is_match(other), "{pattern} {other}");
        }
    }

    #[test]
    fn legacy_character_classes_keep_their_meaning() {
        for (pattern, matching, other) in [
            (r"^[a-z&&[^x]]+$", "abc", "axc"),
            (r"^[\w--\d]+$", "abc", "a1"),
            (r"^\p{Greek}[äö]$", "αä", "aä"),
            (r"\b{start}a", "b a", "ba"),
        ] {
            assert!(
                is_match(pattern, matching) && !is_match(pattern, other),
                "{pattern}"
            );
        }
    }

    #[test]
    fn prefix_ends_before_anything_optional() {
        for (pattern, prefix) in [
            (r"^customer-12\.", "customer-12."),
            (r"^a_b.*", "a_b"),
            (r"^abc?", "ab"),
            (r"^ab\.{0,1}", "ab"),
            (r"^ab|c", ""),
            (r"(?i)^ab", ""),
            ("ab", ""),
        ] {
            assert_eq!(literal_prefix(pattern), prefix);
        }
    }

    #[test]
    fn prefix_excludes_no_match() {
        let parts = [
            "", "a", "b", r"\.", ".", "*", "?", "{0}", "|", "$", "[ab]", "(b)", "(?i)", "(?#c)",
            "(?!a)", r"\Q\E", "(?x) ",
        ];
        let pairs = || parts.iter().flat_map(|a| parts.map(|b| format!("{a}{b}")));
        for start in ["^", "^a", r"^a\."] {
            for pattern in pairs().filter_map(|rest| Pattern::new(&format!("{start}{rest}")).ok()) {
                for name in ["", "a", "b", "A", "aa", "ab", "a.", "a.a", "a.b", "ba", "."] {
                    let expected = pattern.engine.is_match(name);
                    assert_eq!(pattern.is_match(name), expected, "{pattern:?} {name}");
                }
            }
        }
    }

    #[test]
    fn backtracking_is_used_only_when_needed() {
        assert!(!Pattern::new(r"^orders-\d+$").unwrap().needs_backtracking());
        assert!(Pattern::new(r"^orders-(?!x)").unwrap().needs_backtracking());
    }

    #[test]
    fn invalid_regex_reports_cause() {
        let error = Pattern::new("a(").unwrap_err().to_string();
        assert!(error.contains("unclosed group"), "{error}");
        assert!(Pattern::with_size_limit(r"\w{1000}{1000}", 1 << 20).is_err());
        let error = Pattern::new(r"^(?!amq\.)[z-a]").unwrap_err().to_string();
        assert!(!error.contains("look-around"), "{error}");
    }

    #[test]
    fn exceeding_backtrack_limit_does_not_match() {
        let name = "a".repeat(255);
        assert!(!is_match(r"^(?=(a+)+$)(a*)*\2b$", &name));
        // The second branch matches, but only after the first has exhausted its backtracking.
        let late = r"^(?:(a+)+\1b|a+)$";
        assert!(is_match(late, &name[..4]) && !is_match(late, &name[..16]));
        assert!(is_match(r"^(?:(?!error|retry).)*$", &name));
        assert!(is_match(r"(?<!b).*a(?!b)$", &name));
    }
}
