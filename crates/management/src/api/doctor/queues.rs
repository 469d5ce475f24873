//! Checks of the traffic in queues and of their consumers.
//!
//! The checks of traffic see only the queues of [`QueueSelection::Notable`], and those that an edit
//! of a shovel has left.

use super::finding::{Check, Finding, Findings};
use super::routing::Fallbacks;
use super::text::{command, count, duration, quote};
use crate::auth::access::Access;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use std::collections::{BTreeMap, BTreeSet};
use warren_links::SHOVEL_QUEUE_PREFIX;
use warren_model::mqtt::queues::QueueKind;
use warren_model::{NodeId, QueueId};
use warren_node::{
    ConnectionInfo, ConsumerInfo, MessageCounts, MessageStats, Node, NodeResponses, QueueCounts,
    QueueStats,
};
use warren_queue::stats::QueueSelection;
use warren_routing::{QueueView, STREAM, Table};

/// A consumer without a consumer timeout is stuck once it has settled nothing for this long.
const STALL_MAX_MS: u64 = 30_000;
/// A loop redelivers the same messages many times, whereas a failover redelivers each one once.
const LOOP_REDELIVERIES_PER_MESSAGE: u64 = 10;

pub(super) async fn check_traffic(
    node: &Node,
    counts: &QueueCounts,
    vhosts: &BTreeMap<String, Fallbacks>,
    findings: &mut Findings,
) {
    let mut former = Vec::new();
    for vhost in vhosts.keys() {
        former.extend(former_shovel_queues(node, vhost));
        tokio::task::consume_budget().await;
    }
    former.retain(|id| !counts.queues.contains_key(id));
    check_counts(node, counts, vhosts, findings).await;
    if !former.is_empty() {
        let counts = node.admin().queue_counts(Some(former), PEER_TIMEOUT).await;
        check_counts(node, &counts, vhosts, findings).await;
    }
}

async fn check_counts(
    node: &Node,
    counts: &QueueCounts,
    vhosts: &BTreeMap<String, Fallbacks>,
    findings: &mut Findings,
) {
    let mut remaining = counts.queues.iter();
    while remaining.len() > 0 {
        {
            let table = node.metadata().table().read();
            for (id, (counts, stats)) in remaining.by_ref().take(CHUNK_SIZE) {
                if let Some(queue) = table.queue_by_id(*id)
                    && let Some(fallbacks) = vhosts.get(queue.vhost)
                    && !table.is_history(*id)
                    && !stats.is_restoring()
                {
                    check_queue(&table, &queue, counts, stats, fallbacks, findings);
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

fn former_shovel_queues(node: &Node, vhost: &str) -> Vec<QueueId> {
    let table = node.metadata().table().read();
    let queues = table.queues_after(vhost, SHOVEL_QUEUE_PREFIX);
    let of_shovels = queues.take_while(|queue| queue.name.starts_with(SHOVEL_QUEUE_PREFIX));
    let former = of_shovels.filter(|queue| is_former_shovel_queue(&table, queue));
    former.map(|queue| queue.id).collect()
}

/// A shovel that gets another source unbinds its queue, and never reads the messages that are left.
fn is_former_shovel_queue(table: &Table, queue: &QueueView<'_>) -> bool {
    queue.name.starts_with(SHOVEL_QUEUE_PREFIX) && table.queue_binding_count(queue.id) == 0
}

fn check_queue(
    table: &Table,
    queue: &QueueView<'_>,
    counts: &MessageCounts,
    stats: &QueueStats,
    fallbacks: &Fallbacks,
    findings: &mut Findings,
) {
    let (flow, gauges) = (stats.messages(), stats.details());
    let (vhost, name) = (queue.vhost, queue.name);
    let run = |verb| command(verb, vhost, &[name]);
    let mut report = |check, weight, problem: String, remedy: String| {
        let summary = format!("Queue '{name}' in vhost '{vhost}' {problem}.");
        let finding = Finding::warning(check, summary, remedy);
        findings.add(finding.on_queue(vhost, name).with_weight(weight));
    };
    let ready = || count(counts.ready, "ready message");
    if gauges.paused {
        let problem = format!("is paused, with {}", ready());
        let remedy = format!("Resume deliveries with {}.", run("queue resume"));
        report(Check::QueuePaused, counts.ready, problem, remedy);
    }
    if gauges.is_full {
        let problem = match gauges.refused {
            0 => "is full, and refuses further publishes".to_owned(),
            1 => "is full, and has refused 1 publish".to_owned(),
            refused => format!("is full, and has refused {refused} publishes"),
        };
        let mut remedy = format!(
            "Start more consumers, or raise the length limit that {} lists.",
            run("queue show")
        );
        // Only its own connection can take messages from an exclusive queue.
        if queue.exclusive.is_none() {
            let move_messages = command("message move", vhost, &[name, "DESTINATION"]);
            remedy += &format!(" To keep the messages elsewhere, use {move_messages}.");
        }
        report(Check::QueueFull, gauges.refused, problem, remedy);
    }
    if gauges.parked > 0 {
        let parked = count(gauges.parked, "parked message");
        let problem = format!("has {parked} that could not be dead-lettered");
        let remedy = format!(
            "List the reasons with {}, fix the dead-letter route, then repeat the command with \
             --return, --move-to or --delete. Use --move-to for the reason delivery_limit, because \
             --return would send a retry to its other queues again.",
            run("queue parked")
        );
        report(Check::MessagesParked, gauges.parked, problem, remedy);
    }
    if gauges.has_dead_letter_backlog(counts) {
        let waiting = gauges.dead_lettering;
        let problem = format!(
            "holds {} for a target that is slow, full or unavailable",
            count(waiting, "dead letter")
        );
        let remedy = format!(
            "Find its dead-letter exchange with {}, and make room in the queues behind it or check \
             their disks. A queue with a length limit slows or refuses its publishers meanwhile.",
            run("queue show")
        );
        report(Check::DeadLettersWaiting, waiting, problem, remedy);
    }
    let is_stranded =
        counts.ready > 0 && counts.consumers == 0 && is_former_shovel_queue(table, queue);
    // The gets of a throttled queue may be further apart than the window of its rates.
    if is_stranded
        || (is_unattended(counts, &flow, gauges.oldest_age_ms)
            && !gauges.is_throttled
            && !is_bounded(table, queue))
    {
        let growth = match rate(&flow, "publish") {
            growth if growth > 0.0 => format!(", and grows by {growth:.1} per second"),
            _ => String::new(),
        };
        let problem = format!("has no consumers and {}{growth}", ready());
        let remedy = unattended_remedy(table, queue, fallbacks);
        report(Check::QueueWithoutConsumers, counts.ready, problem, remedy);
    }
    if is_looping(counts, &flow) {
        let (redelivered, acked) = (rate(&flow, "redeliver"), rate(&flow, "ack"));
        let problem = format!(
            "redelivers {redelivered:.1} messages per second while {acked:.1} are acknowledged: \
             consumers keep requeueing the same messages"
        );
        let remedy = format!(
            "Find the failure in the consumers' logs; {} and {} show the messages. Reject them \
             without requeueing, or use a quorum queue with a delivery-limit and a dead-letter \
             exchange.",
            run("queue pause"),
            run("message peek")
        );
        report(Check::RedeliveryLoop, redelivered as u64, problem, remedy);
    }
}

fn unattended_remedy(table: &Table, queue: &QueueView<'_>, fallbacks: &Fallbacks) -> String {
    let run = |verb| command(verb, queue.vhost, &[queue.name]);
    if queue.kind == STREAM {
        "Limit the stream with a max-age or max-length-bytes policy.".to_owned()
    } else if queue.name.starts_with(SHOVEL_QUEUE_PREFIX) {
        format!(
            "It is the backlog of a shovel from an exchange, and does not expire. Resume that \
             shovel, which may run in another cluster. If it is gone or has another source, move \
             the messages that you need, and delete the queue with {}.",
            run("queue delete")
        )
    } else if QueueKind::of(queue.name).is_some() {
        format!(
            "It belongs to an MQTT session that is offline, and does not expire. If its client \
             will not return, delete the queue with {}. To end such sessions by themselves, set \
             mqtt.session_expiry_max_s.",
            run("queue delete")
        )
    } else if fallbacks.lead_to(table, queue) {
        format!(
            "Keep the queue: dead letters or unroutable messages can arrive in it. Inspect them \
             with {} and fix their cause. Then start a consumer, or move them with {}.",
            run("message peek"),
            command("message move", queue.vhost, &[queue.name, "DESTINATION"])
        )
    } else {
        format!(
            "Start a consumer. If nothing should read the queue, delete it with {}, or limit it \
             with a max-length or message-ttl policy.",
            run("queue delete")
        )
    }
}

fn rate(flow: &MessageStats, name: &str) -> f64 {
    flow.get(name).map_or(0.0, |counter| counter.rate)
}

/// Returns whether messages accumulate in a queue that no client reads.
fn is_unattended(counts: &MessageCounts, flow: &MessageStats, oldest_age_ms: u64) -> bool {
    let is_read = counts.consumers > 0 || rate(flow, "deliver_get") > 0.0;
    let is_growing = rate(flow, "publish") > 0.0
        && (counts.ready >= QueueSelection::GROWING_BACKLOG_MIN
            || oldest_age_ms >= QueueSelection::GROWING_AGE_MIN_MS);
    !is_read && (is_growing || counts.ready >= QueueSelection::BACKLOG_MIN)
}

/// Returns whether a queue limits itself. Delay queues and capped logs have no consumers by design,
/// and so has an MQTT session that waits for its client until it expires.
fn is_bounded(table: &Table, queue: &QueueView<'_>) -> bool {
    let settings = table.queue_settings(queue);
    let limits = [
        settings.message_ttl_ms,
        settings.length_max,
        settings.bytes_max,
        settings
            .stream
            .and_then(|stream| stream.bytes_max.or(stream.age_max_ms)),
    ];
    let is_expiring_session = QueueKind::of(queue.name).is_some() && settings.expires_ms.is_some();
    is_expiring_session || limits.iter().any(Option::is_some)
}

fn is_looping(counts: &MessageCounts, flow: &MessageStats) -> bool {
    let Some(redelivered) = flow.get("redeliver") else {
        return false;
    };
    let removed = ["ack", "deliver_no_ack", "get_no_ack"].map(|name| rate(flow, name));
    redelivered.rate >= 1.0
        && redelivered.rate > 2.0 * removed.iter().sum::<f64>()
        && redelivered.total >= LOOP_REDELIVERIES_PER_MESSAGE * counts.unacked.max(1)
        && counts.ready + counts.unacked > 0
}

pub(super) async fn check_consumers(
    node: &Node,
    connections: &NodeResponses<Vec<ConnectionInfo>>,
    vhosts: &BTreeSet<String>,
    access: &Access,
    findings: &mut Findings,
) {
    let mut holding: Vec<(NodeId, &ConnectionInfo, &ConsumerInfo)> = Vec::new();
    for (id, connections) in &connections.responses {
        for connection in connections.iter().filter(|c| vhosts.contains(&c.vhost)) {
            let consumers = connection.live.iter().flat_map(|live| &live.consumers);
            let consumers = consumers.filter(|consumer| consumer.unacked > 0);
            holding.extend(consumers.map(|consumer| (*id, connection, consumer)));
        }
    }
    for chunk in holding.chunks(CHUNK_SIZE) {
        {
            let table = node.metadata().table().read();
            for &(id, connection, consumer) in chunk {
                let is_visible = access.is_monitor() || access.owns(connection);
                let connection = is_visible.then_some(connection);
                if let Some(finding) = stuck_consumer(&table, id, connection, consumer) {
                    findings.add(finding);
                }
            }
        }
        tokio::task::yield_now().await;
    }
}

/// Returns a finding if the consumer is stuck. `connection` is `None` if the user may not see it.
fn stuck_consumer(
    table: &Table,
    node: NodeId,
    connection: Option<&ConnectionInfo>,
    consumer: &ConsumerInfo,
) -> Option<Finding> {
    let queue = table.queue_by_id(QueueId(consumer.queue))?;
    let timeout_ms = consumer
        .timeout_ms
        .or(table.queue_settings(&queue).consumer_timeout_ms);
    // A timeout states how long the application expects its work to take.
    let timeout_ms = timeout_ms.filter(|timeout_ms| *timeout_ms > 0);
    if consumer.stalled_ms < timeout_ms.map_or(STALL_MAX_MS, |timeout_ms| timeout_ms / 2) {
        return None;
    }
    let (client, close) = connection.map_or_else(Default::default, |c| {
        let name = super::text::connection(&c.name, c.client_name().as_deref());
        let client = format!(" Its connection is {name}, of user '{}'.", c.user);
        let close = format!(" with `warrenctl connection close {}`", quote(&c.name));
        (client, close)
    });
    let summary = format!(
        "Consumer '{}' of queue '{}' in vhost '{}' holds {} and has acknowledged nothing for \
         {}.{client}",
        consumer.tag,
        queue.name,
        queue.vhost,
        count(consumer.unacked.into(), "message"),
        duration(consumer.stalled_ms / 1000),
    );
    let remedy = format!(
        "Restart the application or close its connection{close}, which requeues the messages. If \
         the work is expected to take this long, set the queue's consumer-timeout to more than \
         twice its duration."
    );
    let finding = Finding::warning(Check::ConsumerStuck, summary, remedy)
        .on_queue(queue.vhost, queue.name)
        .with_weight(consumer.stalled_ms);
    Some(match table.node(node).filter(|_| connection.is_some()) {
        Some(record) => finding.on_node(&record.name),
        None => finding,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_node::CountAndRate;

    fn flow(counters: &[(&str, u64, f64)]) -> MessageStats {
        let counter =
            |&(name, total, rate): &(&str, u64, f64)| (name.into(), CountAndRate { total, rate });
        counters.iter().map(counter).collect()
    }

    fn counts(ready: u64, unacked: u64, consumers: u32) -> MessageCounts {
        MessageCounts {
            ready,
            unacked,
            bytes: 0,
            consumers,
        }
    }

    #[test]
    fn backlog_is_reported_only_if_no_client_reads_it() {
        let (idle, growing) = (flow(&[]), flow(&[("publish", 9, 1.0)]));
        assert!(is_unattended(&counts(100, 0, 0), &growing, 0));
        assert!(is_unattended(&counts(9, 0, 0), &growing, 60_000));
        assert!(is_unattended(&counts(1000, 0, 0), &idle, 0));
        assert!(!is_unattended(&counts(9, 0, 0), &growing, 1000));
        assert!(!is_unattended(&counts(999, 0, 0), &idle, 60_000));
        assert!(!is_unattended(&counts(1000, 0, 1), &growing, 0));
        assert!(!is_unattended(
            &counts(1000, 0, 0),
            &flow(&[("deliver_get", 9, 1.0)]),
            0
        ));
    }

    #[test]
    fn redelivery_after_failover_is_not_a_loop() {
        let redelivered = ("redeliver", 500, 50.0);
        assert!(is_looping(&counts(0, 1, 1), &flow(&[redelivered])));
        assert!(is_looping(
            &counts(0, 5, 1),
            &flow(&[redelivered, ("ack", 9000, 10.0)])
        ));
        assert!(!is_looping(&counts(0, 500, 1), &flow(&[redelivered])));
        assert!(!is_looping(
            &counts(9, 1, 1),
            &flow(&[redelivered, ("ack", 499, 49.0)])
        ));
        assert!(!is_looping(
            &counts(0, 1, 1),
            &flow(&[("redeliver", 500, 0.0)])
        ));
        assert!(!is_looping(&counts(0, 0, 1), &flow(&[redelivered])));
    }
}
