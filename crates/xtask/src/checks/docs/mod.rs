//! The docs step: finds broken links in Markdown files and undocumented configuration keys.
//!
//! It reads only text files, so it needs no build and no network.

mod config_keys;
mod links;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use crate::repository::Repository;

const CONFIGURATION_PAGE: &str = "crates/docs/reference/configuration.md";
const SERVER_SOURCES: &str = "crates/warren/src";
const BACKEND_SECTIONS: &str = "crates/auth-backends/src/config.rs";
/// The directories that hold generated or downloaded files.
const GENERATED: [&str; 5] = [".git", ".pytest_cache", ".venv", "node_modules", "target"];

/// Checks the documentation and reports every problem at once.
pub fn check(repository: &Repository) -> Result<()> {
    let root = &repository.root;
    let mut problems = Vec::new();
    for page in files(root, Path::new(""), "md")? {
        problems.extend(links::broken(root, &page)?);
    }
    let sources = files(root, Path::new(SERVER_SOURCES), "rs")?;
    let sources = [sources, vec![PathBuf::from(BACKEND_SECTIONS)]].concat();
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

/// Lists the source files with an extension in and below `directory`, relative to `root`. It does not
/// ask git, because a copy of the sources may have no history.
fn files(root: &Path, directory: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let path = root.join(directory);
    let read_error = || format!("failed to read {}", path.display());
    let mut found = Vec::new();
    for entry in fs::read_dir(&path).with_context(read_error)? {
        let entry = entry.with_context(read_error)?;
        let name = directory.join(entry.file_name());
        if !entry.file_type().with_context(read_error)?.is_dir() {
            found.extend((name.extension() == Some(extension.as_ref())).then_some(name));
        } else if !GENERATED.iter().any(|generated| name.ends_with(generated)) {
            found.extend(files(root, &name, extension)?);
        }
    }
    found.sort();
    Ok(found)
}

fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("failed to read {}", file.display()))
}
