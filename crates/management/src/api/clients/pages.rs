//! Lists of connections and of their objects. A page is chosen from the connections' outlines, and
//! wakes only the connections on it, unless it is sorted by a field that outlines lack.

use super::connections::{
    ListResponse, NodeConnection, unresponsive_nodes_header, visible_connections,
};
use crate::auth::access::Access;
use crate::limits::PEER_TIMEOUT;
use crate::server::listing::{Listing, Selection};
use axum::Json;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::{NodeId, SessionId};
use warren_node::{ConnectionDetail, ConnectionFilter, ConnectionOutline, Node};

/// The rows that each connection contributes to a list. `K` identifies a row in its connection.
pub(crate) struct ConnectionRows<K: 'static> {
    pub(crate) detail: ConnectionDetail,
    /// The fields of a row that are known without waking its connection.
    pub(crate) fields: &'static [(&'static str, Field)],
    pub(crate) outline: fn(&Node, &ConnectionOutline) -> Vec<(K, RowNames)>,
    pub(crate) build: fn(&Node, &NodeConnection) -> Vec<(K, Value)>,
}

/// The names of one row. Those that it lacks are empty.
#[derive(Default)]
pub(crate) struct RowNames {
    pub(crate) channel: String,
    pub(crate) tag: String,
    pub(crate) queue: String,
}

/// The source of a field's value.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Node,
    Connection,
    ClientName,
    User,
    Vhost,
    Channel,
    Tag,
    Queue,
}

/// A row that may be on the page.
struct Candidate<'a, K> {
    node: NodeId,
    node_name: &'a str,
    connection: &'a ConnectionOutline,
    key: K,
    names: RowNames,
}

impl<K> Candidate<'_, K> {
    fn get(&self, field: Field) -> Option<&str> {
        match field {
            Field::Node => Some(self.node_name),
            Field::Connection => Some(&self.connection.name),
            Field::ClientName => self.connection.client_name.as_deref(),
            Field::User => Some(&self.connection.user),
            Field::Vhost => Some(&self.connection.vhost),
            Field::Channel => Some(&self.names.channel),
            Field::Tag => Some(&self.names.tag),
            Field::Queue => Some(&self.names.queue),
        }
    }
}

impl<K: Ord + Send> ConnectionRows<K> {
    /// Responds with the rows of the matching connections that the user may see.
    pub(crate) async fn list(
        self,
        node: &Arc<Node>,
        access: &Access,
        filter: ConnectionFilter,
        listing: &Listing,
    ) -> ListResponse {
        let order: Option<Vec<Field>> = listing
            .sorted_by()
            .iter()
            .map(|path| self.field(path))
            .collect();
        if listing.is_paginated()
            && (order.is_some() || listing.has_name_filter())
            && let Some(filter) = access.restrict(filter.clone())
        {
            return self.page(node, &filter, listing, order).await;
        }
        let (all, headers) = visible_connections(node, access, self.detail, filter).await;
        let rows = all.iter().flat_map(|conn| self.rows_of(node, conn));
        Ok((headers, Json(listing.apply(rows.collect())?)))
    }

    /// Returns all rows of one connection.
    pub(crate) fn rows_of(&self, node: &Node, conn: &NodeConnection) -> Vec<Value> {
        let rows = (self.build)(node, conn);
        rows.into_iter().map(|(_, row)| row).collect()
    }

    /// Responds with a page. Without an `order`, all rows that pass the name filter are built first.
    async fn page(
        self,
        node: &Node,
        filter: &ConnectionFilter,
        listing: &Listing,
        order: Option<Vec<Field>>,
    ) -> ListResponse {
        let name_of = |id: NodeId| {
            let table = node.metadata().table().read();
            table.node(id).map_or(String::new(), |n| n.name.clone())
        };
        let admin = node.admin();
        let outlines = admin
            .connection_outlines(filter, self.detail, PEER_TIMEOUT)
            .await;
        let by_node: Vec<_> = outlines
            .responses
            .into_iter()
            .map(|(id, connections)| (id, name_of(id), connections))
            .collect();
        let mut selection = self.select(node, &by_node, listing);
        if let Some(order) = &order {
            selection.items.sort_by(|a, b| {
                let of_a = order.iter().map(|field| a.get(*field));
                of_a.cmp(order.iter().map(|field| b.get(*field)))
            });
            selection = listing.page_in_order(selection)?;
        }
        let sessions: Vec<SessionId> = selection
            .items
            .iter()
            .map(|row| SessionId {
                node: row.node,
                number: row.connection.number,
                ..SessionId::default()
            })
            .collect();
        let reports = admin
            .connections_of(&sessions, self.detail, PEER_TIMEOUT)
            .await;

        let mut built = BTreeMap::new();
        for (id, infos) in reports.responses {
            for info in infos {
                let conn = NodeConnection {
                    node: id,
                    node_name: name_of(id),
                    info,
                };
                for (key, row) in (self.build)(node, &conn) {
                    built.insert((id, conn.info.number, key), row);
                }
            }
        }
        let rows =
            selection.filter_map(|row| built.remove(&(row.node, row.connection.number, row.key)));
        let body = match order {
            Some(_) => listing.to_json(rows),
            None => listing.sort_and_paginate(rows)?,
        };
        let mut silent = [outlines.unresponsive, reports.unresponsive].concat();
        silent.sort_unstable();
        silent.dedup();
        let headers = unresponsive_nodes_header(silent.into_iter().map(name_of));
        Ok((headers, Json(body)))
    }

    /// Returns the rows that pass the name filter, in the order of their connections' names.
    fn select<'a>(
        &self,
        node: &Node,
        by_node: &'a [(NodeId, String, Vec<ConnectionOutline>)],
        listing: &Listing,
    ) -> Selection<Candidate<'a, K>> {
        let mut selection = Selection::default();
        for (id, node_name, connections) in by_node {
            for connection in connections {
                for (key, names) in (self.outline)(node, connection) {
                    let row = Candidate {
                        node: *id,
                        node_name,
                        connection,
                        key,
                        names,
                    };
                    let is_match = listing.matches_row(|path| row.get(self.field(path)?));
                    selection.add(row, is_match);
                }
            }
        }
        selection
            .items
            .sort_by(|a, b| a.connection.name.cmp(&b.connection.name));
        selection
    }

    fn field(&self, path: &str) -> Option<Field> {
        let found = self.fields.iter().find(|(known, _)| *known == path);
        found.map(|(_, field)| *field)
    }
}
