//! Lists, counts and groups the client connections of the cluster.
//!
//! Each node applies the request's filter, so the cost follows the selected connections.

use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, SessionId};
use warren_node_clients::registry::{
    ClientGauges, ConnectionCounts, ConnectionInfo, ConnectionOutline,
};
use warren_node_core::cluster::rpc::{AdminRequest, ConnectionDetail, NodeResponses};
use warren_node_core::stats::client_load::{ClientGrouping, ClientLoad};
use warren_node_core::stats::connection_filter::{ConnectionFilter, UsedQueues};
use warren_node_core::stats::protocol::ClientProtocol;

/// Maximum connections per response.
const CONNECTIONS_PER_PAGE: usize = 1000;
/// Maximum connections whose load one response has. Each adds at most a name and five numbers.
const LOADS_PER_PAGE: usize = 10 * CONNECTIONS_PER_PAGE;
/// How long to wait for local connection tasks to report their status.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(super) struct ConnectionPage {
    items: Vec<ConnectionInfo>,
    /// If set, the connection number after which the next page starts.
    more: Option<u64>,
    /// The connections that were counted instead of listed.
    counted: ConnectionCounts,
    /// The connections that were outlined instead of listed.
    outlines: Vec<ConnectionOutline>,
    /// The connections that were grouped instead of listed. A name may repeat in a later page.
    loads: Vec<(String, ClientLoad)>,
}

/// The form in which a node reports the selected connections.
#[derive(Clone, Copy)]
enum ReportKind {
    List(ConnectionDetail),
    Outlines(ConnectionDetail),
    Count,
    Loads(ClientGrouping),
}

impl Admin {
    /// Lists the matching connections of all nodes that respond within `timeout`.
    pub async fn connections(
        &self,
        filter: &ConnectionFilter,
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> NodeResponses<Vec<ConnectionInfo>> {
        let until = Instant::now() + timeout;
        let list = |node| async move {
            let all = self
                .read_pages(node, filter, ReportKind::List(detail), until)
                .await?;
            Some(all.items)
        };
        self.cluster.request_all(list).await
    }

    /// Like [`Self::connections`], but wakes no connection.
    pub async fn connection_outlines(
        &self,
        filter: &ConnectionFilter,
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> NodeResponses<Vec<ConnectionOutline>> {
        let until = Instant::now() + timeout;
        let list = |node| async move {
            let all = self
                .read_pages(node, filter, ReportKind::Outlines(detail), until)
                .await?;
            Some(all.outlines)
        };
        self.cluster.request_all(list).await
    }

    /// Counts the matching connections of all nodes that respond within `timeout`.
    pub async fn count_connections(
        &self,
        filter: &ConnectionFilter,
        timeout: Duration,
    ) -> ConnectionCounts {
        let until = Instant::now() + timeout;
        let count = |node| self.read_pages(node, filter, ReportKind::Count, until);
        let mut sum = ConnectionCounts::default();
        for (_, all) in self.cluster.request_all(count).await.responses {
            sum.channels += all.counted.channels;
            sum.connections += all.counted.connections;
        }
        sum
    }

    /// Returns the load of each group of connections in the cluster, and the nodes that did not
    /// report all of theirs within `timeout`.
    pub async fn client_loads(
        &self,
        grouping: ClientGrouping,
        timeout: Duration,
    ) -> (BTreeMap<String, ClientLoad>, BTreeSet<NodeId>) {
        let (until, all) = (Instant::now() + timeout, ConnectionFilter::default());
        let read = |node| self.read_pages(node, &all, ReportKind::Loads(grouping), until);
        let reports = self.cluster.request_all(read).await;
        let mut groups = BTreeMap::<String, ClientLoad>::new();
        let mut incomplete = BTreeSet::from_iter(reports.unresponsive);
        for (node, page) in reports.responses {
            for (name, load) in page.loads {
                *groups.entry(name).or_default() += load;
            }
            // Release 1.1.0 lists its connections instead.
            for info in page.items {
                match &info.live {
                    Some(status) => {
                        *groups.entry(info.group(grouping)).or_default() += status.into()
                    }
                    None => drop(incomplete.insert(node)),
                }
            }
        }
        (groups, incomplete)
    }

    /// Reads all pages of one node.
    async fn read_pages(
        &self,
        node: NodeId,
        filter: &ConnectionFilter,
        kind: ReportKind,
        until: Instant,
    ) -> Option<ConnectionPage> {
        let (mut items, mut outlines, mut loads) = (Vec::new(), Vec::new(), Vec::new());
        let mut after = 0;
        loop {
            let request = AdminRequest::Connections {
                after,
                detail: match kind {
                    ReportKind::List(detail) | ReportKind::Outlines(detail) => detail,
                    ReportKind::Count | ReportKind::Loads(_) => ConnectionDetail::default(),
                },
                only: None,
                filter: Box::new(filter.clone()),
                count: matches!(kind, ReportKind::Count),
                outline: matches!(kind, ReportKind::Outlines(_)),
                grouping: match kind {
                    ReportKind::Loads(grouping) => Some(grouping),
                    ReportKind::List(_) | ReportKind::Outlines(_) | ReportKind::Count => None,
                },
            };
            let page: ConnectionPage = self.cluster.admin_request(node, &request, until).await?;
            items.extend(page.items);
            outlines.extend(page.outlines);
            loads.extend(page.loads);
            match page.more {
                Some(more) if more > after => after = more,
                Some(_) | None => {
                    return Some(ConnectionPage {
                        items,
                        outlines,
                        loads,
                        ..page
                    });
                }
            }
        }
    }

    /// Like [`Self::connections`], for the connections of `sessions`.
    pub async fn connections_of(
        &self,
        sessions: &[SessionId],
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> NodeResponses<Vec<ConnectionInfo>> {
        let list = |node| {
            let on_node = sessions.iter().filter(|session| session.node == node);
            let numbers = on_node.map(|session| session.number).collect();
            self.numbered_connections(node, numbers, detail, timeout)
        };
        self.cluster.request_all(list).await
    }

    /// Lists those of the numbered connections of `node` that are open. Returns `None` on timeout.
    pub async fn numbered_connections(
        &self,
        node: NodeId,
        numbers: BTreeSet<u64>,
        detail: ConnectionDetail,
        timeout: Duration,
    ) -> Option<Vec<ConnectionInfo>> {
        let (mut items, until) = (Vec::new(), Instant::now() + timeout);
        for only in Vec::from_iter(numbers).chunks(CONNECTIONS_PER_PAGE) {
            let request = AdminRequest::Connections {
                after: 0,
                detail,
                only: Some(only.iter().copied().collect()),
                filter: Box::default(),
                count: false,
                outline: false,
                grouping: None,
            };
            let page: ConnectionPage = self.cluster.admin_request(node, &request, until).await?;
            items.extend(page.items);
        }
        Some(items)
    }

    /// Lists this node's client connections.
    pub async fn local_connections(&self, detail: ConnectionDetail) -> Vec<ConnectionInfo> {
        let all = self.registry.scan(|_| true);
        self.registry.describe(&all, detail, STATUS_TIMEOUT).await
    }

    /// Counts this node's client connections.
    pub fn local_connection_counts(&self) -> ConnectionCounts {
        self.registry.count(&ConnectionFilter::default())
    }

    /// Returns the gauges of this node's clients, in the order of [`ClientProtocol::ALL`].
    pub async fn local_client_gauges(&self) -> [ClientGauges; ClientProtocol::ALL.len()] {
        self.registry.gauges(STATUS_TIMEOUT).await
    }

    /// Returns how often a connection of this node has been woken to report its status.
    pub fn status_requests(&self) -> u64 {
        self.registry.status_requests()
    }

    /// Answers a request to count connections.
    pub(super) fn count_page(&self, filter: &ConnectionFilter) -> ConnectionPage {
        ConnectionPage {
            counted: self.registry.count(filter),
            ..ConnectionPage::default()
        }
    }

    /// Answers a request for the load of each group.
    pub(super) fn load_page(
        &self,
        after: u64,
        grouping: ClientGrouping,
        filter: &ConnectionFilter,
    ) -> ConnectionPage {
        let entries = self.registry.select(filter, after, LOADS_PER_PAGE);
        let (now, mut groups) = (Instant::now(), BTreeMap::<String, ClientLoad>::new());
        for entry in &entries {
            *groups.entry(entry.info.group(grouping)).or_default() += entry.load(now);
        }
        ConnectionPage {
            more: entries.get(LOADS_PER_PAGE - 1).map(|last| last.info.number),
            loads: Vec::from_iter(groups),
            ..ConnectionPage::default()
        }
    }

    /// Answers a request for outlines.
    pub(super) fn outline_page(
        &self,
        after: u64,
        detail: ConnectionDetail,
        filter: &ConnectionFilter,
    ) -> ConnectionPage {
        let entries = self.registry.select(filter, after, CONNECTIONS_PER_PAGE);
        ConnectionPage {
            more: entries
                .get(CONNECTIONS_PER_PAGE - 1)
                .map(|last| last.info.number),
            outlines: entries
                .iter()
                .map(|entry| self.registry.outline(entry, detail))
                .collect(),
            ..ConnectionPage::default()
        }
    }

    /// Answers a request to list connections.
    pub(super) async fn list_page(
        &self,
        after: u64,
        detail: ConnectionDetail,
        only: Option<BTreeSet<u64>>,
        filter: &ConnectionFilter,
    ) -> ConnectionPage {
        let registry = &self.registry;
        let entries: Vec<_> = match only {
            Some(only) => only
                .into_iter()
                .filter_map(|number| registry.get(number))
                .collect(),
            None => registry.select(filter, after, CONNECTIONS_PER_PAGE),
        };
        let mut items = registry.describe(&entries, detail, STATUS_TIMEOUT).await;
        if let Some(UsedQueues::OneOf(queues)) = &filter.queues {
            for live in items.iter_mut().filter_map(|info| info.live.as_mut()) {
                live.consumers
                    .retain(|consumer| queues.contains(&consumer.queue));
            }
        }
        ConnectionPage {
            more: items.get(CONNECTIONS_PER_PAGE - 1).map(|last| last.number),
            items,
            ..ConnectionPage::default()
        }
    }
}
