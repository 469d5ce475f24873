//! The `committed-entries` invariant: an entry that one replica has applied is the same on every
//! replica that applies its index, at any time and in any group.

use crate::options::node_name;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use warren_model::ShardId;
use warren_node::Node;
use warren_storage::memory::Disk;

/// The metadata group's number in a node's log store. Shard `n` has the number `n + 1`.
pub(crate) const METADATA_GROUP: u64 = 0;

/// Returns the index under which a disk stores a group's entry 0. A cleared log continues after its
/// old store indexes.
pub(crate) fn first_store_index(disk: &Disk, group: u64) -> u64 {
    let base = disk.peek_record(group, "base");
    let base = base.and_then(|base| base[..].try_into().ok());
    base.map_or(0, u64::from_le_bytes) + 1
}

/// The hash of every entry that was observed after it was applied.
#[derive(Debug, Default)]
pub struct CommittedEntries {
    /// The hash and the first node that had it, by group and index.
    seen: BTreeMap<(u64, u64), (u64, usize)>,
    /// The next index to check, by node and group.
    next: BTreeMap<(usize, u64), u64>,
}

impl CommittedEntries {
    /// The invariant's name.
    pub const NAME: &str = "committed-entries";

    /// Checks the entries that a node has applied since the last call and still has in its logs.
    pub(crate) fn observe(
        &mut self,
        number: usize,
        node: &Node,
        disk: &Disk,
    ) -> Result<(), String> {
        let (applied, shards) = {
            let table = node.metadata().table().read();
            (table.index(), table.shard_count())
        };
        let of_shards = (0..shards).filter_map(|shard| {
            let applied = node.shard_status(ShardId(shard))?.applied?;
            Some((u64::from(shard) + 1, applied))
        });
        let of_metadata = (applied > 0).then_some((METADATA_GROUP, applied));
        for (group, applied) in of_metadata.into_iter().chain(of_shards) {
            let first = first_store_index(disk, group);
            let read = |index| disk.peek_entry(group, first + index);
            self.check(number, group, applied, read)?;
        }
        Ok(())
    }

    /// Forgets a shard whose history an operator is about to cut short.
    pub(crate) fn forget_shard(&mut self, shard: ShardId) {
        let group = u64::from(shard.0) + 1;
        self.seen.retain(|(of, _), _| *of != group);
    }

    fn check(
        &mut self,
        node: usize,
        group: u64,
        applied: u64,
        read: impl Fn(u64) -> Option<Bytes>,
    ) -> Result<(), String> {
        let next = self.next.entry((node, group)).or_default();
        // A replica that applies less than before has restarted, and is checked again.
        let from = std::mem::replace(next, applied + 1);
        let from = if from > applied + 1 { 0 } else { from };
        // Reading backwards stops at the purged entries. It also skips the stale log of a replica
        // that has just installed a snapshot, because that log ends earlier.
        let entries = (from..=applied).rev();
        for (index, entry) in entries.map_while(|index| Some((index, read(index)?))) {
            let mut hasher = DefaultHasher::new();
            entry.hash(&mut hasher);
            let hash = hasher.finish();
            let (expected, first) = *self.seen.entry((group, index)).or_insert((hash, node));
            if hash != expected {
                return Err(format!(
                    "{} and {} applied different entries at index {index} of log {group}",
                    node_name(first),
                    node_name(node)
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_applied_entry_is_detected() {
        let log = |text: &'static [u8]| {
            move |index: u64| text.get(index as usize).map(|byte| vec![*byte].into())
        };
        let mut entries = CommittedEntries::default();
        assert_eq!(entries.check(0, 1, 2, log(b"abc")), Ok(()));
        assert_eq!(entries.check(1, 1, 1, log(b"abx")), Ok(()), "not applied");
        assert_eq!(entries.check(1, 2, 2, log(b"xyz")), Ok(()), "another group");
        let error = entries.check(1, 1, 2, log(b"abx")).unwrap_err();
        assert!(error.contains("n1 and n2") && error.contains("index 2"));
    }
}
