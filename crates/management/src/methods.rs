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

type Answer = BoxFuture<'static, Response>;

/// Any handler.
#[derive(Clone)]
struct Erased(Arc<dyn Fn(Request, Arc<Node>) -> Answer + Send + Sync>);

impl Erased {
    fn new<T>(handler: impl Handler<T, Arc<Node>>) -> Self {
        Self(Arc::new(move |request, node| {
            Box::pin(handler.clone().call(request, node))
        }))
    }
}

impl Handler<Erased, Arc<Node>> for Erased {
    type Future = Answer;

    fn call(self, request: Request, node: Arc<Node>) -> Answer {
        (self.0)(request, node)
    }
}

/// Answers GET, and HEAD.
pub(crate) fn get<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::GET, Erased::new(handler))
}

pub(crate) fn put<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::PUT, Erased::new(handler))
}

pub(crate) fn post<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::POST, Erased::new(handler))
}

pub(crate) fn delete<T>(handler: impl Handler<T, Arc<Node>>) -> MethodRouter<Arc<Node>> {
    on(MethodFilter::DELETE, Erased::new(handler))
}
