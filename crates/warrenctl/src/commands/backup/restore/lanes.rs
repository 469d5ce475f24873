//! Divides the sections of a backup into lanes, which can be loaded concurrently.
//!
//! Invariant: all sections of a queue are in one lane, in order.

use std::collections::BTreeSet;

use warren_backup::StoredQueue;

/// Sections that must be loaded one after another.
#[derive(Default)]
pub(super) struct Lane {
    pub(super) sections: BTreeSet<u32>,
    bytes: u64,
}

/// Returns the lanes of `queues`, the largest last. Usually each shard of the original cluster has one.
pub(super) fn divide(queues: &[StoredQueue]) -> Vec<Lane> {
    let mut queues = Vec::from_iter(queues.iter().filter(|queue| !queue.sections.is_empty()));
    queues.sort_by_key(|queue| queue.sections[0]);
    let mut lanes: Vec<Lane> = Vec::new();
    for queue in queues {
        let overlapping = lanes.pop_if(|lane| lane.sections.last() >= queue.sections.first());
        let mut lane = overlapping.unwrap_or_default();
        lane.sections.extend(&queue.sections);
        lane.bytes += queue.bytes;
        lanes.push(lane);
    }
    lanes.sort_by_key(|lane| lane.bytes);
    lanes
}

#[cfg(test)]
mod tests {
    use warren_backup::{QueueInfo, QueueKind, QueueNumber};

    use super::*;

    #[test]
    fn sections_that_share_a_queue_share_a_lane() {
        let queues = [&[5][..], &[1, 3], &[], &[0, 1], &[4], &[2]].map(|sections| {
            let info = QueueInfo::new(QueueNumber(0), "/".into(), "q".into(), QueueKind::Queue);
            let mut queue = StoredQueue::new(info);
            (queue.sections, queue.bytes) = (sections.to_vec(), 1);
            queue
        });
        let lanes = divide(&queues)
            .into_iter()
            .map(|lane| Vec::from_iter(lane.sections));
        assert_eq!(Vec::from_iter(lanes), [&[4][..], &[5], &[0, 1, 2, 3]]);
    }
}
