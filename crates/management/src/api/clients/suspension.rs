//! Handlers that make this node refuse new messaging clients, and accept them again.

use crate::auth::access::current_actor;
use crate::server::extract::NodeState;
use axum::extract::State;
use axum::http::StatusCode;

pub(super) async fn suspend(State(node): NodeState) -> StatusCode {
    node.set_listeners_suspended(&current_actor(), true);
    StatusCode::NO_CONTENT
}

pub(super) async fn resume(State(node): NodeState) -> StatusCode {
    node.set_listeners_suspended(&current_actor(), false);
    StatusCode::NO_CONTENT
}
