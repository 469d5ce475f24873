//! Translates PCRE syntax for the regex engines behind [`crate::Pattern`].
//!
//! RabbitMQ matches bytes, so its `\w`, `\d`, `\s` and `\b` cover only ASCII. The engines' versions
//! cover all of Unicode, which also makes `\w{1,32}` compile to megabytes. One difference remains:
//! here `.` and character classes match a whole character rather than a byte.
//!
//! Replicas must agree on which names a policy matches, so any change to this translation needs a
//! new feature level.

/// Shorthand escapes and their ASCII character classes, which may be nested in another class.
const SHORTHAND_CLASSES: [(&str, &str); 8] = [
    (r"\w", "[[:word:]]"),
    (r"\W", "[[:^word:]]"),
    (r"\d", "[[:digit:]]"),
    (r"\D", "[[:^digit:]]"),
    (r"\s", "[[:space:]]"),
    (r"\S", "[[:^space:]]"),
    (r"\h", "[[:blank:]]"),
    (r"\H", "[[:^blank:]]"),
];

/// Translates a PCRE pattern. If `nested_classes` is set, character classes may contain nested
/// classes and set operators, as in the engines' own syntax. Otherwise those characters are
/// literals, as in PCRE.
pub(crate) fn translate_pcre(text: &str, nested_classes: bool) -> String {
    let mut out = String::new();
    let (mut rest, mut last) = (text, "");
    let mut open_classes = 0_usize;
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_bytes(rest, open_classes > 0));
        rest = after;
        let is_plain = open_classes > 0 && !nested_classes;
        match token {
            r"\Q" => {
                let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
                out += &regex::escape(quoted);
                rest = after;
            }
            r"\E" => {}
            r"\b" | r"\B" if open_classes == 0 && !rest.starts_with('{') => {
                out += &format!("(?-u:{token})");
            }
            "[" | "&" | "~" if is_plain => out += &regex::escape(token),
            // A shorthand class cannot be a range endpoint, so this hyphen is a literal.
            "-" if is_plain
                && (last == "-" || shorthand_class(last).or(shorthand_class(rest)).is_some()) =>
            {
                out += r"\-"
            }
            "[" => {
                // A bracket that comes first in a class does not close it.
                let first = ["^]", "^", "]"].into_iter().find(|s| rest.starts_with(s));
                let (first, after) = rest.split_at(first.map_or(0, str::len));
                out += &format!("[{}", first.replace(']', r"\]"));
                rest = after;
                open_classes += 1;
            }
            "]" => {
                out += token;
                open_classes = open_classes.saturating_sub(1);
            }
            _ => out += shorthand_class(token).unwrap_or(token),
        }
        last = token;
    }
    out
}

/// Rewrites ASCII word boundaries as look-arounds, because the backtracking engine lacks them.
pub(crate) fn expand_word_boundaries(text: &str) -> String {
    let expand = |template: &str| template.replace('W', "[[:word:]]");
    text.replace(r"(?-u:\b)", &expand("(?:(?<=W)(?!W)|(?<!W)(?=W))"))
        .replace(r"(?-u:\B)", &expand("(?:(?<=W)(?=W)|(?<!W)(?!W))"))
}

/// Returns the character class for the shorthand escape at the start of `text`.
fn shorthand_class(text: &str) -> Option<&'static str> {
    let found = SHORTHAND_CLASSES
        .iter()
        .find(|(escape, _)| text.starts_with(escape));
    found.map(|(_, class)| *class)
}

/// Returns the byte length of the character, escape or `[:name:]` at the start of `text`.
fn token_bytes(text: &str, is_in_class: bool) -> usize {
    if is_in_class
        && let Some((name, _)) = text.strip_prefix("[:").and_then(|t| t.split_once(":]"))
        && name.chars().all(|c| c.is_ascii_lowercase() || c == '^')
    {
        return name.len() + "[::]".len();
    }
    let characters = if text.starts_with('\\') { 2 } else { 1 };
    text.chars().take(characters).map(char::len_utf8).sum()
}
