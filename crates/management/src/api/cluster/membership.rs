//! Handlers that take nodes out of service, temporarily or permanently: drain, revive and forget.
//! The operations and their guards are those of [`warren_node::Admin`].
//!
//! Queues that live in a drained node's memory cannot move and are lost when it stops; the
//! responses count them.

use crate::api::cluster::nodes::find_node;
use crate::auth::access::current_actor;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use std::time::Duration;
use warren_api_types::cluster::{ForgottenNode, Membership, NodeShare, StartedDrain};
use warren_model::NodeId;
use warren_node::{MembershipError, Node, takeover_nodes};
use warren_routing::Table;

/// Interval for polling the routing table while waiting for a node to become leader.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl From<MembershipError> for Error {
    fn from(error: MembershipError) -> Self {
        match error {
            MembershipError::UnknownNode { .. } => Self::not_found(error.to_string()),
            MembershipError::SingleReplica { .. }
            | MembershipError::NodeIsUp { .. }
            | MembershipError::ShardsWithoutQuorum { .. } => Self::bad_request(error.to_string()),
            MembershipError::Refused(refusal) => refusal.into(),
            MembershipError::Propose(_) | MembershipError::StillMember { .. } => {
                Self::unavailable(error.to_string())
            }
        }
    }
}

/// Returns the shards and queues on a node. `replicas` is the replica count that the node reported.
pub(super) fn share_of(node: &Node, table: &Table, id: NodeId, replicas: Option<u64>) -> NodeShare {
    let directory = node.queue_leaders(table);
    let led = directory
        .shard_leaders()
        .filter(|leader| *leader == Some(id));
    let (exclusive_queues, queues_in_memory) = table.count_node_local_queues(id);
    NodeShare {
        draining: table.is_draining(id),
        drained: node.admin().has_drained(table, id, replicas),
        shards_placed: table.placed_on(id).count(),
        shards_led: led.count(),
        shards_held: replicas,
        queues_in_memory,
        exclusive_queues,
    }
}

/// Starts moving all replicas and leaderships off a node. Responds immediately; `GET /api/cluster`
/// shows the progress.
pub(crate) async fn drain(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<StartedDrain>, Error> {
    drain_node(&node, &name, parameters.is_true("force")).await
}

/// Makes a drained node eligible for replicas and leaderships again.
pub(crate) async fn revive(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Membership>, Error> {
    node.admin().revive_node(&current_actor(), &name).await?;
    describe_member(&node, &name).map(Json)
}

/// RabbitMQ's route for removing a node's quorum queue replicas. Drains the node, so that it is not
/// assigned other replicas instead.
pub(crate) async fn shrink(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<StatusCode, Error> {
    let moved = drain_node(&node, &name, parameters.is_true("force")).await;
    moved.map(|_| StatusCode::NO_CONTENT)
}

/// RabbitMQ's route for adding quorum queue replicas to a node. Revives the node. The placement
/// ring selects the queues, so the request must match all of them.
pub(crate) async fn grow(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    for (key, all) in [
        ("vhost_pattern", ".*"),
        ("queue_pattern", ".*"),
        ("strategy", "all"),
    ] {
        let value = body.required_str(key)?;
        if value != all {
            return Err(Error::bad_request(format!(
                "{key} must be '{all}', not '{value}': the placement ring decides which queues have replicas on the node"
            )));
        }
    }
    node.admin().revive_node(&current_actor(), &name).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn drain_node(node: &Node, name: &str, force: bool) -> Result<Json<StartedDrain>, Error> {
    let actor = current_actor();
    let replica_counts = node.admin().drain_node(&actor, name, force).await?;
    let member = describe_member(node, name)?;
    let table = node.metadata().table().read();
    Ok(Json(StartedDrain {
        takes_over: takeover_nodes(&table, find_node(&table, name)?.id),
        copies: replica_counts.after,
        copies_before: replica_counts.before,
        copies_at_most: replica_counts.at_most,
        kept: "durable queues and their messages, which move to the other nodes".to_owned(),
        lost_when_it_stops: describe_lost_queues(&member.share),
        member,
    }))
}

fn describe_member(node: &Node, name: &str) -> Result<Membership, Error> {
    let table = node.metadata().table().read();
    let id = find_node(&table, name)?.id;
    Ok(Membership {
        name: name.to_owned(),
        node: id.to_string(),
        share: share_of(node, &table, id, None),
    })
}

/// Describes the queues that are lost when the node stops.
fn describe_lost_queues(share: &NodeShare) -> String {
    format!(
        "{} non-durable and {} exclusive queues and their messages, which are held in its memory; new non-durable queues are placed on other nodes, and exclusive queues on their connection's node",
        share.queues_in_memory, share.exclusive_queues
    )
}

/// Permanently removes a node that is down from the cluster.
pub(crate) async fn forget(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<ForgottenNode>, Error> {
    let (actor, force) = (current_actor(), parameters.is_true("force"));
    let forgotten = node.admin().forget_node(&actor, &name, force).await?;
    Ok(Json(ForgottenNode {
        name,
        node: forgotten.node.to_string(),
        forgotten: true,
        shards_without_majority: forgotten.shards_without_quorum,
    }))
}
