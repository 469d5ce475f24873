//! Every shard is led by its preferred leader soon after the last fault, and all nodes know it.

use std::fmt;
use std::time::Duration;
use warren_node::Node;

/// The check; it needs no memory.
#[derive(Debug, Default)]
pub struct Leaders;

/// A shard that is not led as it should be.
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
            "by {}, shard {} is led by {}, and should be by {}",
            self.observer, self.shard, self.actual, self.preferred
        )
    }
}

impl Leaders {
    /// Its name.
    pub const NAME: &str = "preferred-leaders";
    /// How soon, beside the time that new replicas take.
    const BASE_TIMEOUT: Duration = Duration::from_secs(10);
    /// A link with long round trips and losses brings a replica so many bytes a second.
    const COPY_RATE: u64 = 4 << 20;

    /// How soon, if a node may have to be given so many bytes first.
    pub(crate) fn timeout(stored_bytes: u64) -> Duration {
        Self::BASE_TIMEOUT + Duration::from_secs(stored_bytes / Self::COPY_RATE)
    }

    /// The first shard of which a node does not know that its preferred leader leads.
    pub(crate) fn find_mismatch(node: &Node) -> Option<LeaderMismatch> {
        let table = node.metadata().table().read();
        let ownership = node.queue_leaders(&table);
        let name = |id: Option<warren_model::NodeId>| {
            let known = id.and_then(|id| table.node(id));
            known.map_or_else(|| "nobody".to_owned(), |known| known.name.to_owned())
        };
        let pairs = ownership.shard_leaders().zip(ownership.preferred());
        first_mismatch(pairs).map(|(shard, actual, preferred)| LeaderMismatch {
            observer: node.name().to_owned(),
            shard,
            actual: name(actual),
            preferred: name(preferred),
        })
    }
}

fn first_mismatch<T: PartialEq>(
    shards: impl Iterator<Item = (Option<T>, Option<T>)>,
) -> Option<(usize, Option<T>, Option<T>)> {
    shards
        .enumerate()
        .find(|(_, (actual, preferred))| actual.is_none() || actual != preferred)
        .map(|(shard, (actual, preferred))| (shard, actual, preferred))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_or_missing_leader_is_detected() {
        let find = |shards: &[(Option<u8>, Option<u8>)]| {
            first_mismatch(shards.iter().copied()).map(|(shard, ..)| shard)
        };
        assert_eq!(find(&[(Some(1), Some(1)), (Some(2), Some(2))]), None);
        assert_eq!(find(&[(Some(1), Some(1)), (Some(1), Some(2))]), Some(1));
        assert_eq!(find(&[(None, None)]), Some(0));
    }
}
