//! Checks of queues with message groups.
//!
//! Cost: one more request to the leader of each listed queue that is at the skip limit.

use super::finding::{Check, Finding, Findings, LISTED_PER_CHECK_MAX};
use super::text::{command, count};
use crate::api::messages::groups::key_text;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use futures::future::join_all;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::QueueId;
use warren_node::{ConnectionOutline, Node, NodeResponses, Principal, QueueCounts, browse};
use warren_queue::protocol::BlockedGroup;
use warren_queue::stats::GroupStats;

/// A queue that needs attention.
struct GroupedQueue {
    vhost: String,
    name: String,
    stats: GroupStats,
}

/// Reports the queues that are at the skip limit, and those whose messages all lack the key.
pub(super) async fn check_queues(
    node: &Node,
    counts: &QueueCounts,
    vhosts: &BTreeSet<String>,
    user: &Principal,
    findings: &mut Findings,
) {
    let notable = counts.queues.iter().filter_map(|(id, (_, stats))| {
        let stats = stats
            .details()
            .groups
            .filter(|s| s.is_at_skip_limit || s.lacks_keys())?;
        let table = node.metadata().table().read();
        let queue = table.queue_by_id(*id)?;
        vhosts.contains(queue.vhost).then(|| GroupedQueue {
            vhost: queue.vhost.to_owned(),
            name: queue.name.to_owned(),
            stats,
        })
    });
    let (mut at_limit, keyless): (Vec<_>, Vec<_>) =
        notable.partition(|queue| queue.stats.is_at_skip_limit);
    for queue in &keyless {
        findings.add(key_missing(queue));
    }
    at_limit.sort_by_key(|queue| Reverse(queue.stats.waiting));
    let listed = at_limit.iter().take(LISTED_PER_CHECK_MAX);
    let largest = join_all(listed.map(|queue| largest_group(node, user, queue))).await;
    let mut largest = largest.into_iter();
    for queue in &at_limit {
        findings.add(skip_limit(queue, largest.next().flatten()));
    }
}

/// Returns `None` if the user may not read the queue, or its leader is slow.
async fn largest_group(
    node: &Node,
    user: &Principal,
    queue: &GroupedQueue,
) -> Option<BlockedGroup> {
    let groups = async {
        let found = browse::find(node.admin(), user, &queue.vhost, &queue.name, false).await;
        browse::blocked_groups(node.admin(), found.ok()?, 1)
            .await
            .ok()
    };
    let groups = tokio::time::timeout(PEER_TIMEOUT, groups).await;
    groups.ok()??.into_iter().next()
}

fn skip_limit(queue: &GroupedQueue, largest: Option<BlockedGroup>) -> Finding {
    let GroupedQueue { vhost, name, stats } = queue;
    let largest = largest.map_or_else(String::new, |group| {
        let (key, waiting) = (key_text(&group), count(group.waiting, "waiting message"));
        format!(" Its largest group is '{key}', with {waiting}.")
    });
    let summary = format!(
        "Queue '{name}' in vhost '{vhost}' is at the skip limit, with {} in {}, so later \
         messages of all groups wait.{largest}",
        count(stats.waiting, "waiting message"),
        count(stats.blocked, "blocked group"),
    );
    let remedy = format!(
        "{} shows what blocks each group. Fix or restart that consumer, limit its prefetch, or \
         choose a key that spreads the messages over more groups.",
        command("queue groups", vhost, &[name])
    );
    Finding::warning(Check::GroupSkipLimit, summary, remedy)
        .on_queue(vhost, name)
        .with_weight(stats.waiting)
}

fn key_missing(GroupedQueue { vhost, name, stats }: &GroupedQueue) -> Finding {
    let summary = format!(
        "Queue '{name}' in vhost '{vhost}' has delivered {} without a group key and none with \
         one, so it keeps no order between consumers.",
        count(stats.ungrouped, "message")
    );
    let remedy = format!(
        "Make the publishers set the key, or correct the group-by setting that {} shows.",
        command("queue show", vhost, &[name])
    );
    Finding::warning(Check::GroupKeyMissing, summary, remedy)
        .on_queue(vhost, name)
        .with_weight(stats.ungrouped)
}

/// Reports the grouped queues that have no-ack consumers.
pub(super) async fn check_consumers(
    node: &Node,
    connections: &NodeResponses<Vec<ConnectionOutline>>,
    vhosts: &BTreeSet<String>,
    findings: &mut Findings,
) {
    let all = connections.responses.iter().flat_map(|(_, all)| all);
    let mut by_queue: BTreeMap<QueueId, (&str, u64)> = BTreeMap::new();
    for connection in all.filter(|connection| vhosts.contains(&connection.vhost)) {
        let consumers = connection.consumers.iter();
        for consumer in consumers.filter(|consumer| !consumer.acks) {
            let entry = by_queue.entry(QueueId(consumer.queue));
            entry.or_insert((&consumer.tag, 0)).1 += 1;
        }
    }
    for chunk in Vec::from_iter(by_queue).chunks(CHUNK_SIZE) {
        {
            let table = node.metadata().table().read();
            for &(id, (tag, consumers)) in chunk {
                if let Some(queue) = table.queue_by_id(id)
                    && table.queue_settings(&queue).group_by.is_some()
                {
                    findings.add(no_ack(queue.vhost, queue.name, tag, consumers));
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

fn no_ack(vhost: &str, name: &str, tag: &str, consumers: u64) -> Finding {
    let summary = format!(
        "Queue '{name}' in vhost '{vhost}' has message groups and {}, such as '{tag}', so messages \
         of one group can be processed at the same time.",
        count(consumers, "no-ack consumer")
    );
    let remedy = "Use manual acknowledgements, and acknowledge each message after processing it.";
    Finding::warning(Check::GroupConsumerNoAck, summary, remedy)
        .on_queue(vhost, name)
        .with_weight(consumers)
}
