//! A naive reference implementation of binding matching, independent of the routing crate.

/// Returns whether routing key `key` matches binding key `binding` on an exchange of type `kind`.
#[must_use]
pub fn matches(kind: &str, binding: &str, key: &str) -> bool {
    match kind {
        "direct" => binding == key,
        "fanout" => true,
        "topic" => {
            let (pattern, words): (Vec<&str>, Vec<&str>) =
                (binding.split('.').collect(), key.split('.').collect());
            words_match(&pattern, &words)
        }
        // The `hash-ring` invariant checks consistent hashing, so any binding may match here.
        _ => true,
    }
}

fn words_match(pattern: &[&str], words: &[&str]) -> bool {
    match (pattern.split_first(), words.split_first()) {
        (None, None) => true,
        (None, Some(_)) => false,
        (Some((&"#", rest)), _) => {
            (0..=words.len()).any(|skipped| words_match(rest, &words[skipped..]))
        }
        (Some(_), None) => false,
        (Some((expected, rest)), Some((word, words))) => {
            (*expected == "*" || expected == word) && words_match(rest, words)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bindings_match_per_amqp_specification() {
        assert!(matches("topic", "a.*.c", "a.b.c") && !matches("topic", "a.*.c", "a.b.b.c"));
        assert!(
            matches("topic", "a.#", "a")
                && matches("topic", "#.c", "a.b.c")
                && !matches("topic", "a.#", "b.a")
        );
        assert!(
            matches("direct", "a", "a")
                && !matches("direct", "a", "b")
                && matches("fanout", "a", "b")
        );
    }
}
