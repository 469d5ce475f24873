//! The `preferred-leaders` invariant: soon after the last fault, all nodes see every shard led by
//! its preferred leader.

use std::fmt;
use std::time::Duration;
use warren_model::ShardId;
use warren_node::Node;

/// The stateless check for this invariant.
#[derive(Debug, Default)]
pub struct Leaders;

/// A shard that, according to one node, is not led by its preferred leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LeaderMismatch {
    observer: String,
    shard: usize,
    actual: String,
    preferred: String,
}

impl fmt::Display for LeaderMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "according to {}, shard {} is led by {} instead of {}",
            self.observer, self.shard, self.actual, self.preferred
        )
    }
}

impl Leaders {
    /// The invariant's name.
    pub const NAME: &str = "preferred-leaders";
    /// Time allowed for leaders to return, excluding the time to copy data to new replicas.
    const BASE_TIMEOUT: Duration = Duration::from_secs(10);
    /// Bytes per second at which a replica is assumed to catch up over a slow, lossy link.
    const COPY_RATE: u64 = 4 << 20;

    /// Returns the time allowed if a node may first have to receive `stored_bytes`.
    pub(crate) fn timeout(stored_bytes: u64) -> Duration {
        Self::BASE_TIMEOUT + Duration::from_secs(stored_bytes / Self::COPY_RATE)
    }

    /// Returns the first shard that `node` does not see led by its preferred leader.
    pub(crate) fn find_mismatch(node: &Node) -> Option<LeaderMismatch> {
        let table = node.metadata().table().read();
        let ownership = node.queue_leaders(&table);
        let name = |id: Option<warren_model::NodeId>| {
            let known = id.and_then(|id| table.node(id));
            known.map_or_else(|| "no node".to_owned(), |known| known.name.to_owned())
        };
        let pairs = ownership.shard_leaders().zip(ownership.preferred());
        let shards = pairs.enumerate();
        let active = shards.filter(|(shard, _)| !table.is_retired(ShardId(*shard as u16)));
        first_mismatch(active).map(|(shard, actual, preferred)| LeaderMismatch {
            observer: node.name().to_owned(),
            shard,
            actual: name(actual),
            preferred: name(preferred),
        })
    }
}

fn first_mismatch<T: PartialEq>(
    mut shards: impl Iterator<Item = (usize, (Option<T>, Option<T>))>,
) -> Option<(usize, Option<T>, Option<T>)> {
    shards
        .find(|(_, (actual, preferred))| actual.is_none() || actual != preferred)
        .map(|(shard, (actual, preferred))| (shard, actual, preferred))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_or_missing_leader_is_detected() {
        let find = |shards: &[(Option<u8>, Option<u8>)]| {
            first_mismatch(shards.iter().copied().enumerate()).map(|(shard, ..)| shard)
        };
        assert_eq!(find(&[(Some(1), Some(1)), (Some(2), Some(2))]), None);
        assert_eq!(find(&[(Some(1), Some(1)), (Some(1), Some(2))]), Some(1));
        assert_eq!(find(&[(None, None)]), Some(0));
    }
}
