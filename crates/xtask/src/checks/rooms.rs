//! The direction of imports among the folders of `crates/node`, and that none adds to `Node`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};

/// Each room, and the field and method of `Node` that lead into it. A room may use those before it.
const ROOMS: [(&str, &[&str]); 5] = [
    ("access", &[]),
    ("sessions", &["node.alarms()", "node.registry()"]),
    ("lanes", &[]),
    ("shards", &["node.placer", "node.placement()"]),
    ("operators", &["node.history", "node.operators()"]),
];

/// Imports that go the wrong way, and additions to `Node`. Tests may put any rooms together.
pub fn complaints(source: &Path) -> Result<Vec<String>> {
    let mut complaints = Vec::new();
    for (rank, (room, _)) in ROOMS.iter().enumerate() {
        let mut paths = vec![source.join(room)];
        while let Some(path) = paths.pop() {
            let cannot = || format!("cannot read {}", path.display());
            if path.is_dir() {
                let entries = fs::read_dir(&path).with_context(cannot)?;
                paths.extend(entries.flatten().map(|entry| entry.path()));
            } else if !path.ends_with("tests.rs") {
                let text = fs::read_to_string(&path).with_context(cannot)?;
                let above = ROOMS[rank + 1..]
                    .iter()
                    .filter(|(above, ways)| imports(&text, above, ways))
                    .map(|(above, _)| above);
                let file = path.display();
                complaints.extend(above.map(|above| format!("{file}: {room} imports {above}")));
                if text.lines().any(|line| line == "impl Node {") {
                    complaints.push(format!("{file}: {room} adds methods to Node"));
                }
            }
        }
    }
    Ok(complaints)
}

fn imports(text: &str, room: &str, ways: &[&str]) -> bool {
    let path = format!("crate::{room}");
    text.lines()
        .take_while(|line| *line != "mod tests {")
        .filter(|line| !line.trim_start().starts_with("//"))
        .any(|line| line.contains(&path) || ways.iter().any(|way| line.contains(way)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_code_that_reaches_up_is_a_complaint() -> Result<()> {
        let source = tempfile::tempdir()?;
        for (room, _) in ROOMS {
            fs::create_dir_all(source.path().join(room).join("deep"))?;
        }
        let file = source.path().join("sessions/deep/a.rs");
        let text = "use crate::access::A;\n/// [`crate::shards`]\nuse crate::lanes::B;\nmod tests {\nuse crate::operators;";
        fs::write(&file, text)?;
        let expected = format!("{}: sessions imports lanes", file.display());
        assert_eq!(complaints(source.path())?, [expected]);
        fs::write(&file, "node.registry();\nself.node.placer.wake();")?;
        let expected = format!("{}: sessions imports shards", file.display());
        assert_eq!(complaints(source.path())?, [expected]);
        fs::write(&file, "impl Node {\n}")?;
        let expected = format!("{}: sessions adds methods to Node", file.display());
        assert_eq!(complaints(source.path())?, [expected]);
        Ok(())
    }
}
