//! Middleware that creates a tracing span for each request if trace export is enabled.

use axum::extract::{MatchedPath, Request};
use axum::middleware::Next;
use axum::response::Response;
use tracing::Instrument as _;
use tracing::field::Empty;
use warren_node::spans::{self, TARGET};

/// Runs a request in its own root span. The spans of its changes become children of that span.
pub(crate) async fn trace_request(request: Request, next: Next) -> Response {
    if !spans::is_enabled() {
        return next.run(request).await;
    }
    let route = request.extensions().get::<MatchedPath>();
    let span = tracing::info_span!(
        target: TARGET, parent: None, "http.request", otel.kind = "server", http.request.method = request.method().as_str(), url.path = request.uri().path(),
        http.route = route.map(MatchedPath::as_str), http.response.status_code = Empty,
    );
    let response = next.run(request).instrument(span.clone()).await;
    let status = i64::from(response.status().as_u16());
    span.record("http.response.status_code", status);
    response
}
