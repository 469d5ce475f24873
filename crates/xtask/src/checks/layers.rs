//! Checks the layering within crates: each top-level module may import only earlier modules.
//!
//! The check is a text search, which the rules step calls. It covers everything that is compiled
//! into the library. Unit tests are not, and may start a whole node.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// A crate whose top-level modules import in one direction.
struct LayeredCrate {
    /// The crate's directory in `crates`.
    directory: &'static str,
    /// The top-level modules, from first to last.
    layers: &'static [&'static str],
}

const CRATES: &[LayeredCrate] = &[
    LayeredCrate {
        directory: "queue",
        layers: &[
            "codec",
            "types",
            "stats",
            "stream",
            "format",
            "message",
            "load",
            "protocol",
            "replica",
            "stream_read",
            "queue",
            "preview",
            "leader",
        ],
    },
    LayeredCrate {
        directory: "consensus",
        layers: &[
            "replay_rules",
            "health",
            "raft",
            "recovery",
            "repair",
            "shards",
            "metadata",
            "offline",
        ],
    },
    LayeredCrate {
        directory: "node-core",
        layers: &[
            "spans",
            "config",
            "tasks",
            "local",
            "stats",
            "events",
            "cluster",
            "health",
            "audit",
            "proposals",
            "auth",
            "reclaim",
            "alarms",
            "publish",
            "streams",
        ],
    },
    LayeredCrate {
        directory: "node-shards",
        layers: &["worker", "placement"],
    },
    LayeredCrate {
        directory: "node",
        layers: &["links", "admin", "recovery", "node"],
    },
    LayeredCrate {
        directory: "management",
        layers: &[
            "error",
            "limits",
            "names",
            "exposition",
            "json",
            "server",
            "auth",
            "route",
            "openapi",
            "api",
            "metrics",
            "ui",
            "router",
            "serve",
            "local",
        ],
    },
];

/// Returns a message for each violation in the layered crates of the repository at `root`.
pub fn violations(root: &Path) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for layered in CRATES {
        let source = root.join("crates").join(layered.directory).join("src");
        violations.extend(check_crate(&source, layered.layers)?);
    }
    Ok(violations)
}

/// Returns a message for each import of a later layer under `source`, and for each file that
/// belongs to no layer.
fn check_crate(source: &Path, layers: &[&str]) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for (path, text) in rust_files(source)? {
        let file = path.strip_prefix(source)?.with_extension("");
        let module: Vec<&str> = file.iter().filter_map(|part| part.to_str()).collect();
        let found = check_module(layers, &module, &text).into_iter();
        violations.extend(found.map(|message| format!("{}: {message}", path.display())));
    }
    Ok(violations)
}

/// Returns the path and the text of each Rust file under `directory`, sorted by path.
pub(super) fn rust_files(directory: &Path) -> Result<Vec<(PathBuf, String)>> {
    let (mut files, mut paths) = (Vec::new(), vec![directory.to_owned()]);
    while let Some(path) = paths.pop() {
        let read_error = || format!("failed to read {}", path.display());
        if path.is_dir() {
            for entry in fs::read_dir(&path).with_context(read_error)? {
                paths.push(entry.with_context(read_error)?.path());
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).with_context(read_error)?;
            files.push((path, text));
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the source files of all crates other than those of tests, with their paths below `crates`.
pub(super) fn shipped_files(root: &Path) -> Result<Vec<(PathBuf, String)>> {
    let (crates, mut shipped) = (root.join("crates"), Vec::new());
    for (path, text) in rust_files(&crates)? {
        let path = path.strip_prefix(&crates)?;
        let is_test = path.with_extension("").iter().any(|part| {
            let part = part.to_string_lossy();
            part == "testing" || part == "tests" || part.ends_with("_tests")
        });
        if !is_test && path.iter().nth(1).is_some_and(|part| part == "src") {
            shipped.push((path.to_owned(), text));
        }
    }
    Ok(shipped)
}

/// Returns whether a line opens the unit tests, which end a file.
pub(super) fn is_start_of_tests(line: &str) -> bool {
    line.ends_with("mod tests {")
}

/// Checks one file, given the components of its path without the extension.
fn check_module(layers: &[&str], file: &[&str], text: &str) -> Vec<String> {
    let layer = match file {
        [] | ["lib" | "testing"] => return Vec::new(),
        _ if file.contains(&"tests") => return Vec::new(),
        [layer, ..] => layer,
    };
    let Some(rank) = layers.iter().position(|name| name == layer) else {
        return vec![format!(
            "{layer} is not a layer; add it to CRATES in layers.rs"
        )];
    };
    let depth = file.len() - usize::from(file.ends_with(&["mod"]));
    let roots = ["crate::".to_owned(), "super::".repeat(depth)];
    library_lines(text)
        .flat_map(|line| {
            roots
                .iter()
                .flat_map(|root| line.split(root.as_str()).skip(1))
        })
        .filter_map(|path| {
            path.split(|c: char| !c.is_alphanumeric() && c != '_')
                .next()
        })
        .filter(|name| !layers[..=rank].contains(name))
        .map(|name| {
            if layers.contains(&name) {
                format!("{layer} imports {name}")
            } else {
                // A re-export or a group of imports would hide the layer.
                format!("{layer} imports from the crate root; name the defining module")
            }
        })
        .collect()
}

/// Returns the lines of code that are compiled outside tests.
pub(super) fn library_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim_start);
    let previous = std::iter::once("").chain(lines.clone());
    lines
        .zip(previous)
        .take_while(|(line, _)| !is_start_of_tests(line))
        .filter(|(line, previous)| !line.starts_with("//") && *previous != "#[cfg(test)]")
        .map(|(line, _)| line)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYERS: &[&str] = &["auth", "connection", "worker", "admin", "node"];

    #[test]
    fn only_imports_of_later_layers_are_violations() -> Result<()> {
        let source = tempfile::tempdir()?;
        fs::create_dir_all(source.path().join("connection/deep"))?;
        let file = source.path().join("connection/deep/a.rs");
        let text = "use crate::auth::A;\n/// [`crate::admin`]\nuse crate::worker::B;\nmod tests {\nuse crate::admin;";
        fs::write(&file, text)?;
        let expected = format!("{}: connection imports worker", file.display());
        assert_eq!(check_crate(source.path(), LAYERS)?, [expected]);
        Ok(())
    }

    #[test]
    fn node_cannot_be_imported_by_any_path() {
        for import in [
            "crate::node::Node",
            "crate::Node",
            "crate::{Node}",
            "super::node::Node",
        ] {
            let found = check_module(LAYERS, &["auth", "mod"], &format!("use {import};"));
            assert_eq!(found.len(), 1, "{import}");
        }
        assert!(check_module(LAYERS, &["auth", "limits"], "use super::AccessControl;").is_empty());
    }

    #[test]
    fn test_attribute_exempts_only_the_next_line() {
        let text = "#[cfg(test)]\ncrate::admin::a();\ncrate::worker::b();";
        assert_eq!(
            check_module(LAYERS, &["auth"], text),
            ["auth imports worker"]
        );
    }

    #[test]
    fn unlisted_module_is_a_violation() {
        assert_eq!(check_module(LAYERS, &["shovel"], "").len(), 1);
    }
}
