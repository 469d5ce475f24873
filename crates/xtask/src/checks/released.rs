//! The promises of earlier releases, checked against the release binaries: `tests/released` has
//! what they stored, their configuration, and what programs use. Their servers are built from their
//! commits, since nodes are also upgraded one after the other.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::{blackbox, python};
use crate::repository::Repository;
use crate::run;

/// Checks it for each release.
pub fn check(repository: &Repository) -> Result<()> {
    let servers = repository.target().join("released");
    for commit in releases(&repository.root.join("tests/released"))? {
        build_server(repository, &commit, &servers)?;
    }
    repository.build()?;
    let python = python::environment(repository)?;
    let mut pytest = blackbox::pytest(repository, &python, "tests/released");
    run::execute(pytest.env("WARREN_RELEASED", &servers))
}

/// The commits of all releases that there are promises of.
fn releases(directory: &Path) -> Result<Vec<String>> {
    let entries =
        fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let paths = entries.flatten().map(|entry| entry.path());
    let releases = paths.filter(|path| path.join("stored.json").is_file());
    let names = releases.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()));
    Ok(names.collect())
}

/// Builds the server of a release into a folder of that name, unless it is there. Most of what it
/// depends on is taken from today's build.
fn build_server(repository: &Repository, commit: &str, into: &Path) -> Result<()> {
    let server = into.join(commit);
    if server.is_file() {
        return Ok(());
    }
    let root = repository.root.to_string_lossy();
    let revision = format!("{commit}^{{commit}}");
    if run::capture("git", &["-C", &root, "cat-file", "-e", &revision]).is_none() {
        println!("{commit} is not in this checkout's history: no nodes of it are upgraded");
        return Ok(());
    }
    fs::create_dir_all(into).with_context(|| format!("cannot make {}", into.display()))?;
    let checkout = into.join(format!("{commit}.checkout"));
    let git = |args: &[&str]| run::execute(repository.command("git").args(args).arg(&checkout));
    if checkout.exists() {
        git(&["worktree", "remove", "--force"])?;
    }
    let mut add = repository.command("git");
    add.args(["worktree", "add", "--quiet", "--detach", "--force"]);
    run::execute(add.arg(&checkout).arg(commit))?;
    let built = repository.build_in_checkout(&checkout, "warren")?;
    // Only what is whole gets its name.
    let copy: PathBuf = into.join(format!("{commit}.new"));
    fs::copy(&built, &copy).with_context(|| format!("cannot copy {}", built.display()))?;
    fs::rename(&copy, &server)?;
    git(&["worktree", "remove", "--force"])
}
