//! Handlers for this node's turn to stop, which `warrenctl cluster prepare-stop` waits for.

use crate::server::extract::NodeState;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use warren_api_types::cluster::StopTurn;

/// A refusal is not a 503, which a client or proxy might retry on another node.
pub(crate) async fn request(State(node): NodeState) -> Json<StopTurn> {
    let result = node.placement().request_stop_turn().await;
    Json(StopTurn {
        granted: result.is_ok(),
        reason: result.err().map(|refusal| refusal.to_string()),
    })
}

pub(crate) async fn cancel(State(node): NodeState) -> StatusCode {
    node.placement().cancel_stop_turn().await;
    StatusCode::NO_CONTENT
}
