//! Writes an MQTT topic or filter as a key in which a pattern can tell the levels apart.
//!
//! The routing keys of `users/site.north` and `users/site/north` are equal. In a *level key*, a dot
//! inside a level is NUL instead, which a wildcard matches, but a pattern's separator does
//! not. The exception is a level that the pattern spells out, such as `spBv1.0`.

/// The character for a dot inside a level. No topic can contain it.
const INNER_DOT: &str = "\0";

/// Returns the value of a pattern's variable as it appears in a level key, within one level.
pub fn within_level(value: &str) -> String {
    value.replace('.', INNER_DOT)
}

/// Returns the level key of a topic or filter, for a regular expression or a scope's pattern. The
/// pattern must still have its variables, whose values spell out no level.
pub fn level_key(name: &str, pattern: &str) -> String {
    let literal = pattern.replace('\\', "");
    let levels = name.split('/').map(|level| match level {
        "+" => "*".to_owned(),
        _ if !level.contains('.') || spells_out(&literal, level) => level.to_owned(),
        _ => within_level(level),
    });
    Vec::from_iter(levels).join(".")
}

fn spells_out(pattern: &str, level: &str) -> bool {
    let continues_word = |c: char| c.is_alphanumeric() || matches!(c, '_' | '-');
    let is_whole = |(start, _): (usize, &str)| {
        !pattern[..start].ends_with(continues_word)
            && !pattern[start + level.len()..].starts_with(continues_word)
    };
    // A dot at the edge of a level would match the separator beside a shorter one.
    !level.split('.').any(str::is_empty) && pattern.match_indices(level).any(is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_level_that_the_pattern_spells_out_keeps_its_dots() {
        for (name, pattern, expected) in [
            (
                "users/site.north/+",
                r"^users\.site\.",
                "users.site~north.*",
            ),
            (
                "users/site.north/#",
                r"^users\.site\.north\.",
                "users.site.north.#",
            ),
            ("users/site./x", r"^users\.site\.", "users.site~.x"),
            ("spBv1.0/a.b", "spBv1.0.*", "spBv1.0.a~b"),
            ("v1.0", r"^spBv1\.0|^v1\.01", "v1~0"),
        ] {
            assert_eq!(level_key(name, pattern).replace(INNER_DOT, "~"), expected);
        }
    }
}
