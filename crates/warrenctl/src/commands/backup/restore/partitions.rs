//! Divides the sections of a backup into partitions, which can be loaded concurrently.
//!
//! Invariant: all sections of a queue are in one partition, in order.

use std::collections::BTreeSet;

use warren_backup::StoredQueue;

/// Sections that must be loaded one after another.
#[derive(Default)]
pub(super) struct Partition {
    pub(super) sections: BTreeSet<u32>,
    bytes: u64,
}

/// Returns the partitions of `queues`, the largest last. Usually each shard of the original cluster has one.
pub(super) fn divide(queues: &[StoredQueue]) -> Vec<Partition> {
    let mut queues = Vec::from_iter(queues.iter().filter(|queue| !queue.sections.is_empty()));
    queues.sort_by_key(|queue| queue.sections[0]);
    let mut partitions: Vec<Partition> = Vec::new();
    for queue in queues {
        let overlapping =
            partitions.pop_if(|partition| partition.sections.last() >= queue.sections.first());
        let mut partition = overlapping.unwrap_or_default();
        partition.sections.extend(&queue.sections);
        partition.bytes += queue.bytes;
        partitions.push(partition);
    }
    partitions.sort_by_key(|partition| partition.bytes);
    partitions
}

#[cfg(test)]
mod tests {
    use warren_backup::{QueueInfo, QueueKind, QueueNumber};

    use super::*;

    #[test]
    fn sections_that_share_a_queue_share_a_partition() {
        let queues = [&[5][..], &[1, 3], &[], &[0, 1], &[4], &[2]].map(|sections| {
            let info = QueueInfo::new(QueueNumber(0), "/".into(), "q".into(), QueueKind::Queue);
            let mut queue = StoredQueue::new(info);
            (queue.sections, queue.bytes) = (sections.to_vec(), 1);
            queue
        });
        let partitions = divide(&queues)
            .into_iter()
            .map(|partition| Vec::from_iter(partition.sections));
        assert_eq!(Vec::from_iter(partitions), [&[4][..], &[5], &[0, 1, 2, 3]]);
    }
}
