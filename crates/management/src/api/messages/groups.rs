//! The handler that lists a queue's blocked message groups. It requires the read permission, because
//! keys are message data.

use super::scan::find_queue;
use crate::auth::access::{Access, HttpLogin};
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams};
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::queues::BlockedGroup;
use warren_model::{ConsumerId, SessionId};
use warren_node::{ConnectionDetail, ConnectionInfo, NodeResponses, browse};
use warren_queue::protocol::{self, BlockReason};

/// Maximum number of groups in a response.
const LISTED_MAX: u32 = 100;

/// Returns the blocked groups with the most waiting messages.
pub(crate) async fn list(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Json<Vec<BlockedGroup>>, Error> {
    let queue = find_queue(&node, &login, &vhost, &name, false).await?;
    let groups = browse::blocked_groups(node.admin(), queue, LISTED_MAX).await?;
    let holders = groups.iter().filter_map(|group| group.consumer);
    let sessions: Vec<SessionId> = holders.map(|holder| holder.session).collect();
    let connections = node
        .admin()
        .connections_of(&sessions, ConnectionDetail::Consumers, PEER_TIMEOUT)
        .await;
    let row = |group| {
        let connection = connection_of(group, &connections);
        // After a restart of its node, the number may belong to any other connection.
        describe(group, connection.filter(|c| c.vhost == vhost), &access)
    };
    Ok(Json(groups.iter().map(row).collect()))
}

fn connection_of<'a>(
    group: &protocol::BlockedGroup,
    connections: &'a NodeResponses<Vec<ConnectionInfo>>,
) -> Option<&'a ConnectionInfo> {
    let session = group.consumer?.session;
    let mut of_node = connections.get(session.node)?.iter();
    of_node.find(|connection| connection.number == session.number)
}

fn describe(
    group: &protocol::BlockedGroup,
    connection: Option<&ConnectionInfo>,
    access: &Access,
) -> BlockedGroup {
    let visible = connection.filter(|connection| access.is_monitor() || access.owns(connection));
    let reason = match group.reason {
        BlockReason::Unacked => "unacked",
        BlockReason::Delayed => "delayed",
    };
    BlockedGroup {
        key: key_text(group),
        reason: reason.to_owned(),
        consumer: group
            .consumer
            .and_then(|holder| tag_of(holder, connection?)),
        connection: visible.map(|connection| connection.name.clone()),
        age_ms: group.age_ms,
        count: group.waiting,
    }
}

fn tag_of(holder: ConsumerId, connection: &ConnectionInfo) -> Option<String> {
    let mut consumers = connection.live.as_ref()?.consumers.iter();
    let consumer = consumers.find(|consumer| consumer.number == Some(holder.number))?;
    Some(consumer.tag.clone())
}

/// Formats a key. Bytes that are not UTF-8 become `\xNN`, so that binary keys can be told apart.
pub(crate) fn key_text(group: &protocol::BlockedGroup) -> String {
    let mut text = String::new();
    for chunk in group.key.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text.extend(group.is_truncated.then_some('…'));
    text
}
