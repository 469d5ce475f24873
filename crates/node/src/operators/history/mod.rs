//! The cluster's last ten minutes: rates and lengths of all queues together, of virtual hosts and
//! of single queues.
//!
//! Flow: every [`PERIOD`] each node asks all nodes for a [`reading`] and keeps their sum, so that
//! the past stays whole when a node dies. Rates are differences of counters: their area is the
//! number of messages. Cost: a node tells of its [`BUSIEST`] queues and virtual hosts only, however
//! many it has.

mod reading;

use crate::node::inquiry::AdminRequest;
use crate::operators::Admin;
use parking_lot::Mutex;
use reading::{LastReading, NodeReading};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::ops::AddAssign;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;
use warren_model::{FeatureLevel, NodeId};

const PERIOD: Duration = Duration::from_secs(5);
/// Ten minutes, with both ends.
const SAMPLES: usize = 121;
const BUSIEST: usize = 100;
const READING_TIMEOUT: Duration = Duration::from_secs(2);

/// The numbers of one queue or of several at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueMetrics {
    /// Messages that came in, a second.
    pub publish: f32,
    /// Messages that were delivered or got, a second.
    pub deliver: f32,
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Messages that consumers hold.
    pub unacked: u64,
    /// Consumers of a single queue. Sums have none.
    pub consumers: u32,
}

impl QueueMetrics {
    /// The messages that are there or passed in a period: the measure of being busy.
    pub fn weight(&self) -> f32 {
        (self.ready + self.unacked) as f32 + (self.publish + self.deliver) * PERIOD.as_secs_f32()
    }
}

impl AddAssign for QueueMetrics {
    fn add_assign(&mut self, more: Self) {
        self.publish += more.publish;
        self.deliver += more.deliver;
        self.ready += more.ready;
        self.unacked += more.unacked;
    }
}

/// The figures of the busiest objects of a kind.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TopObjects<K: Ord> {
    /// Objects that were neither idle nor left out.
    pub kept: BTreeMap<K, QueueMetrics>,
    /// Whether any object was left out although it was not idle.
    cut: bool,
}

impl<K: Ord + Clone> TopObjects<K> {
    fn select(mut all: Vec<(K, QueueMetrics)>) -> Self {
        let cut = all.len() > BUSIEST;
        if cut {
            all.select_nth_unstable_by(BUSIEST, |a, b| b.1.weight().total_cmp(&a.1.weight()));
            all.truncate(BUSIEST);
        }
        let kept = all.into_iter().collect();
        Self { kept, cut }
    }

    fn add(&mut self, more: &Self) {
        self.cut |= more.cut;
        for (key, metrics) in &more.kept {
            let entry = self.kept.entry(key.clone());
            entry.and_modify(|sum| *sum += *metrics).or_insert(*metrics);
        }
    }

    /// An object's figures; none if it may have been left out.
    pub fn get(&self, key: &K) -> Option<QueueMetrics> {
        let idle = (!self.cut).then(QueueMetrics::default);
        self.kept.get(key).copied().or(idle)
    }
}

/// The load on a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLoad {
    /// Seconds of processor time a second.
    pub processors_used: f32,
    /// Round trips of its links, by the other node's name.
    pub round_trips_ms: BTreeMap<String, f32>,
}

/// The cluster at one time.
#[derive(Debug)]
pub struct HistorySample {
    /// The time when it was taken.
    pub at: Instant,
    /// Whether a node's part is missing, or a shard had not exactly one leader to count it.
    pub partial: bool,
    /// All queues. Rates are the clients': a publish counts once, however many queues it reaches.
    pub all: QueueMetrics,
    /// Sums of queues by the name of their virtual host.
    pub vhosts: TopObjects<String>,
    /// Queues by their id.
    pub queues: TopObjects<u64>,
    /// The nodes that answered.
    pub loads: Vec<(NodeId, NodeLoad)>,
}

#[derive(Default)]
pub(crate) struct History {
    samples: Mutex<VecDeque<Arc<HistorySample>>>,
    last: tokio::sync::Mutex<LastReading>,
    recorder: tokio::sync::Mutex<()>,
}

impl Admin<'_> {
    /// The samples that are kept, the oldest first.
    pub fn history(self) -> Vec<Arc<HistorySample>> {
        self.node.history.samples.lock().iter().cloned().collect()
    }

    /// Takes samples until it is dropped. Of several callers, one records at a time.
    pub async fn record_history(self) {
        let _guard = self.node.history.recorder.lock().await;
        loop {
            // Nodes whose clocks agree ask at the same time, and share their readings.
            let now = SystemTime::now().duration_since(UNIX_EPOCH);
            let past_ms = now.unwrap_or_default().as_millis() % PERIOD.as_millis();
            tokio::time::sleep(PERIOD - Duration::from_millis(past_ms as u64)).await;
            let sample = Arc::new(self.sample().await);
            let mut samples = self.node.history.samples.lock();
            if samples.len() == SAMPLES {
                samples.pop_front();
            }
            samples.push_back(sample);
        }
    }

    async fn sample(self) -> HistorySample {
        let at = Instant::now();
        let is_supported = self.node.metadata().table().level() >= FeatureLevel::HISTORY;
        let request = |node| async move {
            if !is_supported && node != self.node.id() {
                return None;
            }
            self.node
                .admin_request::<NodeReading>(node, &AdminRequest::Reading, at + READING_TIMEOUT)
                .await
        };
        let collected = self.node.request_all(request).await;
        let readings = collected.responses.iter();
        let mut led: Vec<u16> = readings
            .flat_map(|(_, reading)| &reading.led)
            .copied()
            .collect();
        led.sort_unstable();
        let cluster = self.node.metadata().table().read().cluster();
        let shards = cluster.map_or(0, |(_, shards)| shards);
        let mut sample = HistorySample {
            at,
            partial: !collected.unresponsive.is_empty() || !led.into_iter().eq(0..shards),
            all: QueueMetrics::default(),
            vhosts: TopObjects::default(),
            queues: TopObjects::default(),
            loads: Vec::new(),
        };
        for (node, reading) in collected.responses {
            reading.add_to(&mut sample);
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
        assert_eq!(many.kept.len(), BUSIEST);
        assert_eq!((many.get(&900), many.get(&901)), (None, Some(holding(901))));
    }
}
