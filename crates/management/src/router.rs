//! Which path goes where, and what stands before all of them: size limit, login, deadline,
//! rights, a table that is current.

use crate::bounds::{self, Bounds};
use crate::columns;
use crate::definitions::{export, import};
use crate::error::Error;
use crate::growth::Growth;
use crate::methods::{delete, get, post, put};
use crate::{
    PEERS_DEADLINE, bindings, checks, connections, diff, exchanges, globals, limits, log, logins,
    majorities, membership, messages, metrics, nodes, openapi, overview, page, parameters,
    permissions, policies, queues, replicas, rights, spans, status, topic_permissions, users,
    vhosts, watermarks,
};
use crate::{queue_details, shelves};
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use std::sync::Arc;
use std::time::Duration;
use warren_node::Node;

const BODY_BYTES_MAX: usize = 1 << 20;
/// From the login of a request to the head of its answer.
const REQUEST_DEADLINE: Duration = Duration::from_secs(15);
/// The same for exports and imports, which may be large.
const DEFINITIONS_DEADLINE: Duration = Duration::from_secs(120);

/// The API of a node. The caller adds `ConnectInfo` of the peer to requests: without it, users who may only log in from loopback are refused.
pub fn router(node: Arc<Node>) -> Router {
    let bounds = Bounds::new();
    let shared = definitions()
        .merge(topology())
        .merge(policies())
        .merge(in_sessions(&node, &bounds));
    let import_max = bounds::import_body_max();
    let exports = exports()
        .route_layer(DefaultBodyLimit::max(import_max))
        .route_layer(from_fn_with_state(
            (bounds.clone(), import_max),
            bounds::body,
        ));
    let quick = |routes, needs| guarded(&node, routes, needs, REQUEST_DEADLINE);
    let quick = quick(own().merge(clients()), Needs::Nothing)
        .merge(quick(shared, Needs::CurrentTable))
        .route_layer(from_fn(columns::narrow));
    let exports = guarded(&node, exports, Needs::CurrentTable, DEFINITIONS_DEADLINE);
    Router::new()
        .route("/", get(page::files::index))
        .route("/web/{*file}", get(page::files::file))
        .merge(quick)
        .merge(exports)
        .fallback(|| async { Error::not_found("Not Found") })
        .method_not_allowed_fallback(|| async { Error::no_such_method() })
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(Extension(bounds))
        .layer(Extension(Growth::default()))
        .layer(from_fn(page::session::without_dialog))
        .layer(from_fn(spans::of_request))
        .with_state(node)
}

/// The state that an answer needs.
enum Needs {
    /// Nothing: the answer is given in any state of the node.
    Nothing,
    /// A table that shows everything that was answered to anybody before.
    CurrentTable,
}

/// Routes behind their rights. The login is not part of their time: a right password gets in however
/// long it has to wait.
fn guarded(
    node: &Arc<Node>,
    routes: Router<Arc<Node>>,
    needs: Needs,
    within: Duration,
) -> Router<Arc<Node>> {
    let routes = routes.route_layer(from_fn_with_state(node.clone(), rights::enter));
    let routes = match needs {
        Needs::Nothing => routes,
        Needs::CurrentTable => routes.route_layer(from_fn_with_state(node.clone(), current)),
    };
    routes
        .route_layer(from_fn_with_state(within, deadline))
        .route_layer(from_fn_with_state(node.clone(), rights::log_in))
}

/// Routes that tell of the node itself.
fn own() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/health", get(status::health))
        .route("/api/auth", get(checks::auth))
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
        .route("/api/nodes/{node}/watermarks", put(watermarks::set))
        .route("/api/nodes/{node}/memory", get(nodes::memory))
        .route(
            "/api/nodes/{node}/memory/relative",
            get(nodes::relative_memory),
        )
        .route("/api/routing/digest", get(status::digest))
        .route("/api/routing/diff", get(diff::diff))
        .route("/api/ring", get(status::ring))
        .route("/api/ring/plan", get(status::plan))
        .route("/api/ring/what-if/{node}", get(page::what_if::get))
        .route("/api/history", get(page::history::get))
        .route(
            "/api/session",
            get(page::session::get)
                .merge(post(page::session::begin))
                .merge(delete(page::session::end)),
        )
        .route("/api/cluster", get(status::cluster))
        .route("/api/log", get(log::tail))
        .route("/api/extensions", get(checks::none))
        .route("/api/feature-flags", get(checks::none))
        .route("/api/feature-flags/{name}/enable", put(checks::enable_flag))
        .route("/api/deprecated-features", get(checks::none))
        .route("/api/deprecated-features/used", get(checks::none))
        .route("/api/reset", delete(checks::reset))
        .route("/api/reset/{node}", delete(checks::reset))
        .route("/api/healthchecks/node", get(checks::node_health))
        .route("/api/healthchecks/node/{node}", get(checks::health_of_node))
        .merge(health_checks())
}

/// Exports and imports, which may be large.
fn exports() -> Router<Arc<Node>> {
    Router::new()
        .route(
            "/api/definitions",
            get(export::all).merge(post(import::all)),
        )
        .route(
            "/api/all-configuration",
            get(export::all).merge(post(import::all)),
        )
        .route(
            "/api/definitions/{vhost}",
            get(export::vhost).merge(post(import::vhost)),
        )
}

fn health_checks() -> Router<Arc<Node>> {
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
        .route("/node-is-quorum-critical", get(majorities::critical))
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
            get(majorities::leaders),
        )
        .route(
            "/quorum-queues-without-elected-leaders/all-vhosts/pattern/{pattern}",
            get(majorities::leaders),
        )
        .route(
            "/quorum-queues-without-elected-leaders/vhost/{vhost}",
            get(majorities::leaders),
        )
        .route(
            "/quorum-queues-without-elected-leaders/vhost/{vhost}/pattern/{pattern}",
            get(majorities::leaders),
        );
    Router::new().nest("/api/health/checks", checks)
}

/// Client connections, and logins.
fn clients() -> Router<Arc<Node>> {
    Router::new()
        .route(
            "/api/auth/attempts/{node}",
            get(logins::attempts).merge(delete(logins::forget)),
        )
        .route(
            "/api/auth/attempts/{node}/source",
            get(logins::attempts_by_source).merge(delete(logins::forget)),
        )
        .route("/api/connections", get(connections::list))
        .route(
            "/api/connections/{name}",
            get(connections::get).merge(delete(connections::close)),
        )
        .route(
            "/api/connections/{name}/channels",
            get(connections::channels_of_connection),
        )
        .route(
            "/api/connections/username/{user}",
            get(connections::of_user).merge(delete(connections::close_of_user)),
        )
        .route(
            "/api/users/{user}/connections",
            get(connections::of_user).merge(delete(connections::close_of_user)),
        )
        .route(
            "/api/vhosts/{vhost}/connections",
            get(connections::of_vhost),
        )
        .route("/api/channels", get(connections::channels))
        .route("/api/channels/{name}", get(connections::channel_named))
        .route(
            "/api/vhosts/{vhost}/channels",
            get(connections::channels_of_vhost),
        )
        .route("/api/consumers", get(connections::consumers))
        .route(
            "/api/consumers/{vhost}",
            get(connections::consumers_of_vhost),
        )
}

/// Routes that work in a session of the user's own.
fn in_sessions(node: &Node, bounds: &Bounds) -> Router<Arc<Node>> {
    let body_max =
        bounds::publish_body_max(node.config().settings.limits.message_max, BODY_BYTES_MAX);
    let within = |body_max: usize| from_fn_with_state((bounds.clone(), body_max), bounds::session);
    let publish = Router::new()
        .route(
            "/api/exchanges/{vhost}/{exchange}/publish",
            post(messages::publish),
        )
        .route_layer(DefaultBodyLimit::max(body_max))
        .route_layer(within(body_max));
    let others = Router::new()
        .route("/api/queues/{vhost}/{queue}/get", post(messages::get))
        .route(
            "/api/queues/{vhost}/{queue}/contents",
            delete(messages::purge),
        )
        .route(
            "/api/queues/{vhost}/{queue}/pause",
            put(shelves::pause).merge(delete(shelves::pause)),
        )
        .route("/api/queues/{vhost}/{queue}/messages", get(shelves::look))
        .route("/api/queues/{vhost}/{queue}/move", post(shelves::move_to))
        .route(
            "/api/queues/{vhost}/{queue}/return",
            post(shelves::return_home),
        )
        .route(
            "/api/queues/{vhost}/{queue}/parked",
            shelves::parked(get(shelves::look).merge(delete(shelves::unpark))),
        )
        .route(
            "/api/queues/{vhost}/{queue}/parked/return",
            post(shelves::unpark),
        )
        .route(
            "/api/queues/{vhost}/{queue}/parked/move",
            shelves::parked(post(shelves::move_to)),
        )
        .route("/api/aliveness-test/{vhost}", get(checks::aliveness))
        .route_layer(within(BODY_BYTES_MAX));
    publish.merge(others)
}

/// Policies and parameters.
fn policies() -> Router<Arc<Node>> {
    let of_kind = |kind: policies::Kind| {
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
        .route("/api/parameters/{component}", get(parameters::of_component))
        .route("/api/parameters/{component}/{vhost}", get(parameters::list))
        .route(
            "/api/parameters/{component}/{vhost}/{name}",
            get(parameters::get)
                .merge(put(parameters::put))
                .merge(delete(parameters::delete)),
        );
    of_kind(policies::Kind::Policy)
        .merge(of_kind(policies::Kind::Operator))
        .merge(parameters)
}

/// Routes for the state that all nodes share.
fn definitions() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/cluster/drain/{node}", post(membership::drain))
        .route("/api/cluster/revive/{node}", post(membership::revive))
        .route("/api/cluster/forget/{node}", post(membership::forget))
        .route("/api/routing/explain", get(status::explain))
        .route("/api/topology/{vhost}", get(page::topology::get))
        .route("/api/policy-preview/{vhost}", get(page::preview::get))
        .route(
            "/api/session/permissions/{vhost}",
            get(page::session::permissions),
        )
        .route("/api/global-parameters", get(globals::list))
        .route(
            "/api/global-parameters/{name}",
            get(globals::get)
                .merge(put(globals::put))
                .merge(delete(globals::delete)),
        )
        .route("/api/vhost-limits", get(limits::of_vhosts))
        .route("/api/vhost-limits/{vhost}", get(limits::of_vhost))
        .route(
            "/api/vhost-limits/{vhost}/{name}",
            put(limits::put_vhost).merge(delete(limits::delete_vhost)),
        )
        .route("/api/user-limits", get(limits::of_users))
        .route("/api/user-limits/{user}", get(limits::of_one_user))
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
            get(permissions::of_vhost),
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
        .route("/api/users/bulk-delete", post(users::delete_all))
        .route(
            "/api/users/{user}",
            get(users::get)
                .merge(put(users::put))
                .merge(delete(users::delete)),
        )
        .route("/api/users/{user}/permissions", get(permissions::of_user))
        .route(
            "/api/users/{user}/topic-permissions",
            get(topic_permissions::of_user),
        )
        .route(
            "/api/vhosts/{vhost}/topic-permissions",
            get(topic_permissions::of_vhost),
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
        .route("/api/queues/{vhost}/{queue}/actions", post(queues::act))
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

/// Exchanges, queues and bindings: who may enter a virtual host sees them, and changes what its
/// permissions allow.
fn topology() -> Router<Arc<Node>> {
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
            get(bindings::of_source),
        )
        .route(
            "/api/exchanges/{vhost}/{exchange}/bindings/destination",
            get(bindings::of_exchange),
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
            get(bindings::of_queue),
        )
        .route("/api/bindings", get(bindings::list_all))
        .route("/api/bindings/{vhost}", get(bindings::list))
        .route(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}",
            get(bindings::between).merge(post(bindings::post)),
        )
        .route(
            "/api/bindings/{vhost}/e/{source}/{kind}/{destination}/{properties_key}",
            get(bindings::get).merge(delete(bindings::delete)),
        )
}

/// Lets a request through when the table shows everything that was answered to anybody before.
async fn current(State(node): State<Arc<Node>>, request: Request, next: Next) -> Response {
    match node.metadata().barrier(PEERS_DEADLINE).await {
        Ok(_) => next.run(request).await,
        Err(error) => {
            let reason = format!(
                "this node's definitions may be outdated: {error}; ask another node, or GET /api/cluster for what this one sees"
            );
            Error::unavailable(reason).into_response()
        }
    }
}

async fn deadline(State(deadline): State<Duration>, request: Request, next: Next) -> Response {
    match tokio::time::timeout(deadline, next.run(request)).await {
        Ok(response) => response,
        Err(_) => Error::new(
            StatusCode::REQUEST_TIMEOUT,
            "timeout",
            format!("the request took longer than {} s", deadline.as_secs()),
        )
        .into_response(),
    }
}
