//! Determines whether this node's replicas have caught up since it started. An orchestrator that
//! takes this for readiness does not stop the next node too early.
//!
//! The answer stays yes once it has been yes: later lag is no reason to keep clients from a node.
//!
//! Cost: until then, at most one survey at a time, however many probes ask. They need no login.

use crate::placement::PlacementView;
use crate::placement::status::shard::{ReplicaState, ShardHealth};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use warren_model::NodeId;

/// How long an answer is reused.
const SURVEY_INTERVAL: Duration = Duration::from_millis(250);
/// How long to wait for shards that have no leader to compare with. Without a limit, one shard
/// without a quorum would keep clients from all the others.
const LEADERLESS_WAIT: Duration = Duration::from_secs(15);

/// The progress of this node's replicas since startup.
#[derive(Debug, Default)]
pub(crate) struct CatchUp(Mutex<Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// When the leaders last showed lag, or else when the first survey began.
    waiting_since: Option<Instant>,
    surveyed_at: Option<Instant>,
    /// The result of the last survey that finished.
    behind: Option<usize>,
}

impl PlacementView {
    /// Returns the number of this node's replicas that have yet to catch up after its start.
    pub async fn replicas_catching_up(&self) -> usize {
        let mut progress = self.inbox.catch_up.0.lock().await;
        let is_recent = progress
            .surveyed_at
            .is_some_and(|at| at.elapsed() < SURVEY_INTERVAL);
        if let Some(behind) = progress.behind.filter(|behind| *behind == 0 || is_recent) {
            return behind;
        }
        let since = *progress.waiting_since.get_or_insert_with(Instant::now);
        let (me, survey) = (self.cluster.id(), self.survey_progress().await);
        let verdicts = awaited_shards(&survey.shards, me).map(|shard| shard.is_behind(me));
        let lagging = verdicts.clone().filter(|v| *v == Some(true)).count();
        let unknown = match since.elapsed() < LEADERLESS_WAIT {
            true => verdicts.filter(Option::is_none).count(),
            false => 0,
        };
        *progress = Progress {
            waiting_since: Some(if lagging > 0 { Instant::now() } else { since }),
            surveyed_at: Some(Instant::now()),
            behind: Some(lagging + unknown),
        };
        lagging + unknown
    }
}

/// Returns the shards in which `me` must be current.
///
/// A drain or the loss of a node can give every node new replicas. Those are then not awaited:
/// after a full restart, no node would be ready until they were copied, which may need consumers
/// to free disk space first.
pub(super) fn awaited_shards(
    shards: &[ShardHealth],
    me: NodeId,
) -> impl Iterator<Item = &ShardHealth> + Clone {
    let receiving: BTreeSet<NodeId> = shards.iter().flat_map(new_replicas).collect();
    let are_all_receiving = shards.iter().all(|shard| {
        let runs = |node: NodeId| shard.replica(node).is_some_and(ReplicaState::has_responded);
        shard
            .placed
            .iter()
            .all(|node| receiving.contains(node) || !runs(*node))
    });
    let is_exempt =
        move |shard: &ShardHealth| are_all_receiving && new_replicas(shard).any(|node| node == me);
    shards.iter().filter(move |shard| !is_exempt(shard))
}

/// Returns the nodes that should hold a replica of the shard, but do not vote yet.
fn new_replicas(shard: &ShardHealth) -> impl Iterator<Item = NodeId> {
    let votes = |node: &NodeId| shard.voter_sets.iter().any(|set| set.contains(node));
    shard
        .placed
        .iter()
        .copied()
        .filter(move |node| !votes(node))
}
