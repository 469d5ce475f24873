//! Checks the layering of the node crate: each top-level module may import only the modules below
//! it, and none may add methods to `Node`.
//!
//! The check is a text search. The rules step calls it.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

/// The layers from lowest to highest, each with the `Node` fields and methods that give access to
/// it. A layer may use only earlier layers.
const LAYERS: [(&str, &[&str]); 5] = [
    ("auth", &[]),
    ("connection", &["node.alarms()", "node.registry()"]),
    ("worker", &[]),
    ("placement", &["node.placer", "node.placement()"]),
    ("admin", &["node.history", "node.operators()"]),
];

/// Returns a message for each upward import and each `impl Node` block under `source`. Test code is
/// exempt.
pub fn violations(source: &Path) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for (rank, (layer, _)) in LAYERS.iter().enumerate() {
        let mut paths = vec![source.join(layer)];
        while let Some(path) = paths.pop() {
            let read_error = || format!("failed to read {}", path.display());
            if path.is_dir() {
                let entries = fs::read_dir(&path).with_context(read_error)?;
                paths.extend(entries.flatten().map(|entry| entry.path()));
            } else if !path.ends_with("tests.rs") {
                let text = fs::read_to_string(&path).with_context(read_error)?;
                let above = LAYERS[rank + 1..]
                    .iter()
                    .filter(|(above, accessors)| imports(&text, above, accessors))
                    .map(|(above, _)| above);
                let file = path.display();
                violations.extend(above.map(|above| format!("{file}: {layer} imports {above}")));
                if text.lines().any(|line| line == "impl Node {") {
                    violations.push(format!("{file}: {layer} adds methods to Node"));
                }
            }
        }
    }
    Ok(violations)
}

fn imports(text: &str, layer: &str, accessors: &[&str]) -> bool {
    let path = format!("crate::{layer}");
    text.lines()
        .take_while(|line| *line != "mod tests {")
        .filter(|line| !line.trim_start().starts_with("//"))
        .any(|line| line.contains(&path) || accessors.iter().any(|way| line.contains(way)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_upward_imports_and_node_impls_are_violations() -> Result<()> {
        let source = tempfile::tempdir()?;
        for (layer, _) in LAYERS {
            fs::create_dir_all(source.path().join(layer).join("deep"))?;
        }
        let file = source.path().join("connection/deep/a.rs");
        let text = "use crate::access::A;\n/// [`crate::shards`]\nuse crate::worker::B;\nmod tests {\nuse crate::operators;";
        fs::write(&file, text)?;
        let expected = format!("{}: connection imports worker", file.display());
        assert_eq!(violations(source.path())?, [expected]);
        fs::write(&file, "node.registry();\nself.node.placer.wake();")?;
        let expected = format!("{}: connection imports placement", file.display());
        assert_eq!(violations(source.path())?, [expected]);
        fs::write(&file, "impl Node {\n}")?;
        let expected = format!("{}: connection adds methods to Node", file.display());
        assert_eq!(violations(source.path())?, [expected]);
        Ok(())
    }
}
