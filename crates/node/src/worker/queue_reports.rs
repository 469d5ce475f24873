//! Requests the statistics of the queues that one node leads, from its workers or over its link.

use super::{WorkerInboxes, WorkerMessage};
use crate::cluster::Cluster;
use crate::stats::queue_rows::{self, QueueStatsReport};
use bytes::Bytes;
use futures::future::join_all;
use rkyv::rancor;
use std::time::Duration;
use tokio::sync::oneshot;
use warren_model::{NodeId, QueueId, ShardId};
use warren_transport::Frame;

/// Collects local statistics for the given queues, or for all queues in use if `ids` is `None`.
pub(crate) async fn local_report(
    workers: &WorkerInboxes,
    ids: Option<Vec<QueueId>>,
) -> QueueStatsReport {
    let mut replies = Vec::new();
    workers.broadcast(|| {
        let (sender, receiver) = oneshot::channel();
        replies.push(receiver);
        WorkerMessage::Counts(ids.clone(), sender)
    });
    let mut all = QueueStatsReport::default();
    for report in join_all(replies).await.into_iter().flatten() {
        all.led_shards.extend(report.led_shards);
        all.queues.extend(report.queues);
    }
    all
}

/// Like [`local_report`], for a peer. Returns `None` if it does not respond within `timeout`.
pub(crate) async fn remote_report(
    cluster: &Cluster,
    node: NodeId,
    ids: &Option<Vec<u64>>,
    timeout: Duration,
) -> Option<QueueStatsReport> {
    let head = Bytes::copy_from_slice(&rkyv::to_bytes::<rancor::Error>(ids).ok()?);
    let format = queue_rows::format_tag(cluster.metadata().table().level());
    let frame = Frame {
        head,
        bulk: format.clone(),
    };
    let reply = cluster.request_peer(node, frame, timeout).await?;
    let led = rkyv::from_bytes::<Vec<u16>, rancor::Error>(&reply.head).ok()?;
    Some(QueueStatsReport {
        led_shards: led.into_iter().map(ShardId).collect(),
        queues: queue_rows::decode(&format, &reply.bulk).ok()?,
    })
}
