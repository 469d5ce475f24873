//! Handlers for the client connections of the whole cluster.
//!
//! Each request queries all running nodes concurrently. Nodes that do not respond in time are
//! omitted and listed in the `warren-silent-nodes` header. As in RabbitMQ, a user without the
//! `monitoring` or `administrator` tag sees only their own connections. Users may always close
//! their own connections.

use super::pages::{ConnectionRows, Field, RowNames};
use crate::auth::access::{Access, current_actor};
use crate::error::Error;
use crate::json::arguments;
use crate::json::stats::{channel_stats_json, put_counter};
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use warren_model::NodeId;
use warren_node::{
    ClientProtocol, ConnectionCounts, ConnectionDetail, ConnectionFilter, ConnectionInfo,
    ConnectionStatus, Node,
};

/// Response header that lists the nodes that did not respond.
pub(crate) const UNRESPONSIVE_NODES_HEADER: HeaderName =
    HeaderName::from_static("warren-silent-nodes");
/// Request header that gives the reason for closing a connection.
const REASON_HEADER: &str = "x-reason";

pub(crate) const CONNECTIONS: ConnectionRows<()> = ConnectionRows {
    detail: ConnectionDetail::Connections,
    fields: &[
        ("name", Field::Connection),
        ("user_provided_name", Field::ClientName),
        ("node", Field::Node),
        ("user", Field::User),
        ("vhost", Field::Vhost),
    ],
    outline: |_, _| vec![((), RowNames::default())],
    build: |_, conn| vec![((), connection_json(conn))],
};

/// A connection and the node that serves it.
pub(crate) struct NodeConnection {
    pub(super) node: NodeId,
    pub(crate) node_name: String,
    pub(crate) info: ConnectionInfo,
}

impl NodeConnection {
    /// Adds the client's name, if it has one, to the row of a channel or consumer. rabbitmqadmin
    /// fails to print a table that contains null.
    pub(super) fn with_client_name(&self, mut row: Value) -> Value {
        if let Some(name) = self.info.client_name() {
            row["user_provided_name"] = name.into();
        }
        row
    }
}

/// The response headers and body of a listing.
pub(crate) type ListResponse = Result<(HeaderMap, Json<Value>), Error>;

/// Returns the connections that the user may see and that match `filter`, sorted by name, and a
/// header that lists unresponsive nodes.
pub(crate) async fn visible_connections(
    node: &Arc<Node>,
    access: &Access,
    detail: ConnectionDetail,
    filter: ConnectionFilter,
) -> (Vec<NodeConnection>, HeaderMap) {
    let Some(filter) = access.restrict(filter) else {
        return (Vec::new(), HeaderMap::new());
    };
    let reports = node
        .admin()
        .connections(&filter, detail, PEER_TIMEOUT)
        .await;
    let table = node.metadata().table().read();
    let name_of = |id: NodeId| table.node(id).map_or(String::new(), |n| n.name.clone());
    let mut all = Vec::new();
    for (id, infos) in reports.responses {
        let node_name = name_of(id);
        all.extend(infos.into_iter().map(|info| NodeConnection {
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

/// Selects the connections of the virtual host and the user in a request's path.
pub(crate) fn in_scope(scope: &Scope) -> ConnectionFilter {
    ConnectionFilter {
        vhost: scope.vhost.clone(),
        user: scope.user.clone(),
        ..ConnectionFilter::default()
    }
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
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    CONNECTIONS
        .list(&node, &access, in_scope(&scope), &listing)
        .await
}

/// Finds a connection by name and checks that the user may see it.
pub(crate) async fn find_connection(
    node: &Arc<Node>,
    access: &Access,
    detail: ConnectionDetail,
    name: &str,
) -> Result<NodeConnection, Error> {
    let name = &decode_path_name(name);
    // Authorize afterwards, so that a user without access gets 401 rather than 404.
    let filter = ConnectionFilter::named(name);
    let reports = node
        .admin()
        .connections(&filter, detail, PEER_TIMEOUT)
        .await;
    let found = reports
        .responses
        .into_iter()
        .find_map(|(id, infos)| Some((id, infos.into_iter().next()?)));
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
    let filter = ConnectionFilter::of_user(&user);
    let (all, headers_out) =
        visible_connections(&node, &access, ConnectionDetail::Connections, filter).await;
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

/// Decodes a connection or channel name from a path. Some clients encode a space as `+`, as in a
/// query string; these names never contain a literal `+`.
pub(super) fn decode_path_name(name: &str) -> String {
    name.replace('+', " ")
}

/// Returns the numbers of connections and channels that the user may see, for the overview.
pub(crate) async fn totals(node: &Arc<Node>, access: &Access) -> ConnectionCounts {
    match access.restrict(ConnectionFilter::default()) {
        Some(filter) => node.admin().count_connections(&filter, PEER_TIMEOUT).await,
        None => ConnectionCounts::default(),
    }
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
        "protocol": if info.local.is_some() { info.protocol_name() } else { "Direct 0-9-1" },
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
    let client_name = client_name.or_else(|| info.client_name().map(Value::from));
    if let Value::Object(row) = row {
        fields.extend(row);
    }
    if let Some(name) = client_name {
        fields.insert("user_provided_name".into(), name);
    }
    if let Some(container_id) = &info.container_id {
        fields.insert("container_id".into(), json!(container_id));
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
        // Such a connection has no channels that could show its messages.
        if !matches!(
            info.protocol,
            ClientProtocol::Amqp091 | ClientProtocol::Stream
        ) {
            fields.insert("message_stats".into(), channel_stats_json(&live.stats));
        }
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

pub(super) fn channel_name(connection: &str, number: u16) -> String {
    format!("{connection} ({number})")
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
