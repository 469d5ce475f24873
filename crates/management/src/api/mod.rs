//! The `/api` routes and their handlers, grouped by topic.

mod backup;
pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod definitions;
pub(crate) mod doctor;
pub(crate) mod health;
pub(crate) mod links;
pub(crate) mod messages;
mod preview;
mod restore;
pub(crate) mod routing;
mod schemas;
pub(crate) mod streams;
pub(crate) mod topology;
pub(crate) mod traffic;
pub(crate) mod users;

use crate::auth::access;
use crate::error::Error;
use crate::limits::CHANGE_TIMEOUT;
use crate::route::Route;
use axum::http::StatusCode;
use std::sync::Arc;
use warren_model::{Command, CommandOutcome};
use warren_node::Node;
use warren_node::audit::Actor;

/// Returns the routes of all topics.
pub(crate) fn routes() -> impl Iterator<Item = Route> {
    let topics = [
        cluster::routes::routes(),
        health::routes::routes(),
        doctor::routes::routes(),
        routing::routes::routes(),
        traffic::routes::routes(),
        clients::routes::routes(),
        topology::routes::routes(),
        preview::routes::routes(),
        messages::routes::routes(),
        streams::routes::routes(),
        links::routes::routes(),
        users::routes::routes(),
        definitions::routes::routes(),
        restore::routes::routes(),
        backup::routes::routes(),
    ];
    topics.into_iter().flatten()
}

/// Proposes `command` on behalf of the current request's user. A refusal is returned as an error.
async fn propose_change(node: &Node, command: Command) -> Result<CommandOutcome, Error> {
    propose_change_as(node, access::current_actor(), command).await
}

/// Like [`propose_change`], for a task that runs outside the request.
async fn propose_change_as(
    node: &Node,
    actor: Actor,
    command: Command,
) -> Result<CommandOutcome, Error> {
    node.metadata().wait_swept(&command, CHANGE_TIMEOUT).await;
    let room = node.alarms().admit(&command, CHANGE_TIMEOUT).await;
    room.map_err(|refusal| Error::unavailable(refusal.text))?;
    let proposed = node.propose_for(&|| actor.clone(), command, CHANGE_TIMEOUT);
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
    if let Command::DeclareExchange(declare) = &command {
        node.metadata()
            .table()
            .read()
            .check_supported_exchange(declare)?;
    } else if let Command::Bind(binding) = &command {
        node.metadata()
            .table()
            .read()
            .check_supported_binding(binding)?;
    }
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
