//! Middleware that creates a span for each request if trace export is enabled. It follows
//! OpenTelemetry's conventions for HTTP servers, but omits the query, which may hold a login's code.

use super::path_prefix::HadPrefix;
use axum::extract::{MatchedPath, Request, State};
use axum::http::uri::Scheme;
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::Response;
use std::sync::Arc;
use tracing::Instrument as _;
use tracing::field::Empty;
use warren_model::spans::{TRACE_PARENT, TRACE_STATE, TraceParent, trace_state};
use warren_node::Node;
use warren_node::spans::TARGET;

/// The methods that may appear in a span's name. A client could invent any number of others.
const KNOWN_METHODS: [&str; 10] = [
    "CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "QUERY", "TRACE",
];

/// Runs a request in its own span. The spans of its changes become children of that span.
pub(crate) async fn trace_request(
    State(node): State<Arc<Node>>,
    request: Request,
    next: Next,
) -> Response {
    let Some(export) = &node.settings().span_export else {
        return next.run(request).await;
    };
    let span = request_span(&request, &node.settings().http_path_prefix);
    if let Some((parent, state)) = caller(request.headers()) {
        export.sink.set_parent(&span, parent, trace_state(&state));
    }
    let response = next.run(request).instrument(span.clone()).await;
    let status = response.status();
    span.record("http.response.status_code", i64::from(status.as_u16()));
    if status.is_server_error() {
        span.record("otel.status_code", "error");
        span.record("error.type", status.as_str());
    }
    response
}

fn request_span(request: &Request, prefix: &str) -> tracing::Span {
    let (method, extensions) = (request.method().as_str(), request.extensions());
    let known = KNOWN_METHODS.contains(&method).then_some(method);
    let prefix = extensions.get::<HadPrefix>().map_or("", |_| prefix);
    let route = extensions.get::<MatchedPath>();
    let route = route.map(|route| [prefix, route.as_str()].concat());
    let route = route.as_deref();
    let name = Vec::from_iter([known.unwrap_or("HTTP")].into_iter().chain(route)).join(" ");
    tracing::info_span!(
        target: TARGET, parent: None, "request",
        otel.name = name,
        otel.kind = "server",
        otel.status_code = Empty,
        http.request.method = known.unwrap_or("_OTHER"),
        http.request.method_original = known.is_none().then_some(method),
        http.route = route,
        http.response.status_code = Empty,
        url.path = [prefix, request.uri().path()].concat(),
        url.scheme = extensions.get::<Scheme>().map_or("http", Scheme::as_str),
        "error.type" = Empty,
    )
}

/// Returns the caller's span and its `tracestate`. Two `traceparent` headers are invalid together.
fn caller(headers: &HeaderMap) -> Option<(TraceParent, Vec<u8>)> {
    let joined = |name| {
        let values = headers.get_all(name).iter().map(HeaderValue::as_bytes);
        Vec::from_iter(values).join(&b',')
    };
    let parent = TraceParent::parse(&joined(TRACE_PARENT))?;
    Some((parent, joined(TRACE_STATE)))
}
