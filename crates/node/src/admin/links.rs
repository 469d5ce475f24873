//! Collects the status of shovels and federation links from all nodes, and restarts links.

use crate::admin::Admin;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_links::{LinkId, Report, Supervisor};
use warren_model::NodeId;
use warren_node_core::cluster::rpc::AdminRequest;

/// Maximum reports per response.
pub(super) const REPORTS_PER_PAGE: usize = 1000;

impl Admin {
    /// Returns this node's shovels and federation links.
    pub fn forwarding(&self) -> &Supervisor {
        &self.links
    }

    /// Returns the reports of the nodes that respond within `timeout`, by node and link.
    pub async fn link_reports(&self, timeout: Duration) -> BTreeMap<(NodeId, LinkId), Report> {
        if !self.cluster.metadata().table().read().has_link_states() {
            return BTreeMap::new();
        }
        let until = Instant::now() + timeout;
        let collect = |node| async move {
            let mut all: Vec<Report> = Vec::new();
            loop {
                let after = all.last().map(|report| report.id.clone());
                let request = AdminRequest::Links { after };
                let page: Vec<Report> = self.cluster.admin_request(node, &request, until).await?;
                let is_last = page.len() < REPORTS_PER_PAGE;
                all.extend(page);
                if is_last {
                    return Some(all);
                }
            }
        };
        let responses = self
            .cluster
            .request_all(collect)
            .await
            .responses
            .into_iter();
        let by_link = |(node, reports): (NodeId, Vec<Report>)| {
            reports
                .into_iter()
                .map(move |report| ((node, report.id.clone()), report))
        };
        responses.flat_map(by_link).collect()
    }

    /// Restarts a link on `node`. Returns whether it runs there, or `None` on timeout.
    pub async fn restart_link(&self, node: NodeId, id: LinkId, timeout: Duration) -> Option<bool> {
        let request = AdminRequest::RestartLink { id };
        self.cluster
            .admin_request(node, &request, Instant::now() + timeout)
            .await
    }
}
