//! Detects that a queue has changed the order of its ready messages during a scan, whose bookmark
//! would then skip or repeat some.

use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use axum::http::StatusCode;
use warren_model::queue_settings::PriorityScale;
use warren_model::{FeatureLevel, QueueId};
use warren_node::Node;

/// Precedes the order's name in a bookmark.
pub(super) const SEPARATOR: char = '.';

/// The order in which a scan began.
pub(super) struct ScanOrder {
    queue: QueueId,
    pub(super) name: String,
}

impl ScanOrder {
    /// `resumed` is the order that the request's bookmark names. Returns `None` while a node may be
    /// unable to parse such a bookmark.
    pub(super) fn new(node: &Node, queue: QueueId, resumed: Option<&str>) -> Option<Self> {
        let name = (resumed.map(str::to_owned)).or_else(|| current_name(node, queue))?;
        Some(Self { queue, name })
    }

    /// Fails if the order has changed. The queue's leader may know of a change before this node does,
    /// so the last check of a scan waits for the routing table.
    pub(super) async fn check(&self, node: &Node, is_last: bool) -> Result<(), Error> {
        if is_last {
            let barrier = node.metadata().barrier(PEER_TIMEOUT).await;
            barrier.map_err(|error| Error::unavailable(error.to_string()))?;
        }
        if current_name(node, self.queue).is_none_or(|name| name == self.name) {
            return Ok(());
        }
        Err(Error::new(
            StatusCode::CONFLICT,
            "conflict",
            "the queue's priorities or grouping changed during the operation; repeat it from the start for the remaining messages",
        ))
    }
}

fn current_name(node: &Node, queue: QueueId) -> Option<String> {
    let table = node.metadata().table().read();
    let settings = table.queue_settings(&table.queue_by_id(queue)?);
    (table.level() >= FeatureLevel::ARGUMENT_UPDATES).then(|| match settings.priority_scale() {
        _ if settings.group_by.is_some() => "grouped".to_owned(),
        PriorityScale::Classic(max) => max.to_string(),
        PriorityScale::Quorum => "quorum".to_owned(),
    })
}
