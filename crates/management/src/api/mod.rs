//! The handlers of the `/api` routes, grouped by topic.

pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod definitions;
pub(crate) mod doctor;
pub(crate) mod health;
pub(crate) mod links;
pub(crate) mod messages;
pub(crate) mod routing;
pub(crate) mod streams;
pub(crate) mod topology;
pub(crate) mod users;

use crate::auth::access;
use crate::error::Error;
use crate::limits::CHANGE_TIMEOUT;
use axum::http::StatusCode;
use std::sync::Arc;
use warren_model::{Command, CommandOutcome};
use warren_node::Node;

/// Proposes `command` on behalf of the current request's user. A refusal is returned as an error.
async fn propose_change(node: &Node, command: Command) -> Result<CommandOutcome, Error> {
    let proposed = node.propose_for(&access::current_actor, command, CHANGE_TIMEOUT);
    match proposed.await {
        Ok(proposed) => match proposed.outcome {
            CommandOutcome::Refused(refusal) => Err(refusal.into()),
            outcome @ (CommandOutcome::Done
            | CommandOutcome::Queue { .. }
            | CommandOutcome::Retry) => Ok(outcome),
        },
        Err(error) => Err(Error::unavailable(error.to_string())),
    }
}

/// Proposes a change to exchanges, queues or bindings after checking the user's AMQP permissions.
async fn propose_if_permitted(
    node: &Arc<Node>,
    access: &access::Access,
    command: Command,
) -> Result<CommandOutcome, Error> {
    node.access()
        .check_change(&access.principal, &command)
        .await?;
    propose_change(node, command).await
}

/// Returns the status of a PUT: 204 if the object already existed, otherwise 201.
fn put_status(existed: bool) -> StatusCode {
    if existed {
        StatusCode::NO_CONTENT
    } else {
        StatusCode::CREATED
    }
}
