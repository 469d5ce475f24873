//! Skips the sorted keys that a topic filter cannot match, as a walk through a tree of their levels would.
//!
//! A scan then examines its matches, and at most a few keys for each name that stands in place of a `+`.

/// Where a scan continues after a key.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Seek {
    Next,
    /// No key before this one matches.
    To(Vec<u8>),
    /// Neither this key nor a later one matches.
    End,
}

/// Returns where the next match of `filter` after `key` can be. An empty filter matches all keys.
pub(super) fn seek(mut filter: &[u8], key: &[u8]) -> Seek {
    if filter.is_empty() {
        return Seek::Next;
    }
    // The bytes of `key` that match the levels before `filter`, including their last separator.
    let mut matched = 0;
    loop {
        let (parent, rest) = key.split_at(matched);
        let levels = filter.split(|byte| *byte == b'/');
        let literals = levels.take_while(|level| !matches!(*level, b"+" | b"#"));
        let literal_len: usize = literals.map(|level| level.len() + 1).sum();
        let (literal, wildcards) = filter.split_at(literal_len.min(filter.len()));
        // `a/#` matches `a`, but not the keys between `a` and `a/`.
        let exact = &filter[..literal_len.saturating_sub(1)];
        if let Some(start) = [exact, literal].into_iter().find(|start| rest < *start) {
            return Seek::To([parent, start].concat());
        }
        let level = match (wildcards, rest.strip_prefix(literal)) {
            ([], Some([])) | ([b'#', ..], Some(_)) => return Seek::Next,
            ([], _) | (_, None) => return after_children(parent),
            (_, Some(level)) => level,
        };
        let Some(length) = level.iter().position(|byte| *byte == b'/') else {
            return Seek::Next;
        };
        matched += literal.len() + length + 1;
        match wildcards.strip_prefix(b"+/") {
            Some(later) => filter = later,
            None => return after_children(&key[..matched]),
        }
    }
}

/// Skips all keys that begin with `parent`, which is empty or ends with a separator.
fn after_children(parent: &[u8]) -> Seek {
    match parent.split_last() {
        Some((separator, name)) => Seek::To([name, &[separator + 1]].concat()),
        None => Seek::End,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::mqtt::topic;

    /// Returns all names of up to three of these levels.
    fn names(levels: &[&str]) -> Vec<String> {
        let mut all = Vec::from_iter(levels.iter().map(|level| (*level).to_owned()));
        for parent in 0..levels.len() * (levels.len() + 1) {
            let parent = all[parent].clone();
            all.extend(levels.iter().map(|level| format!("{parent}/{level}")));
        }
        all.retain(|name| !name.is_empty());
        all
    }

    #[test]
    fn no_match_is_skipped_and_every_seek_advances() {
        // `-` sorts before the separator, and `0` directly after it.
        let keys = names(&["", "a", "a-", "a0", "b"]);
        let filters = names(&["", "a", "b", "+", "#"]);
        for filter in filters.iter().filter(|f| topic::is_valid_filter(f)) {
            let matches = keys.iter().map(String::as_bytes);
            let matches =
                Vec::from_iter(matches.filter(|key| topic::matches(filter.as_bytes(), key)));
            for key in keys.iter().map(String::as_bytes).chain([&b""[..]]) {
                let next = matches.iter().filter(|found| **found > key).min();
                let is_right = match seek(filter.as_bytes(), key) {
                    Seek::Next => true,
                    Seek::To(start) => *start > *key && next.is_none_or(|next| **next >= *start),
                    Seek::End => next.is_none() && !matches.contains(&key),
                };
                assert!(is_right, "{filter} after {}", key.escape_ascii());
            }
        }
    }
}
