//! PCRE's spellings in the dialect of the engines that match [`crate::Pattern`]s.
//!
//! RabbitMQ matches bytes, so `\w`, `\d`, `\s` and `\b` know ASCII only. The engines' own know all
//! of Unicode, which also makes `\w{1,32}` take megabytes. Unlike there, `.` and a class take a
//! whole character here.
//!
//! Replicas must agree on what a policy matches: a change of this reading needs a new level.

/// Escapes that stand for a set, each as a class, which may stand within another one.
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

/// Rewrites a pattern. With `nests`, classes may hold classes and operators, as the engines' do;
/// in PCRE's those signs stand for themselves.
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
            // A set is no end of a range.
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

/// A rewritten pattern for the engine that looks around, which has no word boundaries of ASCII.
pub(crate) fn expand_word_boundaries(text: &str) -> String {
    let expand = |template: &str| template.replace('W', "[[:word:]]");
    text.replace(r"(?-u:\b)", &expand("(?:(?<=W)(?!W)|(?<!W)(?=W))"))
        .replace(r"(?-u:\B)", &expand("(?:(?<=W)(?=W)|(?<!W)(?!W))"))
}

/// The class for the set that a text begins with.
fn shorthand_class(text: &str) -> Option<&'static str> {
    let found = SHORTHAND_CLASSES
        .iter()
        .find(|(escape, _)| text.starts_with(escape));
    found.map(|(_, class)| *class)
}

/// The length of the character, the escape or the `[:name:]` that a text begins with.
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
