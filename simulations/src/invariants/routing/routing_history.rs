//! The `equal-histories` invariant: all nodes that route have the same routing history, across
//! crashes, snapshots and replacements.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use warren_node::Node;

/// One node's history.
pub(crate) struct HistorySample {
    /// A forced recovery may lose changes and reuse their ids, but it founds another cluster.
    cluster: u128,
    /// The applied index before and after the history was read.
    indexes: [u64; 2],
    /// A hash of each change, by its id.
    changes: BTreeMap<u64, u64>,
}

/// The longest history observed in each cluster, and the node that had it.
#[derive(Default)]
pub(crate) struct RoutingHistories {
    longest: BTreeMap<u128, (HistorySample, String)>,
}

impl HistorySample {
    /// Reads a node's history, if the node routes.
    pub(crate) async fn read(node: Arc<Node>) -> Option<Self> {
        let (metadata, before) = (node.metadata(), node.metadata().table().version());
        metadata.may_route().then_some(())?;
        let changes = metadata.read_changes(|history| {
            let (mut changes, hasher) =
                (BTreeMap::new(), BuildHasherDefault::<DefaultHasher>::new());
            history.find_map(0..u64::MAX, |id, change| {
                changes.insert(id, hasher.hash_one(change))
            })?;
            Ok(changes)
        });
        let changes = changes.await.ok()?;
        let table = metadata.table().read();
        Some(Self {
            cluster: table.cluster()?.0,
            indexes: [before, table.index()],
            changes,
        })
    }

    /// Returns the first change of `other` that this history has in another form, or wrongly lacks.
    /// No run makes enough changes for any to be trimmed.
    fn first_difference(&self, other: &Self) -> Option<u64> {
        let must_have_all = self.indexes[0] >= other.indexes[1];
        let differs = |(id, hash): &(&u64, &u64)| {
            self.changes
                .get(id)
                .map_or(must_have_all, |own| own != *hash)
        };
        other.changes.iter().find(differs).map(|(id, _)| *id)
    }
}

impl RoutingHistories {
    /// The invariant's name.
    pub(crate) const NAME: &str = "equal-histories";

    pub(crate) fn observe(&mut self, node: &str, sample: HistorySample) -> Result<(), String> {
        if let Some((longest, other)) = self.longest.get(&sample.cluster) {
            if let Some(id) = sample
                .first_difference(longest)
                .or(longest.first_difference(&sample))
            {
                return Err(format!(
                    "change {id} on {node} is not what it was on {other}"
                ));
            }
            if sample.changes.len() <= longest.changes.len() {
                return Ok(());
            }
        }
        self.longest
            .insert(sample.cluster, (sample, node.to_owned()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn altered_or_missing_change_is_detected_but_lag_is_not() {
        let mut histories = RoutingHistories::default();
        let mut accepts = |index: u64, hashes: &[u64]| {
            let changes = (1..).zip(hashes.iter().copied()).collect();
            histories
                .observe(
                    "n",
                    HistorySample {
                        cluster: 1,
                        indexes: [index; 2],
                        changes,
                    },
                )
                .is_ok()
        };
        assert!(accepts(5, &[7, 8]) && accepts(4, &[7]));
        assert!(!accepts(5, &[7]) && !accepts(5, &[7, 8, 9]) && !accepts(6, &[7, 9, 9]));
    }
}
