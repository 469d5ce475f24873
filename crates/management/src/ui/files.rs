//! Serves the management UI's static files, which are embedded in the binary unmodified. They
//! reveal nothing about the cluster, so they require no authentication.

use crate::error::Error;
use crate::server::extract::PathParams;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

/// Forbids inline and third-party content. Requiring Trusted Types without allowing any policy
/// makes the browser refuse every conversion of a string to markup.
const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

macro_rules! embedded {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../web/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = embedded![
    "app.js",
    "cluster/churn.js",
    "cluster/node-actions.js",
    "cluster/node-usage.js",
    "cluster/nodes.js",
    "cluster/ring-diagram.js",
    "cluster/shards.js",
    "cluster/status-bar.js",
    "index.html",
    "lib/advice.js",
    "lib/api.js",
    "lib/dom.js",
    "lib/format.js",
    "lib/history.js",
    "lib/json-text.js",
    "lib/preferences.js",
    "lib/session.js",
    "lib/shards.js",
    "lib/sign-on.js",
    "lib/units.js",
    "lib/values.js",
    "lib/view.js",
    "links/backlog.js",
    "links/local-uris.js",
    "links/passwords.js",
    "links/shovel-form.js",
    "logo.svg",
    "messages/actions.js",
    "messages/bulk.js",
    "messages/conditions.js",
    "messages/delayed.js",
    "messages/groups.js",
    "messages/head.js",
    "messages/list.js",
    "messages/search.js",
    "messages/stream-browser.js",
    "messages/unacked.js",
    "parts/arguments.js",
    "parts/banners.js",
    "parts/bindings.js",
    "parts/chart.js",
    "parts/clients.js",
    "parts/columns.js",
    "parts/confirmation.js",
    "parts/consumers.js",
    "parts/deletions.js",
    "parts/dialog.js",
    "parts/exchange-keys.js",
    "parts/exchange-watch.js",
    "parts/fields.js",
    "parts/findings.js",
    "parts/listing.js",
    "parts/live-rates.js",
    "parts/login.js",
    "parts/losses.js",
    "parts/name-check.js",
    "parts/publish.js",
    "parts/queue-actions.js",
    "parts/queue-settings.js",
    "parts/queue-state.js",
    "parts/routing-history.js",
    "parts/shell.js",
    "parts/stream.js",
    "parts/sessions.js",
    "parts/table.js",
    "parts/traffic.js",
    "parts/widgets.js",
    "sections.js",
    "style/base.css",
    "style/diagrams.css",
    "style/parts.css",
    "style/shell.css",
    "topology/collapsed.js",
    "topology/diagram.js",
    "topology/exchange-types.js",
    "topology/graph.js",
    "topology/layout.js",
    "topology/selection.js",
    "views/channels.js",
    "views/connections.js",
    "views/consumers.js",
    "views/definitions.js",
    "views/doctor.js",
    "views/exchanges.js",
    "views/limits.js",
    "views/links.js",
    "views/log.js",
    "views/nodes.js",
    "views/overview.js",
    "views/permissions.js",
    "views/policies.js",
    "views/queue.js",
    "views/queues.js",
    "views/retained.js",
    "views/ring.js",
    "views/top.js",
    "views/topology.js",
    "views/users.js",
    "views/vhosts.js",
];

/// One ETag for all files, so that a browser detects any upgrade.
static ETAG: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    FILES.hash(&mut hasher);
    format!("\"{:x}\"", hasher.finish())
});

/// `GET /`.
pub(crate) async fn index(headers: HeaderMap) -> Result<Response, Error> {
    file(PathParams("index.html".to_owned()), headers).await
}

/// `GET /web/{*file}`.
pub(crate) async fn file(
    PathParams(name): PathParams<String>,
    request_headers: HeaderMap,
) -> Result<Response, Error> {
    let found = FILES.iter().find(|(candidate, _)| *candidate == name);
    let (_, text) = found.ok_or_else(|| Error::not_found("Not Found"))?;
    let kind = match name.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-cache"),
        (header::ETAG, ETAG.as_str()),
    ];
    let cached_tag = request_headers.get(header::IF_NONE_MATCH);
    if cached_tag.is_some_and(|tag| tag == ETAG.as_str()) {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    Ok((headers, *text).into_response())
}
