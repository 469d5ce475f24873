//! Erases the types of handlers, to reduce compile time.
//!
//! axum wraps each handler type in a dozen others, and for each of them the compiler proves again
//! that all of `Node` is `Send` and `Sync`. That took more than half of this crate's compile time.

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use futures::future::BoxFuture;
use std::sync::Arc;
use warren_node::Node;

type ResponseFuture = BoxFuture<'static, Response>;

/// A type-erased handler.
#[derive(Clone)]
struct ErasedHandler(Arc<dyn Fn(Request, Arc<Node>) -> ResponseFuture + Send + Sync>);

impl ErasedHandler {
    fn new<T>(handler: impl Handler<T, Arc<Node>>) -> Self {
        Self(Arc::new(move |request, node| {
            Box::pin(handler.clone().call(request, node))
        }))
    }
}

impl Handler<ErasedHandler, Arc<Node>> for ErasedHandler {
    type Future = ResponseFuture;

    fn call(self, request: Request, node: Arc<Node>) -> ResponseFuture {
        (self.0)(request, node)
    }
}

/// Routes the requests with a method in `filter` to `handler`. `GET` includes `HEAD`.
pub(super) fn erase<T>(
    filter: MethodFilter,
    handler: impl Handler<T, Arc<Node>>,
) -> MethodRouter<Arc<Node>> {
    on(filter, ErasedHandler::new(handler))
}
