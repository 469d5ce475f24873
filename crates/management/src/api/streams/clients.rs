//! Handlers that list the connections, publishers and consumers of the stream protocol, in
//! RabbitMQ's format. Users see the same connections as in `/api/connections`.

use crate::api::clients::connections::{
    CONNECTIONS, ListResponse, NodeConnection, connection_json, find_connection, host_and_port,
    in_scope, visible_connections,
};
use crate::api::clients::consumers::{ConsumerKey, consumer_key, consumer_names};
use crate::api::clients::pages::{ConnectionRows, Field, RowNames};
use crate::auth::access::Access;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use std::sync::Arc;
use warren_node::{
    ClientProtocol, ConnectionDetail, ConnectionFilter, Node, StreamConsumerInfo,
    StreamPublisherInfo,
};

/// The fields of publishers and consumers that are known without waking a connection.
const FIELDS: &[(&str, Field)] = &[
    ("queue.name", Field::Queue),
    ("queue.vhost", Field::Vhost),
    ("connection_details.name", Field::Connection),
    ("connection_details.node", Field::Node),
    ("connection_details.user", Field::User),
];

const PUBLISHERS: ConnectionRows<u32> = ConnectionRows {
    detail: ConnectionDetail::Consumers,
    fields: FIELDS,
    outline: |_, conn| {
        let names = |queue| RowNames {
            queue,
            ..RowNames::default()
        };
        conn.publishers
            .iter()
            .map(|(id, stream)| (*id, names(stream.clone())))
            .collect()
    },
    build: |_, conn| {
        let publishers = conn.info.live.iter().flat_map(|l| &l.stream_publishers);
        publishers
            .map(|p| (p.id.into(), publisher_json(conn, p)))
            .collect()
    },
};

const CONSUMERS: ConnectionRows<ConsumerKey> = ConnectionRows {
    detail: ConnectionDetail::Consumers,
    fields: FIELDS,
    outline: consumer_names,
    build: |_, conn| {
        // Both lists have the connection's subscriptions, in the same order.
        conn.info
            .live
            .iter()
            .flat_map(|live| live.consumers.iter().zip(&live.stream_consumers))
            .map(|(common, consumer)| (consumer_key(common), consumer_json(conn, consumer)))
            .collect()
    },
};

pub(crate) async fn connections(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    list(CONNECTIONS, &node, &access, &scope, &listing).await
}

pub(crate) async fn connection(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
) -> Result<Json<Value>, Error> {
    let conn = find(&node, &access, &scope, ConnectionDetail::Connections).await?;
    Ok(Json(connection_json(&conn)))
}

pub(crate) async fn publishers(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    let (Some(vhost), Some(stream)) = (&scope.vhost, &scope.queue) else {
        return list(PUBLISHERS, &node, &access, &scope, &listing).await;
    };
    let id = node
        .metadata()
        .table()
        .read()
        .queue(vhost, stream)
        .map(|stream| stream.id);
    let filter = ConnectionFilter {
        vhost: Some(vhost.clone()),
        protocol: Some(ClientProtocol::Stream),
        ..ConnectionFilter::using(id.as_slice())
    };
    let (all, headers) = visible_connections(&node, &access, PUBLISHERS.detail, filter).await;
    let rows = all.iter().flat_map(|conn| PUBLISHERS.rows_of(&node, conn));
    let rows = rows.filter(|row| row["queue"]["name"] == *stream).collect();
    Ok((headers, Json(listing.apply(rows)?)))
}

pub(crate) async fn consumers(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    list(CONSUMERS, &node, &access, &scope, &listing).await
}

/// Lists the rows of the stream connections in the scope. A named connection must exist.
async fn list<K: Ord + Send>(
    rows: ConnectionRows<K>,
    node: &Arc<Node>,
    access: &Access,
    scope: &Scope,
    listing: &Listing,
) -> ListResponse {
    if scope.name.is_some() {
        let conn = find(node, access, scope, rows.detail).await?;
        let body = listing.apply(rows.rows_of(node, &conn))?;
        return Ok((HeaderMap::new(), Json(body)));
    }
    let filter = ConnectionFilter {
        protocol: Some(ClientProtocol::Stream),
        ..in_scope(scope)
    };
    rows.list(node, access, filter, listing).await
}

/// Finds the stream connection that the scope names.
async fn find(
    node: &Arc<Node>,
    access: &Access,
    scope: &Scope,
    detail: ConnectionDetail,
) -> Result<NodeConnection, Error> {
    let name = scope.name.as_deref().unwrap_or_default();
    let conn = find_connection(node, access, detail, name).await?;
    let info = &conn.info;
    if info.protocol != ClientProtocol::Stream || !scope.includes(&info.vhost, &info.user) {
        return Err(Error::not_found(format!("no stream connection '{name}'")));
    }
    Ok(conn)
}

fn publisher_json(conn: &NodeConnection, publisher: &StreamPublisherInfo) -> Value {
    json!({
        "publisher_id": publisher.id,
        "reference": publisher.reference,
        "published": publisher.published,
        "confirmed": publisher.confirmed,
        "errored": publisher.errored,
        "queue": {"name": publisher.stream, "vhost": conn.info.vhost},
        "connection_details": details_json(conn),
    })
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
