//! The routes for users, their permissions and their logins.

use super::{explain, logins, permissions, schemas, topic_permissions};
use crate::auth::rights::AccessRule::{Administrator, Monitor, User};
use crate::route::Consistency::{Linearizable, Local};
use crate::route::ResponseKind::{Array, Created, Done, List, One};
use crate::route::query::Query;
use crate::route::schema::typed;
use crate::route::{Route, delete, get, post, put};
use warren_api_types::login::LoginReport;

pub(crate) const FORCE: Query = Query::flag(
    "force",
    "Proceed even if no administrator who can log in would remain",
);

pub(crate) fn routes() -> Vec<Route> {
    let groups = [user_routes(), permission_routes()];
    groups.into_iter().flatten().collect()
}

#[rustfmt::skip]
fn user_routes() -> Vec<Route> {
    vec![
        get("/api/whoami", super::whoami, User, Local)
            .describe("Get the authenticated user", One(schemas::whoami)),
        post("/api/auth/explain", explain::explain, Administrator, Local)
            .describe("Try a login, and report each backend's result and the user's rights", One(typed::<LoginReport>))
            .body(schemas::new_login),
        get("/api/auth/attempts/{node}", logins::attempts, Monitor, Local)
            .describe("List a node's login attempts by protocol", Array(schemas::login_attempts)),
        delete("/api/auth/attempts/{node}", logins::reset, Administrator, Local)
            .describe("Reset a node's login attempt counters", Done),
        get("/api/auth/attempts/{node}/source", logins::attempts_by_source, Monitor, Local)
            .describe("List a node's login attempts by address and user (not tracked; always empty)", Array(schemas::login_attempts)),
        delete("/api/auth/attempts/{node}/source", logins::reset, Administrator, Local)
            .describe("Reset a node's login attempt counters", Done),
        get("/api/users", super::list, Administrator, Linearizable)
            .describe("List users", List(schemas::user)),
        get("/api/users/without-permissions", super::without_permissions, Administrator, Linearizable)
            .describe("List users without permissions in any virtual host", List(schemas::user)),
        post("/api/users/bulk-delete", super::bulk_delete, Administrator, Linearizable)
            .describe("Delete several users", Done)
            .body(schemas::old_users)
            .query([FORCE]),
        get("/api/users/{user}", super::get, Administrator, Linearizable)
            .describe("Get a user", One(schemas::user)),
        put("/api/users/{user}", super::put, Administrator, Linearizable)
            .describe("Create or update a user", Created)
            .body(schemas::new_user)
            .query([FORCE]),
        delete("/api/users/{user}", super::delete, Administrator, Linearizable)
            .describe("Delete a user", Done)
            .query([FORCE]),
    ]
}

#[rustfmt::skip]
fn permission_routes() -> Vec<Route> {
    vec![
        get("/api/vhosts/{vhost}/permissions", permissions::list, Administrator, Linearizable)
            .describe("List permissions in a virtual host", List(schemas::permission)),
        get("/api/vhosts/{vhost}/topic-permissions", topic_permissions::list, Administrator, Linearizable)
            .describe("List topic permissions in a virtual host", List(schemas::topic_permission)),
        get("/api/users/{user}/permissions", permissions::list, Administrator, Linearizable)
            .describe("List a user's permissions", List(schemas::permission)),
        get("/api/users/{user}/topic-permissions", topic_permissions::list, Administrator, Linearizable)
            .describe("List a user's topic permissions", List(schemas::topic_permission)),
        get("/api/permissions", permissions::list, Administrator, Linearizable)
            .describe("List permissions", List(schemas::permission)),
        get("/api/permissions/{vhost}/{user}", permissions::get, Administrator, Linearizable)
            .describe("Get a user's permissions in a virtual host", One(schemas::permission)),
        put("/api/permissions/{vhost}/{user}", permissions::put, Administrator, Linearizable)
            .describe("Set a user's permissions in a virtual host", Created)
            .body(schemas::new_permission),
        delete("/api/permissions/{vhost}/{user}", permissions::delete, Administrator, Linearizable)
            .describe("Clear a user's permissions in a virtual host", Done),
        get("/api/topic-permissions", topic_permissions::list, Administrator, Linearizable)
            .describe("List topic permissions", List(schemas::topic_permission)),
        get("/api/topic-permissions/{vhost}/{user}", topic_permissions::list, Administrator, Linearizable)
            .describe("List a user's topic permissions in a virtual host; 404 if there are none", List(schemas::topic_permission)),
        put("/api/topic-permissions/{vhost}/{user}", topic_permissions::put, Administrator, Linearizable)
            .describe("Set a user's topic permission for an exchange", Created)
            .body(schemas::new_topic_permission),
        delete("/api/topic-permissions/{vhost}/{user}", topic_permissions::delete, Administrator, Linearizable)
            .describe("Clear a user's topic permissions in a virtual host", Done),
        delete("/api/topic-permissions/{vhost}/{user}/{exchange}", topic_permissions::delete_one, Administrator, Linearizable)
            .describe("Clear a user's topic permission for an exchange", Done),
    ]
}
