//! The routes that examine the routing table.

use super::{diff, explain};
use crate::auth::rights::AccessRule::{Monitor, User};
use crate::route::Consistency::{Linearizable, Local};
use crate::route::ResponseKind::One;
use crate::route::query::Query;
use crate::route::schema::{array, text, typed};
use crate::route::{Route, get};
use warren_api_types::routing::{Diff, Digest, Explanation};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/routing/digest", diff::digest, User, Local)
            .describe("Get the routing table's digest and applied index", One(typed::<Digest>)),
        get("/api/routing/diff", diff::diff, Monitor, Local)
            .describe("Compare the routing tables of all nodes", One(typed::<Diff>)),
        get("/api/routing/explain", explain::explain, User, Linearizable)
            .describe("Explain how a message would be routed", One(typed::<Explanation>))
            .query([
                Query::text("vhost", "Virtual host; default /"),
                Query::text("exchange", "Exchange; defaults to the default exchange"),
                Query::text("routing_key", "Routing key"),
                Query::text("key", "Alias for routing_key, used if that is absent"),
                Query::new("header", || array(text()), "Message header as NAME=VALUE; repeatable"),
                Query::text("user", "Apply this user's permissions and list the queues they exclude"),
            ]),
    ]
}
