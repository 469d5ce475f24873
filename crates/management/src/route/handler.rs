//! Erases the types of handlers, to reduce compile time.
//!
//! axum wraps each handler type in a dozen others, and for each of them the compiler proves again
//! that all of `Node` is `Send` and `Sync`. That took more than half of this crate's compile time.
//!
//! axum also compiles the code that runs the extractors once per handler. Here, handlers with the same
//! extractors share it.

use axum::extract::{FromRequest, FromRequestParts, Request};
use axum::handler::Handler;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::sync::Arc;
use warren_node::Node;

type ResponseFuture = BoxFuture<'static, Response>;

/// A type-erased handler.
#[derive(Clone)]
pub(crate) struct ErasedHandler(Arc<dyn Fn(Request, Arc<Node>) -> ResponseFuture + Send + Sync>);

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

/// An async function that axum accepts as a handler. `Extractors` stands for its parameters.
pub(crate) trait RouteHandler<Extractors> {
    fn erase(self) -> ErasedHandler;
}

impl<F, Fut> RouteHandler<()> for F
where
    F: Fn() -> Fut + Clone + Send + Sync + 'static,
    Fut: Future<Output: IntoResponse> + Send + 'static,
{
    fn erase(self) -> ErasedHandler {
        ErasedHandler::new(self)
    }
}

/// Implements [`RouteHandler`] for one number of parameters. Only the last may consume the body.
macro_rules! route_handler {
    ($($part:ident: $Part:ident),*) => {
        impl<F, Fut, Via, $($Part,)* Last> RouteHandler<(Via, $($Part,)* Last)> for F
        where
            F: Fn($($Part,)* Last) -> Fut + Send + Sync + 'static,
            Fut: Future<Output: IntoResponse> + Send + 'static,
            $($Part: FromRequestParts<Arc<Node>> + Send + 'static,)*
            Last: FromRequest<Arc<Node>, Via> + Send + 'static,
        {
            fn erase(self) -> ErasedHandler {
                // A nested function is not generic over the handler.
                fn with_extractors<Via, $($Part,)* Last>(
                    handler: Arc<dyn Fn($($Part,)* Last) -> ResponseFuture + Send + Sync>,
                ) -> ErasedHandler
                where
                    $($Part: FromRequestParts<Arc<Node>> + Send + 'static,)*
                    Last: FromRequest<Arc<Node>, Via> + Send + 'static,
                {
                    let handler = move |$($part: $Part,)* last: Last| handler($($part,)* last);
                    ErasedHandler::new::<(Via, $($Part,)* Last)>(handler)
                }
                with_extractors::<Via, $($Part,)* Last>(Arc::new(move |$($part,)* last| {
                    let response = self($($part,)* last);
                    async { response.await.into_response() }.boxed()
                }))
            }
        }
    };
}

route_handler!();
route_handler!(a: A);
route_handler!(a: A, b: B);
route_handler!(a: A, b: B, c: C);
route_handler!(a: A, b: B, c: C, d: D);
route_handler!(a: A, b: B, c: C, d: D, e: E);

/// Routes the requests with a method in `filter` to `handler`. `GET` includes `HEAD`.
pub(super) fn route(filter: MethodFilter, handler: ErasedHandler) -> MethodRouter<Arc<Node>> {
    on(filter, handler)
}
