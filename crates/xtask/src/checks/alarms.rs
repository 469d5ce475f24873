//! Checks that only `warren-admission` decides whether a write waits. Its rules are private, so this only
//! keeps other modules from deriving rules of their own from the resources, or from the reports for operators.
//!
//! The check is a text search, which the rules step calls.

use std::path::Path;

use anyhow::Result;

use super::layers::{library_lines, rust_files};

/// The crates that can reach the alarms of a node.
const NODE: [&str; 6] = [
    "node-core",
    "node-clients",
    "node-shards",
    "node",
    "management",
    "warren",
];

/// Each name, with the paths in the sources of [`NODE`] that may use it besides `alarms`.
const RESTRICTED: [(&str, &[&str]); 6] = [
    ("ClusterResources", &[]),
    ("NodeResources", &[]),
    ("alarms.is_active()", &["metrics/resources.rs"]),
    ("alarms.disk_alarm_scope()", &["admin/nodes/process.rs"]),
    ("alarms.peers_with_alarms()", &["admin/observe.rs"]),
    // The last two free this node's memory or disk space, and hold back no write.
    (
        "alarms.low()",
        &[
            "admin/nodes/process.rs",
            "api/health/checks.rs",
            "metrics/resources.rs",
            "admin/backup/source.rs",
            "unread/account.rs",
        ],
    ),
];

/// Returns a message for each forbidden use in the repository at `root`.
pub fn violations(root: &Path) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for source in NODE.map(|name| root.join("crates").join(name).join("src")) {
        for (path, text) in rust_files(&source)? {
            for name in forbidden_names(path.strip_prefix(&source)?, &text) {
                violations.push(format!(
                    "{}: uses {name}; ask Alarms::decide, and put the rule into warren-admission",
                    path.display()
                ));
            }
        }
    }
    Ok(violations)
}

fn forbidden_names(file: &Path, text: &str) -> Vec<&'static str> {
    if file.starts_with("alarms")
        || file
            .iter()
            .any(|part| part == "tests" || part == "tests.rs")
    {
        return Vec::new();
    }
    // A call may be wrapped over several lines.
    let code = String::from_iter(library_lines(text)).replace(".alarms()", ".alarms");
    let is_allowed = |paths: &[&str]| paths.iter().any(|path| file == Path::new(path));
    let found = RESTRICTED
        .iter()
        .filter(|(name, paths)| code.contains(name) && !is_allowed(paths));
    found.map(|(name, _)| *name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reports_may_read_the_state_of_an_alarm() {
        let text = "if self.alarms\n    .low()\n    .disk {}\n// alarms.is_active()";
        let found = |file| forbidden_names(Path::new(file), text);
        assert_eq!(found("publish/single.rs"), ["alarms.low()"]);
        let accessor = forbidden_names(Path::new("api/mod.rs"), "node.alarms().low()");
        assert_eq!(accessor, ["alarms.low()"]);
        assert!(found("admin/nodes/process.rs").is_empty() && found("alarms/disk.rs").is_empty());
    }
}
