//! The links that should run and have failed, for the health check, the overview and the doctor.

use super::status::observe;
use crate::auth::access::Access;
use crate::server::extract::NodeState;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};
use std::fmt;
use warren_links::{LinkId, LinkKind, Status};
use warren_node::Node;

/// Maximum number of links that a summary lists.
const LISTED_MAX: usize = 20;

/// A link that has failed.
pub(crate) struct FailedLink {
    pub(crate) id: LinkId,
    pub(crate) node: Option<String>,
    /// The API's `failed_end`.
    pub(crate) end: &'static str,
    pub(crate) reason: String,
    pub(crate) status: Status,
}

impl FailedLink {
    fn json(&self) -> Value {
        let LinkId {
            vhost, kind, name, ..
        } = &self.id;
        let mut row = json!({
            "vhost": vhost, "type": kind.name(), "name": name, "node": self.node,
            "failed_end": self.end, "reason": self.reason, "halted": self.status.is_halted,
        });
        if *kind != LinkKind::Shovel {
            row["id"] = json!(format!("{:08x}", self.id.short()));
            row["upstream"] = json!(self.id.upstream);
        }
        row
    }
}

/// Writes the link's kind and names.
impl fmt::Display for FailedLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LinkId {
            vhost,
            kind,
            name,
            upstream,
            ..
        } = &self.id;
        write!(f, "{} '{name}' in vhost '{vhost}'", kind.name())?;
        match kind {
            LinkKind::Shovel => Ok(()),
            LinkKind::Exchange | LinkKind::Queue => write!(f, " from upstream '{upstream}'"),
        }
    }
}

/// Returns the failed links of all virtual hosts, except those that an operator has paused.
async fn find(node: &Node) -> Vec<FailedLink> {
    if !node.metadata().table().read().has_link_states() {
        return Vec::new();
    }
    let links = observe(node, None).await.into_iter();
    let failed = links.filter(|link| !link.is_paused).filter_map(|link| {
        let (end, reason) = link.failure()?;
        Some(FailedLink {
            id: link.id,
            node: link.node,
            end,
            reason,
            status: link.status,
        })
    });
    failed.collect()
}

/// Like [`find`], but returns nothing for a user who may not read the status of links.
pub(crate) async fn find_for(node: &Node, access: &Access) -> Vec<FailedLink> {
    match access.is_monitor() {
        true => find(node).await,
        false => Vec::new(),
    }
}

/// Lists the first of the failed links.
pub(crate) fn list(failed: &[FailedLink]) -> Value {
    failed
        .iter()
        .take(LISTED_MAX)
        .map(FailedLink::json)
        .collect()
}

/// The health check that fails while a link that should run has failed.
pub(crate) async fn check(State(node): NodeState) -> (StatusCode, Json<Value>) {
    let failed = find(&node).await;
    let Some(first) = failed.first() else {
        return (StatusCode::OK, Json(json!({"status": "ok"})));
    };
    let (count, end, reason) = (failed.len(), first.end, &first.reason);
    let reason = format!("failed links: {count}; the first is {first}: {end}: {reason}");
    let body = json!({"status": "failed", "reason": reason, "links": list(&failed)});
    (StatusCode::SERVICE_UNAVAILABLE, Json(body))
}
