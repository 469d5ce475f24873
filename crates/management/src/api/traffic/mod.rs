//! Handlers for the measured traffic of bindings and exchanges.
//!
//! Counts are visible to every user of a virtual host. Keys and bodies are user data, and require
//! `AccessControl::check_observation` for their exchange in each request.

mod dead_letters;
mod exchange;
pub(crate) mod plan;
mod recent_keys;
mod record;
pub(super) mod routes;
pub(crate) mod usage;
mod watch;

use crate::limits::PEER_TIMEOUT;
use crate::server::extract::NodeState;
use axum::Json;
use axum::extract::State;
use warren_api_types::traffic::{Observation, ObservedNode};
use warren_node::traffic;

async fn observation(State(node): NodeState) -> Json<Observation> {
    Json(describe_observation(
        &node.admin().observation(PEER_TIMEOUT).await,
    ))
}

pub(crate) fn describe_observation(observation: &traffic::Observation) -> Observation {
    let nodes = observation.nodes.iter().map(|(name, period)| ObservedNode {
        name: name.clone(),
        seconds: period.map(|period| period.as_secs()),
    });
    Observation {
        seconds: observation.period().map(|period| period.as_secs()),
        nodes: nodes.collect(),
    }
}
