//! One node's contribution to a history sample, computed from the change in its counters since the
//! previous reading.

use super::{BUSIEST, HistorySample, NodeLoad, NodeMetrics, QueueMetrics, TopObjects};
use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, QueueId};
use warren_node_core::stats::meter::MessageStats;
use warren_node_shards::worker::queue_reports;
use warren_queue::MessageCounts;
use warren_queue::stats::QueueSelection;

/// A reading is reused for all requests within this time, so that queues are counted once per
/// period.
const READING_TTL: Duration = Duration::from_secs(3);
/// Linux reports CPU time in these units, regardless of the kernel's tick rate.
const TICKS_PER_SECOND: f32 = 100.0;

/// A node's contribution to a history sample.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReading {
    all: QueueMetrics,
    vhosts: TopObjects<String>,
    queues: TopObjects<u64>,
    node: NodeMetrics,
    pub(super) load: NodeLoad,
    /// The shards whose queues were counted.
    #[serde(rename = "led")]
    pub(super) led_shards: Vec<u16>,
}

impl NodeReading {
    pub(super) fn add_to(&self, node: NodeId, sample: &mut HistorySample) {
        sample.nodes.insert(node, self.all);
        sample.node_metrics.insert(node, self.node.clone());
        sample.all += self.all;
        sample.vhosts.add(&self.vhosts);
        sample.queues.add(&self.queues);
    }
}

/// Cumulative message counts of one queue or of all clients, in the order of
/// [`Flow::recorded`](warren_queue::stats::Flow::recorded).
type FlowTotals = [u64; 4];

/// The previous reading and the counter values that it was computed from.
#[derive(Default)]
pub(super) struct LastReading {
    at: Option<Instant>,
    reading: NodeReading,
    /// The message and churn counters of the node's clients.
    clients: MessageStats,
    vhost_outcomes: BTreeMap<String, MessageStats>,
    /// The queues that were active.
    queues: BTreeMap<QueueId, FlowTotals>,
    cpu_ticks: u64,
}

impl Admin {
    pub(crate) async fn reading(&self) -> NodeReading {
        let mut last = self.history.last.lock().await;
        if last.at.is_none_or(|at| at.elapsed() >= READING_TTL) {
            *last = self.take_reading(&last).await;
        }
        last.reading.clone()
    }

    async fn take_reading(&self, last: &LastReading) -> LastReading {
        // One more than the busiest shows whether any queue is omitted.
        let groups =
            queue_reports::group_reports(&self.workers, QueueSelection::Active, BUSIEST + 1).await;
        let (at, mut clients) = (Instant::now(), self.counters.message_stats());
        clients.extend(self.counters.churn.stats());
        let over = at - last.at.unwrap_or(self.cluster.local.started);
        let seconds = over.as_secs_f32().max(f32::EPSILON);
        let mut all = rates(flow_of(&clients), flow_of(&last.clients), seconds);
        let disk_free = self.alarms.free_disk_bytes();
        let node = NodeMetrics::measure(&clients, &last.clients, seconds, disk_free);
        let (mut vhosts, mut queues) = (BTreeMap::<String, QueueMetrics>::new(), Vec::new());
        let mut totals = BTreeMap::new();
        let mut add_to_vhost = |vhost: &str, metrics: QueueMetrics| {
            if metrics.weight() > 0.0 {
                all.ready += metrics.ready;
                all.unacked += metrics.unacked;
                *vhosts.entry(vhost.to_owned()).or_default() += metrics;
            }
        };
        let vhost_outcomes = self.local_vhost_outcomes();
        for (vhost, now) in &vhost_outcomes {
            let before = last.vhost_outcomes.get(vhost);
            add_to_vhost(vhost, outcome_rates(now, before, seconds));
        }
        for group in &groups {
            for (vhost, sums) in &group.idle.vhosts {
                let metrics = QueueMetrics {
                    ready: sums.ready,
                    unacked: sums.unacked,
                    ..QueueMetrics::default()
                };
                add_to_vhost(vhost, metrics);
            }
            let longest = group.idle.longest.iter();
            let idle = QueueMetrics::default();
            queues.extend(longest.map(|(id, counts)| (id.0, with_counts(idle, counts))));
            self.visit_rows(&group.rows, |queue, (id, counts, stats)| {
                let (now, before) = (stats.total().recorded(), last.queues.get(id).copied());
                let before = before.unwrap_or_else(|| stats.when_idle());
                let metrics = with_counts(rates(now, before, seconds), counts);
                add_to_vhost(queue.vhost, metrics);
                queues.extend((metrics.weight() > 0.0).then_some((id.0, metrics)));
                totals.insert(*id, now);
            })
            .await;
        }
        let led_shards = groups.iter().filter_map(|group| group.led_shard());
        let cpu_ticks = cpu_ticks().unwrap_or(0);
        let ticks = cpu_ticks.saturating_sub(last.cpu_ticks);
        let links = self.links().into_iter();
        let round_trips = links.map(|link| (link.peer, link.rtt.as_secs_f32() * 1000.0));
        LastReading {
            at: Some(at),
            reading: NodeReading {
                all,
                vhosts: TopObjects::select(vhosts.into_iter().collect()),
                queues: TopObjects::select(queues),
                node,
                led_shards: led_shards.map(|shard| shard.0).collect(),
                load: NodeLoad {
                    cpu_usage: ticks as f32 / TICKS_PER_SECOND / seconds,
                    round_trips_ms: round_trips.collect(),
                },
            },
            clients,
            vhost_outcomes,
            queues: totals,
            cpu_ticks,
        }
    }
}

fn flow_of(clients: &MessageStats) -> FlowTotals {
    let total = |name: &str| clients.get(name).map_or(0, |rated| rated.total);
    let delivered = ["deliver", "deliver_no_ack", "get", "get_no_ack"];
    [
        total("publish"),
        delivered.into_iter().map(total).sum(),
        total("ack"),
        total("redeliver"),
    ]
}

fn with_counts(rates: QueueMetrics, counts: &MessageCounts) -> QueueMetrics {
    QueueMetrics {
        ready: counts.ready,
        unacked: counts.unacked,
        consumers: counts.consumers,
        ..rates
    }
}

fn rates(now: FlowTotals, before: FlowTotals, seconds: f32) -> QueueMetrics {
    let [publish, deliver, ack, redeliver] =
        [0, 1, 2, 3].map(|at: usize| rate(now[at], before[at], seconds));
    QueueMetrics {
        publish,
        deliver,
        ack,
        redeliver,
        ..QueueMetrics::default()
    }
}

fn outcome_rates(now: &MessageStats, before: Option<&MessageStats>, seconds: f32) -> QueueMetrics {
    let outcomes = QueueMetrics::OUTCOMES.map(|name| {
        let total = |stats: &MessageStats| stats.get(name).map_or(0, |counter| counter.total);
        rate(total(now), before.map_or(0, total), seconds)
    });
    QueueMetrics {
        outcomes,
        ..QueueMetrics::default()
    }
}

fn rate(now: u64, before: u64, seconds: f32) -> f32 {
    // A queue's counters restart at zero when its leadership moves away and returns.
    now.checked_sub(before).unwrap_or(now) as f32 / seconds
}

/// Returns this process's CPU time in user and kernel mode: fields 14 and 15 of proc_pid_stat(5).
fn cpu_ticks() -> Option<u64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let (_, after_name) = stat.rsplit_once(')')?;
    let times = after_name.split_whitespace().skip(11).take(2);
    times.map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_reset_causes_no_rate_spike() {
        let flow = |publish| [publish, 0, 0, 0];
        assert_eq!(rates(flow(1500), flow(1000), 5.0).publish, 100.0);
        assert_eq!(rates(flow(50), flow(1000), 5.0).publish, 10.0);
    }
}
