//! Names the largest queues behind a resource alarm or the block of a virtual host.
//!
//! Cost: the statistics of all queues, but only while publishers are blocked.

use super::finding::{Check, Finding, Findings};
use super::text::size;
use crate::api::cluster::availability::Availability;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use warren_model::QueueId;
use warren_model::command::QueueLocation;
use warren_node::Node;
use warren_queue::stats::QueueSelection;
use warren_routing::{QueueView, STREAM, Table};

const NAMED_MAX: usize = 3;

pub(super) async fn check(
    node: &Node,
    cluster: &Availability,
    vhosts: &BTreeSet<String>,
    findings: &mut Findings,
) {
    let checks = [Check::DiskAlarm, Check::MemoryAlarm, Check::VhostBlocked];
    let blocks = findings.of_checks_mut(&checks);
    if blocks.is_empty() {
        return;
    }
    let admin = node.admin();
    let counts = admin
        .selected_queue_counts(QueueSelection::All, PEER_TIMEOUT)
        .await;
    let sizes = counts
        .queues
        .iter()
        .map(|(id, (counts, _))| (*id, counts.bytes));
    let mut sizes = Vec::from_iter(sizes.filter(|(_, bytes)| *bytes > 0));
    sizes.sort_by_key(|(_, bytes)| Reverse(*bytes));
    for finding in blocks {
        let is_paging = cluster.running().any(|(member, report)| {
            finding.report.node.as_ref() == Some(&member.name) && report.paged_bytes > 0
        });
        let largest = largest_behind(node, finding, is_paging, &sizes, vhosts).await;
        if !largest.is_empty() {
            let list = format!(" Largest queues: {}.", largest.join(", "));
            finding.report.summary.push_str(&list);
        }
    }
}

/// Describes the first queues in `sizes` that contribute to a finding, and that the user may see.
/// `is_paging` is whether the finding's node has page files.
async fn largest_behind(
    node: &Node,
    finding: &Finding,
    is_paging: bool,
    sizes: &[(QueueId, u64)],
    vhosts: &BTreeSet<String>,
) -> Vec<String> {
    let mut largest = Vec::new();
    for chunk in sizes.chunks(CHUNK_SIZE) {
        tokio::task::yield_now().await;
        let table = node.metadata().table().read();
        for (id, bytes) in chunk {
            if let Some(queue) = table.queue_by_id(*id)
                && vhosts.contains(queue.vhost)
                && contributes(&table, &queue, finding, is_paging)
            {
                let (name, vhost, size) = (queue.name, queue.vhost, size(*bytes));
                let note = match finding.check == Check::VhostBlocked && queue.kind == STREAM {
                    true => ", a stream that consumers do not free",
                    false => "",
                };
                largest.push(format!("'{name}' in vhost '{vhost}' ({size}{note})"));
                if largest.len() == NAMED_MAX {
                    return largest;
                }
            }
        }
    }
    largest
}

fn contributes(table: &Table, queue: &QueueView<'_>, finding: &Finding, is_paging: bool) -> bool {
    if let Some(vhost) = &finding.report.vhost {
        let is_share = finding.report.node.is_some();
        return queue.vhost == vhost
            && (is_share || table.exempt_bytes(queue.id, &table.queue_settings(queue)) == 0);
    }
    let name_of = |id| table.node(id).map(|record| &record.name);
    let has_alarm = |id| name_of(id) == finding.report.node.as_ref();
    match queue.place {
        QueueLocation::Node(host, _) => {
            (is_paging || finding.check == Check::MemoryAlarm) && has_alarm(host)
        }
        QueueLocation::Shard(shard) => {
            let mut replicas = table
                .placement(shard)
                .into_iter()
                .flat_map(|placed| &placed.replicas);
            finding.check == Check::DiskAlarm && replicas.any(|id| has_alarm(*id))
        }
    }
}
