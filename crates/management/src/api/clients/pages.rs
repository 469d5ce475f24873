//! Pages of the lists of connections and channels, which wake only the connections on the page.

use super::connections::{ListResponse, NodeConnection, unresponsive_nodes_header};
use crate::auth::access::Access;
use crate::limits::PEER_TIMEOUT;
use crate::server::listing::{Listing, Selection};
use axum::Json;
use axum::http::HeaderMap;
use serde_json::Value;
use std::collections::BTreeMap;
use warren_model::{NodeId, SessionId};
use warren_node::{ConnectionDetail, ConnectionFilter, ConnectionOutline, Node};

/// The rows that each connection contributes to a list.
pub(super) struct ConnectionRows {
    pub(super) detail: ConnectionDetail,
    pub(super) count: fn(&ConnectionOutline) -> u64,
    pub(super) build: fn(&NodeConnection) -> Vec<Value>,
}

impl ConnectionRows {
    /// Responds with a page in the order of the connections' names, to which the name filter applies.
    pub(super) async fn page(
        self,
        node: &Node,
        access: &Access,
        filter: ConnectionFilter,
        listing: &Listing,
    ) -> ListResponse {
        let Some(filter) = access.restrict(filter) else {
            return Ok((HeaderMap::new(), Json(listing.apply(Vec::new())?)));
        };
        let outlines = node
            .admin()
            .connection_outlines(&filter, PEER_TIMEOUT)
            .await;
        let mut all = Vec::new();
        for (id, of_node) in outlines.responses {
            all.extend(of_node.into_iter().map(|outline| (id, outline)));
        }
        let page = listing.page_in_order(self.select(all, listing))?;
        let sessions: Vec<SessionId> = (page.items.iter())
            .map(|&(node, number, _)| SessionId {
                node,
                number,
                ..SessionId::default()
            })
            .collect();
        let reports = node
            .admin()
            .connections_of(&sessions, self.detail, PEER_TIMEOUT)
            .await;

        let name_of = |id: NodeId| {
            let table = node.metadata().table().read();
            table.node(id).map_or(String::new(), |n| n.name.clone())
        };
        let mut rows = BTreeMap::new();
        for (id, infos) in reports.responses {
            for info in infos {
                let conn = NodeConnection {
                    node: id,
                    node_name: name_of(id),
                    info,
                };
                for (index, row) in (0..).zip((self.build)(&conn)) {
                    rows.insert((id, conn.info.number, index), row);
                }
            }
        }
        let mut silent = [outlines.unresponsive, reports.unresponsive].concat();
        silent.sort_unstable();
        silent.dedup();
        let headers = unresponsive_nodes_header(silent.into_iter().map(name_of));
        Ok((headers, Json(listing.render(page, |key| rows.remove(&key)))))
    }

    /// Returns the node, the connection number and the index within that connection of each row.
    fn select(
        &self,
        mut all: Vec<(NodeId, ConnectionOutline)>,
        listing: &Listing,
    ) -> Selection<(NodeId, u64, u64)> {
        all.sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));
        let mut selection = Selection::default();
        for (node, outline) in all {
            let mut names = outline.client_name.iter().chain([&outline.name]);
            let is_match = names.any(|name| listing.matches_name(name));
            for index in 0..(self.count)(&outline).min(u16::MAX.into()) {
                selection.add((node, outline.number, index), is_match);
            }
        }
        selection
    }
}
