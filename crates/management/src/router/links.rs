//! The routes for shovels and federation.

use crate::api::links::control::{self, Component};
use crate::api::links::failures;
use crate::api::links::status::{self, Selection};
use axum::routing::{delete, get, put};
use axum::{Extension, Router};
use std::sync::Arc;
use warren_model::link::{SHOVEL, UPSTREAM};
use warren_node::Node;

pub(super) fn routes() -> Router<Arc<Node>> {
    let down = Router::new()
        .route("/api/federation-links/state/down", get(status::list_all))
        .route(
            "/api/federation-links/{vhost}/state/down",
            get(status::list),
        )
        .layer(Extension(Selection::FederationDown));
    Router::new()
        .route("/api/health/checks/links", get(failures::check))
        .merge(shovel_routes())
        .merge(federation_routes())
        .merge(down)
}

fn shovel_routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/shovels", get(status::list_all))
        .route("/api/shovels/{vhost}", get(status::list))
        .route(
            "/api/shovels/vhost/{vhost}/{name}",
            get(control::get_shovel).merge(delete(control::delete_shovel)),
        )
        .route(
            "/api/shovels/vhost/{vhost}/{name}/restart",
            delete(control::restart_shovel),
        )
        .route(
            "/api/shovels/vhost/{vhost}/{name}/pause",
            put(control::pause),
        )
        .route(
            "/api/shovels/vhost/{vhost}/{name}/resume",
            put(control::resume),
        )
        // LavinMQ's paths, which are ambiguous for a virtual host named `vhost`.
        .route("/api/shovels/{vhost}/{name}/pause", put(control::pause))
        .route("/api/shovels/{vhost}/{name}/resume", put(control::resume))
        .layer(Extension(Selection::Shovels))
        .layer(Extension(Component(SHOVEL)))
}

fn federation_routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/api/federation-links", get(status::list_all))
        .route("/api/federation-links/{vhost}", get(status::list))
        .route(
            "/api/federation-links/vhost/{vhost}/{id}/{node}/restart",
            delete(control::restart_federation_link),
        )
        .route("/api/federation-upstreams", get(status::list_upstreams))
        .route(
            "/api/federation-upstreams/{vhost}/{name}/pause",
            put(control::pause),
        )
        .route(
            "/api/federation-upstreams/{vhost}/{name}/resume",
            put(control::resume),
        )
        .layer(Extension(Selection::Federation))
        .layer(Extension(Component(UPSTREAM)))
}
