//! The routes for the measured traffic of bindings and exchanges.

use super::{exchange, observation, record, watch};
use crate::auth::rights::AccessRule::{User, Vhost};
use crate::route::Consistency::Linearizable;
use crate::route::ResponseKind::One;
use crate::route::query::Query;
use crate::route::schema::{Schema, count, object, text, typed};
use crate::route::{Route, get, post};
use warren_api_types::traffic::{ExchangeTraffic, Observation, RecordedRouting, WatchedMessages};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/routing/observation", observation, User, Linearizable)
            .describe("Get the period that the counts of bindings and keys cover", One(typed::<Observation>)),
        get("/api/routing/record/{vhost}", record::get, Vhost, Linearizable)
            .describe("List recently seen routing keys and their destinations as routing tests", One(typed::<RecordedRouting>))
            .query([Query::text("exchange", "Only the keys that were published to this exchange")]),
        get("/api/exchanges/{vhost}/{exchange}/traffic", exchange::get, Vhost, Linearizable)
            .describe("Get the most frequent routing keys of an exchange, and its rates of the last minute", One(typed::<ExchangeTraffic>)),
        post("/api/exchanges/{vhost}/{exchange}/watch", watch::poll, Vhost, Linearizable)
            .describe("Get a sample of the messages that have passed an exchange since the previous poll", One(typed::<WatchedMessages>))
            .body(watch_request),
    ]
}

#[rustfmt::skip]
fn watch_request() -> Schema {
    object()
        .explained("cursor", text(), "The cursor of the previous response; omit it to start watching")
        .explained("truncate", count(), "Maximum bytes of each body; at most 1024")
        .named("WatchRequest")
}
