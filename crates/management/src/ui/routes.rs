//! The routes that the management UI needs beyond RabbitMQ's API, and those of its files.

use super::{
    binding_summary, files, history, move_preview, preview, schemas, session, sign_on, topology,
    verdict, what_if,
};
use crate::auth::rights::AccessRule::{Monitor, PolicymakerInVhost, Public, User, Vhost};
use crate::route::Consistency::{Linearizable, Local, Unchecked};
use crate::route::ResponseKind::{Done, List, One};
use crate::route::query::Query;
use crate::route::schema::{array, choice, integer, range, text, typed};
use crate::route::{Route, delete, get, post};
use axum::Router;
use std::sync::Arc;
use warren_api_types::doctor::Verdict;
use warren_api_types::history::History;
use warren_api_types::login::{AllowedNames, Session, SignOn, SignOnTokens, Token};
use warren_api_types::ring::{DrainPreview, MovePreview, WhatIf};
use warren_api_types::topology::{PolicyPreview, Topology};
use warren_node::Node;

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/auth", sign_on::settings, Public, Local)
            .describe("Get the authentication settings", One(schemas::auth)),
        post("/api/auth/sso/authorize", sign_on::authorize, Public, Local)
            .describe("Start a login at the identity provider", One(typed::<SignOn>))
            .body(schemas::new_sign_on),
        post("/api/auth/sso/token", sign_on::token, Public, Local)
            .describe("Exchange the identity provider's authorization code or refresh token for an access token", One(typed::<SignOnTokens>))
            .body(schemas::new_grant),
        post("/api/session", session::create, User, Local)
            .describe("Exchange the password for an expiring token that every node accepts", One(typed::<Token>))
            .query([Query::new("seconds", || range(1, 28_800), "Token lifetime; default 8 hours")]),
        get("/api/session", session::get, User, Local)
            .describe("Get the authenticated user and the virtual hosts that the user may access", One(typed::<Session>)),
        delete("/api/session", session::revoke, User, Unchecked)
            .describe("Revoke the request's token", Done),
        get("/api/session/permissions/{vhost}", session::permissions, Vhost, Linearizable)
            .describe("Check which of the given names the user may configure, write and read", One(typed::<AllowedNames>))
            .query([Query::new("name", || array(text()).with("maxItems", 100), "Names of queues and exchanges")]),
        get("/api/history", history::get, User, Local)
            .describe("Get message rates and queue lengths of up to 24 hours", One(typed::<History>))
            .query([
                Query::text("vhost", "Restrict to this virtual host"),
                Query::text("queue", "Restrict to this queue of the virtual host"),
                Query::text("node", "Restrict to this node's clients and the queues that it leads"),
                Query::new("seconds", || range(1, 86_400), "Time span, which determines the resolution; default 600"),
                Query::flag("partial", "Include samples that lack a node or a shard"),
            ]),
        get("/api/ring/preview/drain/{node}", move_preview::drain, Monitor, Linearizable)
            .describe("Predict the moves that draining a node would cause", One(typed::<DrainPreview>)),
        get("/api/ring/preview/revive/{node}", move_preview::revive, Monitor, Linearizable)
            .describe("Predict the moves that reviving a drained node would cause", One(typed::<MovePreview>)),
        get("/api/ring/preview/rebalance", move_preview::rebalance, Monitor, Linearizable)
            .describe("Predict the moves that rebalancing leaders would cause", One(typed::<MovePreview>)),
        get("/api/topology/{vhost}", topology::get, Vhost, Linearizable)
            .describe("Get the busiest exchanges and their binding destinations", One(typed::<Topology>))
            .query([
                Query::text("name", "Substring of a name or binding key"),
                Query::text("type", "Restrict to exchanges of this type"),
                Query::flag("active", "Omit objects that have neither traffic nor messages"),
            ]),
        get("/api/binding-summary/{vhost}", binding_summary::list, Vhost, Linearizable)
            .describe("List the bindings of a queue or exchange, with the busiest first and similar names grouped", List(schemas::binding_summary))
            .query([
                Query::text("of", "Name of the queue or exchange; the default exchange if omitted"),
                Query::new("role", || choice(&["source", "destination", "queue"]), "Whether it is the source (default), a destination exchange or a queue"),
                Query::text("group", "Restrict to the group with this prefix"),
            ]),
        get("/api/cluster/verdict", verdict::get, User, Local)
            .describe("Get the cluster's availability; only monitoring users receive the findings", One(typed::<Verdict>)),
        get("/api/policy-preview/{vhost}", preview::get, PolicymakerInVhost, Linearizable)
            .describe("List the queues and exchanges that a policy would match", One(typed::<PolicyPreview>))
            .query([
                Query::text("name", "Policy name"),
                Query::text("pattern", "Regular expression that the policy matches names against"),
                Query::text("apply-to", "Kind of objects that the policy applies to"),
                Query::new("priority", integer, "Policy priority"),
                Query::flag("operator", "Whether it is an operator policy"),
            ]),
        get("/api/ring/what-if/{node}", what_if::get, Monitor, Local)
            .describe("Predict the shard leaders after a running node fails or a stopped node returns", One(typed::<WhatIf>)),
    ]
}

/// Returns the routes of the UI's files. They are not part of the API, and need no login.
pub(crate) fn file_routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/", axum::routing::get(files::index))
        .route("/web/{*file}", axum::routing::get(files::file))
        .route(
            "/js/oidc-oauth/login-callback.html",
            axum::routing::get(sign_on::callback),
        )
}
