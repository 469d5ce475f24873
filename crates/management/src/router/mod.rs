//! The route table and the middleware stack.
//!
//! A request passes through the cross-site check, the body size limit, authentication, the request
//! timeout, a read barrier on the routing table (for routes that read definitions), and the virtual
//! host check. Every API route also needs an entry in the OpenAPI operations table, which holds its
//! access rule.

mod authorize;
mod columns;
mod cross_site;
mod links;
mod samples;

use crate::api::clients::{channels, connections, consumers};
use crate::api::cluster::{
    feature_flags, log, log_level, lost_shards, membership, nodes, overview, replicas, ring,
    ring_settings, status, totals, watermarks,
};
use crate::api::definitions::{export, import};
use crate::api::health::{checks, quorum};
use crate::api::messages::browse;
use crate::api::routing::{diff, explain};
use crate::api::streams::{self, clients, offsets, super_streams};
use crate::api::topology::{
    bindings, exchanges, globals, limits, parameters, policies, queue_details, queues, vhosts,
};
use crate::api::users::{logins, permissions, topic_permissions};
use crate::api::{doctor, messages, users};
use crate::error::Error;
use crate::json::growth::GrowthTracker;
use crate::json::samples::SampleStore;
use crate::limits::PEER_TIMEOUT;
use crate::metrics;
use crate::openapi;
use crate::server::bounds::{self, ResourceLimits};
use crate::server::methods::{delete, get, post, put};
use crate::server::spans;
use crate::ui;
use axum::extract::{DefaultBodyLimit, MatchedPath, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use std::sync::Arc;
use std::time::Duration;
use warren_node::Node;

const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum time from the end of authentication to the response headers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Request timeout for exports and imports, which may be large.
const DEFINITIONS_TIMEOUT: Duration = Duration::from_secs(120);

/// Builds the API router for a node.
///
/// The caller must add the peer's `ConnectInfo` to each request. Without it, users who may log in
/// only from loopback are refused.
pub fn router(node: Arc<Node>) -> Router {
    let bounds = ResourceLimits::new();
    let shared = metadata_routes()
        .merge(topology_routes())
        .merge(stream_routes())
        .merge(policy_routes())
        .merge(links::routes())
        .merge(message_routes(&node, &bounds));
    let import_max = bounds::import_body_max();
    let exports = export_import_routes()
        .route_layer(DefaultBodyLimit::max(import_max))
        .route_layer(from_fn_with_state(
            (bounds.clone(), import_max),
            bounds::limit_body_memory,
        ));
    let with_default_timeout =
        |routes, consistency| with_middleware(&node, routes, consistency, REQUEST_TIMEOUT);
    let standard = with_default_timeout(
        status_routes().merge(client_routes()),
        ReadConsistency::Local,
    )
    .merge(with_default_timeout(shared, ReadConsistency::Linearizable))
    .route_layer(from_fn(columns::filter_columns));
    let exports = with_middleware(
        &node,
        exports,
        ReadConsistency::Linearizable,
        DEFINITIONS_TIMEOUT,
    );
    Router::new()
        .route("/", get(ui::files::index))
        .route("/web/{*file}", get(ui::files::file))
        .route(
            "/js/oidc-oauth/login-callback.html",
            get(ui::sign_on::callback),
        )
        .merge(standard)
        .merge(exports)
        .fallback(|| async { Error::not_found("Not Found") })
        .method_not_allowed_fallback(other_method)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(
            bounds.clone(),
            bounds::track_parsed_json,
        ))
        .layer(Extension(bounds))
        .layer(Extension(doctor::Doctor::new()))
        .layer(Extension(SampleStore::default()))
        .layer(Extension(GrowthTracker::default()))
        .layer(from_fn(ui::session::suppress_login_dialog))
        .layer(from_fn(cross_site::refuse_cross_site))
        .layer(from_fn(spans::trace_request))
        .with_state(node)
}

/// Handles a method that has no route. As in RabbitMQ, `OPTIONS` needs no login and lists the
/// methods of the path.
async fn other_method(request: Request) -> Response {
    let mut response = match *request.method() {
        Method::OPTIONS => StatusCode::OK.into_response(),
        _ => Error::method_not_allowed().into_response(),
    };
    let path = request.extensions().get::<MatchedPath>();
    if let Some(allowed) = path.and_then(|path| openapi::operations::allow_header(path.as_str())) {
        response.headers_mut().insert(header::ALLOW, allowed);
    }
    response
}

/// The consistency that a route requires of the routing table.
enum ReadConsistency {
    /// The route responds in any state of the node, but changes nothing while the node is behind its
    /// peers.
    Local,
    /// The table must include every change that any node has acknowledged.
    Linearizable,
}

/// Wraps routes in authentication, authorization and a timeout. The timeout excludes
/// authentication, so a correct password succeeds however long it waits for hashing.
fn with_middleware(
    node: &Arc<Node>,
    routes: Router<Arc<Node>>,
    consistency: ReadConsistency,
    timeout: Duration,
) -> Router<Arc<Node>> {
    let routes = routes
        .route_layer(from_fn(authorize::ask_backend_on_demand))
        .route_layer(from_fn_with_state(node.clone(), samples::add_samples))
        .route_layer(from_fn_with_state(node.clone(), authorize::authorize_vhost));
    let routes = match consistency {
        ReadConsistency::Local => {
            routes.route_layer(from_fn_with_state(node.clone(), refuse_stale_changes))
        }
        ReadConsistency::Linearizable => {
            routes.route_layer(from_fn_with_state(node.clone(), read_barrier))
        }
    };
    routes
        .route_layer(from_fn_with_state(timeout, enforce_timeout))
        .route_layer(from_fn_with_state(node.clone(), authorize::authorize_user))
}

/// Routes that report on the node and the cluster, and work without an up-to-date routing table.
fn status_routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/health", get(checks::health))
        .route("/api/auth", get(ui::sign_on::settings))
        .route("/api/auth/explain", post(users::explain::explain))
        .route("/api/auth/sso/authorize", post(ui::sign_on::authorize))
        .route("/api/auth/sso/token", post(ui::sign_on::token))
        .route("/api/version", get(checks::version))
        .route("/api/openapi.json", get(openapi::document))
        .route("/metrics", get(metrics::aggregated))
        .route("/metrics/per-object", get(metrics::per_object))
        .route("/api/whoami", get(users::whoami))
        .route("/api/overview", get(overview::overview))
        .route(
            "/api/cluster-name",
            get(overview::cluster_name).merge(put(overview::rename_cluster)),
        )
        .route("/api/nodes", get(nodes::list))
        .route("/api/nodes/{node}", get(nodes::get))
        .route("/api/nodes/{node}/log-level", put(log_level::set))
        .route("/api/nodes/{node}/watermarks", put(watermarks::set))
        .route("/api/nodes/{node}/memory", get(nodes::memory))
        .route(
            "/api/nodes/{node}/memory/relative",
            get(nodes::relative_memory),
        )
        .route("/api/routing/digest", get(diff::digest))
        .route("/api/routing/diff", get(diff::diff))
        .route("/api/ring", get(ring::ring))
        .route("/api/ring/plan", get(ring::plan))
        .route("/api/ring/what-if/{node}", get(ui::what_if::get))
        .route("/api/totals/{vhost}", get(totals::of_vhost))
        .route("/api/history", get(ui::history::get))
        .route(
            "/api/session",
            get(ui::session::get)
                .merge(post(ui::session::create))
                .merge(delete(ui::session::revoke)),
        )
        .route("/api/cluster", get(status::cluster))
        .route("/api/doctor", get(doctor::get))
        .route("/api/log", get(log::tail))
        .route("/api/extensions", get(checks::empty_list))
        .route("/api/feature-flags", get(feature_flags::list))
        .route(
            "/api/feature-flags/{name}/enable",
            put(feature_flags::enable),
        )
        .route("/api/deprecated-features", get(checks::empty_list))
        .route("/api/deprecated-features/used", get(checks::empty_list))
        .route("/api/reset", delete(checks::reset))
        .route("/api/reset/{node}", delete(checks::reset))
        .route("/api/healthchecks/node", get(checks::node_health))
        .route("/api/healthchecks/node/{node}", get(checks::health_of_node))
        .merge(health_check_routes())
}

/// Routes for exports and imports, whose bodies may be large.
fn export_import_routes() -> Router<Arc<Node>> {
    Router::new()
        .route(
            "/api/definitions",
            get(export::export_cluster).merge(post(import::import_cluster)),
        )
        .route(
            "/api/all-configuration",
            get(export::export_cluster).merge(post(import::import_cluster)),
        )
        .route(
            "/api/definitions/{vhost}",
            get(export::export_vhost).merge(post(import::import_vhost)),
        )
}

fn health_check_routes() -> Router<Arc<Node>> {
    let checks = Router::new()
        .route("/alarms", get(checks::alarms))
        .route("/parked-messages", get(queue_details::check_parked))
        .route("/local-alarms", get(checks::local_alarms))
        .route(
            "/certificate-expiration/{within}/{unit}",
            get(checks::certificate_expiration),
        )
        .route("/port-listener/{port}", get(checks::port_listener))
        .route(
            "/protocol-listener/{*protocol}",
            get(checks::protocol_listener),
        )
        .route("/virtual-hosts", get(checks::virtual_hosts))
        .route("/node-is-quorum-critical", get(quorum::critical))
        .route(
            "/node-is-mirror-sync-critical",
            get(checks::mirror_sync_critical),
        )
        .route(
            "/below-node-connection-limit",
            get(checks::below_connection_limit),
        )
        .route("/ready-to-serve-clients", get(checks::ready))
        .route("/is-in-service", get(checks::ready))
        .route(
            "/metadata-store/initialized",
            get(checks::store_initialized),
        )
        .route(
            "/metadata-store/initialized/with-data",
            get(checks::store_with_data),
        )
        .route("/reached-target-cluster-size", get(checks::target_size))
        .route(
            "/quorum-queues-without-elected-leaders/all-vhosts",
            get(quorum::leaders),
        )
        .route(
            "/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}",
            get(quorum::leaders),
        )
        .route(
            "/quorum-queues-without-elected-leaders/vhost/{vhost}",
            get(quorum::leaders),
        )
        .route(
            "/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
            get(quorum::leaders),
        );
    Router::new().nest("/api/health/checks", checks)
}

/// Routes for client connections and login attempts.
fn client_routes() -> Router<Arc<Node>> {
    Router::new()
        .route(
            "/api/auth/attempts/{node}",
            get(logins::attempts).merge(delete(logins::reset)),
        )
        .route(
            "/api/auth/attempts/{node}/source",
            get(logins::attempts_by_source).merge(delete(logins::reset)),
        )
        .route("/api/connections", get(connections::list))
        .route(
            "/api/connections/{name}",
            get(connections::get).merge(delete(connections::close)),
        )
        .route(
            "/api/connections/{name}/channels",
            get(channels::list_by_connection),
        )
        .route(
            "/api/connections/username/{user}",
            get(connections::list_by_user).merge(delete(connections::close_by_user)),
        )
        .route(
            "/api/users/{user}/connections",
            get(connections::list_by_user).merge(delete(connections::close_by_user)),
        )
        .route(
            "/api/vhosts/{vhost}/connections",
            get(connections::list_by_vhost),
        )
        .route("/api/channels", get(channels::list))
        .route("/api/channels/{name}", get(channels::get))
        .route("/api/vhosts/{vhost}/channels", get(channels::list_by_vhost))
        .route("/api/stream/connections", get(clients::connections))
        .route("/api/stream/connections/{vhost}", get(clients::connections))
        .route(
            "/api/stream/connections/{vhost}/{name}",
            get(clients::connection),
        )
        .route(
            "/api/stream/connections/{vhost}/{name}/publishers",
            get(clients::publishers),
        )
        .route(
            "/api/stream/connections/{vhost}/{name}/consumers",
            get(clients::consumers),
        )
        .route("/api/stream/publishers", get(clients::publishers))
        .route("/api/stream/publishers/{vhost}", get(clients::publishers))
        .route(
            "/api/stream/publishers/{vhost}/{queue}",
            get(clients::publishers),
        )
        .route("/api/stream/consumers", get(clients::consumers))
        .route("/api/stream/consumers/{vhost}", get(clients::consumers))
        .route("/api/consumers", get(consumers::list))
        .route("/api/consumers/{vhost}", get(consumers::list_by_vhost))
}

/// Routes that operate on messages as the calling user, and count towards the session limit.
fn message_routes(node: &Node, bounds: &ResourceLimits) -> Router<Arc<Node>> {
    let body_max =
        bounds::publish_body_max(node.config().settings.limits.message_max, BODY_BYTES_MAX);
    let session_limit =
        |body_max: usize| from_fn_with_state((bounds.clone(), body_max), bounds::limit_sessions);
    let publish = Router::new()
        .route(
            "/api/exchanges/{vhost}/{exchange}/publish",
            post(messages::publish),
        )
        .route(
            "/api/queues/{vhost}/{queue}/import",
            post(messages::transfer::import),
        )
        .route_layer(DefaultBodyLimit::max(body_max))
        .route_layer(session_limit(body_max));
    let others = Router::new()
        .route("/api/queues/{vhost}/{queue}/get", post(messages::get))
        .route(
            "/api/queues/{vhost}/{queue}/contents",
            delete(messages::purge),
        )
        .route(
            "/api/queues/{vhost}/{queue}/pause",
            put(browse::pause).merge(delete(browse::pause)),
        )
        .route("/api/queues/{vhost}/{queue}/messages", get(browse::browse))
        .route("/api/queues/{vhost}/{queue}/move", post(browse::move_to))
        .route(
            "/api/queues/{vhost}/{queue}/return",
            post(browse::return_dead_letters),
        )
        .route(
            "/api/queues/{vhost}/{queue}/parked",
            browse::for_parked_messages(get(browse::browse).merge(delete(browse::unpark))),
        )
        .route(
            "/api/queues/{vhost}/{queue}/parked/return",
            post(browse::unpark),
        )
        .route(
            "/api/queues/{vhost}/{queue}/parked/move",
            browse::for_parked_messages(post(browse::move_to)),
        )
        .route("/api/aliveness-test/{vhost}", get(checks::aliveness))
        .route_layer(session_limit(BODY_BYTES_MAX));
    publish.merge(others)
}

/// Routes for streams. Those under `/api/stream` follow RabbitMQ's stream plugin.
fn stream_routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/streams", get(streams::list_all))
        .route("/api/streams/{vhost}", get(streams::list))
        .route("/api/streams/{vhost}/{queue}", get(streams::get))
        .route(
            "/api/streams/{vhost}/{queue}/truncate",
            post(streams::truncate),
        )
        .route(
            "/api/streams/{vhost}/{queue}/offsets/{name}",
            put(offsets::put).merge(delete(offsets::delete)),
        )
        .route(
            "/api/stream/{vhost}/{queue}/tracking",
            get(offsets::tracking),
        )
        .route("/api/stream/super-streams", get(super_streams::list_all))
        .route(
            "/api/stream/super-streams/{vhost}",
            get(super_streams::list),
        )
        .route(
            "/api/stream/super-streams/{vhost}/{name}",
            put(super_streams::put).merge(delete(super_streams::delete)),
        )
}

/// Routes for policies and parameters.
fn policy_routes() -> Router<Arc<Node>> {
    let of_kind = |kind: policies::PolicyKind| {
        let path = kind.path();
        Router::new()
            .route(&format!("/api/{path}"), get(policies::list_all))
            .route(&format!("/api/{path}/{{vhost}}"), get(policies::list))
            .route(
                &format!("/api/{path}/{{vhost}}/{{name}}"),
                get(policies::get)
                    .merge(put(policies::put))
                    .merge(delete(policies::delete)),
            )
            .layer(Extension(kind))
    };
    let parameters = Router::new()
        .route("/api/parameters", get(parameters::list_all))
        .route(
            "/api/parameters/{component}",
            get(parameters::list_by_component),
        )
        .route("/api/parameters/{component}/{vhost}", get(parameters::list))
        .route(
            "/api/parameters/{component}/{vhost}/{name}",
            get(parameters::get)
                .merge(put(parameters::put))
                .merge(delete(parameters::delete)),
        );
    of_kind(policies::PolicyKind::Policy)
        .merge(of_kind(policies::PolicyKind::Operator))
        .merge(parameters)
}

/// Routes for cluster-wide metadata: membership, virtual hosts, users, permissions and limits.
fn metadata_routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/cluster/drain/{node}", post(membership::drain))
        .route("/api/cluster/revive/{node}", post(membership::revive))
        .route("/api/cluster/forget/{node}", post(membership::forget))
        .route("/api/routing/explain", get(explain::explain))
        .route(
            "/api/ring/preview/drain/{node}",
            get(ui::move_preview::drain),
        )
        .route(
            "/api/ring/preview/revive/{node}",
            get(ui::move_preview::revive),
        )
        .route(
            "/api/ring/preview/rebalance",
            get(ui::move_preview::rebalance),
        )
        .route("/api/topology/{vhost}", get(ui::topology::get))
        .route("/api/policy-preview/{vhost}", get(ui::preview::get))
        .route(
            "/api/session/permissions/{vhost}",
            get(ui::session::permissions),
        )
        .route("/api/global-parameters", get(globals::list))
        .route(
            "/api/global-parameters/{name}",
            get(globals::get)
                .merge(put(globals::put))
                .merge(delete(globals::delete)),
        )
        .route("/api/vhost-limits", get(limits::list_vhost_limits))
        .route("/api/vhost-limits/{vhost}", get(limits::get_vhost_limits))
        .route(
            "/api/vhost-limits/{vhost}/{name}",
            put(limits::put_vhost).merge(delete(limits::delete_vhost)),
        )
        .route("/api/user-limits", get(limits::list_user_limits))
        .route("/api/user-limits/{user}", get(limits::get_user_limits))
        .route(
            "/api/user-limits/{user}/{name}",
            put(limits::put_user).merge(delete(limits::delete_user)),
        )
        .route("/api/vhosts", get(vhosts::list))
        .route(
            "/api/vhosts/{vhost}",
            get(vhosts::get)
                .merge(put(vhosts::put))
                .merge(delete(vhosts::delete)),
        )
        .route(
            "/api/vhosts/{vhost}/permissions",
            get(permissions::list_by_vhost),
        )
        .route(
            "/api/vhosts/{vhost}/deletion/protection",
            post(vhosts::protect).merge(delete(vhosts::unprotect)),
        )
        .route("/api/vhosts/{vhost}/start/{node}", post(vhosts::start))
        .route("/api/users", get(users::list))
        .route(
            "/api/users/without-permissions",
            get(users::without_permissions),
        )
        .route("/api/users/bulk-delete", post(users::bulk_delete))
        .route(
            "/api/users/{user}",
            get(users::get)
                .merge(put(users::put))
                .merge(delete(users::delete)),
        )
        .route(
            "/api/users/{user}/permissions",
            get(permissions::list_by_user),
        )
        .route(
            "/api/users/{user}/topic-permissions",
            get(topic_permissions::list_by_user),
        )
        .route(
            "/api/vhosts/{vhost}/topic-permissions",
            get(topic_permissions::list_by_vhost),
        )
        .route("/api/topic-permissions", get(topic_permissions::list))
        .route(
            "/api/topic-permissions/{vhost}/{user}",
            get(topic_permissions::get)
                .merge(put(topic_permissions::put))
                .merge(delete(topic_permissions::delete)),
        )
        .route(
            "/api/topic-permissions/{vhost}/{user}/{exchange}",
            delete(topic_permissions::delete_one),
        )
        .route("/api/permissions", get(permissions::list))
        .route(
            "/api/permissions/{vhost}/{user}",
            get(permissions::get)
                .merge(put(permissions::put))
                .merge(delete(permissions::delete)),
        )
        .route("/api/rebalance/queues", post(replicas::rebalance))
        .route("/api/ring/shards/{shard}", delete(lost_shards::retire))
        .route(
            "/api/ring/shards/{shard}/recovery",
            get(lost_shards::plan_recovery).merge(post(lost_shards::recover)),
        )
        .route("/api/ring/settings/{name}", put(ring_settings::set))
        .route(
            "/api/ring/pins/{shard}",
            put(ring_settings::pin).merge(delete(ring_settings::unpin)),
        )
        .route(
            "/api/queues/{vhost}/{queue}/actions",
            post(queues::run_action),
        )
        .route(
            "/api/queues/quorum/{vhost}/{queue}/leader",
            put(replicas::transfer_leader),
        )
        .route(
            "/api/queues/quorum/replicas/on/{node}/grow",
            post(membership::grow),
        )
        .route(
            "/api/queues/quorum/replicas/on/{node}/shrink",
            delete(membership::shrink),
        )
}

/// Routes for exchanges, queues and bindings. A user with access to a virtual host may see them;
/// changes also require the AMQP permissions.
fn topology_routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/exchanges", get(exchanges::list_all))
        .route("/api/exchanges/{vhost}", get(exchanges::list))
        .route(
            "/api/exchanges/{vhost}/{exchange}",
            get(exchanges::get)
                .merge(put(exchanges::put))
                .merge(delete(exchanges::delete)),
        )
        .route(
            "/api/exchanges/{vhost}/{exchange}/bindings/source",
            get(bindings::list_by_source),
        )
        .route(
            "/api/exchanges/{vhost}/{exchange}/bindings/destination",
            get(bindings::list_to_exchange),
        )
        .route("/api/queues", get(queues::list_all))
        .route("/api/queues/detailed", get(queues::list_all))
        .route("/api/queues/{vhost}", get(queues::list))
        .route(
            "/api/queues/{vhost}/{queue}",
            get(queues::get)
                .merge(put(queues::put))
                .merge(delete(queues::delete)),
        )
        .route(
            "/api/queues/quorum/{vhost}/{queue}/status",
            get(replicas::status),
        )
        .route(
            "/api/queues/{vhost}/{queue}/bindings",
            get(bindings::list_to_queue),
        )
        .route("/api/bindings", get(bindings::list_all))
        .route("/api/bindings/{vhost}", get(bindings::list))
        .route(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}",
            get(bindings::list_between).merge(post(bindings::post)),
        )
        .route(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}",
            get(bindings::get).merge(delete(bindings::delete)),
        )
}

/// Middleware that refuses changes while the cluster runs without this node. Its users may be stale,
/// and a deleted administrator could otherwise block or disconnect the clients of other nodes.
async fn refuse_stale_changes(
    State(node): State<Arc<Node>>,
    path: MatchedPath,
    request: Request,
    next: Next,
) -> Response {
    let is_change = [Method::PUT, Method::DELETE].contains(request.method());
    // Logging out affects only the caller.
    if is_change && path.as_str() != "/api/session" && node.health().is_behind_peers() {
        let reason = "this node's users and permissions may be stale, because the cluster is running without it; try another node";
        return Error::unavailable(reason).into_response();
    }
    next.run(request).await
}

/// Middleware that waits until the routing table includes every change acknowledged so far, or
/// responds with 503.
async fn read_barrier(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    match node.metadata().barrier(PEER_TIMEOUT).await {
        Ok(_) => next.run(request).await,
        Err(error) => {
            let reason = format!(
                "this node's definitions may be stale: {error}; try another node, or check this node's view with GET /api/cluster"
            );
            Error::unavailable(reason).into_response()
        }
    }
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
