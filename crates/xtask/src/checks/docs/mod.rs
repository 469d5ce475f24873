//! The docs step: finds broken links in Markdown files and undocumented configuration keys.
//!
//! It reads only text files, so it needs no build and no network.

mod config_keys;
mod links;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use crate::repository::Repository;
use crate::run;

const CONFIGURATION_PAGE: &str = "crates/docs/reference/configuration.md";
const SERVER_SOURCES: &str = "crates/warren/src/*.rs";
const BACKEND_SECTIONS: &str = "crates/auth-backends/src/config.rs";

/// Checks the documentation and reports every problem at once.
pub fn check(repository: &Repository) -> Result<()> {
    let root = &repository.root;
    let mut problems = Vec::new();
    for page in files(root, "*.md")? {
        problems.extend(links::broken(root, &page)?);
    }
    let sources = [files(root, SERVER_SOURCES)?, files(root, BACKEND_SECTIONS)?].concat();
    let sources = sources.iter().map(|file| read(&root.join(file)));
    let sources = sources.collect::<Result<String>>()?;
    let page = read(&root.join(CONFIGURATION_PAGE))?;
    for key in config_keys::undocumented(&sources, &page)? {
        problems.push(format!("{CONFIGURATION_PAGE}: `{key}` is not documented"));
    }
    ensure!(
        problems.is_empty(),
        "the documentation has errors:\n{}",
        problems.join("\n")
    );
    Ok(())
}

/// Lists the files that match a git pathspec and are not ignored, relative to `root`.
fn files(root: &Path, pathspec: &str) -> Result<Vec<PathBuf>> {
    let directory = root.to_string_lossy();
    let arguments = [
        "-C",
        &directory,
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
        pathspec,
    ];
    let listing = run::capture("git", &arguments).context("failed to list files with git")?;
    // The index still lists a deleted file until the deletion is staged.
    Ok(listing
        .lines()
        .map(PathBuf::from)
        .filter(|file| root.join(file).is_file())
        .collect())
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))
}
