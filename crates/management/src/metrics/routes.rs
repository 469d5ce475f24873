//! The routes for Prometheus.

use super::objects;
use crate::auth::rights::AccessRule::{ObjectMetrics, Public};
use crate::route::Consistency::Local;
use crate::route::ResponseKind::Metrics;
use crate::route::query::Query;
use crate::route::schema;
use crate::route::{Route, get};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/metrics", super::aggregated, Public, Local)
            .describe("Get this node's Prometheus metrics", Metrics),
        get("/metrics/per-object", objects::per_object, ObjectMetrics, Local)
            .describe("Get per-queue metrics of this node, up to http.metrics_objects_max queues", Metrics),
        get("/metrics/detailed", objects::detailed, ObjectMetrics, Local)
            .describe("Get the requested families of this node's per-object metrics", Metrics)
            .query([
                Query::text("family", "A family of metrics, such as queue_coarse_metrics; may be repeated"),
                Query::text("vhost", "A virtual host whose queues are reported; may be repeated"),
                Query::new("queue", schema::pattern, "A regular expression for queue names"),
            ]),
    ]
}
