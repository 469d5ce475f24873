//! Handlers that show a queue's replicas and transfer or rebalance leadership.
//!
//! A durable queue is stored in a shard, a Raft group that it shares with other queues. Replicas
//! and leadership belong to the shard, so these operations apply to all of its queues. Only the
//! leader reports each replica's log index; other nodes request the replication lag from it.

use crate::api::cluster::membership;
use crate::api::propose_change;
use crate::api::topology::queues;
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use std::time::Duration;
use tokio::time::Instant;
use warren_api_types::ring::{QuorumStatus, Replica, Replicas};
use warren_model::command::QueueLocation;
use warren_model::{Command, CommandOutcome, NodeId, ShardId};
use warren_node::{Node, ShardHealth};
use warren_routing::Table;

/// How long to wait for a leadership transfer before responding with an error. Shorter than the
/// request timeout.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(12);

/// Returns the shard of a queue, or an error if the queue is not replicated.
fn shard_of(table: &Table, vhost: &str, name: &str) -> Result<ShardId, Error> {
    match queues::find(table, vhost, name)?.place {
        QueueLocation::Shard(shard) => Ok(shard),
        QueueLocation::Node(..) => Err(Error::bad_request(format!(
            "queue '{name}' in vhost '{vhost}' has no replicas: it is non-durable or exclusive, and is held in one node's memory"
        ))),
    }
}

/// Returns the state of a queue's replicas as known to this node.
pub(crate) async fn status(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Json<QuorumStatus>, Error> {
    let shard = shard_of(&node.metadata().table().read(), &vhost, &name)?;
    let placement = node.placement();
    let (lags, health) = tokio::join!(
        placement.lags(shard, PEER_TIMEOUT),
        placement.survey_shard(shard)
    );
    let table = node.metadata().table().read();
    Ok(Json(QuorumStatus {
        vhost,
        name,
        shard: shard.0,
        asked: node.name().to_owned(),
        lags: lags.unwrap_or_default(),
        replicas: replicas_of(&node, &table, shard, health.as_ref()),
    }))
}

fn replicas_of(
    node: &Node,
    table: &Table,
    shard: ShardId,
    health: Option<&ShardHealth>,
) -> Replicas {
    let ownership = node.queue_leaders(table);
    let number = usize::from(shard.0);
    let leader = health.and_then(|health| health.leader);
    let preferred = ownership.preferred().nth(number).flatten();
    let name_of = |id: NodeId| table.node(id).map(|member| member.name.clone());
    let local_status = node.shard_status(shard);
    let matched = |id: NodeId| {
        let replicas = local_status.iter().flat_map(|status| &status.replicas);
        let found = replicas.into_iter().find(|replica| replica.node == id);
        found.and_then(|replica| replica.matched)
    };
    let placed = table.placement(shard).map(|placed| &placed.replicas[..]);
    let replicas = placed.unwrap_or_default().iter().map(|id| {
        let state = match health.and_then(|health| health.replica(*id)) {
            Some(_) if leader == Some(*id) => "leader",
            Some(state) if state.is_working() => "follower",
            Some(state) if state.has_responded() => state.name(),
            Some(_) | None => "down",
        };
        Replica {
            node: name_of(*id),
            state: state.to_owned(),
            draining: table.is_draining(*id),
            last_index: matched(*id),
        }
    });
    Replicas {
        leader: leader.and_then(name_of),
        preferred_leader: preferred.and_then(name_of),
        pinned_to: table.pinned_leader(shard).map(|node| node.name.clone()),
        replicas: replicas.collect(),
        term: local_status.as_ref().map(|status| status.term),
        commit_index: local_status.as_ref().and_then(|status| status.committed),
        changing: local_status.as_ref().map(|status| status.changing),
    }
}

/// Transfers leadership of a queue's shard to one of its replicas. Responds once that replica
/// leads, or with an error on timeout.
pub(crate) async fn transfer_leader(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<Json<Replicas>, Error> {
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    let to = body.required_str("node")?;
    // A node that has just failed is still listed as up, and must not be chosen as leader.
    let is_target = |id| {
        let table = node.metadata().table().read();
        table.node(id).is_some_and(|member| member.name == to)
    };
    let is_responsive = node.admin().wait_for_failure_detection(is_target).await;
    let shard = shard_of(&node.metadata().table().read(), &vhost, &name)?;
    wait_for_placement(&node, shard, deadline).await?;
    let id = {
        let table = node.metadata().table().read();
        let replicas = table.placement(shard).map(|placed| &placed.replicas[..]);
        let has_target_name =
            |id: &&NodeId| table.node(**id).is_some_and(|member| member.name == to);
        let id = replicas.unwrap_or_default().iter().find(has_target_name);
        let id = *id.ok_or_else(|| {
            Error::bad_request(format!(
                "node '{to}' has no replica of queue '{name}' in vhost '{vhost}'"
            ))
        })?;
        if !table.node(id).is_some_and(|member| member.up) {
            return Err(Error::bad_request(format!("node '{to}' is down")));
        }
        if table.is_draining(id) {
            return Err(Error::bad_request(format!(
                "node '{to}' is drained and cannot become leader; revive it first"
            )));
        }
        id
    };
    if !is_responsive {
        return Err(Error::unavailable(format!(
            "node '{to}' is not responding; leadership was not transferred"
        )));
    }
    if let CommandOutcome::Retry =
        propose_change(&node, Command::MoveShard { shard, to: id }).await?
    {
        return Err(Error::unavailable(format!(
            "node '{to}' has just gone down; leadership was not transferred"
        )));
    }
    let health = wait_for_leadership(&node, shard, id, deadline)
        .await
        .map_err(|cause| Error::unavailable(format!("node '{to}' {cause}")))?;
    let table = node.metadata().table().read();
    Ok(Json(replicas_of(&node, &table, shard, Some(&health))))
}

/// Waits until a shard has replicas. A new shard accepts queues a moment before that.
async fn wait_for_placement(node: &Node, shard: ShardId, deadline: Instant) -> Result<(), Error> {
    let left = deadline.saturating_duration_since(Instant::now());
    if !node
        .metadata()
        .wait_until(left, |table| table.placement(shard).is_some())
        .await
    {
        return Err(Error::unavailable(format!(
            "shard {} has no replicas yet; retry later",
            shard.0
        )));
    }
    Ok(())
}

/// Why a node has not become a shard's leader. The text follows the node's name.
#[derive(Debug, thiserror::Error)]
enum TransferError {
    #[error("went down before it became the queue leader")]
    Down,
    #[error(
        "is no longer the preferred leader of the queue: a later change superseded this transfer"
    )]
    Superseded,
    #[error(
        "is not the queue leader yet; it takes over once it has caught up, so check the queue's status"
    )]
    TimedOut,
}

/// Waits until node `to` leads the shard, and returns the survey that shows it.
async fn wait_for_leadership(
    node: &Node,
    shard: ShardId,
    to: NodeId,
    deadline: Instant,
) -> Result<ShardHealth, TransferError> {
    let number = usize::from(shard.0);
    let known_leader = || {
        let table = node.metadata().table().read();
        let ownership = node.queue_leaders(&table);
        ownership.shard_leaders().nth(number).flatten()
    };
    loop {
        // The known leader may already have begun to hand the shard over.
        if known_leader() == Some(to)
            && let Some(health) = node.placement().survey_shard(shard).await
            && health.leader == Some(to)
        {
            return Ok(health);
        }
        {
            let table = node.metadata().table().read();
            let ownership = node.queue_leaders(&table);
            if !table.node(to).is_some_and(|member| member.up) {
                return Err(TransferError::Down);
            }
            if ownership.preferred().nth(number) != Some(Some(to)) {
                return Err(TransferError::Superseded);
            }
        }
        if Instant::now() >= deadline {
            return Err(TransferError::TimedOut);
        }
        tokio::time::sleep(membership::POLL_INTERVAL).await;
    }
}

/// Returns the shards whose leadership was transferred away from the ring's first choice, as
/// (shard, assigned node, first choice). Skips shards whose first choice is down or draining.
pub(crate) fn leadership_overrides(
    table: &Table,
) -> impl Iterator<Item = (ShardId, NodeId, NodeId)> + '_ {
    table.shard_overrides().filter_map(|(shard, to)| {
        let first_choice = *table.placement(shard)?.replicas.first()?;
        let can_lead = table.node(first_choice).is_some_and(|member| member.up)
            && !table.is_draining(first_choice);
        (first_choice != to && can_lead).then_some((shard, to, first_choice))
    })
}

/// Returns the shards that a rebalance would move, each with its new leader.
pub(crate) async fn rebalance_moves(node: &Node) -> Vec<(ShardId, NodeId)> {
    // A node that has just failed is still listed as up, and must not be chosen as leader.
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let table = node.metadata().table().read();
    leadership_overrides(&table)
        .filter(|(_, _, first_choice)| reports.has_responded(*first_choice))
        .map(|(shard, _, first_choice)| (shard, first_choice))
        .collect()
}

/// Returns each transferred leadership to the ring's first choice, if that node responds. Like
/// RabbitMQ, responds once the moves are decided; each completes when its new leader has caught up.
pub(crate) async fn rebalance(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Result<StatusCode, Error> {
    let moves = rebalance_moves(&node).await;
    tracing::info!(
        user = access.name,
        shards = moves.len(),
        "rebalancing shard leadership"
    );
    for (shard, to) in moves {
        // If the target node has just gone down, the shard keeps its leader.
        propose_change(&node, Command::MoveShard { shard, to }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
