//! The cluster's level is the newest that all its nodes know, soon after the last of them was upgraded, and never more.

use crate::options::node_name;
use warren_model::FeatureLevel;

/// The check; it needs no memory.
#[derive(Debug, Default)]
pub struct Levels;

impl Levels {
    /// Its name.
    pub const NAME: &str = "levels";

    /// A cluster that has come to `level`, and what its running nodes know.
    pub(crate) fn check(
        level: FeatureLevel,
        mut supported: impl Iterator<Item = (usize, FeatureLevel)>,
    ) -> Result<(), String> {
        match supported.find(|(_, node_level)| *node_level < level) {
            None => Ok(()),
            Some((node, node_level)) => Err(format!(
                "the cluster has come to level {level}, and {} knows {node_level}",
                node_name(node)
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_below_cluster_level_is_detected() {
        let check = |level, supported: &[u8]| {
            Levels::check(
                FeatureLevel(level),
                supported.iter().copied().map(FeatureLevel).enumerate(),
            )
        };
        assert_eq!(check(2, &[2, 2, 3]), Ok(()));
        assert_eq!(check(1, &[1, 2]), Ok(()));
        let found = check(2, &[2, 2, 1]).unwrap_err();
        assert!(found.contains("n3"), "{found}");
    }
}
