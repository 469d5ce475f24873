//! Checks that the shared parts of `node-clients` know no client protocol: only an adapter
//! may import its protocol's crate, and no other module may import an adapter.
//!
//! The check is a text search, which the rules step calls. It leaves out `warren-amqp091`, whose
//! properties and reply codes are also those of stored messages and of refusals.

use std::path::Path;

use anyhow::Result;

use super::layers::rust_files;

const CONNECTION: &str = "crates/node-clients/src";

/// Each adapter's directory, and the crate of its protocol.
const ADAPTERS: [(&str, &str); 5] = [
    ("mqtt", "warren_mqtt_session"),
    ("amqp091", "warren_amqp091_session"),
    ("amqp10", "warren_amqp10_session"),
    ("stomp", "warren_stomp_session"),
    ("stream", "warren_stream_protocol"),
];

/// The codecs that are crates of their own, each after the adapter that may import it.
const CODECS: [(&str, &str); 1] = [("amqp10", "warren_amqp10")];

/// Returns a message for each forbidden import in the repository at `root`.
pub fn violations(root: &Path) -> Result<Vec<String>> {
    let source = root.join(CONNECTION);
    let mut violations = Vec::new();
    for (path, text) in rust_files(&source)? {
        for name in forbidden_imports(path.strip_prefix(&source)?, &text) {
            violations.push(format!(
                "{}: imports {name}, which only that protocol's adapter may; use the traits of warren-session-host",
                path.display()
            ));
        }
    }
    Ok(violations)
}

/// Returns the protocol crates and adapters that `file` names, apart from its own.
fn forbidden_imports(file: &Path, text: &str) -> Vec<&'static str> {
    let code: Vec<&str> = text
        .lines()
        .map(str::trim_start)
        .filter(|line| !line.starts_with("//"))
        .collect();
    let names = |path: &str| {
        let is_name = |c: char| c.is_alphanumeric() || c == '_';
        code.iter().any(|line| {
            line.match_indices(path)
                .any(|(at, _)| !line[at + path.len()..].starts_with(is_name))
        })
    };
    let mut found: Vec<_> = CODECS
        .into_iter()
        .filter(|(adapter, codec)| !file.starts_with(adapter) && names(codec))
        .map(|(_, codec)| codec)
        .collect();
    for (adapter, protocol) in ADAPTERS {
        if !file.starts_with(adapter) {
            let parents = ["crate", "super"];
            let names_adapter = parents
                .iter()
                .any(|parent| names(&format!("{parent}::{adapter}")));
            found.extend(names(protocol).then_some(protocol));
            found.extend(names_adapter.then_some(adapter));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_an_adapter_imports_its_protocol() -> Result<()> {
        let root = tempfile::tempdir()?;
        for directory in ["amqp091", "host"] {
            let directory = root.path().join(CONNECTION).join(directory);
            fs::create_dir_all(&directory)?;
            fs::write(
                directory.join("mod.rs"),
                "use warren_amqp091_session::Session;",
            )?;
        }
        let found = violations(root.path())?;
        assert_eq!(found.len(), 1, "{found:?}");
        assert!(found[0].contains("host/mod.rs: imports warren_amqp091_session"));
        Ok(())
    }

    #[test]
    fn adapters_are_not_imported_and_similar_names_are_allowed() {
        let imports = |text| forbidden_imports(Path::new("driver/mod.rs"), text);
        assert_eq!(imports("use crate::stream::X;"), ["stream"]);
        assert_eq!(imports("use super::amqp091;"), ["amqp091"]);
        let allowed = "use super::streams::X;
use futures::stream::Y;
/// `warren_amqp091_session`";
        assert!(imports(allowed).is_empty());
    }
}
