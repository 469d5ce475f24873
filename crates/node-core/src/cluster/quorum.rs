//! Counts majorities, also for the joint configurations of Raft.

use warren_model::NodeId;

/// Returns whether there are voters, and `counts` holds for a majority of each set.
pub fn has_majority(sets: &[Vec<NodeId>], counts: impl Fn(NodeId) -> bool) -> bool {
    let is_met =
        |set: &Vec<NodeId>| set.iter().filter(|node| counts(**node)).count() > set.len() / 2;
    !sets.is_empty() && sets.iter().all(is_met)
}
