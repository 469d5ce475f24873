//! The `levels` invariant: the cluster's feature level never exceeds the level that any node
//! supports, and reaches the newest soon after the last node is upgraded.

use crate::options::node_name;
use warren_model::FeatureLevel;

/// The stateless check for this invariant.
#[derive(Debug, Default)]
pub struct Levels;

impl Levels {
    /// The invariant's name.
    pub const NAME: &str = "levels";

    /// Checks the cluster's feature level against the levels that its running nodes support.
    pub(crate) fn check(
        level: FeatureLevel,
        mut supported: impl Iterator<Item = (usize, FeatureLevel)>,
    ) -> Result<(), String> {
        match supported.find(|(_, node_level)| *node_level < level) {
            None => Ok(()),
            Some((node, node_level)) => Err(format!(
                "the cluster is at feature level {level}, but {} supports only {node_level}",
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
