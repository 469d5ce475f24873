//! Handlers that list the connections, publishers and consumers of the stream protocol, in
//! RabbitMQ's format. Users see the same connections as in `/api/connections`.

use crate::api::clients::connections::{
    ListResponse, NodeConnection, connection_json, find_connection, host_and_port, in_scope,
    visible_connections,
};
use crate::auth::access::Access;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use warren_node::{ClientProtocol, ConnectionDetail, ConnectionFilter, Node, StreamConsumerInfo};

pub(crate) async fn connections(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    let (all, headers) = select(&node, &access, &scope, ConnectionDetail::Connections).await?;
    let rows = listing.apply(all.iter().map(connection_json).collect())?;
    Ok((headers, Json(rows)))
}

pub(crate) async fn connection(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
) -> Result<Json<Value>, Error> {
    let (all, _) = select(&node, &access, &scope, ConnectionDetail::Connections).await?;
    Ok(Json(all.first().map(connection_json).unwrap_or_default()))
}

pub(crate) async fn publishers(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    let (all, headers) = select(&node, &access, &scope, ConnectionDetail::Consumers).await?;
    let mut rows = Vec::new();
    for conn in &all {
        let publishers = conn.info.live.iter().flat_map(|l| &l.stream_publishers);
        let selected = publishers.filter(|p| scope.queue.as_ref().is_none_or(|q| *q == p.stream));
        rows.extend(selected.map(|publisher| {
            json!({
                "publisher_id": publisher.id,
                "reference": publisher.reference,
                "published": publisher.published,
                "confirmed": publisher.confirmed,
                "errored": publisher.errored,
                "queue": {"name": publisher.stream, "vhost": conn.info.vhost},
                "connection_details": details_json(conn),
            })
        }));
    }
    Ok((headers, Json(listing.apply(rows)?)))
}

pub(crate) async fn consumers(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    let (all, headers) = select(&node, &access, &scope, ConnectionDetail::Consumers).await?;
    let mut rows = Vec::new();
    for conn in &all {
        let consumers = conn.info.live.iter().flat_map(|l| &l.stream_consumers);
        rows.extend(consumers.map(|consumer| consumer_json(conn, consumer)));
    }
    Ok((headers, Json(listing.apply(rows)?)))
}

/// Returns the stream connections in the scope. A named connection must exist.
async fn select(
    node: &Arc<Node>,
    access: &Access,
    scope: &Scope,
    detail: ConnectionDetail,
) -> Result<(Vec<NodeConnection>, HeaderMap), Error> {
    let Some(name) = &scope.name else {
        let mut filter = in_scope(scope);
        filter.protocol = Some(ClientProtocol::Stream);
        if let (Some(vhost), Some(stream)) = (&scope.vhost, &scope.queue) {
            let table = node.metadata().table().read();
            let id = table.queue(vhost, stream).map(|stream| stream.id);
            filter.queues = ConnectionFilter::using(id.as_slice()).queues;
        }
        return Ok(visible_connections(node, access, detail, filter).await);
    };
    let conn = find_connection(node, access, detail, name).await?;
    let info = &conn.info;
    if info.protocol != ClientProtocol::Stream || !scope.includes(&info.vhost, &info.user) {
        return Err(Error::not_found(format!("no stream connection '{name}'")));
    }
    Ok((vec![conn], HeaderMap::new()))
}

fn consumer_json(conn: &NodeConnection, consumer: &StreamConsumerInfo) -> Value {
    let properties = consumer.properties.iter();
    let properties: Map<_, _> = properties.map(|(k, v)| (k.clone(), json!(v))).collect();
    json!({
        "subscription_id": consumer.id,
        "credits": consumer.credits,
        "consumed": consumer.consumed,
        "offset": consumer.offset,
        "offset_lag": consumer.offset_lag,
        "active": consumer.active,
        "activity_status": match (consumer.single_active, consumer.active) {
            (false, _) => "up",
            (true, true) => "single_active",
            (true, false) => "waiting",
        },
        "properties": properties,
        "queue": {"name": consumer.stream, "vhost": conn.info.vhost},
        "connection_details": details_json(conn),
    })
}

fn details_json(conn: &NodeConnection) -> Value {
    let (peer_host, peer_port) = host_and_port(conn.info.peer);
    json!({
        "name": conn.info.name,
        "node": conn.node_name,
        "peer_host": peer_host,
        "peer_port": peer_port,
        "user": conn.info.user,
    })
}
