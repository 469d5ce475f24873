//! The generations that a node's data has passed through. The module does no I/O.
//!
//! Each incarnation counts from a random number, so two processes that start on copies of the same
//! data write different generations. A generation that a peer knows and the history lacks was
//! therefore written by another copy, even if it is lower than the current one.
//!
//! A node also keeps its peers' histories. They reveal a *fork*: two nodes whose own data is intact
//! have each replicated with a different copy of a third. That evidence outlasts the third node's
//! membership, and passes to nodes that never linked with it, because the forked logs do too.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use warren_model::NodeId;

use super::peer_reports::DataGeneration;
use crate::raft::entry::{Malformed, VERSION, strip_version};

/// The number of incarnations with a range of their own. All earlier generations count as the node's own.
const RUNS_MAX: usize = 32;
/// The number of former peers that are remembered.
const FORMER_PEERS_MAX: usize = 64;
/// The number of indirect histories that are kept.
const INDIRECT_MAX: usize = 64;
const DESCRIPTION: &str = "data history";

/// The first and the last generation of each recent incarnation of a node, in ascending order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DataHistory(pub Vec<(u64, u64)>);

impl DataHistory {
    /// Whether the data has everything that was written up to `generation`.
    #[must_use]
    pub fn contains(&self, generation: u64) -> bool {
        generation == 0
            || self
                .0
                .iter()
                .any(|&(first, last)| (first..=last).contains(&generation))
    }

    /// Whether the data lacks `generation`, although it has higher ones: the node has continued from
    /// an older copy.
    pub(super) fn skips(&self, generation: u64) -> bool {
        !self.contains(generation) && generation < self.latest()
    }

    /// Returns the latest generation, or 0.
    #[must_use]
    pub fn latest(&self) -> u64 {
        self.0.last().map_or(0, |(_, last)| *last)
    }

    /// Makes `own` the last generation. The stored history is not rewritten for each generation, and
    /// is ahead after a crash or a detected rollback.
    pub(super) fn end_at(&mut self, own: DataGeneration) {
        self.0.retain(|(first, _)| *first <= own.0);
        let (first, _) = self.0.pop().unwrap_or_default();
        self.0.push((first, own.0));
    }

    pub(super) fn begin_run(&mut self, first: DataGeneration) {
        self.0.push((first.0, first.0));
        if self.0.len() > RUNS_MAX {
            self.0.remove(0);
            self.0[0].0 = 0;
        }
    }
}

/// The histories of other nodes, each up to the latest generation that a node knows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PeerHistories {
    /// The histories that current members have presented themselves.
    pub direct: BTreeMap<NodeId, DataHistory>,
    /// The histories of former members, and those that a peer has passed on.
    pub indirect: BTreeMap<NodeId, DataHistory>,
}

impl PeerHistories {
    /// Returns the history of `node` that reaches furthest.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&DataHistory> {
        self.all_of(node).max_by_key(|history| history.latest())
    }

    /// Returns a node of which `other` knows a different copy.
    ///
    /// Two indirect histories are not compared. Nodes that stayed linked through a rollback and have both
    /// applied the member's removal share one log, and would otherwise refuse each other for good.
    #[must_use]
    pub fn find_fork(&self, other: &Self) -> Option<NodeId> {
        let find = |one: &Self, other: &Self| {
            one.direct.iter().find_map(|(node, ours)| {
                other
                    .all_of(*node)
                    .any(|theirs| ours.skips(theirs.latest()) || theirs.skips(ours.latest()))
                    .then_some(*node)
            })
        };
        find(self, other).or_else(|| find(other, self))
    }

    fn all_of(&self, node: NodeId) -> impl Iterator<Item = &DataHistory> {
        self.direct
            .get(&node)
            .into_iter()
            .chain(self.indirect.get(&node))
    }
}

/// The stored record of a node's history.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct HistoryRecord {
    pub(super) own: DataHistory,
    /// The peers that have left the cluster, oldest first.
    pub(super) former_peers: Vec<NodeId>,
    /// The history that each peer presented when it last linked.
    peers: BTreeMap<NodeId, DataHistory>,
    /// See [`PeerHistories::indirect`]. Oldest first.
    indirect: Vec<(NodeId, DataHistory)>,
}

impl HistoryRecord {
    /// Returns the peers' histories up to their `known` generations.
    pub(super) fn peers_at(&self, known: &BTreeMap<NodeId, DataGeneration>) -> PeerHistories {
        let histories = known.iter().map(|(node, known)| {
            let mut history = self.peers.get(node).cloned().unwrap_or_default();
            history.end_at(*known);
            (*node, history)
        });
        PeerHistories {
            direct: histories.collect(),
            indirect: self.indirect.iter().cloned().collect(),
        }
    }

    /// Records the history that `node` has presented, which supersedes any relayed one.
    pub(super) fn set_direct(&mut self, node: NodeId, history: DataHistory) {
        self.indirect.retain(|(other, _)| *other != node);
        self.peers.insert(node, history);
    }

    /// Records an indirect history, unless the recorded one reaches as far. Returns whether it did.
    pub(super) fn add_indirect(&mut self, node: NodeId, history: DataHistory) -> bool {
        let is_known = self
            .indirect
            .iter()
            .any(|(other, recorded)| *other == node && recorded.latest() >= history.latest());
        if is_known || history.0.len() > RUNS_MAX {
            return false;
        }
        self.indirect.retain(|(other, _)| *other != node);
        self.indirect.push((node, history));
        if self.indirect.len() > INDIRECT_MAX {
            self.indirect.remove(0);
        }
        true
    }

    /// Records that `node` has left the cluster at the generation `known`.
    pub(super) fn add_former_peer(&mut self, node: NodeId, known: DataGeneration) {
        let mut history = self.peers.remove(&node).unwrap_or_default();
        history.end_at(known);
        self.add_indirect(node, history);
        self.former_peers.retain(|former| *former != node);
        self.former_peers.push(node);
        if self.former_peers.len() > FORMER_PEERS_MAX {
            self.former_peers.remove(0);
        }
    }

    /// Encodes a version byte, the own history, the lists of direct and of indirect histories, and the
    /// id of each former peer. A list is `u64 nodes`, and the id and history of each. A history is
    /// `u64 runs`, and `u64 first, u64 last` for each run. Integers are little-endian.
    pub(super) fn encode(&self) -> Bytes {
        let put_history = |bytes: &mut Vec<u8>, history: &DataHistory| {
            bytes.put_u64_le(history.0.len() as u64);
            for &(first, last) in &history.0 {
                bytes.put_u64_le(first);
                bytes.put_u64_le(last);
            }
        };
        let mut bytes = vec![VERSION];
        put_history(&mut bytes, &self.own);
        for list in [&Vec::from_iter(self.peers.clone()), &self.indirect] {
            bytes.put_u64_le(list.len() as u64);
            for (node, history) in list {
                bytes.put_u64_le(node.0);
                put_history(&mut bytes, history);
            }
        }
        for node in &self.former_peers {
            bytes.put_u64_le(node.0);
        }
        bytes.into()
    }

    /// Decodes the record, if there is one, of data at the generation `own`.
    pub(super) fn decode(record: Option<&[u8]>, own: DataGeneration) -> Result<Self, Malformed> {
        let number = |rest: &mut &[u8]| {
            rest.try_get_u64_le()
                .map_err(|_| Malformed::new(DESCRIPTION, "truncated"))
        };
        let history = |rest: &mut &[u8]| -> Result<DataHistory, Malformed> {
            let mut runs = Vec::new();
            for _ in 0..number(rest)? {
                runs.push((number(rest)?, number(rest)?));
            }
            Ok(DataHistory(runs))
        };
        let mut decoded = Self::default();
        if let Some(record) = record {
            let rest = &mut strip_version(record, DESCRIPTION)?;
            decoded.own = history(rest)?;
            for _ in 0..number(rest)? {
                decoded.peers.insert(NodeId(number(rest)?), history(rest)?);
            }
            for _ in 0..number(rest)? {
                decoded
                    .indirect
                    .push((NodeId(number(rest)?), history(rest)?));
            }
            while !rest.is_empty() {
                decoded.former_peers.push(NodeId(number(rest)?));
            }
        }
        decoded.own.end_at(own);
        Ok(decoded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_history_follows_stored_generation() {
        let mut record = HistoryRecord::decode(None, DataGeneration(10)).unwrap();
        record.own.begin_run(DataGeneration(50));
        record.add_former_peer(NodeId(7), DataGeneration(4));
        record
            .peers
            .insert(NodeId(8), DataHistory(vec![(0, 3), (9, 9)]));
        let at = |own| HistoryRecord::decode(Some(&record.encode()), DataGeneration(own)).unwrap();
        assert_eq!(at(50), record);
        assert_eq!(at(10).own.0, [(0, 10)]);
        let history = at(60).own;
        assert_eq!(
            [3, 11, 55, 61].map(|n| history.contains(n)),
            [true, false, true, false]
        );
        assert!(history.skips(11) && !history.skips(61));
    }

    #[test]
    fn generations_of_forgotten_runs_count_as_own() {
        let mut history = DataHistory::default();
        (1..=100).for_each(|run| history.begin_run(DataGeneration(run * 10)));
        assert_eq!(history.0.len(), RUNS_MAX);
        assert!(history.contains(10) && !history.contains(995));
    }
}
