//! Lets nodes that are about to be stopped take turns, so that no quorum is lost. A Kubernetes
//! preStop hook asks for a turn until it gets one.
//!
//! The quorum-critical check is not enough for that, because two of three nodes can pass it at the
//! same moment. A node therefore announces in its reports that it is leaving, and only then reads
//! the reports of the others. Of two such nodes, at least one sees the other and steps back.
//!
//! A turn is advice: it changes nothing but the node's reports, and shutdown never waits for one.
//! It is kept in memory and expires, so it needs no quorum and cannot outlive its purpose.
//!
//! Cost: one or two surveys per request.

use crate::placement::PlacementView;
use crate::placement::status::shard::{REDUNDANT_VOTERS_MIN, ShardHealth};
use crate::placement::status::survey::ShardSurvey;
use parking_lot::Mutex;
use rand::RngExt as _;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;

/// How long a node has to begin its shutdown once it has got its turn.
const TURN_TTL: Duration = Duration::from_secs(30);
/// How long a node counts as waiting after a request. Longer than the request can take.
const REQUEST_TTL: Duration = Duration::from_secs(15);
/// Nodes that have both stepped back pause for up to this long, so that they do not collide again.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Whether a node is about to stop. Variant names are part of the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StopIntent {
    #[default]
    Staying,
    /// The node has asked for a turn, and keeps running until it gets one.
    Waiting,
    /// The node may stop at any moment.
    Leaving,
}

/// The reason that a node must not be stopped yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopRefusal {
    /// The metadata group needs the node.
    #[error("the cluster would lose its quorum: another node is down, stopping or catching up")]
    Metadata,
    /// This many shards need the node.
    #[error(
        "{0} of the shards would lose their quorum: other replicas are down, stopping or catching up"
    )]
    Shards(usize),
}

/// This node's request for a turn.
#[derive(Debug, Default)]
pub(crate) struct StopTurn {
    /// Held during a request, so that one that steps back does not undo another's announcement.
    deciding: tokio::sync::Mutex<()>,
    waiting_until: Mutex<Option<Instant>>,
    leaving_until: Mutex<Option<Instant>>,
}

impl StopIntent {
    pub(crate) fn is_staying(&self) -> bool {
        *self == Self::Staying
    }
}

impl PlacementView {
    /// Asks for this node's turn to stop. After a success, the other nodes count it as stopped for
    /// 30 s.
    ///
    /// # Errors
    /// Fails if a quorum depends on this node, and waiting can change that.
    pub async fn request_stop_turn(&self) -> Result<(), StopRefusal> {
        let turn = &self.inbox.stop_turn;
        let _deciding = turn.deciding.lock().await;
        *turn.waiting_until.lock() = Some(Instant::now() + REQUEST_TTL);
        // A node that cannot leave anyway must not hold up the others with an announcement.
        self.check_stop().await?;
        let earlier = turn.leaving_until.lock().replace(Instant::now() + TURN_TTL);
        if let Err(refusal) = self.check_stop().await {
            *turn.leaving_until.lock() = earlier;
            let share = self.cluster.local.random.lock().random::<f64>();
            tokio::time::sleep(BACKOFF_MAX.mul_f64(share)).await;
            return Err(refusal);
        }
        *turn.leaving_until.lock() = Some(Instant::now() + TURN_TTL);
        tracing::info!("this node has its turn to stop");
        Ok(())
    }

    /// Withdraws this node's request, and gives up its turn if it has one.
    pub async fn cancel_stop_turn(&self) {
        let turn = &self.inbox.stop_turn;
        let _deciding = turn.deciding.lock().await;
        *turn.waiting_until.lock() = None;
        *turn.leaving_until.lock() = None;
    }

    pub(crate) fn stop_intent(&self) -> StopIntent {
        let (turn, now) = (&self.inbox.stop_turn, Some(Instant::now()));
        if self.cluster.local.is_stopping() || *turn.leaving_until.lock() > now {
            StopIntent::Leaving
        } else if *turn.waiting_until.lock() > now {
            StopIntent::Waiting
        } else {
            StopIntent::Staying
        }
    }

    async fn check_stop(&self) -> Result<(), StopRefusal> {
        let survey = self.survey_progress().await;
        let members = self.cluster.metadata().status().members.into_iter();
        let voters: Vec<NodeId> = members.filter(|m| m.voter).map(|m| m.node).collect();
        decide(self.cluster.id(), &voters, &survey)
    }
}

fn decide(me: NodeId, voters: &[NodeId], survey: &ShardSurvey) -> Result<(), StopRefusal> {
    // The whole cluster is being shut down. Its last majority would never get a turn.
    if survey.are_all_stopping {
        return Ok(());
    }
    let others = voters
        .iter()
        .filter(|voter| **voter != me && survey.is_dependable(**voter));
    if voters.len() >= REDUNDANT_VOTERS_MIN
        && voters.contains(&me)
        && others.count() <= voters.len() / 2
    {
        return Err(StopRefusal::Metadata);
    }
    match survey
        .shards
        .iter()
        .filter(|shard| delays_stop(shard, me))
        .count()
    {
        0 => Ok(()),
        shards => Err(StopRefusal::Shards(shards)),
    }
}

/// Returns whether the shard needs `node` now, but will not once its other replicas are current.
pub(super) fn delays_stop(shard: &ShardHealth, node: NodeId) -> bool {
    let is_always_needed =
        shard.placed.contains(&node) && shard.placed.len() < REDUNDANT_VOTERS_MIN;
    let is_lost = shard.loss.is_ok();
    shard.replica(node).is_some() && shard.depends_on(node) && !is_always_needed && !is_lost
}
