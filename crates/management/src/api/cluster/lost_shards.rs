//! Handlers that recover or retire a shard that has lost a majority of its replicas. The node checks
//! that the shard is lost.

use crate::api::cluster::ring_settings::find_shard;
use crate::auth::access;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use warren_api_types::ring::ShardRecovery;
use warren_model::NodeId;
use warren_node::{LostShardError, Node, RecoveryPlan};

impl From<LostShardError> for Error {
    fn from(error: LostShardError) -> Self {
        match error {
            LostShardError::NoSuchShard(_) => Self::not_found(error.to_string()),
            LostShardError::NotLost { .. } | LostShardError::NoSurvivor(_) => {
                Self::bad_request(error.to_string())
            }
            LostShardError::Refused(refusal) => refusal.into(),
            LostShardError::Unavailable(_) => Self::unavailable(error.to_string()),
        }
    }
}

/// Describes how a lost shard would be recovered, and changes nothing.
pub(crate) async fn plan_recovery(
    State(node): NodeState,
    PathParams(shard): PathParams<String>,
) -> Result<Json<ShardRecovery>, Error> {
    let plan = node.plan_shard_recovery(find_shard(&node, &shard)?).await?;
    Ok(describe(&node, &plan))
}

/// Restarts a lost shard from its most up-to-date replica. Responds once that is recorded.
pub(crate) async fn recover(
    State(node): NodeState,
    PathParams(shard): PathParams<String>,
) -> Result<Json<ShardRecovery>, Error> {
    let (actor, shard) = (access::current_actor(), find_shard(&node, &shard)?);
    let plan = node.recover_shard(&actor, shard).await?;
    Ok(describe(&node, &plan))
}

/// Replaces a lost shard by a new one, and deletes its queues.
pub(crate) async fn retire(
    State(node): NodeState,
    PathParams(shard): PathParams<String>,
) -> Result<StatusCode, Error> {
    let (actor, shard) = (access::current_actor(), find_shard(&node, &shard)?);
    node.retire_shard(&actor, shard).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn describe(node: &Node, plan: &RecoveryPlan) -> Json<ShardRecovery> {
    let table = node.metadata().table().read();
    let name = |id: &NodeId| table.name_or_id(*id);
    Json(ShardRecovery {
        shard: plan.shard.0,
        survivor: name(&plan.survivor),
        last_index: plan.log_end.index,
        complete: plan.is_complete,
        queues: table.queues_in(plan.shard),
        lost_voters: plan.lost_voters.iter().map(name).collect(),
        superseded: plan.superseded.iter().map(name).collect(),
    })
}
