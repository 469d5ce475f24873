//! How many logins were tried at a node. By source and user they are not counted: RabbitMQ has that off by default, because its memory has no bound, and then answers an
//! empty list.

use crate::error::Error;
use crate::extract::Names;
use crate::nodes::{id_of, silent};
use crate::{PEERS_DEADLINE, Shared};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};

/// Logins by protocol.
pub(crate) async fn attempts(
    State(node): Shared,
    Names(name): Names<String>,
) -> Result<Json<Value>, Error> {
    let id = id_of(&node, &name)?;
    let counted = node.access().logins_at(id, PEERS_DEADLINE).await;
    let counted = counted.ok_or_else(|| silent(&name))?;
    let rows = counted.iter().map(|(protocol, count)| {
        json!({
            "protocol": protocol,
            "auth_attempts": count.succeeded + count.failed,
            "auth_attempts_failed": count.failed,
            "auth_attempts_succeeded": count.succeeded,
        })
    });
    Ok(Json(rows.collect()))
}

/// Logins by address and user, which are not counted.
pub(crate) async fn attempts_by_source(
    State(node): Shared,
    Names(name): Names<String>,
) -> Result<Json<Value>, Error> {
    id_of(&node, &name)?;
    Ok(Json(json!([])))
}

/// Lets the node count anew, on either path, as in RabbitMQ.
pub(crate) async fn forget(
    State(node): Shared,
    Names(name): Names<String>,
) -> Result<StatusCode, Error> {
    let id = id_of(&node, &name)?;
    let done = node.access().forget_logins_at(id, PEERS_DEADLINE).await;
    done.ok_or_else(|| silent(&name))?;
    Ok(StatusCode::NO_CONTENT)
}
