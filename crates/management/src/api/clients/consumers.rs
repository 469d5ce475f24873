//! Handlers for consumers. A listing has those of the connections that the user may see.

use super::connections::{
    ListResponse, NodeConnection, channel_name, host_and_port, visible_connections,
};
use crate::auth::access::Access;
use crate::server::extract::{NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::sync::Arc;
use warren_model::QueueId;
use warren_node::{
    ConnectionDetail, ConnectionFilter, ConnectionInfo, ConsumerInfo, Node, NodeResponses,
};

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    let filter = ConnectionFilter::consuming_in(scope.vhost.as_deref());
    let (rows, headers) = consumer_rows(&node, &access, filter).await;
    Ok((headers, Json(listing.apply(rows)?)))
}

/// Returns a queue's consumers, which are visible to any user who can see the queue.
pub(crate) fn of_queue(
    node: &Node,
    reports: NodeResponses<Vec<ConnectionInfo>>,
    queue: QueueId,
) -> Vec<Value> {
    let table = node.metadata().table().read();
    let mut rows = Vec::new();
    for (id, infos) in reports.responses {
        let node_name = table.node(id).map_or(String::new(), |n| n.name.clone());
        for info in infos {
            let conn = NodeConnection {
                node: id,
                node_name: node_name.clone(),
                info,
            };
            let consumers = conn.info.live.iter().flat_map(|live| &live.consumers);
            let of_queue = consumers.filter(|c| c.queue == queue.0);
            rows.extend(of_queue.filter_map(|c| consumer_json(node, &conn, c, &table)));
        }
    }
    rows
}

pub(super) async fn consumer_rows(
    node: &Arc<Node>,
    access: &Access,
    filter: ConnectionFilter,
) -> (Vec<Value>, HeaderMap) {
    let (all, headers) =
        visible_connections(node, access, ConnectionDetail::Consumers, filter).await;
    let table = node.metadata().table().read();
    let mut rows = Vec::new();
    for conn in &all {
        let consumers = conn.info.live.iter().flat_map(|live| &live.consumers);
        rows.extend(consumers.filter_map(|c| consumer_json(node, conn, c, &table)));
    }
    (rows, headers)
}

/// Returns `None` if the queue has been deleted, since its consumers are about to be cancelled.
fn consumer_json(
    node: &Node,
    conn: &NodeConnection,
    consumer: &ConsumerInfo,
    table: &warren_routing::Table,
) -> Option<Value> {
    let queue = table.queue_by_id(QueueId(consumer.queue))?;
    let (peer_host, peer_port) = host_and_port(conn.info.peer);
    let channel = conn.info.protocol.channel_number(consumer.channel);
    Some(json!({
        "consumer_tag": consumer.tag,
        "queue": {"name": queue.name, "vhost": queue.vhost},
        "ack_required": consumer.acks,
        "exclusive": consumer.exclusive,
        "prefetch_count": consumer.prefetch,
        "arguments": crate::json::arguments::to_json(&consumer.arguments),
        // 0 means no timeout.
        "consumer_timeout": consumer.timeout_ms.or_else(|| node.settings().of_queue(table, &queue).consumer_timeout_ms).unwrap_or(0),
        "active": consumer.active && consumer.single_active != Some(false),
        "activity_status": match (consumer.active, consumer.single_active) {
            (false, _) => "suspected_down",
            (true, None) => "up",
            (true, Some(true)) => "single_active",
            (true, Some(false)) => "waiting",
        },
        "channel_details": {
            "connection_name": conn.info.name,
            "name": channel_name(conn, channel),
            "node": conn.node_name,
            "number": channel,
            "protocol": conn.info.protocol.name(),
            "peer_host": peer_host,
            "peer_port": peer_port,
            "user": conn.info.user,
        },
    }))
}
