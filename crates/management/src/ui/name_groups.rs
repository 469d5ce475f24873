//! Groups names by their leading words, so that `device-1` and `device-2` form the group `device-`.
//!
//! A word is a run of letters, of digits, or of other characters. A group's prefix consists of whole
//! words, so `tenant-1` contains `tenant-1.mail` but not `tenant-10`.

/// Returns whether `name` belongs to the group `prefix`.
pub(super) fn contains(prefix: &str, name: &str) -> bool {
    common_prefix(prefix, name) == prefix
}

/// Returns the word of `name` that follows `prefix`, which selects its subgroup.
pub(super) fn next_word<'a>(prefix: &str, name: &'a str) -> Option<&'a str> {
    words(name.strip_prefix(prefix)?).next()
}

/// Returns the leading words that both names have.
pub(super) fn common_prefix<'a>(first: &'a str, second: &str) -> &'a str {
    let shared = words(first).zip(words(second)).take_while(|(a, b)| a == b);
    &first[..shared.map(|(word, _)| word.len()).sum::<usize>()]
}

fn words(mut rest: &str) -> impl Iterator<Item = &str> {
    let class = |c: char| (c.is_alphabetic(), c.is_numeric());
    std::iter::from_fn(move || {
        let first = class(rest.chars().next()?);
        let end = rest.find(|c| class(c) != first).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        rest = after;
        Some(word)
    })
}
