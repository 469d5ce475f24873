//! Routes for one HTTP method each, as axum's functions of these names make them, but with all
//! handlers behind one type.
//!
//! axum wraps each type of handler in a dozen others, and for each of those the compiler proves anew
//! that all of a `Node` may be shared between threads. That took more than half of this crate's time.

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use futures::future::BoxFuture;
use std::sync::Arc;
use warren_node::Node;

type ResponseFuture = BoxFuture<'static, Response>;

/// Any handler.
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

/// Answers GET, and HEAD.
pub(crate) fn get<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::GET, ErasedHandler::new(handler))
}

pub(crate) fn put<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::PUT, ErasedHandler::new(handler))
}

pub(crate) fn post<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::POST, ErasedHandler::new(handler))
}

pub(crate) fn delete<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::DELETE, ErasedHandler::new(handler))
}
