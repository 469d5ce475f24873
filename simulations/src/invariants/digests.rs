//! At equal applied index the tables of all nodes are equal, through crashes and restarts.

use std::collections::BTreeMap;
use warren_routing::Table;

/// The digest seen at each index, and the node that showed it first.
#[derive(Debug, Default)]
pub struct Digests {
    seen: BTreeMap<u64, ([u8; 32], String)>,
    compared: u64,
}

impl Digests {
    /// Its name.
    pub const NAME: &str = "equal-digests";

    /// A node's table has moved on.
    pub(crate) fn observe(&mut self, node: &str, table: &Table) -> Result<(), String> {
        self.check_digest(node, table.index(), table.digest())
    }

    fn check_digest(&mut self, node: &str, index: u64, digest: [u8; 32]) -> Result<(), String> {
        let (expected, first_node) = self
            .seen
            .entry(index)
            .or_insert_with(|| (digest, node.to_owned()));
        self.compared += u64::from(first_node != node);
        if *expected == digest {
            return Ok(());
        }
        Err(format!(
            "at index {index} the table of {node} has digest {}, but that of {first_node} had {}",
            hex(&digest),
            hex(expected)
        ))
    }

    /// How often two nodes were compared.
    #[must_use]
    pub fn compared(&self) -> u64 {
        self.compared
    }
}

fn hex(digest: &[u8; 32]) -> String {
    digest
        .iter()
        .take(8)
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_digest_at_same_index_is_detected() {
        let mut digests = Digests::default();
        digests.check_digest("n1", 5, [1; 32]).unwrap();
        digests.check_digest("n2", 5, [1; 32]).unwrap();
        digests.check_digest("n2", 6, [2; 32]).unwrap();
        assert!(
            digests
                .check_digest("n1", 6, [1; 32])
                .unwrap_err()
                .contains("index 6")
        );
        assert_eq!(digests.compared(), 2);
    }
}
