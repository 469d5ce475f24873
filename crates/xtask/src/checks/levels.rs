//! Checks that only replay rules and decoders name a feature level below 11. No node serves at such a
//! level, so a condition on one is dead code anywhere else.
//!
//! The check is a text search, which the rules step calls.

use std::path::Path;

use anyhow::Result;

use super::layers::{library_lines, shipped_files};

const OLDEST_SERVED: u8 = 11;

/// The files below `crates` that define the levels, replay old log entries, or decode stored or received bytes.
const ALLOWED: &[&str] = &[
    "model/src/feature_level.rs",
    "routing/src/replay_rules.rs",
    "consensus/src/replay_rules.rs",
    // Decoders. A table without the record of its level has the first one.
    "routing/src/table/mod.rs",
    "consensus/src/raft/entry.rs",
];

/// Returns a message for each forbidden use in the repository at `root`, and for each needless exception.
pub fn violations(root: &Path) -> Result<Vec<String>> {
    let (mut violations, mut unused) = (Vec::new(), ALLOWED.to_vec());
    for (path, text) in shipped_files(root)? {
        if path.starts_with("xtask") || !names_old_level(&text) {
            continue;
        }
        match unused.iter().position(|file| path == Path::new(file)) {
            Some(position) => _ = unused.remove(position),
            None => violations.push(format!(
                "crates/{}: names a feature level below {OLDEST_SERVED}, which only replay rules and decoders may",
                path.display()
            )),
        }
    }
    let stale =
        |file| format!("crates/{file} names no old level; remove it from ALLOWED in levels.rs");
    violations.extend(unused.into_iter().map(stale));
    Ok(violations)
}

fn names_old_level(text: &str) -> bool {
    let code = String::from_iter(library_lines(text));
    let starts_with_old_number = |rest: &str| {
        let rest = rest.trim_start_matches([' ', '<', '>', '=', '!']);
        let digits = rest.split(|next: char| !next.is_ascii_digit()).next();
        digits.is_some_and(|digits| {
            digits
                .parse::<u8>()
                .is_ok_and(|level| level < OLDEST_SERVED)
        })
    };
    code.contains("FeatureLevel::FIRST")
        || [
            "FeatureLevel(",
            "level.0",
            "level().0",
            "RaiseLevel { level:",
        ]
        .iter()
        .any(|prefix| code.split(prefix).skip(1).any(starts_with_old_number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_levels_are_found_by_constant_and_by_number() {
        for (text, is_old) in [
            ("level >= FeatureLevel(10)", true),
            ("table.level()\n    .0 < 3", true),
            ("unwrap_or(FeatureLevel::FIRST)", true),
            ("level >= FeatureLevel(11)", false),
            ("FeatureLevel(byte), level.0, 3", false),
            ("// FeatureLevel(1)\nmod tests {\nFeatureLevel(2)", false),
        ] {
            assert_eq!(names_old_level(text), is_old, "{text}");
        }
    }
}
