//! MQTT's topics and filters, and their translation to and from routing and binding keys.
//!
//! The translation is RabbitMQ's: `/` becomes `.`, and `+` becomes `*`. It loses information if a name
//! contains `.` or `*` itself. The message or the binding then carries the original too.

use std::borrow::Cow;
use warren_amqp091::{Table, Value};

/// The length of the longest topic or filter, which is that of a routing key.
pub const NAME_BYTES_MAX: usize = 255;

/// The binding argument with the original of an [ambiguous](is_ambiguous) filter.
pub const FILTER_ARGUMENT: &str = "x-mqtt-filter";

/// Returns whether a client may publish to `topic`.
pub fn is_valid_topic(topic: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&topic.len())
        && !topic.bytes().any(|byte| matches!(byte, b'+' | b'#' | 0))
}

/// Returns whether each wildcard of `filter` is a whole level, and `#` the last one.
pub fn is_valid_filter(filter: &str) -> bool {
    let before_hash = match filter {
        "#" => "",
        _ => filter.strip_suffix("/#").unwrap_or(filter),
    };
    let is_valid = |level: &str| level == "+" || !level.contains(['+', '#', '\0']);
    !filter.is_empty() && before_hash.split('/').all(is_valid)
}

/// Returns whether a topic or filter cannot be restored from its key.
pub fn is_ambiguous(name: &[u8]) -> bool {
    name.iter().any(|byte| matches!(byte, b'.' | b'*'))
}

/// Translates a topic to its routing key, or a filter to its binding key.
pub fn to_key(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter().map(|byte| match byte {
        b'/' => b'.',
        b'+' => b'*',
        other => *other,
    })
}

/// Returns the topic of a message with this routing key. A client must disconnect when it receives an
/// invalid topic, so `_` replaces wildcards, control characters and an empty key.
pub fn topic_of_key(key: &[u8]) -> String {
    if key.is_empty() {
        return "_".to_owned();
    }
    let translate = |character: char| match character {
        '.' => '/',
        '+' | '#' => '_',
        other if other.is_control() => '_',
        other => other,
    };
    String::from_utf8_lossy(key)
        .chars()
        .map(translate)
        .collect()
}

/// Returns the filter of a subscription's binding. `arguments` are its raw field table entries.
pub fn filter_of_binding<'a>(key: &[u8], arguments: &'a [u8]) -> Cow<'a, [u8]> {
    let original = Table::parse(arguments)
        .unwrap_or_default()
        .get(FILTER_ARGUMENT);
    if let Some(Value::LongStr(filter)) = original {
        return filter.into();
    }
    let translate = |byte: &u8| match byte {
        b'.' => b'/',
        b'*' => b'+',
        other => *other,
    };
    key.iter().map(translate).collect()
}

/// Returns whether a valid filter matches a topic. A filter that begins with a wildcard matches no
/// topic that begins with `$`.
pub fn matches(filter: &[u8], topic: &[u8]) -> bool {
    if topic.starts_with(b"$") && matches!(filter.first(), Some(b'+' | b'#')) {
        return false;
    }
    let is_separator = |byte: &u8| *byte == b'/';
    let mut levels = topic.split(is_separator);
    for wanted in filter.split(is_separator) {
        if wanted == b"#" {
            return true;
        }
        if !levels
            .next()
            .is_some_and(|level| wanted == b"+" || wanted == level)
        {
            return false;
        }
    }
    levels.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_must_be_whole_levels() {
        for filter in ["#", "+", "/", "a/+/b", "+/#", "/#", "a.b/*"] {
            assert!(is_valid_filter(filter), "{filter}");
        }
        for filter in ["", "a+", "+a", "a/#/b", "a#", "#/", "#/#", "a\0"] {
            assert!(!is_valid_filter(filter), "{filter}");
        }
    }

    #[test]
    fn filters_match_by_level() {
        for (filter, topic, expected) in [
            ("x/#", "x", true),
            ("x/+", "x/a.b*c", true),
            ("+/+", "/y", true),
            ("$SYS/#", "$SYS/load", true),
            ("x/+", "x", false),
            ("x", "x/y", false),
            ("a.b", "a/b", false),
            ("x/*", "x/y", false),
            ("#", "$SYS/load", false),
        ] {
            let found = matches(filter.as_bytes(), topic.as_bytes());
            assert_eq!(found, expected, "{filter} and {topic}");
        }
    }

    #[test]
    fn any_routing_key_yields_a_valid_topic() {
        assert_eq!(topic_of_key(b"a.b*"), "a/b*");
        for key in [&b""[..], b"a.#", b"+", b"\0", b"\xff"] {
            assert!(is_valid_topic(&topic_of_key(key)), "{key:?}");
        }
    }
}
