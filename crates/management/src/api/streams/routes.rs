//! The routes for streams. Those under `/api/stream` follow RabbitMQ's stream plugin.

use super::{clients, offsets, schemas, super_streams};
use crate::api::clients::schemas::connection;
use crate::auth::rights::AccessRule::{User, Vhost, VhostOrMonitor};
use crate::route::Consistency::{Linearizable, Local};
use crate::route::ResponseKind::{Done, List, One};
use crate::route::query::Query;
use crate::route::query::Samples::DataRates;
use crate::route::schema::{row, typed};
use crate::route::{Route, delete, get, post, put};
use warren_api_types::queues::{Stream, SuperStream, Truncated};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/api/streams", super::list, User, Linearizable)
            .describe("List streams with their offsets and consumer lag", List(row::<Stream>)),
        get("/api/streams/{vhost}", super::list, Vhost, Linearizable)
            .describe("List streams in a virtual host", List(row::<Stream>)),
        get("/api/streams/{vhost}/{queue}", super::get, Vhost, Linearizable)
            .describe("Get a stream with its consumers, stored offsets and publishers", One(row::<Stream>)),
        post("/api/streams/{vhost}/{queue}/truncate", super::truncate, Vhost, Linearizable)
            .describe("Delete a stream's messages before an offset, or all", One(typed::<Truncated>))
            .body(schemas::new_truncation),
        put("/api/streams/{vhost}/{queue}/offsets/{name}", offsets::put, Vhost, Linearizable)
            .describe("Store a consumer's offset", Done)
            .body(schemas::new_offset),
        delete("/api/streams/{vhost}/{queue}/offsets/{name}", offsets::delete, Vhost, Linearizable)
            .describe("Delete a stored offset", Done),
        get("/api/stream/connections", clients::connections, User, Local)
            .describe("List stream protocol connections", List(connection))
            .samples(&[DataRates]),
        get("/api/stream/connections/{vhost}", clients::connections, VhostOrMonitor, Local)
            .describe("List stream protocol connections in a virtual host", List(connection))
            .samples(&[DataRates]),
        get("/api/stream/connections/{vhost}/{name}", clients::connection, VhostOrMonitor, Local)
            .describe("Get a stream protocol connection", One(connection))
            .samples(&[DataRates]),
        get("/api/stream/connections/{vhost}/{name}/publishers", clients::publishers, VhostOrMonitor, Local)
            .describe("List a stream protocol connection's publishers", List(schemas::stream_publisher)),
        get("/api/stream/connections/{vhost}/{name}/consumers", clients::consumers, VhostOrMonitor, Local)
            .describe("List a stream protocol connection's consumers", List(schemas::stream_consumer)),
        get("/api/stream/publishers", clients::publishers, User, Local)
            .describe("List stream protocol publishers", List(schemas::stream_publisher)),
        get("/api/stream/publishers/{vhost}", clients::publishers, VhostOrMonitor, Local)
            .describe("List stream protocol publishers in a virtual host", List(schemas::stream_publisher)),
        get("/api/stream/publishers/{vhost}/{queue}", clients::publishers, VhostOrMonitor, Local)
            .describe("List a stream's stream protocol publishers", List(schemas::stream_publisher)),
        get("/api/stream/consumers", clients::consumers, User, Local)
            .describe("List stream protocol consumers", List(schemas::stream_consumer)),
        get("/api/stream/consumers/{vhost}", clients::consumers, VhostOrMonitor, Local)
            .describe("List stream protocol consumers in a virtual host", List(schemas::stream_consumer)),
        get("/api/stream/{vhost}/{queue}/tracking", offsets::tracking, Vhost, Linearizable)
            .describe("Get a stream's stored offsets and publisher sequences", One(schemas::tracking))
            .query([Query::text("type", "offset or writer; default both")]),
        get("/api/stream/super-streams", super_streams::list, User, Linearizable)
            .describe("List super streams", List(row::<SuperStream>)),
        get("/api/stream/super-streams/{vhost}", super_streams::list, Vhost, Linearizable)
            .describe("List super streams in a virtual host", List(row::<SuperStream>)),
        put("/api/stream/super-streams/{vhost}/{name}", super_streams::put, Vhost, Linearizable)
            .describe("Create a super stream and its partitions", Done)
            .body(schemas::new_super_stream),
        delete("/api/stream/super-streams/{vhost}/{name}", super_streams::delete, Vhost, Linearizable)
            .describe("Delete a super stream and its partitions", Done),
    ]
}
