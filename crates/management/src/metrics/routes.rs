//! The routes for Prometheus.

use crate::auth::rights::AccessRule::Public;
use crate::route::Consistency::Local;
use crate::route::ResponseKind::Metrics;
use crate::route::{Route, get};

#[rustfmt::skip]
pub(crate) fn routes() -> Vec<Route> {
    vec![
        get("/metrics", super::aggregated, Public, Local)
            .describe("Get this node's Prometheus metrics", Metrics),
        get("/metrics/per-object", super::per_object, Public, Local)
            .describe("Get per-queue metrics of this node, up to http.metrics_objects_max queues", Metrics),
    ]
}
