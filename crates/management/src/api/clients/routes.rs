//! The routes for connections, channels and consumers.

use super::{channels, connections, consumers, schemas, sessions, suspension};
use crate::auth::rights::AccessRule::{
    Administrator, SelfOrAdministrator, SelfOrMonitor, User, Vhost, VhostOrMonitor,
};
use crate::route::Consistency::Local;
use crate::route::ResponseKind::{Done, List, One};
use crate::route::query::Samples::{DataRates, MessageRates};
use crate::route::{Route, delete, get, put};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/connections", connections::list, User, Local)
            .describe("List client connections", List(schemas::connection))
            .samples(&[DataRates]),
        get("/api/connections/{name}", connections::get, SelfOrMonitor, Local)
            .describe("Get a connection", One(schemas::connection))
            .samples(&[DataRates]),
        delete("/api/connections/{name}", connections::close, SelfOrAdministrator, Local)
            .describe("Close a connection; the X-Reason header gives the reason", Done),
        get("/api/connections/{name}/channels", channels::list_by_connection, SelfOrMonitor, Local)
            .describe("List a connection's channels", List(schemas::channel))
            .samples(&[MessageRates]),
        get("/api/connections/{name}/sessions", sessions::list_by_connection, SelfOrMonitor, Local)
            .describe("List an AMQP 1.0 connection's sessions, with their links", List(schemas::session)),
        get("/api/connections/username/{user}", connections::list, SelfOrMonitor, Local)
            .describe("List a user's connections", List(schemas::connection))
            .samples(&[DataRates]),
        delete("/api/connections/username/{user}", connections::close_by_user, SelfOrAdministrator, Local)
            .describe("Close all connections of a user", Done),
        get("/api/users/{user}/connections", connections::list, SelfOrMonitor, Local)
            .describe("List a user's connections", List(schemas::connection))
            .samples(&[DataRates]),
        delete("/api/users/{user}/connections", connections::close_by_user, SelfOrAdministrator, Local)
            .describe("Close all connections of a user", Done),
        get("/api/vhosts/{vhost}/connections", connections::list, Vhost, Local)
            .describe("List connections to a virtual host", List(schemas::connection))
            .samples(&[DataRates]),
        get("/api/channels", channels::list, User, Local)
            .describe("List channels", List(schemas::channel))
            .samples(&[MessageRates]),
        get("/api/channels/{name}", channels::get, SelfOrMonitor, Local)
            .describe("Get a channel", One(schemas::channel))
            .samples(&[MessageRates]),
        get("/api/vhosts/{vhost}/channels", channels::list, Vhost, Local)
            .describe("List channels in a virtual host", List(schemas::channel))
            .samples(&[MessageRates]),
        get("/api/consumers", consumers::list, User, Local)
            .describe("List consumers", List(schemas::consumer)),
        get("/api/consumers/{vhost}", consumers::list, VhostOrMonitor, Local)
            .describe("List consumers in a virtual host", List(schemas::consumer)),
        put("/api/listeners/suspension", suspension::suspend, Administrator, Local)
            .describe("Refuse new AMQP and stream connections on this node, until it restarts", Done),
        delete("/api/listeners/suspension", suspension::resume, Administrator, Local)
            .describe("Accept new AMQP and stream connections on this node again", Done),
    ]
}
