//! One node's contribution to a history sample, computed from the change in its counters since the
//! previous reading.

use super::{HistorySample, NodeLoad, QueueMetrics, TopObjects};
use crate::admin::Admin;
use crate::stats::queue_rows::QueueStats;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, QueueId};

/// A reading is reused for all requests within this time, so that queues are counted once per
/// period.
const READING_TTL: Duration = Duration::from_secs(3);
/// Number of queues looked up per acquisition of the routing table lock.
const CHUNK: usize = 512;
/// Linux reports CPU time in these units, regardless of the kernel's tick rate.
const TICKS_PER_SECOND: f32 = 100.0;

/// A node's contribution to a history sample.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodeReading {
    all: QueueMetrics,
    vhosts: TopObjects<String>,
    queues: TopObjects<u64>,
    pub(super) load: NodeLoad,
    /// The shards whose queues were counted.
    #[serde(rename = "led")]
    pub(super) led_shards: Vec<u16>,
}

impl NodeReading {
    pub(super) fn add_to(&self, node: NodeId, sample: &mut HistorySample) {
        sample.nodes.insert(node, self.all);
        sample.all += self.all;
        sample.vhosts.add(&self.vhosts);
        sample.queues.add(&self.queues);
    }
}

/// Cumulative message counts of one queue or of all clients.
#[derive(Clone, Copy, Default, PartialEq)]
struct FlowTotals {
    publish: u64,
    deliver_get: u64,
}

impl FlowTotals {
    fn from_stats(stats: &QueueStats) -> Self {
        Self {
            publish: stats.total().publish,
            deliver_get: stats.total().deliver_get(),
        }
    }
}

/// The previous reading and the counter values that it was computed from.
#[derive(Default)]
pub(super) struct LastReading {
    at: Option<Instant>,
    reading: NodeReading,
    clients: FlowTotals,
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
        let report = self.local_report(None).await;
        let (at, clients) = (Instant::now(), self.flow_of_clients());
        let over = at - last.at.unwrap_or(self.cluster.local.started);
        let seconds = over.as_secs_f32().max(f32::EPSILON);
        let mut all = rates(clients, last.clients, seconds);
        let (mut vhosts, mut queues) = (BTreeMap::<String, QueueMetrics>::new(), Vec::new());
        for chunk in report.queues.chunks(CHUNK) {
            tokio::task::yield_now().await;
            let table = self.cluster.metadata().table().read();
            for (id, counts, stats) in chunk {
                let before = last.queues.get(id).copied().unwrap_or_default();
                let metrics = QueueMetrics {
                    ready: counts.ready,
                    unacked: counts.unacked,
                    consumers: counts.consumers,
                    ..rates(FlowTotals::from_stats(stats), before, seconds)
                };
                if metrics.weight() > 0.0
                    && let Some(queue) = table.queue_by_id(*id)
                {
                    all.ready += counts.ready;
                    all.unacked += counts.unacked;
                    *vhosts.entry(queue.vhost.to_owned()).or_default() += metrics;
                    queues.push((id.0, metrics));
                }
            }
        }
        let cpu_ticks = cpu_ticks().unwrap_or(0);
        let ticks = cpu_ticks.saturating_sub(last.cpu_ticks);
        let links = self.links().into_iter();
        let round_trips = links.map(|link| (link.peer, link.rtt.as_secs_f32() * 1000.0));
        let totals = report
            .queues
            .iter()
            .map(|(id, _, stats)| (*id, FlowTotals::from_stats(stats)));
        LastReading {
            at: Some(at),
            reading: NodeReading {
                all,
                vhosts: TopObjects::select(vhosts.into_iter().collect()),
                queues: TopObjects::select(queues),
                led_shards: report.led_shards.iter().map(|shard| shard.0).collect(),
                load: NodeLoad {
                    cpu_usage: ticks as f32 / TICKS_PER_SECOND / seconds,
                    round_trips_ms: round_trips.collect(),
                },
            },
            clients,
            queues: totals
                .filter(|(_, flow)| *flow != FlowTotals::default())
                .collect(),
            cpu_ticks,
        }
    }

    fn flow_of_clients(&self) -> FlowTotals {
        let stats = self.counters.message_stats();
        let total = |name: &str| stats.get(name).map_or(0, |rated| rated.total);
        let delivered = ["deliver", "deliver_no_ack", "get", "get_no_ack"];
        FlowTotals {
            publish: total("publish"),
            deliver_get: delivered.into_iter().map(total).sum(),
        }
    }
}

fn rates(now: FlowTotals, before: FlowTotals, seconds: f32) -> QueueMetrics {
    // A queue's counters restart at zero when its leadership moves away and returns.
    let rate = |now: u64, before| now.checked_sub(before).unwrap_or(now) as f32 / seconds;
    QueueMetrics {
        publish: rate(now.publish, before.publish),
        deliver: rate(now.deliver_get, before.deliver_get),
        ..QueueMetrics::default()
    }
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
        let flow = |publish| FlowTotals {
            publish,
            ..FlowTotals::default()
        };
        assert_eq!(rates(flow(1500), flow(1000), 5.0).publish, 100.0);
        assert_eq!(rates(flow(50), flow(1000), 5.0).publish, 10.0);
    }
}
