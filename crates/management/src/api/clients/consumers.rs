//! Handlers for consumers. A listing has those of the connections that the user may see.

use super::connections::{
    ListResponse, NodeConnection, channel_name, host_and_port, visible_connections,
};
use super::pages::{ConnectionRows, Field, RowNames};
use crate::auth::access::Access;
use crate::server::extract::{NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::Extension;
use axum::extract::State;
use serde_json::{Value, json};
use std::sync::Arc;
use warren_model::QueueId;
use warren_node::{
    ConnectionDetail, ConnectionFilter, ConnectionInfo, ConnectionOutline, ConsumerInfo, Node,
    NodeResponses,
};

/// A consumer's number, channel and tag. The stream protocol reports no number.
pub(crate) type ConsumerKey = (Option<u32>, u16, String);

const CONSUMERS: ConnectionRows<ConsumerKey> = ConnectionRows {
    detail: ConnectionDetail::Consumers,
    fields: &[
        ("consumer_tag", Field::Tag),
        ("user_provided_name", Field::ClientName),
        ("queue.name", Field::Queue),
        ("queue.vhost", Field::Vhost),
        ("channel_details.name", Field::Channel),
        ("channel_details.connection_name", Field::Connection),
        ("channel_details.node", Field::Node),
        ("channel_details.user", Field::User),
    ],
    outline: consumer_names,
    build: |node, conn| {
        let table = node.metadata().table().read();
        let consumers = conn.info.live.iter().flat_map(|live| &live.consumers);
        consumers
            .filter_map(|c| Some((consumer_key(c), consumer_json(node, conn, c, &table)?)))
            .collect()
    },
};

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    let filter = ConnectionFilter::consuming_in(scope.vhost.as_deref());
    CONSUMERS.list(&node, &access, filter, &listing).await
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
) -> Vec<Value> {
    let (all, _) = visible_connections(node, access, ConnectionDetail::Consumers, filter).await;
    all.iter()
        .flat_map(|conn| CONSUMERS.rows_of(node, conn))
        .collect()
}

pub(crate) fn consumer_key(consumer: &ConsumerInfo) -> ConsumerKey {
    (consumer.number, consumer.channel, consumer.tag.clone())
}

/// Returns the names of a connection's consumers, except those of deleted queues.
pub(crate) fn consumer_names(
    node: &Node,
    conn: &ConnectionOutline,
) -> Vec<(ConsumerKey, RowNames)> {
    let table = node.metadata().table().read();
    let rows = conn.consumers.iter().filter_map(|consumer| {
        let names = RowNames {
            channel: channel_name(&conn.name, conn.protocol.channel_number(consumer.channel)),
            tag: consumer.tag.clone(),
            queue: table.queue_by_id(QueueId(consumer.queue))?.name.to_owned(),
        };
        Some((
            (consumer.number, consumer.channel, consumer.tag.clone()),
            names,
        ))
    });
    rows.collect()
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
    Some(conn.with_client_name(json!({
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
            "name": channel_name(&conn.info.name, channel),
            "node": conn.node_name,
            "number": channel,
            "protocol": conn.info.protocol_name(),
            "peer_host": peer_host,
            "peer_port": peer_port,
            "user": conn.info.user,
        },
    })))
}
