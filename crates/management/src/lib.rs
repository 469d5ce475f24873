//! The HTTP API of a node: health, proofs and explanations of the routing table, and RabbitMQ's API for definitions and listings.
//!
//! Flow: [`serve`] accepts connections within bounds and hands requests to [`router`]; `access`
//! asks who is there, and `rights` whether they may; a handler reads the node's table or proposes a
//! command and answers JSON. Bodies and errors have RabbitMQ's form (`{"error": …, "reason": …}`),
//! so that its tools can read them. Invariants: nothing but the page is answered that has no right
//! in the table of operations; a definition is read only from a table that shows everything that
//! was answered before (else 503); the table is locked for at most [`CHUNK_SIZE`] items at a time; every
//! request ends within a deadline from its login; a publish, get or purge takes the permissions of AMQP.
//! Departs from RabbitMQ: counts and rates are asked of the queues' owners when listed. Whichever
//! node is asked answers for the cluster; nodes that do not answer in time are left out.

#![cfg_attr(test, allow(clippy::unwrap_used))]

mod access;
mod administrators;
mod amqp;
mod arguments;
mod bindings;
mod bounds;
mod checks;
mod columns;
mod connections;
mod definitions;
mod diff;
mod effects;
mod error;
mod exchanges;
mod exposition;
mod extract;
mod globals;
mod growth;
mod limits;
mod listing;
mod log;
mod logins;
mod majorities;
mod membership;
mod messages;
mod methods;
mod metrics;
mod nodes;
mod openapi;
mod overview;
mod page;
mod parameters;
mod permissions;
mod phash;
mod policies;
mod properties;
mod queue_details;
mod queues;
mod replicas;
mod rights;
mod router;
mod serve;
mod shelves;
mod spans;
mod stats;
mod status;
mod topic_permissions;
mod users;
mod vhosts;
mod watermarks;

pub use log::LogWriter;
pub use router::router;
pub use serve::{serve, serve_with};

use axum::http::StatusCode;
use error::Error;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{Command, CommandOutcome};
use warren_node::Node;

/// Queues or bindings, of which there may be a million, that are read under one lock of the routing table: applying an entry waits for it, and with that heartbeats do.
const CHUNK_SIZE: usize = 512;
/// How long other nodes may take to answer.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a change may take.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// RabbitMQ's limit of names.
const NAME_BYTES_MAX: usize = 255;

/// The state that handlers share.
type NodeState = axum::extract::State<Arc<Node>>;

/// Makes a change for whoever asks in this request; a refusal is an error.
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

/// Changes exchanges, queues or bindings for a user: what its permissions allow, as over AMQP.
async fn propose_if_permitted(
    node: &Arc<Node>,
    access: &access::Access,
    command: Command,
) -> Result<CommandOutcome, Error> {
    node.access().check_change(&access.name, &command)?;
    propose_change(node, command).await
}

/// The status of a put, by whether its object existed.
fn put_status(existed: bool) -> StatusCode {
    if existed {
        StatusCode::NO_CONTENT
    } else {
        StatusCode::CREATED
    }
}

/// Refuses names that AMQP cannot carry.
fn check_name(label: &str, name: &str) -> Result<(), Error> {
    if name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Error::bad_request(format!(
        "the {label} has {} bytes; at most {NAME_BYTES_MAX} are possible",
        name.len()
    )))
}

/// The name of an exchange in a path or parameter: `amq.default` stands for the default exchange, whose name is empty.
fn exchange_name(name: &str) -> &str {
    if name == "amq.default" { "" } else { name }
}
