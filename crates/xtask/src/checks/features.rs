//! Checks the features that cargo enables for dependencies in each build. The rules step calls it.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use xtask_launcher::PROGRAM_PACKAGES;

use crate::repository::{Repository, TEST_PACKAGES};

/// Fails if the server would get tokio's pausable test clock, which the simulator enables, or if the
/// test build would recompile any other dependency for its features.
pub fn check(repository: &Repository) -> Result<()> {
    let programs = dependencies(repository, "normal,build", &PROGRAM_PACKAGES)?;
    let defaults = dependencies(repository, "normal,build", &[])?;
    let has_test_clock = |line: &String| line.starts_with("tokio ") && line.contains("test-util");
    ensure!(
        !programs.iter().chain(&defaults).any(has_test_clock),
        "the server's build enables tokio's test-util feature"
    );
    let tests = dependencies(repository, "normal,build,dev", &TEST_PACKAGES)?;
    let recompiled = programs.difference(&tests).map(String::as_str);
    let recompiled: Vec<&str> = recompiled
        .filter(|line| !line.starts_with("tokio "))
        .collect();
    ensure!(
        recompiled.is_empty(),
        "the tests enable more features of these crates, so they and their dependents are compiled twice; \
         enable the same features in crates/xtask/Cargo.toml:\n  {}",
        recompiled.join("\n  ")
    );
    Ok(())
}

/// Returns a line for each third-party crate of a build, with its name, version and features.
fn dependencies(
    repository: &Repository,
    edges: &str,
    packages: &[&str],
) -> Result<BTreeSet<String>> {
    let mut tree = repository.cargo(&[
        "tree",
        "--prefix=none",
        "--format={p} {f}",
        "--edges",
        edges,
    ]);
    let output = tree
        .args(packages)
        .output()
        .context("failed to run cargo tree")?;
    ensure!(
        output.status.success(),
        "cargo tree failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    // The workspace's crates are listed with their paths, and repeated crates with an asterisk.
    let listing = String::from_utf8_lossy(&output.stdout);
    let lines = listing.lines().filter(|line| !line.contains(" (/"));
    Ok(lines
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect())
}
