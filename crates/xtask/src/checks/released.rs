//! The released step: checks that the release binaries are compatible with earlier releases.
//!
//! `tests/released` holds each release's stored data and configuration, and the public interfaces of the
//! previous one. For the rolling upgrade, the full tier also builds that release from its commit.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

use super::{blackbox, python};
use crate::repository::Repository;
use crate::run;

const UPGRADE_TESTS: &str = "tests/released/test_upgrade.py";
/// The release from which a rolling upgrade is supported. Its feature level is lower, so the test of
/// the manual's procedure covers both ways back.
const PREVIOUS_RELEASE: &str = "1c09d1e";

/// Checks the stored data of every release, and the interfaces of the previous one.
pub fn check(repository: &Repository) -> Result<()> {
    repository.build()?;
    let python = python::environment(repository)?;
    let mut pytest = blackbox::pytest(repository, &python, "tests/released", "released");
    run::execute(pytest.args(["--ignore", UPGRADE_TESTS]))
}

/// Builds the previous release and checks the rolling upgrade from it, and runs the slower tests of old data.
pub fn check_upgrades(repository: &Repository, arguments: &[String]) -> Result<()> {
    repository.build()?;
    // A release never changes, so CI keeps its server with the compiled dependencies.
    let servers = repository.build_directory().join("released");
    fs::create_dir_all(&servers)
        .with_context(|| format!("failed to create {}", servers.display()))?;
    build_program(
        repository,
        PREVIOUS_RELEASE,
        "warren",
        &servers.join(PREVIOUS_RELEASE),
    )?;
    let warrenctl = servers.join(format!("{PREVIOUS_RELEASE}-warrenctl"));
    build_program(repository, PREVIOUS_RELEASE, "warrenctl", &warrenctl)?;
    let python = python::environment(repository)?;
    let mut pytest = blackbox::pytest(repository, &python, UPGRADE_TESTS, "upgrades");
    pytest.env("WARREN_RELEASED", &servers);
    run::execute(pytest.args(arguments))
}

/// Builds a release's program as `file`, unless it already exists. Most dependencies are
/// reused from the current build.
fn build_program(repository: &Repository, commit: &str, program: &str, file: &Path) -> Result<()> {
    if file.is_file() {
        return Ok(());
    }
    let root = repository.root.to_string_lossy();
    let revision = format!("{commit}^{{commit}}");
    if run::capture("git", &["-C", &root, "cat-file", "-e", &revision]).is_none() {
        println!("commit {commit} is not in this checkout's history; skipping its upgrade tests");
        return Ok(());
    }
    let checkout = repository
        .target()
        .join(format!("released/{commit}.checkout"));
    let git = |args: &[&str]| run::execute(repository.command("git").args(args).arg(&checkout));
    if checkout.exists() {
        git(&["worktree", "remove", "--force"])?;
    }
    let mut add = repository.command("git");
    add.args(["worktree", "add", "--quiet", "--detach", "--force"]);
    run::execute(add.arg(&checkout).arg(commit))?;
    let built = repository.build_in_checkout(&checkout, program)?;
    // Rename last, so that a partial copy is never mistaken for a complete one.
    let copy = file.with_extension("new");
    fs::copy(&built, &copy).with_context(|| format!("failed to copy {}", built.display()))?;
    fs::rename(&copy, file)?;
    git(&["worktree", "remove", "--force"])
}
