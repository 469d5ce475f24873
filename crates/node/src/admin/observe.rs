//! Cluster-wide queries for exchange statistics and node processes, and the handler
//! for all incoming admin requests.

use super::nodes::process::NodeInfo;
use crate::admin::{Admin, table_diff};
use bytes::Bytes;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{Incarnation, NodeId, ShardId};
use warren_node_clients::registry::{ConnectionInfo, Registry};
use warren_node_core::alarms::watermarks;
use warren_node_core::audit::{self, Actor};
use warren_node_core::cluster::rpc::{AdminRequest, NodeResponses};
use warren_node_core::stats::meter::{MessageStats, add_stats};
use warren_node_core::tasks::SpawnBoxed as _;
use warren_node_shards::placement::refills::Refill;
use warren_routing::Table;
use warren_transport::{Frame, ReplyTo};

/// Maximum exchanges per response.
const EXCHANGES_PER_PAGE: usize = 10_000;

/// An exchange's virtual host, name and statistics.
type ExchangeStatsRow = (String, String, MessageStats);

impl Admin {
    /// Returns process information from all nodes that respond within `timeout`.
    pub async fn processes(&self, timeout: Duration) -> NodeResponses<NodeInfo> {
        let until = Instant::now() + timeout;
        // Without a lease the table may be stale, and without a quorum a node that has returned
        // cannot be marked up. The links then show best which nodes are running.
        let linked = match self.cluster.metadata().may_route() {
            // A node that is marked down may still block this node's publishers.
            true => self.alarms.peers_with_alarms(),
            false => self.cluster.linked_peers(),
        };
        self.cluster
            .request_all_and(&linked, |node| async move {
                self.cluster
                    .admin_request(node, &AdminRequest::Node, until)
                    .await
            })
            .await
    }

    /// Returns the peers that are missing from `reports`, although packets arrive from them.
    pub fn running_without_report<T>(&self, reports: &NodeResponses<T>) -> Vec<NodeId> {
        let mut peers = self.cluster.linked_peers();
        peers.retain(|peer| !reports.has_responded(*peer) && self.cluster.hears_from(*peer));
        peers
    }

    /// Returns the publish counts of all exchanges, or of the exchange `only`, keyed by virtual
    /// host and name, together with the nodes that did not respond within `timeout`. Exchanges that
    /// were never published to are omitted.
    pub async fn exchange_stats(
        &self,
        only: Option<(String, String)>,
        timeout: Duration,
    ) -> (BTreeMap<(String, String), MessageStats>, Vec<NodeId>) {
        let until = Instant::now() + timeout;
        let only = &only;
        let responses = self
            .cluster
            .request_all(|node| async move {
                let (mut all, mut after) = (Vec::new(), None);
                loop {
                    let only = only.clone();
                    let request = AdminRequest::Exchanges { after, only };
                    let page: Vec<ExchangeStatsRow> =
                        self.cluster.admin_request(node, &request, until).await?;
                    let more = page.last().filter(|_| page.len() == EXCHANGES_PER_PAGE);
                    after = more.map(|(vhost, name, _)| (vhost.clone(), name.clone()));
                    all.extend(page);
                    if after.is_none() {
                        return Some(all);
                    }
                }
            })
            .await;
        let mut sums: BTreeMap<(String, String), MessageStats> = BTreeMap::new();
        for (vhost, name, stats) in responses.responses.into_iter().flat_map(|(_, all)| all) {
            add_stats(sums.entry((vhost, name)).or_default(), &stats);
        }
        (sums, responses.unresponsive)
    }

    /// Closes a connection on `node` on behalf of `actor`. Returns false if no connection with that
    /// number and name exists, or `None` on timeout.
    pub async fn close_connection(
        &self,
        actor: &Actor,
        node: NodeId,
        connection: &ConnectionInfo,
        reason: &str,
        timeout: Duration,
    ) -> Option<bool> {
        let close = AdminRequest::Close {
            number: connection.number,
            name: connection.name.clone(),
            reason: reason.to_owned(),
        };
        let closed = self
            .cluster
            .admin_request(node, &close, Instant::now() + timeout)
            .await;
        let outcome = match closed {
            Some(true) => "ok",
            Some(false) => "not done",
            None => "unknown",
        };
        let ConnectionInfo {
            name, vhost, user, ..
        } = connection;
        audit::connection_closed(actor, (name, vhost, user), reason, outcome);
        closed
    }
}

/// Handles a peer's admin request.
pub(crate) fn handle_request(admin: &Arc<Admin>, frame: Frame, reply: ReplyTo) {
    let request: serde_json::Value = match serde_json::from_slice(&frame.bulk) {
        Ok(request) => request,
        Err(error) => {
            tracing::warn!(%error, "dropped an invalid admin request from a peer");
            return;
        }
    };
    // The cost of statistics grows with the node's objects, and would delay the control thread.
    let runtime = match AdminRequest::deserialize(&request) {
        Ok(
            AdminRequest::Connections { .. }
            | AdminRequest::Backup { .. }
            | AdminRequest::Exchanges { .. }
            | AdminRequest::HistoryReading
            | AdminRequest::Links { .. }
            | AdminRequest::QueueTotals { .. }
            | AdminRequest::Standing { .. }
            | AdminRequest::StoredMessages { .. }
            | AdminRequest::Traffic { .. }
            | AdminRequest::Vhosts,
        ) => admin.cluster.local.runtime.clone(),
        Ok(_) | Err(_) => tokio::runtime::Handle::current(),
    };
    let admin = admin.clone();
    runtime.spawn_boxed(async move {
        if let Some(response) = execute_request(&admin, request).await {
            reply.send(Frame::new(Bytes::new(), response));
        }
    });
}

/// Executes an admin request and returns the encoded response. Returns `None` for an unknown
/// request from a later release.
pub(crate) async fn execute_request(
    admin: &Arc<Admin>,
    request: serde_json::Value,
) -> Option<Vec<u8>> {
    match serde_json::from_value(request).ok()? {
        AdminRequest::Connections {
            after,
            detail,
            only,
            filter,
            count,
            outline,
            grouping,
        } => {
            let page = match grouping {
                Some(grouping) => admin.load_page(after, grouping, &filter),
                None if count => admin.count_page(&filter),
                None if outline => admin.outline_page(after, detail, &filter),
                None => admin.list_page(after, detail, only, &filter).await,
            };
            serde_json::to_vec(&page).ok()
        }
        AdminRequest::Node => serde_json::to_vec(&admin.process()).ok(),
        AdminRequest::Exchanges { after, only } => {
            let traffic = &admin.counters.traffic;
            let all = match only {
                Some((vhost, name)) => {
                    let stats = traffic.stats_of(&vhost, &name);
                    let is_used = !stats.is_empty();
                    is_used
                        .then_some((vhost, name, stats))
                        .into_iter()
                        .collect()
                }
                None => traffic.stats_after(after, EXCHANGES_PER_PAGE),
            };
            serde_json::to_vec::<Vec<ExchangeStatsRow>>(&all).ok()
        }
        AdminRequest::Close {
            number,
            name,
            reason,
        } => {
            let entry = admin.registry.get(number).filter(|k| k.info.name == name);
            if let Some(entry) = &entry {
                tracing::info!(
                    connection = name,
                    reason,
                    "closing connection at an operator's request"
                );
                entry.close(&reason);
                Registry::abort_after_grace(std::slice::from_ref(entry));
            }
            serde_json::to_vec(&entry.is_some()).ok()
        }
        AdminRequest::SetWatermarks { new } => {
            watermarks::set(&admin.alarms, new);
            serde_json::to_vec(&()).ok()
        }
        AdminRequest::SetLogLevel { level, user } => {
            serde_json::to_vec(&admin.set_own_log_level(&level, &user)).ok()
        }
        AdminRequest::Clock => serde_json::to_vec(&admin.cluster.clock.report()).ok(),
        AdminRequest::IsStopping => serde_json::to_vec(&admin.cluster.local.is_stopping()).ok(),
        AdminRequest::IsServing => {
            let cluster = &admin.cluster;
            let is_serving = cluster.metadata().may_route() && !cluster.local.is_stopping();
            serde_json::to_vec(&is_serving).ok()
        }
        AdminRequest::Standing {
            node,
            incarnation,
            logins,
        } => {
            let report = admin.report_standing(NodeId(node), Incarnation(incarnation), &logins)?;
            serde_json::to_vec(&report).ok()
        }
        AdminRequest::Logins => serde_json::to_vec(&admin.access.login_counts.snapshot()).ok(),
        AdminRequest::ResetLogins => {
            tracing::info!("resetting login counts at an operator's request");
            admin.access.login_counts.reset();
            serde_json::to_vec(&()).ok()
        }
        AdminRequest::Ticket { id, revoke } => {
            serde_json::to_vec(&admin.access.tickets.stub(&id, revoke)).ok()
        }
        AdminRequest::HistoryReading => serde_json::to_vec(&admin.reading().await).ok(),
        AdminRequest::Lags { shard } => {
            serde_json::to_vec(&admin.placement.local_lags(ShardId(shard))).ok()
        }
        AdminRequest::Vhosts => serde_json::to_vec(&admin.local_vhost_totals().await).ok(),
        AdminRequest::QueueTotals { vhosts, ranking } => {
            serde_json::to_vec(&admin.local_totals_by_shard(&vhosts, ranking).await).ok()
        }
        AdminRequest::StoredMessages { shards } => {
            serde_json::to_vec(&admin.local_stored_messages(&shards).await).ok()
        }
        AdminRequest::DrainHistory { history, round } => {
            let history = warren_model::QueueId(history);
            serde_json::to_vec(&super::replay::drain(&admin.publish, history, round).await).ok()
        }
        AdminRequest::DrainDeadLetters { node, incarnation } => {
            let stopping = &admin.cluster.stopping_peers;
            stopping.record(NodeId(node), Incarnation(incarnation));
            admin.placement.drain_led_shards().await;
            serde_json::to_vec(&()).ok()
        }
        AdminRequest::HeldPublishes => {
            serde_json::to_vec(&admin.cluster.held_publishes.oldest_age_ms()).ok()
        }
        AdminRequest::VhostBytes => {
            serde_json::to_vec(&admin.vhost_bytes.recent().unwrap_or_default()).ok()
        }
        AdminRequest::CountVhostBytes => {
            admin.count_own_bytes(&admin.counted_vhosts()).await;
            serde_json::to_vec(&admin.vhost_bytes.recent().unwrap_or_default()).ok()
        }
        AdminRequest::ReplayRoom => {
            serde_json::to_vec(&super::replay::ReplayRoom::of_node(&admin.alarms)).ok()
        }
        AdminRequest::Links { after } => {
            let page = admin
                .links
                .reports_with_paused(after.as_ref(), super::links::REPORTS_PER_PAGE);
            serde_json::to_vec(&page).ok()
        }
        AdminRequest::RestartLink { id } => serde_json::to_vec(&admin.links.restart(&id)).ok(),
        AdminRequest::Digest => {
            let digest = table_diff::digest(&admin.cluster.metadata().table().read());
            serde_json::to_vec(&digest).ok()
        }
        AdminRequest::ShardChecksums { shards } => {
            serde_json::to_vec(&admin.shard_checksums(&shards).await).ok()
        }
        AdminRequest::IsQuarantining => {
            let is_quarantining = admin.integrity.is_quarantining.load(Ordering::SeqCst);
            serde_json::to_vec(&(is_quarantining || admin.counters.repairs.has_damage())).ok()
        }
        AdminRequest::EndSessions { shard } => {
            admin.publish.messenger.shard_recovered(ShardId(shard));
            serde_json::to_vec(&()).ok()
        }
        AdminRequest::AdoptEntries { shard, from } => {
            let refill = Refill::EntriesOf(NodeId(from));
            admin.placement.inbox.request_refill(ShardId(shard), refill);
            serde_json::to_vec(&()).ok()
        }
        AdminRequest::Messages { shard, term, runs } => Some(
            admin
                .workers
                .messages_for_peer(ShardId(shard), term, &runs)
                .await,
        ),
        AdminRequest::Backup { backup, request } => {
            super::backup::serve_peer(admin, backup, request).await
        }
        AdminRequest::Traffic { request } => super::traffic::serve_peer(admin, request).await,
        AdminRequest::BucketSums => {
            serde_json::to_vec(&admin.scan_table(table_diff::sums).await?).ok()
        }
        AdminRequest::Hashes { buckets } => {
            let visit = move |table: &Table| table_diff::hashes(table, &buckets);
            serde_json::to_vec(&admin.scan_table(visit).await?).ok()
        }
        AdminRequest::DescribeRecords { hashes } => {
            let visit = move |table: &Table| table_diff::describe(table, &hashes);
            serde_json::to_vec(&admin.scan_table(visit).await?).ok()
        }
        AdminRequest::Replicas { shard } => {
            serde_json::to_vec(&admin.placement.local_report(shard.map(ShardId))).ok()
        }
        AdminRequest::QuorumWithout { node: gone } => {
            serde_json::to_vec(&admin.placement.local_quorum_report(NodeId(gone))).ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_node_core::cluster::rpc::ConnectionDetail;

    #[test]
    fn unknown_fields_are_ignored_and_unknown_requests_rejected() {
        let request = |text: &str| serde_json::from_str::<AdminRequest>(text);
        assert!(matches!(
            request(r#"{"ask": "connections", "after": 3, "colour": "red"}"#),
            Ok(AdminRequest::Connections {
                after: 3,
                detail: ConnectionDetail::Connections,
                only: None,
                count: false,
                outline: false,
                grouping: None,
                filter,
            }) if filter == Box::default()
        ));
        assert!(request(r#"{"ask": "weather"}"#).is_err());
        let info: NodeInfo = serde_json::from_str(r#"{"alarm": true, "moon": 1}"#).unwrap();
        assert!(info.alarm && info.stats.is_empty());
    }
}
