//! Handlers that change the inputs of shard placement: the cluster's settings and leader pins.
//!
//! They respond once the change is recorded. `GET /api/ring` shows the moves that follow.

use crate::api::cluster::nodes;
use crate::api::propose_change;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::Value;
use warren_model::ring::{Pool, RingCommand, SHARDS_MAX};
use warren_model::{Command, ShardId};
use warren_node::Node;

/// Changes the setting `replicas`, `shards` or `shards-per-node`.
pub(crate) async fn set(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let value = body.0.get("value").and_then(Value::as_u64);
    let value = value
        .and_then(|value| u16::try_from(value).ok())
        .ok_or_else(|| {
            Error::bad_request(format!("value must be an integer from 0 to {SHARDS_MAX}"))
        });
    let command = match name.as_str() {
        "replicas" => RingCommand::SetReplicas(u8::try_from(value?).unwrap_or(u8::MAX)),
        "shards" => grow_to(&node, value?)?,
        "shards-per-node" => RingCommand::SetShardsPerNode(value?),
        _ => {
            return Err(Error::not_found(format!(
                "no ring setting '{name}'; the settings are replicas, shards and shards-per-node"
            )));
        }
    };
    change(&node, command).await
}

/// Returns the command that adds general shards until the cluster has `total` shards.
fn grow_to(node: &Node, total: u16) -> Result<RingCommand, Error> {
    let table = node.metadata().table().read();
    let current = table.active_shards().count() as u16;
    let added = total.checked_sub(current).ok_or_else(|| {
        Error::bad_request(format!(
            "the cluster has {current} shards, and shards cannot be removed"
        ))
    })?;
    let pool = Pool::General;
    let shards = table.pools().get(&pool).map_or(0, Vec::len) as u16 + added;
    Ok(RingCommand::Grow { pool, shards })
}

/// Pins a shard's leader to a node. The node may be down; it leads once it is up.
pub(crate) async fn pin(
    State(node): NodeState,
    PathParams(shard): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let (shard, name) = (find_shard(&node, &shard)?, body.required_str("node")?);
    let id = nodes::find_node(&node.metadata().table().read(), name)?.id;
    let command = RingCommand::Pin {
        shard,
        node: Some(id),
    };
    change(&node, command).await
}

/// Removes a shard's pin. Succeeds if it has none.
pub(crate) async fn unpin(
    State(node): NodeState,
    PathParams(shard): PathParams<String>,
) -> Result<StatusCode, Error> {
    let shard = find_shard(&node, &shard)?;
    change(&node, RingCommand::Pin { shard, node: None }).await
}

pub(super) fn find_shard(node: &Node, number: &str) -> Result<ShardId, Error> {
    let table = node.metadata().table().read();
    let found = table
        .active_shards()
        .find(|shard| number.parse() == Ok(shard.0));
    found.ok_or_else(|| {
        Error::not_found(format!(
            "no shard '{number}'; `warrenctl ring show` lists the shards"
        ))
    })
}

async fn change(node: &Node, command: RingCommand) -> Result<StatusCode, Error> {
    propose_change(node, Command::Ring(Box::new(command))).await?;
    Ok(StatusCode::NO_CONTENT)
}
