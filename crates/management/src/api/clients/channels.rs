//! Handlers for channels. A user sees the channels of the connections that the user may see.

use super::connections::{
    ListResponse, NodeConnection, channel_name, decode_path_name, find_connection, host_and_port,
    in_scope,
};
use super::consumers::consumer_rows;
use super::pages::{ConnectionRows, Field, RowNames};
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::stats::channel_stats_json;
use crate::server::extract::{NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use warren_node::{ChannelInfo, ClientProtocol, ConnectionDetail, ConnectionFilter};

const CHANNELS: ConnectionRows<u16> = ConnectionRows {
    detail: ConnectionDetail::Channels,
    fields: &[
        ("name", Field::Channel),
        ("connection_details.name", Field::Connection),
        ("user_provided_name", Field::ClientName),
        ("node", Field::Node),
        ("user", Field::User),
        ("vhost", Field::Vhost),
    ],
    outline: |_, conn| {
        let names = |number| RowNames {
            channel: channel_name(&conn.name, number),
            ..RowNames::default()
        };
        conn.channel_numbers
            .iter()
            .map(|&n| (n, names(n)))
            .collect()
    },
    build: |_, conn| {
        let channels = conn.info.live.iter().flat_map(|live| &live.channels);
        channels
            .map(|c| (c.number, channel_json(conn, c)))
            .collect()
    },
};

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> ListResponse {
    let filter = ConnectionFilter {
        protocol: Some(ClientProtocol::Amqp091),
        ..in_scope(&scope)
    };
    CHANNELS.list(&node, &access, filter, &listing).await
}

pub(crate) async fn list_by_connection(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    let conn = find_connection(&node, &access, ConnectionDetail::Channels, &name).await?;
    Ok(Json(listing.apply(CHANNELS.rows_of(&node, &conn))?))
}

/// Returns one channel. Its name is the connection's name followed by the channel number in
/// parentheses.
pub(crate) async fn get(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let name = decode_path_name(&name);
    let not_found = || Error::not_found(format!("no channel '{name}'"));
    let (connection, _) = name.rsplit_once(" (").ok_or_else(not_found)?;
    let of_connection = ConnectionFilter::named(connection);
    // Run both concurrently, so that an unresponsive node costs only one timeout.
    let (conn, mut consumers) = tokio::join!(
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
    let row = CHANNELS
        .rows_of(&node, &conn)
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

fn channel_json(conn: &NodeConnection, channel: &ChannelInfo) -> Value {
    let (peer_host, peer_port) = host_and_port(conn.info.peer);
    conn.with_client_name(json!({
        "name": channel_name(&conn.info.name, channel.number),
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
    }))
}
