//! The last 24 hours of message rates and queue lengths, for the whole cluster, for nodes, for
//! virtual hosts and for individual queues.
//!
//! Every [`PERIOD`], each node requests a [`reading`] from all nodes and stores their sum, so the
//! history stays complete when a node dies. Rates are differences of counters, so the area under a
//! rate equals the number of messages.
//!
//! Cost: a node reports only its [`BUSIEST`] queues and virtual hosts, however many it has,
//! and visits only its active queues.
//! Older samples are merged into coarser ones ([`retention`]), so memory is bounded.

mod node_metrics;
mod reading;
mod retention;

pub use node_metrics::NodeMetrics;

use crate::admin::Admin;
use parking_lot::Mutex;
use reading::{LastReading, NodeReading};
use retention::RetainedSamples;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;
use warren_model::NodeId;
use warren_node_core::cluster::rpc::AdminRequest;

const PERIOD: Duration = Duration::from_secs(5);
const BUSIEST: usize = 100;
const READING_TIMEOUT: Duration = Duration::from_secs(2);

/// The rates and lengths of one queue, or their sum over several, at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueMetrics {
    /// Messages published per second.
    pub publish: f32,
    /// Messages delivered or fetched with `basic.get` per second.
    pub deliver: f32,
    /// Acknowledgements per second.
    pub ack: f32,
    /// Redeliveries per second.
    pub redeliver: f32,
    /// The rates of [`Self::OUTCOMES`]. Only virtual hosts have them.
    pub outcomes: [f32; 3],
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages delivered but not yet acknowledged.
    pub unacked: u64,
    /// Number of consumers of a single queue; 0 in sums.
    pub consumers: u32,
}

impl QueueMetrics {
    /// RabbitMQ's names of the outcomes of a publish.
    pub const OUTCOMES: [&str; 3] = ["confirm", "return_unroutable", "drop_unroutable"];

    /// Returns a measure of activity: the messages in the queue plus those that passed through it
    /// in one period.
    pub fn weight(&self) -> f32 {
        let rate = self.publish.max(self.outcomes.iter().sum()) + self.deliver.max(self.ack);
        (self.ready + self.unacked) as f32 + rate * PERIOD.as_secs_f32()
    }
}

impl AddAssign for QueueMetrics {
    fn add_assign(&mut self, more: Self) {
        self.publish += more.publish;
        self.deliver += more.deliver;
        self.ack += more.ack;
        self.redeliver += more.redeliver;
        self.outcomes = std::array::from_fn(|at| self.outcomes[at] + more.outcomes[at]);
        self.ready += more.ready;
        self.unacked += more.unacked;
    }
}

/// The metrics of the busiest queues or virtual hosts.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopObjects<K: Ord> {
    /// The metrics of the retained objects. Idle objects are omitted.
    #[serde(rename = "kept")]
    pub busiest: BTreeMap<K, QueueMetrics>,
    /// Whether any active object was omitted.
    #[serde(rename = "cut")]
    is_truncated: bool,
}

impl<K: Ord + Clone> TopObjects<K> {
    fn select(mut all: Vec<(K, QueueMetrics)>) -> Self {
        let is_truncated = all.len() > BUSIEST;
        if is_truncated {
            all.select_nth_unstable_by(BUSIEST, |a, b| b.1.weight().total_cmp(&a.1.weight()));
            all.truncate(BUSIEST);
        }
        let busiest = all.into_iter().collect();
        Self {
            busiest,
            is_truncated,
        }
    }

    fn add(&mut self, more: &Self) {
        self.is_truncated |= more.is_truncated;
        for (key, metrics) in &more.busiest {
            let entry = self.busiest.entry(key.clone());
            entry.and_modify(|sum| *sum += *metrics).or_insert(*metrics);
        }
    }

    /// Returns an object's metrics, or `None` if it may have been omitted despite being active.
    pub fn get(&self, key: &K) -> Option<QueueMetrics> {
        let idle = (!self.is_truncated).then(QueueMetrics::default);
        self.busiest.get(key).copied().or(idle)
    }
}

/// A node's CPU usage and link latencies.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLoad {
    /// CPU seconds used per second.
    #[serde(rename = "processors_used")]
    pub cpu_usage: f32,
    /// Round-trip time of each peer link, keyed by peer name.
    pub round_trips_ms: BTreeMap<String, f32>,
}

/// The cluster's metrics at one point in time, or their summary over a longer period.
#[derive(Debug)]
pub struct HistorySample {
    /// When the sample was taken.
    pub at: Instant,
    /// Whether a node's reading is missing, or some shard was not reported by exactly one leader.
    pub partial: bool,
    /// Totals over all queues. Rates are measured at the clients, so a publish counts once however
    /// many queues it reaches.
    pub all: QueueMetrics,
    /// Totals per virtual host, keyed by name.
    pub vhosts: TopObjects<String>,
    /// Metrics per queue, keyed by id.
    pub queues: TopObjects<u64>,
    /// Totals of each node that responded: the rates of its clients and the lengths of the queues
    /// that it leads.
    pub nodes: BTreeMap<NodeId, QueueMetrics>,
    /// Further metrics of those nodes.
    pub node_metrics: BTreeMap<NodeId, NodeMetrics>,
    /// The load of each node that responded. Empty in a summary.
    pub loads: Vec<(NodeId, NodeLoad)>,
}

impl HistorySample {
    fn empty(at: Instant, partial: bool) -> Self {
        Self {
            at,
            partial,
            all: QueueMetrics::default(),
            vhosts: TopObjects::default(),
            queues: TopObjects {
                busiest: BTreeMap::new(),
                // A queue that no node reported may belong to a missing leader.
                is_truncated: partial,
            },
            nodes: BTreeMap::new(),
            node_metrics: BTreeMap::new(),
            loads: Vec::new(),
        }
    }
}

/// Samples at one resolution.
#[derive(Debug)]
pub struct HistorySeries {
    /// The time between two samples.
    pub step: Duration,
    /// The samples, oldest first.
    pub samples: Vec<Arc<HistorySample>>,
}

#[derive(Default)]
pub(crate) struct History {
    samples: Mutex<RetainedSamples>,
    last: tokio::sync::Mutex<LastReading>,
    recorder: tokio::sync::Mutex<()>,
}

impl Admin {
    /// Returns the samples of the last ten minutes, oldest first.
    pub fn history(&self) -> Vec<Arc<HistorySample>> {
        self.history.samples.lock().recent()
    }

    /// Returns the finest series that covers `span`, or `None` if no series is that long.
    pub fn history_over(&self, span: Duration) -> Option<HistorySeries> {
        self.history.samples.lock().covering(span)
    }

    /// Records samples until the future is dropped. If there are several callers, only one records
    /// at a time.
    pub async fn record_history(&self) {
        let _guard = self.history.recorder.lock().await;
        loop {
            // Align to the wall clock, so that nodes with synchronized clocks sample together and
            // share cached readings.
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let past_ms = now.unwrap_or_default().as_millis() % PERIOD.as_millis();
            tokio::time::sleep(PERIOD - Duration::from_millis(past_ms as u64)).await;
            let sample = Arc::new(self.sample().await);
            self.history.samples.lock().push(sample);
        }
    }

    async fn sample(&self) -> HistorySample {
        let at = Instant::now();
        let (request, until) = (&AdminRequest::HistoryReading, at + READING_TIMEOUT);
        let request = |node| {
            self.cluster
                .admin_request::<NodeReading>(node, request, until)
        };
        let collected = self.cluster.request_all(request).await;
        let readings = collected.responses.iter();
        let mut led: Vec<u16> = readings
            .flat_map(|(_, reading)| &reading.led_shards)
            .copied()
            .collect();
        led.sort_unstable();
        let is_complete = self
            .cluster
            .metadata()
            .table()
            .read()
            .active_shards()
            .map(|shard| shard.0)
            .eq(led);
        let partial = !collected.unresponsive.is_empty() || !is_complete;
        let mut sample = HistorySample::empty(at, partial);
        for (node, reading) in collected.responses {
            reading.add_to(node, &mut sample);
            sample.loads.push((node, reading.load));
        }
        sample
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_queue_is_not_reported_as_idle() {
        let holding = |ready| QueueMetrics {
            ready,
            ..QueueMetrics::default()
        };
        let up_to = |last: u64| TopObjects::select((1..=last).map(|n| (n, holding(n))).collect());
        assert_eq!(up_to(100).get(&101), Some(holding(0)));
        let many = up_to(1000);
        assert_eq!(many.busiest.len(), BUSIEST);
        assert_eq!((many.get(&900), many.get(&901)), (None, Some(holding(901))));
    }
}
