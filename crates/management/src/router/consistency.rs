//! Middleware that enforces a route's [`Consistency`].

use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::route::{Consistency, Operation};
use crate::server::extract::NodeState;
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use std::sync::Arc;
use warren_node::Node;

/// Responds with 503 unless the routing table is as current as the route requires.
pub(super) async fn require_consistency(
    State(node): NodeState,
    Extension(operation): Extension<Arc<Operation>>,
    request: Request,
    next: Next,
) -> Result<Response, Error> {
    match operation.consistency {
        Consistency::Linearizable => read_barrier(&node).await?,
        Consistency::Local => refuse_stale_change(&node, &operation.method)?,
        Consistency::Unchecked => {}
    }
    Ok(next.run(request).await)
}

/// Waits until the routing table includes every change acknowledged so far.
async fn read_barrier(node: &Node) -> Result<(), Error> {
    let barrier = node.metadata().barrier(PEER_TIMEOUT).await;
    barrier.map(drop).map_err(|error| {
        Error::unavailable(format!(
            "this node's definitions may be stale: {error}; try another node, or check this node's view with GET /api/cluster"
        ))
    })
}

/// Refuses changes while the cluster runs without this node. Its users may be stale, and a deleted
/// administrator could otherwise block or disconnect the clients of other nodes.
fn refuse_stale_change(node: &Node, method: &Method) -> Result<(), Error> {
    if [Method::PUT, Method::DELETE].contains(method) && node.health().is_behind_peers() {
        return Err(Error::unavailable(
            "this node's users and permissions may be stale, because the cluster is running without it; try another node",
        ));
    }
    Ok(())
}
