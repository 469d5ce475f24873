//! Checks the features that cargo enables for dependencies in each build. The rules step calls it.

use anyhow::{Context as _, Result, ensure};
use xtask_launcher::PROGRAM_PACKAGES;

use crate::repository::Repository;

/// Fails if the server would get tokio's pausable test clock, which the simulator enables.
pub fn check(repository: &Repository) -> Result<()> {
    let programs = dependencies(repository, &PROGRAM_PACKAGES)?;
    let defaults = dependencies(repository, &[])?;
    let has_test_clock = |line: &String| line.starts_with("tokio ") && line.contains("test-util");
    ensure!(
        !programs.iter().chain(&defaults).any(has_test_clock),
        "the server's build enables tokio's test-util feature"
    );
    Ok(())
}

/// Returns a line for each crate of a build, with its name, version and features.
fn dependencies(repository: &Repository, packages: &[&str]) -> Result<Vec<String>> {
    let mut tree = repository.cargo(&[
        "tree",
        "--prefix=none",
        "--format={p} {f}",
        "--edges=normal,build",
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
    let listing = String::from_utf8_lossy(&output.stdout);
    Ok(listing.lines().map(str::to_owned).collect())
}
