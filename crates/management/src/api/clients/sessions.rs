//! The handler for the sessions and links of an AMQP 1.0 connection.

use super::connections::{NodeConnection, find_connection};
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use warren_node::{ClientProtocol, ConnectionDetail, Node, SessionInfo};

pub(crate) async fn list_by_connection(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(name): PathParams<String>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    let conn = find_connection(&node, &access, ConnectionDetail::Connections, &name).await?;
    let sessions = sessions_of(&node, &conn).await?;
    let rows = sessions.iter().map(session_json).collect();
    Ok(Json(listing.apply(rows)?))
}

async fn sessions_of(node: &Node, conn: &NodeConnection) -> Result<Vec<SessionInfo>, Error> {
    if conn.info.protocol != ClientProtocol::Amqp10 {
        return Ok(Vec::new());
    }
    let (name, admin) = (&conn.info.name, node.admin());
    let is_silent = || Error::unavailable(format!("connection '{name}' did not report in time"));
    let (numbers, detail) = ([conn.info.number].into(), ConnectionDetail::Sessions);
    let found = admin.numbered_connections(conn.node, numbers, detail, PEER_TIMEOUT);
    let info = found
        .await
        .ok_or_else(is_silent)?
        .into_iter()
        .find(|info| info.name == *name)
        .ok_or_else(|| Error::not_found(format!("no connection '{name}'")))?;
    Ok(info.live.ok_or_else(is_silent)?.sessions)
}

fn session_json(session: &SessionInfo) -> Value {
    let mut row = json!(session);
    for direction in ["incoming_links", "outgoing_links"] {
        for link in row[direction].as_array_mut().into_iter().flatten() {
            if link["max_message_size"].is_null() {
                link["max_message_size"] = json!("unlimited");
            }
        }
    }
    row
}
