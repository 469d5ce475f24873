//! Checks that no crate outgrows one reader, or delays a build. The rules step calls it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::layers::{is_start_of_tests, shipped_files};

/// The limit for a crate's Rust without tests. Comments and empty lines count.
const LINES_MAX: usize = 45_000;

/// Returns a message for each crate of the repository at `root` that is too large.
pub fn violations(root: &Path) -> Result<Vec<String>> {
    Ok(oversized(&shipped_files(root)?))
}

fn oversized(files: &[(PathBuf, String)]) -> Vec<String> {
    let mut sizes = BTreeMap::<PathBuf, usize>::new();
    for (path, text) in files {
        let lines = text.lines().take_while(|line| !is_start_of_tests(line));
        *sizes.entry(path.iter().take(1).collect()).or_default() += lines.count();
    }
    let describe = |(name, lines): (PathBuf, usize)| {
        let name = name.display();
        format!(
            "crates/{name} has {lines} lines without tests, and the limit is {LINES_MAX}; split it"
        )
    };
    sizes.retain(|_, lines| *lines > LINES_MAX);
    sizes.into_iter().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_the_sum_of_a_crates_files_without_their_tests() {
        let file = |path, lines| (PathBuf::from(path), "\n".repeat(lines) + "mod tests {\n}\n");
        let found = oversized(&[
            file("full/src/lib.rs", LINES_MAX),
            file("over/src/lib.rs", LINES_MAX),
            file("over/src/a/b.rs", 1),
        ]);
        assert_eq!(found.len(), 1);
        assert!(found[0].starts_with("crates/over has 45001 lines"));
    }
}
