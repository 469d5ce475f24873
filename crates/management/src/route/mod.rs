//! The declaration of a route. Each topic lists its routes in a `routes.rs` beside their handlers.
//! The router, the authorization middleware and the OpenAPI document all read those lists.
//!
//! ```text
//! get("/api/ring", ring::ring, Monitor, Local)
//!     .describe("Get the shards with their replicas and leaders", One(typed::<Ring>))
//!     .query([Query::flag("queues", "Count the queues of each shard")])
//! ```
//!
//! The first two lines are the only way to build a [`Route`], so a route without an access rule, a
//! consistency or a description does not compile.

mod handler;
pub(crate) mod query;
pub(crate) mod schema;

use crate::auth::rights::AccessRule;
use axum::Extension;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter};
use handler::RouteHandler;
use query::{Query, Samples};
use schema::SchemaFn;
use std::sync::Arc;
use warren_node::Node;

/// One method on one path, and its handler.
pub(crate) struct Route {
    pub(crate) operation: Operation,
    pub(crate) handler: MethodRouter<Arc<Node>>,
}

/// Everything about a route except its handler. Middleware finds it in the request's extensions.
pub(crate) struct Operation {
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) access: AccessRule,
    /// Whether an administrator reaches the handler even if the virtual host does not exist.
    pub(crate) allows_missing_vhost: bool,
    pub(crate) consistency: Consistency,
    pub(crate) budget: Budget,
    pub(crate) summary: &'static str,
    pub(crate) query: Vec<Query>,
    pub(crate) body: Option<SchemaFn>,
    pub(crate) response: ResponseKind,
}

/// The consistency that a route requires of the node's routing table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// The table must include every change that any node has acknowledged.
    Linearizable,
    /// The route responds in any state of the node, but a `PUT` or `DELETE` is refused while the
    /// node is behind its peers.
    Local,
    /// The route always responds, because its change affects only the caller.
    Unchecked,
}

/// The time and memory that a request may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Budget {
    /// The default timeout and body size.
    Standard,
    /// Like `Standard`, and the request counts towards the API's limit of AMQP sessions.
    Session,
    /// Like `Session`, and the body may hold a message of the maximum size.
    Publish,
    /// A long timeout, and a body that may hold the definitions of a whole cluster.
    Definitions,
    /// A long timeout, and a body of backup frames, which may hold a message of the maximum size.
    Frames,
}

/// The response of a successful request.
#[derive(Clone, Copy)]
pub(crate) enum ResponseKind {
    /// A single value.
    One(SchemaFn),
    /// An array that does not support pagination.
    Array(SchemaFn),
    /// An array, or one page of it.
    List(SchemaFn),
    /// 201 or 204.
    Created,
    /// 201 or 204, with a header that lists the keys that have no effect.
    Declared,
    /// 204.
    Done,
    /// 201 with a `Location` header.
    Bound,
    /// 204, or 200 with an import report.
    Imported,
    /// 200 or 503, with these fields in addition to `status` and `reason`.
    Check(SchemaFn),
    /// A stream of frames in the backup format.
    Frames,
    /// Text in the Prometheus format.
    Metrics,
}

/// A route that still lacks its description.
pub(crate) struct Endpoint {
    method: Method,
    path: &'static str,
    handler: MethodRouter<Arc<Node>>,
    access: AccessRule,
    consistency: Consistency,
}

macro_rules! methods {
    ($($name:ident => $method:ident),*) => {$(
        pub(crate) fn $name<T>(
            path: &'static str,
            handler: impl RouteHandler<T>,
            access: AccessRule,
            consistency: Consistency,
        ) -> Endpoint {
            let (method, handler) = (Method::$method, handler::route(MethodFilter::$method, handler.erase()));
            Endpoint { method, path, handler, access, consistency }
        }
    )*};
}

methods!(get => GET, put => PUT, post => POST, delete => DELETE);

impl Endpoint {
    pub(crate) fn describe(self, summary: &'static str, response: ResponseKind) -> Route {
        let operation = Operation {
            method: self.method,
            path: self.path,
            access: self.access,
            allows_missing_vhost: false,
            consistency: self.consistency,
            budget: Budget::Standard,
            summary,
            query: Vec::new(),
            body: None,
            response,
        };
        let handler = self.handler;
        Route { operation, handler }
    }
}

impl Route {
    /// Describes query parameters. Those of lists, and `columns`, follow from the response.
    pub(crate) fn query(mut self, parameters: impl IntoIterator<Item = Query>) -> Self {
        self.operation.query.extend(parameters);
        self
    }

    /// Describes the query parameters that request samples of the response's statistics.
    pub(crate) fn samples(self, kinds: &[Samples]) -> Self {
        self.query(kinds.iter().flat_map(|kind| kind.parameters()))
    }

    /// Describes the request's body.
    pub(crate) fn body(mut self, schema: SchemaFn) -> Self {
        self.operation.body = Some(schema);
        self
    }

    pub(crate) fn budget(mut self, budget: Budget) -> Self {
        self.operation.budget = budget;
        self
    }

    /// Lets administrators list the bindings of an object in a missing virtual host, for which
    /// RabbitMQ returns an empty list. Other users must not learn which virtual hosts exist.
    pub(crate) fn allow_missing_vhost(mut self) -> Self {
        self.operation.allows_missing_vhost = true;
        self
    }

    /// Passes `value` as an extension to a handler that serves several routes.
    pub(crate) fn with(mut self, value: impl Clone + Send + Sync + 'static) -> Self {
        self.handler = self.handler.route_layer(Extension(value));
        self
    }
}

impl Operation {
    /// Returns whether the `columns` parameter applies to the response as a whole. Lists apply it
    /// to each row themselves, and an export is too large to be parsed again.
    pub(crate) fn selects_columns(&self) -> bool {
        self.method == Method::GET
            && matches!(self.response, ResponseKind::One(_))
            && self.budget != Budget::Definitions
    }
}
