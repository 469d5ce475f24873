//! The routes that examine the routing table and its history.

use super::{diff, explain, history, undo};
use crate::auth::rights::AccessRule::{Monitor, User};
use crate::route::Consistency::{Linearizable, Local};
use crate::route::ResponseKind::One;
use crate::route::query::Query;
use crate::route::schema::{array, count, range, text, typed};
use crate::route::{Budget, Route, get, post};
use warren_api_types::changes::{RoutingHistory, RoutingUndo};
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
                Query::text("mqtt_topic", "Topic of a message from an MQTT client, instead of a routing key"),
                Query::new("header", || array(text()), "Message header as NAME=VALUE; repeatable"),
                Query::text("user", "Apply this user's permissions and list the queues they exclude"),
            ]),
        get("/api/routing/history", history::history, User, Linearizable)
            .describe("List the changes of the routing table, newest first; only administrators see those of other users", One(typed::<RoutingHistory>))
            .query([
                Query::text("vhost", "Only this virtual host, which need not exist any more"),
                Query::text("exchange", "Only this exchange and its bindings"),
                Query::text("queue", "Only this queue and its bindings"),
                Query::text("user", "Only the changes that this user made"),
                Query::text("since", "Start of the range, inclusive: a change id, an RFC 3339 time, or an age such as 2h"),
                Query::text("until", "End of the range, inclusive, in the same forms"),
                Query::flag("diff", "Return the net difference instead of the changes"),
                Query::new("limit", || range(1, 1000), "Maximum number of changes; default 100"),
                Query::new("before", count, "The next_before of the previous page"),
                Query::new("offset", count, "Number of objects to skip in each change, or in the difference"),
            ]),
        post("/api/routing/history/{id}/undo", undo::undo, User, Linearizable)
            .describe("Reverse a change atomically; only administrators can reverse those of other users; a conflict returns 409", One(typed::<RoutingUndo>))
            .query([Query::flag("dry_run", "Only check for conflicts and list the effects")])
            .budget(Budget::Definitions),
    ]
}
