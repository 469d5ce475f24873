//! The part of a history sample that belongs to a node and not to its queues: the outcomes of its
//! clients' publishes, their churn, and the resources of the process.

use crate::admin::nodes::process_usage::ProcessUsage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use warren_node_core::stats::meter::MessageStats;

/// A node's client rates and resources at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeMetrics {
    /// Those of [`Self::RATES`] that are not zero.
    rates: BTreeMap<String, f32>,
    /// Resident memory in bytes.
    pub memory_used: u64,
    /// File descriptors in use.
    pub fd_used: u64,
    /// Free bytes on the data volume, if known.
    pub disk_free: Option<u64>,
}

impl NodeMetrics {
    /// RabbitMQ's names of the counters whose rates are recorded.
    pub const RATES: [&str; 10] = [
        "confirm",
        "return_unroutable",
        "drop_unroutable",
        "connection_created",
        "connection_closed",
        "channel_created",
        "channel_closed",
        "queue_declared",
        "queue_created",
        "queue_deleted",
    ];

    /// Returns one of [`Self::RATES`], per second.
    pub fn rate(&self, name: &str) -> f32 {
        self.rates.get(name).copied().unwrap_or(0.0)
    }

    /// Computes the metrics from the counters `now` and those of `seconds` earlier.
    pub(super) fn measure(
        now: &MessageStats,
        before: &MessageStats,
        seconds: f32,
        disk_free: Option<u64>,
    ) -> Self {
        let total = |stats: &MessageStats, name: &str| stats.get(name).map_or(0, |c| c.total);
        let usage = ProcessUsage::read();
        Self {
            rates: nonzero_rates(|name| {
                total(now, name).saturating_sub(total(before, name)) as f32 / seconds
            }),
            memory_used: usage.memory,
            fd_used: usage.descriptors,
            disk_free,
        }
    }

    /// Merges consecutive samples into their average rates and their worst resource values.
    pub(super) fn merge(all: &[&Self]) -> Self {
        let count = all.len().max(1) as f32;
        Self {
            rates: nonzero_rates(|name| all.iter().map(|one| one.rate(name)).sum::<f32>() / count),
            memory_used: all.iter().map(|one| one.memory_used).max().unwrap_or(0),
            fd_used: all.iter().map(|one| one.fd_used).max().unwrap_or(0),
            disk_free: all.iter().filter_map(|one| one.disk_free).min(),
        }
    }
}

fn nonzero_rates(rate_of: impl Fn(&str) -> f32) -> BTreeMap<String, f32> {
    let all = NodeMetrics::RATES.into_iter();
    all.map(|name| (name.to_owned(), rate_of(name)))
        .filter(|(_, rate)| *rate > 0.0)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_node_core::stats::meter::CountAndRate;

    #[test]
    fn summary_has_average_rates_and_least_free_space() {
        let confirmed =
            |total| MessageStats::from([("confirm".to_owned(), CountAndRate { total, rate: 0.0 })]);
        let busy = NodeMetrics::measure(&confirmed(150), &confirmed(50), 5.0, Some(7));
        let idle = NodeMetrics::measure(&confirmed(150), &confirmed(150), 5.0, Some(9));
        assert!(idle.rates.is_empty());
        let merged = NodeMetrics::merge(&[&busy, &idle]);
        assert_eq!((merged.rate("confirm"), merged.disk_free), (10.0, Some(7)));
    }
}
