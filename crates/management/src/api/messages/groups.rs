//! The handler that lists a queue's blocked message groups. It requires the read permission, because
//! keys are message data.

use super::holders::{self, Holder};
use super::scan::find_queue;
use crate::auth::access::{Access, HttpLogin};
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams};
use axum::extract::State;
use axum::{Extension, Json};
use warren_api_types::queues::BlockedGroup;
use warren_node::browse;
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
    let ids = groups.iter().filter_map(|group| group.consumer).collect();
    let holders = holders::describe(&node, (&vhost, &access), ids).await;
    let row = |group: &protocol::BlockedGroup| {
        let holder = group.consumer.and_then(|id| holders.get(&id));
        describe(group, holder.cloned().unwrap_or_default())
    };
    Ok(Json(groups.iter().map(row).collect()))
}

fn describe(group: &protocol::BlockedGroup, holder: Holder) -> BlockedGroup {
    let reason = match group.reason {
        BlockReason::Unacked => "unacked",
        BlockReason::Delayed => "delayed",
    };
    BlockedGroup {
        key: key_text(group),
        reason: reason.to_owned(),
        consumer: holder.consumer,
        connection: holder.connection,
        age_ms: group.age_ms,
        count: group.waiting,
    }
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
