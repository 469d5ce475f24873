//! The links that should run and have failed or are stuck, for the health check, the overview and the doctor.

use super::status::observe;
use crate::api::health::checks;
use crate::auth::access::Access;
use crate::server::extract::NodeState;
use axum::extract::State;
use axum::response::Response;
use serde_json::json;
use std::fmt;
use warren_api_types::links;
use warren_links::{LinkId, LinkKind, Status};
use warren_node::Node;

/// Maximum number of links that a summary lists.
const LISTED_MAX: usize = 20;

/// A link that has failed or is stuck.
pub(crate) struct FailedLink {
    pub(crate) id: LinkId,
    pub(crate) node: Option<String>,
    /// The API's `failed_end`.
    pub(crate) end: &'static str,
    pub(crate) reason: String,
    /// Whether the link is connected, and only waits for its destination.
    pub(crate) is_stuck: bool,
    pub(crate) status: Status,
}

impl FailedLink {
    fn describe(&self) -> links::FailedLink {
        let is_federation = self.id.kind != LinkKind::Shovel;
        links::FailedLink {
            vhost: self.id.vhost.clone(),
            kind: self.id.kind.name().to_owned(),
            name: self.id.name.clone(),
            node: self.node.clone(),
            failed_end: self.end.to_owned(),
            reason: self.reason.clone(),
            halted: self.status.is_halted,
            id: is_federation.then(|| format!("{:08x}", self.id.short())),
            upstream: is_federation.then(|| self.id.upstream.clone()),
        }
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

/// Returns the failed links of all virtual hosts.
async fn find(node: &Node) -> Vec<FailedLink> {
    let mut links = find_with_stuck(node).await;
    links.retain(|link| !link.is_stuck);
    links
}

/// Returns the failed and stuck links of all virtual hosts, except those that an operator has paused.
pub(crate) async fn find_with_stuck(node: &Node) -> Vec<FailedLink> {
    if !node.metadata().table().read().has_link_states() {
        return Vec::new();
    }
    let links = observe(node, None).await.into_iter();
    let failed = links.filter(|link| !link.is_paused).filter_map(|link| {
        let stuck = link.stuck().map(|reason| ("destination", reason));
        let is_stuck = stuck.is_some();
        let (end, reason) = stuck.or_else(|| link.failure())?;
        Some(FailedLink {
            is_stuck,
            id: link.id,
            node: link.node,
            end,
            reason,
            status: link.status,
        })
    });
    failed.collect()
}

/// Like [`find`], but returns nothing for a user who may not see all virtual hosts.
pub(crate) async fn find_for(node: &Node, access: &Access) -> Vec<FailedLink> {
    match access.is_monitor() {
        true => find(node).await,
        false => Vec::new(),
    }
}

/// Lists the first of the failed links.
pub(crate) fn list(failed: &[FailedLink]) -> Vec<links::FailedLink> {
    failed
        .iter()
        .take(LISTED_MAX)
        .map(FailedLink::describe)
        .collect()
}

/// The health check that fails while a link that should run has failed.
pub(crate) async fn check(State(node): NodeState) -> Response {
    let failed = find(&node).await;
    let Some(first) = failed.first() else {
        return checks::ok();
    };
    let (count, end, reason) = (failed.len(), first.end, &first.reason);
    let reason = format!("failed links: {count}; the first is {first}: {end}: {reason}");
    checks::failed(&reason, json!({"links": list(&failed)}))
}
