//! Requests the statistics of the queues that one node leads, from its workers or over its link.

use super::statistics::ReportRequest;
use super::{WorkerInboxes, WorkerMessage};
use bytes::Bytes;
use futures::future::join_all;
use rkyv::rancor;
use std::time::Duration;
use tokio::sync::oneshot;
use warren_model::{NodeId, QueueId, ShardId};
use warren_node_core::cluster::Cluster;
use warren_node_core::stats::queue_rows::{self, GroupReport, QueueStatsReport};
use warren_queue::stats::QueueSelection;
use warren_transport::Frame;

/// The queues whose rows are requested from a peer.
#[derive(Clone, Copy)]
pub enum WantedRows<'a> {
    Queues(&'a [QueueId]),
    Selected(QueueSelection),
}

/// Collects local statistics for the given queues.
pub async fn local_report(workers: &WorkerInboxes, ids: &[QueueId]) -> QueueStatsReport {
    let mut replies = Vec::new();
    workers.broadcast(|| {
        let (sender, receiver) = oneshot::channel();
        replies.push(receiver);
        WorkerMessage::Counts(ids.to_vec(), sender)
    });
    let mut all = QueueStatsReport::default();
    for report in join_all(replies).await.into_iter().flatten() {
        all.led_shards.extend(report.led_shards);
        all.queues.extend(report.queues);
    }
    all
}

/// Collects local statistics for the selected queues.
pub async fn selected_report(
    workers: &WorkerInboxes,
    selection: QueueSelection,
) -> QueueStatsReport {
    let mut all = QueueStatsReport::default();
    for group in group_reports(workers, selection, 0).await {
        all.led_shards.extend(group.led_shard());
        all.queues.extend(group.rows);
    }
    all
}

/// Collects a report from each local leader, with up to `longest_max` of its longest idle queues.
pub async fn group_reports(
    workers: &WorkerInboxes,
    selection: QueueSelection,
    longest_max: usize,
) -> Vec<GroupReport> {
    let mut replies = Vec::new();
    workers.broadcast(|| {
        let (reply, receiver) = oneshot::channel();
        replies.push(receiver);
        WorkerMessage::Report(ReportRequest {
            selection,
            longest_max,
            reply,
        })
    });
    let reports = join_all(replies).await.into_iter();
    reports.flatten().flatten().collect()
}

/// Requests rows from a peer. Returns `None` if it does not respond within `timeout`.
pub async fn remote_report(
    cluster: &Cluster,
    node: NodeId,
    rows: WantedRows<'_>,
    timeout: Duration,
) -> Option<QueueStatsReport> {
    let (ids, selection): (Option<Vec<u64>>, _) = match rows {
        WantedRows::Queues(ids) => (
            Some(ids.iter().map(|id| id.0).collect()),
            QueueSelection::All,
        ),
        WantedRows::Selected(selection) => (None, selection),
    };
    let level = cluster.level();
    let frame = Frame {
        head: Bytes::copy_from_slice(&rkyv::to_bytes::<rancor::Error>(&ids).ok()?),
        bulk: queue_rows::selection_tag(selection, level),
    };
    let reply = cluster.request_peer(node, frame, timeout).await?;
    let led = rkyv::from_bytes::<Vec<u16>, rancor::Error>(&reply.head).ok()?;
    Some(QueueStatsReport {
        led_shards: led.into_iter().map(ShardId).collect(),
        queues: queue_rows::decode(&reply.bulk, level).ok()?,
        totals: Vec::new(),
    })
}
