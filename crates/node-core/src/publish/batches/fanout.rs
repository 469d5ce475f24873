//! Finds the records that a publisher writes into the batches of several shards, and sends those
//! batches as a [`BatchGroup`], so that each node receives the records once.
//!
//! Consecutive messages for the same shards form a *run*. Each run that is large enough becomes one
//! shared body. Only the first transmission of a batch shares anything; a batch that is sent again
//! after a failover is complete.

use crate::cluster::batch_group::{BatchGroup, GroupMember};
use crate::cluster::directory::assignment::WorkerAddress;
use crate::publish::{BatchTarget, Publisher};
use crate::reclaim::body_cache;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use warren_consensus::{BodySpan, SharedBody};
use warren_model::{NodeId, ShardId};

/// The runs in the batches that a publisher is assembling.
#[derive(Default)]
pub(in crate::publish) struct SharedRuns {
    /// The run that the next message may extend.
    open: Option<Run>,
    closed: Vec<Run>,
    /// The indexes of the batches that contain a closed run.
    batches: BTreeSet<u16>,
}

struct Run {
    len: u32,
    /// The index of each batch that contains the run, and the run's offset in it.
    places: SmallVec<(u16, u32), 12>,
}

impl SharedRuns {
    /// Adds the run of one message, as part of the open run if it follows that in every batch.
    fn add(&mut self, next: Run, bytes_min: usize) {
        if let Some(open) = &mut self.open {
            let ends = open
                .places
                .iter()
                .map(|&(batch, offset)| (batch, offset + open.len));
            if ends.eq(next.places.iter().copied()) {
                open.len += next.len;
                return;
            }
        }
        self.close(bytes_min);
        self.open = Some(next);
    }

    fn close(&mut self, bytes_min: usize) {
        if let Some(run) = self.open.take().filter(|run| run.len as usize >= bytes_min) {
            self.batches
                .extend(run.places.iter().map(|(batch, _)| *batch));
            self.closed.push(run);
        }
    }
}

impl Publisher {
    /// Records that a message was written to these batches, at these offsets and with this length.
    pub(in crate::publish) fn note_fanout(&mut self, written: &[(u16, (u32, u32))]) {
        let is_shard = |index: u16| {
            let target = self.outgoing[usize::from(index)].target;
            matches!(target, BatchTarget::Shard(_))
        };
        let to_shards = written.iter().filter(|(index, _)| is_shard(*index));
        let places: SmallVec<_, _> = to_shards.map(|&(index, (at, _))| (index, at)).collect();
        if let [(_, (_, len)), ..] = *written
            && places.len() > 1
        {
            let bytes_min = self.handles.cluster.settings().shared_body_bytes_min;
            self.shared_runs.add(Run { len, places }, bytes_min);
        }
    }

    /// If the batch at `index` shares records with others, sends all those batches and returns true.
    #[inline]
    pub(super) fn flush_if_shared(&mut self, index: usize) -> bool {
        let runs = &mut self.shared_runs;
        if runs.open.is_some() {
            runs.close(self.handles.cluster.settings().shared_body_bytes_min);
        }
        if !u16::try_from(index).is_ok_and(|index| runs.batches.contains(&index)) {
            return false;
        }
        let runs = std::mem::take(runs);
        let linked = self.handles.cluster.linked_peers();
        let should_share = !linked.is_empty() && self.can_share(&runs);
        if should_share {
            self.flush_group(&runs, &linked);
        }
        should_share
    }

    fn can_share(&self, runs: &SharedRuns) -> bool {
        let bytes_max = body_cache::body_bytes_max(&self.handles.alarms.memory);
        let fits = |index: &u16| self.outgoing[usize::from(*index)].block.len() <= bytes_max;
        !self.is_memory_scarce && runs.batches.iter().all(fits)
    }

    fn flush_group(&mut self, runs: &SharedRuns, linked: &[NodeId]) {
        let (group, leaders) = self.seal_group(runs, linked);
        // This node may be a follower of any of the shards, whose appends then refer to its cache.
        group.add_to_cache(&self.handles.cluster.bodies);
        let mut by_node: BTreeMap<NodeId, Vec<&GroupMember>> = BTreeMap::new();
        for member in &group.members {
            if let Some(leader) = leaders.get(&member.batch.shard) {
                self.contacted_workers.insert(*leader);
                by_node.entry(leader.node).or_default().push(member);
            }
        }
        // The peers come first, so that they have the bodies when this node's appends arrive.
        let local = by_node.remove(&self.handles.cluster.id());
        for (node, members) in by_node {
            self.forward_members(node, &group, &members);
        }
        for GroupMember { batch, .. } in local.into_iter().flatten() {
            self.send_batch(batch.shard, batch.number);
        }
    }

    /// Numbers the batches of `runs`. Also returns the leaders to which they can be sent; any other
    /// batch waits for the next announcement of a leader.
    fn seal_group(
        &mut self,
        runs: &SharedRuns,
        linked: &[NodeId],
    ) -> (BatchGroup, BTreeMap<ShardId, WorkerAddress>) {
        let (mut members, mut leaders) = (BTreeMap::new(), BTreeMap::new());
        for &index in &runs.batches {
            if let BatchTarget::Shard(shard) = self.outgoing[usize::from(index)].target
                && let Some(number) = self.seal_for_shard(index.into(), shard)
                && let Some(batch) = self.batch_to_send(shard, number)
            {
                let (batch, spans) = (batch.clone(), Vec::new());
                members.insert(index, GroupMember { batch, spans });
                let leader = self.handles.cluster.worker_for_shard(shard);
                leaders.extend(leader.map(|leader| (shard, leader)));
            }
        }
        let mut bodies = Vec::with_capacity(runs.closed.len());
        for run in &runs.closed {
            let body = bodies.len() as u32;
            let (mut records, mut holders) = (None, BTreeSet::from([self.handles.cluster.id()]));
            for &(index, offset) in &run.places {
                let Some(GroupMember { batch, spans }) = members.get_mut(&index) else {
                    continue;
                };
                spans.push(BodySpan { offset, body });
                let range = offset as usize..(offset + run.len) as usize;
                let first = records.get_or_insert_with(|| batch.block.slice(range.clone()));
                debug_assert!(*first == batch.block[range]);
                let leader = leaders.get(&batch.shard).map(|leader| leader.node);
                holders.extend(leader.filter(|node| linked.contains(node)));
            }
            bodies.extend(records.map(|records| SharedBody::new(&records, holders)));
        }
        let members = members.into_values().collect();
        (BatchGroup { bodies, members }, leaders)
    }

    fn forward_members(&mut self, node: NodeId, group: &BatchGroup, mut members: &[&GroupMember]) {
        while !members.is_empty() {
            let (next, rest) = members.split_at(BatchGroup::count_for_frame(members));
            if self.handles.messenger.send_group(node, group, next).is_ok() {
                for GroupMember { batch, .. } in next {
                    self.mark_sent(batch.shard, batch.number);
                }
            }
            members = rest;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_grows_while_messages_are_adjacent_in_the_same_batches() {
        let mut runs = SharedRuns::default();
        let messages: [(u32, &[(u16, u32)]); 5] = [
            (60, &[(0, 0), (1, 5)]),
            (60, &[(0, 60), (1, 65)]),
            // Batch 1 has received another message in between.
            (100, &[(0, 120), (1, 130)]),
            (99, &[(0, 220), (1, 230), (2, 0)]),
            (100, &[(0, 319), (3, 0)]),
        ];
        for (len, places) in messages {
            let places = places.into();
            runs.add(Run { len, places }, 100);
        }
        runs.close(100);
        let closed = runs.closed.iter().map(|run| (run.len, run.places[1]));
        let expected = [(120, (1, 5)), (100, (1, 130)), (100, (3, 0))];
        assert_eq!(closed.collect::<Vec<_>>(), expected);
        assert_eq!(runs.batches, [0, 1, 3].into());
    }
}
