//! The routes that report individual objects: `/metrics/per-object` and `/metrics/detailed`.
//!
//! They can be public, so their cost is bounded. Few scrapes run at once, each keeps the values of
//! at most `http.metrics_objects_max` objects of a kind, and the text is produced only as fast as
//! the client reads it. Choosing the queues takes one pass over their names, on a blocking thread.

mod clients;
mod node_families;
mod queue_choice;
mod queues;
mod report;
mod request;
mod slot;
mod topology;

use crate::error::Error;
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::response::Response;
use report::Report;
use request::Scrape;
use slot::ScrapeSlot;
use std::sync::Arc;
use warren_node::Node;

/// The limit if `http.metrics_objects_max` is not set.
const DEFAULT_OBJECTS_MAX: usize = 5000;

/// Reports each queue and shard replica, and the node's other metrics that have RabbitMQ's names.
pub(crate) async fn per_object(State(node): NodeState) -> Result<Response, Error> {
    respond(&node, Scrape::per_object(limit(&node)?)).await
}

/// Reports the requested families, under names that differ from those of the other routes.
pub(crate) async fn detailed(
    State(node): NodeState,
    parameters: QueryParams,
) -> Result<Response, Error> {
    respond(&node, Scrape::detailed(limit(&node)?, &parameters)?).await
}

fn limit(node: &Node) -> Result<usize, Error> {
    match node.settings().metrics_objects_max {
        Some(0) => Err(Error::not_found(
            "per-object metrics are disabled because http.metrics_objects_max is 0",
        )),
        limit => Ok(limit.unwrap_or(DEFAULT_OBJECTS_MAX)),
    }
}

async fn respond(node: &Arc<Node>, scrape: Scrape) -> Result<Response, Error> {
    let slot = ScrapeSlot::acquire().await?;
    let mut report = Report::new(scrape);
    node_families::add(&mut report, node).await;
    queues::add(&mut report, node, &slot).await?;
    topology::add(&mut report, node).await;
    clients::add(&mut report, node).await;
    Ok(slot.respond(report.into_chunks()))
}
