//! Whether the cluster can do without a node: asked before the node sets its damaged data aside to be given everything anew, and by operators who want to stop it.
//!
//! Its stored data counts no more from then on. So a majority of each shard's voters must have
//! caught up without it, which the shard's leader knows: the table says where replicas are to be,
//! and they follow at their pace. And a majority of the metadata group's must route without it,
//! which only those may that have applied everything. A node that does not answer, or is of a
//! release that does not know the question, is waited for.

use crate::lanes::BACKED_WITHIN;
use crate::node::inquiry::{Inquiry, Observed};
use crate::shards::Placement;
use crate::shards::placer::has_caught_up;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::ShardStatus;
use warren_model::{NodeId, ShardId};

const ANSWERS_DEADLINE: Duration = Duration::from_secs(2);
/// How long a shard may have no leader without anybody's hearing of it: an election takes less.
const PATIENCE: Duration = Duration::from_millis(700);
const LOOK_AFTER: Duration = Duration::from_millis(50);

/// A node's view of whether the others can do without a certain one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Spared {
    /// Shards that the answering node leads, and that go on without that one.
    shards: BTreeSet<u16>,
    /// All shards that the answering node leads.
    led: BTreeSet<u16>,
    /// Whether the answering node routes.
    pub(crate) routes: bool,
    /// How many nodes vote in the metadata group, as the answering node knows it. An older release
    /// does not say: none.
    pub(crate) voters: usize,
}

/// Shards that are not well without a certain node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InNeed {
    /// They have a leader, and would have no majority that has everything.
    pub needing: BTreeSet<ShardId>,
    /// Nobody leads them, with that node or without it.
    pub without_leader: BTreeSet<ShardId>,
}

impl InNeed {
    pub(crate) fn is_empty(&self) -> bool {
        self.needing.is_empty() && self.without_leader.is_empty()
    }
}

impl Placement<'_> {
    /// Whether all other nodes are up and linked, and every group has a majority without this one that has everything. False where that cannot be known.
    pub async fn others_can_go_on(self) -> bool {
        let linked = self.node.linked();
        {
            let table = self.node.metadata().table().read();
            let mut others = table.nodes().filter(|n| n.id != self.node.id());
            if !others.all(|n| n.up && linked.contains(&n.id)) {
                return false;
            }
        }
        let me = self.node.id();
        let observed = self.spared(me).await;
        let in_need = self.in_need(&observed);
        let members = self.node.metadata().status().members;
        let voters = members.iter().filter(|member| member.voter);
        let routing = voters.clone().filter(|voter| {
            let spared = observed.of(voter.node).filter(|_| voter.node != me);
            spared.is_some_and(|spared| spared.routes)
        });
        in_need.is_empty() && routing.count() > voters.count() / 2
    }

    /// Shards that could not do without a node, by their leaders' word. One that changes hands is waited for.
    pub async fn shards_in_need_of(self, node: NodeId) -> InNeed {
        let until = Instant::now() + PATIENCE;
        loop {
            let observed = self.spared(node).await;
            let found = self.in_need(&observed);
            // A node that does not answer has been waited for already.
            let is_final = found.without_leader.is_empty() || !observed.silent.is_empty();
            if is_final || Instant::now() >= until {
                return found;
            }
            tokio::time::sleep(LOOK_AFTER).await;
        }
    }

    /// All nodes' views of whether the cluster can do without one.
    async fn spared(self, gone: NodeId) -> Observed<Spared> {
        let until = Instant::now() + ANSWERS_DEADLINE;
        let question = &Inquiry::Without { node: gone.0 };
        self.node
            .of_all(|node| async move { self.node.ask::<Spared>(node, question, until).await })
            .await
    }

    pub(crate) fn in_need(self, observed: &Observed<Spared>) -> InNeed {
        let said = |of: fn(&Spared) -> &BTreeSet<u16>| -> BTreeSet<u16> {
            let answers = observed.answers.iter();
            answers.flat_map(|(_, s)| of(s)).copied().collect()
        };
        let (well, led) = (said(|s| &s.shards), said(|s| &s.led));
        let table = self.node.metadata().table().read();
        let all = table.cluster().map_or(0, |(_, shards)| shards);
        let placed = (0..all).filter(|s| table.placement(ShardId(*s)).is_some());
        let (needing, without_leader) = placed
            .filter(|shard| !well.contains(shard))
            .map(ShardId)
            .partition(|shard| led.contains(&shard.0));
        InNeed {
            needing,
            without_leader,
        }
    }

    /// This node's view of whether the cluster can do without `gone`.
    pub(crate) fn spares(self, gone: NodeId) -> Spared {
        let linked = self.node.linked();
        let is_here = |node: NodeId| node == self.node.id() || linked.contains(&node);
        let led = self.node.leaders().of(self.node.id()).into_iter();
        let led = led.map(|(shard, _)| shard);
        let led: Vec<ShardId> = led
            .filter(|shard| self.node.shards().backed_within(*shard, BACKED_WITHIN))
            .collect();
        let goes_on = |shard: &&ShardId| {
            let status = self.node.shards().status(**shard);
            status.is_some_and(|status| goes_on_without(&status, self.node.id(), gone, is_here))
        };
        let members = self.node.metadata().status().members.into_iter();
        Spared {
            shards: led.iter().filter(goes_on).map(|shard| shard.0).collect(),
            led: led.iter().map(|shard| shard.0).collect(),
            routes: self.node.metadata().may_route() && !self.node.is_stopping(),
            voters: members.filter(|member| member.voter).count(),
        }
    }
}

/// Whether a shard has a majority that is here and has caught up without one of its replicas, by its leader's status.
fn goes_on_without(
    status: &ShardStatus,
    leader: NodeId,
    gone: NodeId,
    is_here: impl Fn(NodeId) -> bool,
) -> bool {
    let counts = |node: &&NodeId| {
        **node != gone && is_here(**node) && (**node == leader || has_caught_up(status, **node))
    };
    let mut sets = status.voter_sets.iter();
    sets.all(|set| set.iter().filter(counts).count() > set.len() / 2)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use warren_consensus::ReplicaStatus;

    /// A shard that node 1 leads, with the last entries that the others have.
    pub(crate) fn status(last_log: u64, matched: &[(u64, Option<u64>)]) -> ShardStatus {
        let replicas = matched.iter().map(|(node, matched)| ReplicaStatus {
            node: NodeId(*node),
            matched: *matched,
        });
        let voters: Vec<NodeId> = (1..=matched.len() as u64 + 1).map(NodeId).collect();
        ShardStatus {
            shard: ShardId(0),
            leader: Some(NodeId(1)),
            leading: Some(4),
            term: 4,
            last_log: Some(last_log),
            last_log_before: None,
            committed: Some(last_log),
            applied: Some(last_log),
            checkpointed: None,
            purged: None,
            voter_sets: vec![voters.clone()],
            voters,
            learners: Vec::new(),
            changing: false,
            replicas: replicas.collect(),
            failure: None,
        }
    }

    #[test]
    fn a_majority_must_have_everything_without_the_node() {
        let goes_on =
            |status: &ShardStatus, gone| goes_on_without(status, NodeId(1), NodeId(gone), |_| true);
        let all = status(9_000, &[(2, Some(9_000)), (3, Some(8_990))]);
        assert!([1, 2, 3, 7].into_iter().all(|gone| goes_on(&all, gone)));
        assert!(!goes_on_without(&all, NodeId(1), NodeId(2), |node| node != NodeId(3)));
        // The third one was just started again.
        for behind in [None, Some(100)] {
            let status = status(9_000, &[(2, Some(9_000)), (3, behind)]);
            assert!(goes_on(&status, 3) && !goes_on(&status, 2) && !goes_on(&status, 1));
        }
        // The second one is new: as long as that is not committed, the other two are needed.
        let joining = ShardStatus {
            voter_sets: vec![vec![NodeId(1), NodeId(3)], all.voters.clone()],
            ..all
        };
        assert!(goes_on(&joining, 2) && !goes_on(&joining, 3) && goes_on(&joining, 7));
        let two = status(10, &[(2, Some(10))]);
        assert!(!goes_on(&two, 2), "one of two is no majority");
        let five = [(2, Some(10)), (3, Some(10)), (4, None), (5, Some(10))];
        let five = status(9_000, &five.map(|(node, at)| (node, at.map(|at| at * 900))));
        assert!(goes_on(&five, 5) && goes_on(&five, 4));
    }
}
