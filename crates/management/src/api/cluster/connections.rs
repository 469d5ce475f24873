//! Handlers for the client connections, channels and consumers of the whole cluster.
//!
//! Each request queries all running nodes concurrently. Nodes that do not respond in time are
//! omitted and listed in the `warren-silent-nodes` header. As in RabbitMQ, a user without the
//! `monitoring` or `administrator` tag sees only their own connections. Users may always close
//! their own connections.

use crate::auth::access::{Access, current_actor};
use crate::error::Error;
use crate::json::arguments;
use crate::json::stats::{channel_stats_json, put_counter};
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use warren_model::{NodeId, QueueId};
use warren_node::{
    ChannelInfo, ConnectionDetail, ConnectionInfo, ConnectionStatus, ConsumerInfo, Node,
};

/// Response header that lists the nodes that did not respond.
pub(crate) const UNRESPONSIVE_NODES_HEADER: HeaderName =
    HeaderName::from_static("warren-silent-nodes");
/// Request header that gives the reason for closing a connection.
const REASON_HEADER: &str = "x-reason";

/// A connection and the node that serves it.
pub(crate) struct NodeConnection {
    node: NodeId,
    pub(crate) node_name: String,
    pub(crate) info: ConnectionInfo,
}

/// The response headers and body of a listing.
pub(crate) type ListResponse = Result<(HeaderMap, Json<Value>), Error>;

/// Returns the connections that the user may see and that match `filter`, sorted by name, and a
/// header that lists unresponsive nodes.
pub(crate) async fn visible_connections(
    node: &Arc<Node>,
    access: &Access,
    detail: ConnectionDetail,
    filter: impl Fn(&ConnectionInfo) -> bool,
) -> (Vec<NodeConnection>, HeaderMap) {
    let reports = node.admin().connections(detail, PEER_TIMEOUT).await;
    let table = node.metadata().table().read();
    let name_of = |id: NodeId| table.node(id).map_or(String::new(), |n| n.name.clone());
    let mut all = Vec::new();
    for (id, infos) in reports.responses {
        let node_name = name_of(id);
        let visible = infos
            .into_iter()
            .filter(|info| (access.is_monitor() || access.owns(info)) && filter(info));
        all.extend(visible.map(|info| NodeConnection {
            node: id,
            node_name: node_name.clone(),
            info,
        }));
    }
    all.sort_by(|a, b| a.info.name.cmp(&b.info.name));
    (
        all,
        unresponsive_nodes_header(reports.unresponsive.iter().map(|id| name_of(*id))),
    )
}

/// Builds the header that lists unresponsive nodes. The map is empty if there are none.
pub(crate) fn unresponsive_nodes_header(names: impl Iterator<Item = String>) -> HeaderMap {
    let names: Vec<String> = names.collect();
    let mut headers = HeaderMap::new();
    if !names.is_empty()
        && let Ok(value) = HeaderValue::from_str(&names.join(","))
    {
        headers.insert(UNRESPONSIVE_NODES_HEADER, value);
    }
    headers
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> ListResponse {
    list_connections(&node, &access, &parameters, |_| true).await
}

pub(crate) async fn list_by_vhost(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> ListResponse {
    list_connections(&node, &access, &parameters, |info| info.vhost == vhost).await
}

pub(crate) async fn list_by_user(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(user): PathParams<String>,
    parameters: QueryParams,
) -> ListResponse {
    list_connections(&node, &access, &parameters, |info| info.user == user).await
}

async fn list_connections(
    node: &Arc<Node>,
    access: &Access,
    parameters: &QueryParams,
    filter: impl Fn(&ConnectionInfo) -> bool,
) -> ListResponse {
    let listing = Listing::new(parameters)?;
    let (all, headers) =
        visible_connections(node, access, ConnectionDetail::Connections, filter).await;
    let rows = listing.apply(all.iter().map(connection_json).collect())?;
    Ok((headers, Json(rows)))
}

/// Finds a connection by name and checks that the user may see it.
pub(crate) async fn find_connection(
    node: &Arc<Node>,
    access: &Access,
    detail: ConnectionDetail,
    name: &str,
) -> Result<NodeConnection, Error> {
    let name = &decode_path_name(name);
    // Search all connections and authorize afterwards, so that a user without access gets 401
    // rather than 404.
    let reports = node.admin().connections(detail, PEER_TIMEOUT).await;
    let found = reports.responses.into_iter().find_map(|(id, infos)| {
        let info = infos.into_iter().find(|info| info.name == *name)?;
        Some((id, info))
    });
    let (id, info) = found.ok_or_else(|| Error::not_found(format!("no connection '{name}'")))?;
    if !access.owns(&info) {
        access.require_monitor()?;
    }
    let table = node.metadata().table().read();
    let node_name = table.node(id).map_or(String::new(), |n| n.name.clone());
    Ok(NodeConnection {
        node: id,
        node_name,
        info,
    })
}

pub(crate) async fn get(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let conn = find_connection(&node, &access, ConnectionDetail::Connections, &name).await?;
    Ok(Json(connection_json(&conn)))
}

/// Closes a connection with reply code 320 and the given reason.
pub(crate) async fn close(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    headers: HeaderMap,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Error> {
    let conn = find_connection(&node, &access, ConnectionDetail::Connections, &name).await?;
    if !access.owns(&conn.info) {
        access.require_administrator()?;
    }
    close_one(&node, &conn, &close_reason(&headers)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Closes all connections of a user.
pub(crate) async fn close_by_user(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    headers: HeaderMap,
    PathParams(user): PathParams<String>,
) -> Result<impl IntoResponse, Error> {
    let belongs_to_user = |info: &ConnectionInfo| info.user == user;
    let (all, headers_out) = visible_connections(
        &node,
        &access,
        ConnectionDetail::Connections,
        belongs_to_user,
    )
    .await;
    let reason = close_reason(&headers);
    for conn in &all {
        match close_one(&node, conn, &reason).await {
            // The connection closed in the meantime.
            Err(error) if error.is_not_found() => {}
            result => result?,
        }
    }
    Ok((StatusCode::NO_CONTENT, headers_out))
}

fn close_reason(headers: &HeaderMap) -> String {
    let header_value = headers
        .get(REASON_HEADER)
        .and_then(|value| value.to_str().ok());
    header_value
        .filter(|reason| !reason.is_empty())
        .unwrap_or("Closed via management API")
        .to_owned()
}

async fn close_one(node: &Arc<Node>, conn: &NodeConnection, reason: &str) -> Result<(), Error> {
    let closed = node
        .admin()
        .close_connection(
            &current_actor(),
            conn.node,
            &conn.info,
            reason,
            PEER_TIMEOUT,
        )
        .await;
    match closed {
        Some(true) => Ok(()),
        Some(false) => Err(Error::not_found(format!(
            "no connection '{}'",
            conn.info.name
        ))),
        None => Err(Error::unavailable(format!(
            "node '{}' did not respond; the connection may or may not have been closed",
            conn.node_name
        ))),
    }
}

pub(crate) async fn channels(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> ListResponse {
    list_channels(&node, &access, &parameters, |_| true).await
}

pub(crate) async fn channels_of_vhost(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> ListResponse {
    list_channels(&node, &access, &parameters, |info| info.vhost == vhost).await
}

async fn list_channels(
    node: &Arc<Node>,
    access: &Access,
    parameters: &QueryParams,
    filter: impl Fn(&ConnectionInfo) -> bool,
) -> ListResponse {
    let listing = Listing::new(parameters)?;
    let (all, headers) =
        visible_connections(node, access, ConnectionDetail::Channels, filter).await;
    let rows = listing.apply(all.iter().flat_map(channel_rows).collect())?;
    Ok((headers, Json(rows)))
}

pub(crate) async fn channels_of_connection(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let listing = Listing::new(&parameters)?;
    let conn = find_connection(&node, &access, ConnectionDetail::Channels, &name).await?;
    Ok(Json(listing.apply(channel_rows(&conn))?))
}

/// Decodes a connection or channel name from a path. Some clients encode a space as `+`, as in a
/// query string; these names never contain a literal `+`.
fn decode_path_name(name: &str) -> String {
    name.replace('+', " ")
}

/// Returns one channel. Its name is the connection's name followed by the channel number in
/// parentheses.
pub(crate) async fn get_channel(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let name = decode_path_name(&name);
    let not_found = || Error::not_found(format!("no channel '{name}'"));
    let (connection, _) = name.rsplit_once(" (").ok_or_else(not_found)?;
    let of_connection = |info: &ConnectionInfo| info.name == connection;
    // Run both concurrently, so that an unresponsive node costs only one timeout.
    let (conn, (mut consumers, _)) = tokio::join!(
        find_connection(&node, &access, ConnectionDetail::Channels, connection),
        consumer_rows(&node, &access, of_connection),
    );
    let conn = conn.map_err(|error| {
        if error.is_not_found() {
            not_found()
        } else {
            error
        }
    })?;
    let row = channel_rows(&conn)
        .into_iter()
        .find(|row| row["name"] == name.as_str());
    let mut row = row.ok_or_else(not_found)?;
    consumers.retain(|consumer| consumer["channel_details"]["name"] == name.as_str());
    row["consumer_details"] = json!(consumers);
    // RabbitMQ fills these only in its detailed rates mode.
    row["publishes"] = json!([]);
    row["deliveries"] = json!([]);
    Ok(Json(row))
}

pub(crate) async fn consumers(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> ListResponse {
    let listing = Listing::new(&parameters)?;
    let (rows, headers) = consumer_rows(&node, &access, |_| true).await;
    Ok((headers, Json(listing.apply(rows)?)))
}

pub(crate) async fn consumers_of_vhost(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> ListResponse {
    let listing = Listing::new(&parameters)?;
    let (mut rows, headers) = consumer_rows(&node, &access, |_| true).await;
    rows.retain(|row| row["queue"]["vhost"] == vhost.as_str());
    Ok((headers, Json(listing.apply(rows)?)))
}

/// Returns a queue's consumers, which are visible to any user who can see the queue.
pub(crate) async fn consumers_of_queue(node: &Arc<Node>, queue: QueueId) -> Vec<Value> {
    let reports = node
        .admin()
        .connections(ConnectionDetail::Consumers, PEER_TIMEOUT)
        .await;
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
            rows.extend(of_queue.filter_map(|c| consumer_json(&conn, c, &table)));
        }
    }
    rows
}

async fn consumer_rows(
    node: &Arc<Node>,
    access: &Access,
    filter: impl Fn(&ConnectionInfo) -> bool,
) -> (Vec<Value>, HeaderMap) {
    let (all, headers) =
        visible_connections(node, access, ConnectionDetail::Consumers, filter).await;
    let table = node.metadata().table().read();
    let mut rows = Vec::new();
    for conn in &all {
        let consumers = conn.info.live.iter().flat_map(|live| &live.consumers);
        rows.extend(consumers.filter_map(|c| consumer_json(conn, c, &table)));
    }
    (rows, headers)
}

/// Returns the numbers of connections and channels that the user may see, for the overview.
pub(crate) async fn totals(node: &Arc<Node>, access: &Access) -> (u64, u64) {
    let (all, _) = visible_connections(node, access, ConnectionDetail::Connections, |_| true).await;
    let channels = all
        .iter()
        .filter_map(|conn| conn.info.live.as_ref())
        .map(|live| live.channel_count);
    (all.len() as u64, channels.sum())
}

pub(crate) fn connection_json(conn: &NodeConnection) -> Value {
    let info = &conn.info;
    let mut fields = Map::new();
    let (peer_host, peer_port) = host_and_port(info.peer);
    let (host, port) = host_and_port(info.local);
    let properties = arguments::to_json(&info.client_properties);
    let row = json!({
        "name": info.name,
        "node": conn.node_name,
        "type": if info.local.is_some() { "network" } else { "direct" },
        "protocol": if info.local.is_some() { info.protocol.name() } else { "Direct 0-9-1" },
        "user": info.user,
        "user_who_performed_action": info.user,
        "vhost": info.vhost,
        "client_properties": properties,
        "auth_mechanism": info.mechanism,
        "peer_host": peer_host,
        "peer_port": peer_port,
        "host": host,
        "port": port,
        "channel_max": info.channel_max,
        "frame_max": info.frame_max,
        "timeout": info.heartbeat_s,
        "connected_at": info.connected_at,
        "ssl": info.tls.is_some(),
    });
    let client_name = row["client_properties"].get("connection_name").cloned();
    if let Value::Object(row) = row {
        fields.extend(row);
    }
    if let Some(name) = client_name {
        fields.insert("user_provided_name".into(), name);
    }
    // RabbitMQ sends null without TLS, but rabbitmqadmin fails to print a table that contains null.
    if let Some(tls) = &info.tls {
        fields.insert("ssl_protocol".into(), json!(tls.protocol));
        fields.insert("ssl_cipher".into(), json!(tls.cipher));
        fields.insert("peer_cert_subject".into(), json!(tls.subject));
        fields.insert("peer_cert_issuer".into(), json!(tls.issuer));
        fields.insert("peer_cert_validity".into(), json!(tls.validity));
    }
    if let Some(live) = &info.live {
        add_live(&mut fields, live);
    }
    Value::Object(fields)
}

fn add_live(fields: &mut Map<String, Value>, live: &ConnectionStatus) {
    fields.insert("state".into(), json!(live.state));
    fields.insert("channels".into(), json!(live.channel_count));
    put_counter(fields, "recv_oct", live.received);
    put_counter(fields, "send_oct", live.sent);
    fields.insert("recv_cnt".into(), json!(live.reads));
    fields.insert("send_cnt".into(), json!(live.writes));
    fields.insert("send_pend".into(), json!(live.pending));
}

fn channel_rows(conn: &NodeConnection) -> Vec<Value> {
    let channels = conn.info.live.iter().flat_map(|live| &live.channels);
    channels.map(|c| channel_json(conn, c)).collect()
}

fn channel_name(conn: &NodeConnection, number: u16) -> String {
    format!("{} ({number})", conn.info.name)
}

fn channel_json(conn: &NodeConnection, channel: &ChannelInfo) -> Value {
    let (peer_host, peer_port) = host_and_port(conn.info.peer);
    json!({
        "name": channel_name(conn, channel.number),
        "number": channel.number,
        "node": conn.node_name,
        "user": conn.info.user,
        "user_who_performed_action": conn.info.user,
        "vhost": conn.info.vhost,
        "state": if channel.closing { "closing" } else { "running" },
        "transactional": channel.transactional,
        "confirm": channel.confirm,
        "consumer_count": channel.consumers,
        "messages_unacknowledged": channel.unacked,
        "messages_unconfirmed": channel.unconfirmed,
        "messages_uncommitted": channel.uncommitted,
        "acks_uncommitted": channel.acks_uncommitted,
        "prefetch_count": channel.prefetch,
        "global_prefetch_count": channel.global_prefetch,
        "message_stats": channel_stats_json(&channel.stats),
        "connection_details": {"name": conn.info.name, "peer_host": peer_host, "peer_port": peer_port},
    })
}

/// Returns `None` if the queue has been deleted, since its consumers are about to be cancelled.
fn consumer_json(
    conn: &NodeConnection,
    consumer: &ConsumerInfo,
    table: &warren_routing::Table,
) -> Option<Value> {
    let queue = table.queue_by_id(QueueId(consumer.queue))?;
    let (peer_host, peer_port) = host_and_port(conn.info.peer);
    Some(json!({
        "consumer_tag": consumer.tag,
        "queue": {"name": queue.name, "vhost": queue.vhost},
        "ack_required": consumer.acks,
        "exclusive": consumer.exclusive,
        "prefetch_count": consumer.prefetch,
        "arguments": crate::json::arguments::to_json(&consumer.arguments),
        // 0 means no timeout.
        "consumer_timeout": consumer.timeout_ms.or_else(|| table.queue_settings(&queue).consumer_timeout_ms).unwrap_or(0),
        "active": consumer.active && consumer.single_active != Some(false),
        "activity_status": match (consumer.active, consumer.single_active) {
            (false, _) => "suspected_down",
            (true, None) => "up",
            (true, Some(true)) => "single_active",
            (true, Some(false)) => "waiting",
        },
        "channel_details": {
            "connection_name": conn.info.name,
            "name": channel_name(conn, consumer.channel),
            "node": conn.node_name,
            "number": consumer.channel,
            "peer_host": peer_host,
            "peer_port": peer_port,
            "user": conn.info.user,
        },
    }))
}

pub(crate) fn host_and_port(address: Option<SocketAddr>) -> (Value, Value) {
    match address {
        Some(address) => (
            json!(address.ip().to_canonical().to_string()),
            json!(address.port()),
        ),
        None => (Value::Null, Value::Null),
    }
}
