//! The middleware, and the router that wraps it around every declared [`Route`].
//!
//! A request passes through the cross-site check, the body size limit, authentication, the request
//! timeout, the check of the routing table's consistency, and the virtual host check. The timeout
//! excludes authentication, so a correct password succeeds however long it waits for hashing.

mod authorize;
mod columns;
mod consistency;
mod cross_site;
mod samples;

use crate::api::{self, doctor};
use crate::auth::rights::AccessRule;
use crate::auth::scrapes::ConfiguredListener;
use crate::error::Error;
use crate::json::growth::GrowthTracker;
use crate::json::samples::SampleStore;
use crate::metrics;
use crate::openapi::{self, Catalog};
use crate::route::{Budget, Operation, Route};
use crate::server::bounds::{self, ResourceLimits};
use crate::server::spans;
use crate::ui;
use axum::extract::{DefaultBodyLimit, MatchedPath, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use axum::{Extension, Router};
use std::sync::Arc;
use std::time::Duration;
use warren_node::Node;

const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum time from the end of authentication to the response headers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Request timeout for exports and imports, which may be large, and for publishes, which a saturated
/// shard may hold.
const LONG_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// The routes that a listener serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Routes {
    /// The HTTP API, the management UI and metrics.
    All,
    /// Only metrics, on a listener that the operator has configured. They need no login.
    Metrics,
    /// Only metrics, on a listener that is open by default. Those that name objects need a login,
    /// as on the HTTP listeners.
    DefaultMetrics,
}

impl Routes {
    pub(crate) fn router(self, node: Arc<Node>) -> Router {
        let metrics = |node| add_routes(Router::new(), metrics::routes::routes(), node);
        match self {
            Self::All => router(node),
            Self::Metrics => metrics(node).layer(Extension(ConfiguredListener)),
            Self::DefaultMetrics => metrics(node),
        }
    }
}

/// Builds the API router for a node.
///
/// The caller must add the peer's `ConnectInfo` to each request. Without it, users who may log in
/// only from loopback are refused.
pub fn router(node: Arc<Node>) -> Router {
    add_routes(ui::routes::file_routes(), routes(), node)
}

fn add_routes(
    mut router: Router<Arc<Node>>,
    routes: impl IntoIterator<Item = Route>,
    node: Arc<Node>,
) -> Router {
    let bounds = ResourceLimits::new(node.alarms().memory.clone());
    let mut operations = Vec::new();
    for Route {
        mut operation,
        handler,
    } in routes
    {
        if node.settings().metrics_require_login && operation.path.starts_with("/metrics") {
            operation.access = AccessRule::Monitor;
        }
        let operation = Arc::new(operation);
        let handler = with_budget(handler, operation.budget, &node, &bounds);
        router = router.route(operation.path, with_middleware(handler, &operation, &node));
        operations.push(operation);
    }
    router
        .fallback(|| async { Error::not_found("Not Found") })
        .method_not_allowed_fallback(other_method)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(
            bounds.clone(),
            bounds::track_parsed_json,
        ))
        .layer(Extension(bounds))
        .layer(Extension(Catalog::new(operations)))
        .layer(Extension(doctor::Doctor::new()))
        .layer(Extension(SampleStore::default()))
        .layer(Extension(GrowthTracker::default()))
        .layer(from_fn(ui::session::suppress_login_dialog))
        .layer(from_fn(cross_site::refuse_cross_site))
        .layer(from_fn_with_state(node.clone(), spans::trace_request))
        .with_state(node)
}

fn routes() -> impl Iterator<Item = Route> {
    let others = [
        ui::routes::routes(),
        metrics::routes::routes(),
        openapi::routes(),
    ];
    api::routes().chain(others.into_iter().flatten())
}

/// Wraps a handler in the limits on its body and its sessions.
fn with_budget(
    handler: MethodRouter<Arc<Node>>,
    budget: Budget,
    node: &Node,
    bounds: &ResourceLimits,
) -> MethodRouter<Arc<Node>> {
    let session = |body_max| from_fn_with_state((bounds.clone(), body_max), bounds::limit_sessions);
    match budget {
        Budget::Standard => handler,
        Budget::Session => handler.route_layer(session(BODY_BYTES_MAX)),
        Budget::Publish => {
            let message_max = node.config().settings.limits.message_max;
            let body_max = bounds::publish_body_max(message_max, BODY_BYTES_MAX);
            handler
                .route_layer(DefaultBodyLimit::max(body_max))
                .route_layer(session(body_max))
        }
        Budget::Frames => {
            let message_max = node.config().settings.limits.message_max;
            let (body_max, reserved_max) = bounds::frames_body_max(message_max);
            let state = (bounds.clone(), reserved_max);
            handler
                .route_layer(DefaultBodyLimit::max(body_max))
                .route_layer(from_fn_with_state(state, bounds::limit_body_memory))
        }
        Budget::Definitions => {
            let body_max = bounds::BODY_BYTES_MAX;
            let state = (bounds.clone(), body_max);
            handler
                .route_layer(DefaultBodyLimit::max(body_max))
                .route_layer(from_fn_with_state(state, bounds::limit_body_memory))
        }
    }
}

/// Wraps a handler in the middleware that enforces its declaration. The last layer runs first.
fn with_middleware(
    handler: MethodRouter<Arc<Node>>,
    operation: &Arc<Operation>,
    node: &Arc<Node>,
) -> MethodRouter<Arc<Node>> {
    let timeout = match operation.budget {
        Budget::Standard | Budget::Session => REQUEST_TIMEOUT,
        Budget::Definitions | Budget::Frames | Budget::Publish => LONG_REQUEST_TIMEOUT,
    };
    let mut handler = handler
        .route_layer(from_fn(authorize::ask_backend_on_demand))
        .route_layer(from_fn_with_state(node.clone(), samples::add_samples))
        .route_layer(from_fn_with_state(node.clone(), authorize::authorize_vhost))
        .route_layer(from_fn_with_state(
            node.clone(),
            consistency::require_consistency,
        ))
        .route_layer(from_fn_with_state(timeout, enforce_timeout))
        .route_layer(from_fn_with_state(node.clone(), authorize::authorize_user));
    if operation.selects_columns() {
        handler = handler.route_layer(from_fn(columns::filter_columns));
    }
    handler.route_layer(Extension(operation.clone()))
}

/// Handles a method that has no route. As in RabbitMQ, `OPTIONS` needs no login and lists the
/// methods of the path.
async fn other_method(Extension(catalog): Extension<Arc<Catalog>>, request: Request) -> Response {
    let mut response = match *request.method() {
        Method::OPTIONS => StatusCode::OK.into_response(),
        _ => Error::method_not_allowed().into_response(),
    };
    let path = request.extensions().get::<MatchedPath>();
    if let Some(allowed) = path.and_then(|path| catalog.allow_header(path.as_str())) {
        response.headers_mut().insert(header::ALLOW, allowed);
    }
    response
}

async fn enforce_timeout(
    State(deadline): State<Duration>,
    request: Request,
    next: Next,
) -> Response {
    match tokio::time::timeout(deadline, next.run(request)).await {
        Ok(response) => response,
        Err(_) => Error::new(
            StatusCode::REQUEST_TIMEOUT,
            "timeout",
            format!("request timed out after {} s", deadline.as_secs()),
        )
        .into_response(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::collections::BTreeSet;

    fn document() -> Value {
        let operations: Vec<_> = routes().map(|route| Arc::new(route.operation)).collect();
        openapi::document::build(&operations, "")
    }

    /// Returns the text of every field named `key`, at any depth.
    fn find<'a>(value: &'a Value, key: &str) -> Vec<&'a str> {
        let fields = value.as_object().into_iter().flat_map(|all| all.values());
        let children = fields.chain(value.as_array().into_iter().flatten());
        let nested = children.flat_map(|child| find(child, key));
        nested.chain(value[key].as_str()).collect()
    }

    #[test]
    fn every_route_is_documented_under_its_own_id() {
        let document = document();
        let ids = BTreeSet::from_iter(find(&document, "operationId"));
        assert_eq!(ids.len(), routes().count());
    }

    #[test]
    fn references_resolve_and_all_schemas_are_used() {
        let document = document();
        let found = BTreeSet::from_iter(find(&document, "$ref"));
        assert!(found.len() > 20);
        for target in &found {
            let pointer = target.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "{target}");
        }
        for name in document["components"]["schemas"]
            .as_object()
            .unwrap()
            .keys()
        {
            let target = format!("#/components/schemas/{name}");
            assert!(found.contains(&*target), "{name} is never referenced");
        }
    }

    #[test]
    fn every_path_parameter_has_description() {
        for (path, item) in document()["paths"].as_object().unwrap() {
            let descriptions = find(&item["parameters"], "description");
            assert_eq!(descriptions.len(), path.matches('{').count(), "{path}");
            assert!(!descriptions.contains(&""), "{path}");
        }
    }
}
