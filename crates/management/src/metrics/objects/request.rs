//! The filters of a scrape: RabbitMQ's `family`, `vhost` and `queue` parameters.

use crate::error::Error;
use crate::server::extract::QueryParams;
use serde::Deserialize;
use serde::de::value::{self, StrDeserializer};
use std::collections::BTreeSet;

/// Maximum length of the `queue` parameter.
const PATTERN_LEN_MAX: usize = 1024;

/// A group of metrics that the `family` parameter selects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Family {
    AuthAttemptMetrics,
    ChannelExchangeMetrics,
    ChannelMetrics,
    ChannelQueueExchangeMetrics,
    ChannelQueueMetrics,
    ConnectionChurnMetrics,
    ConnectionCoarseMetrics,
    ConnectionMetrics,
    ExchangeBindings,
    ExchangeMetrics,
    ExchangeNames,
    NodeCoarseMetrics,
    NodeMetrics,
    QueueCoarseMetrics,
    QueueConsumerCount,
    QueueDeliveryMetrics,
    QueueExchangeMetrics,
    QueueMetrics,
    QueueWaitMetrics,
    RaMetrics,
    StreamConsumerMetrics,
    VhostStatus,
}

impl Family {
    /// The families that have a series for each queue, on both routes.
    pub(super) const OF_QUEUES: [Self; 7] = [
        Self::ChannelQueueExchangeMetrics,
        Self::QueueCoarseMetrics,
        Self::QueueConsumerCount,
        Self::QueueDeliveryMetrics,
        Self::QueueExchangeMetrics,
        Self::QueueMetrics,
        Self::StreamConsumerMetrics,
    ];
}

/// The route of a scrape.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Endpoint {
    PerObject,
    Detailed,
}

/// A parsed request.
pub(super) struct Scrape {
    pub(super) endpoint: Endpoint,
    /// Maximum number of objects of each kind.
    pub(super) limit: usize,
    families: BTreeSet<Family>,
    /// Requested families that Warren does not have. As in RabbitMQ, they do not fail the scrape.
    pub(super) unknown_families: BTreeSet<String>,
    /// Empty for all virtual hosts.
    vhosts: BTreeSet<String>,
    /// A regular expression for queue names.
    pub(super) queue_pattern: Option<String>,
}

impl Scrape {
    pub(super) fn per_object(limit: usize) -> Self {
        let others = [Family::AuthAttemptMetrics, Family::RaMetrics];
        Self {
            endpoint: Endpoint::PerObject,
            limit,
            families: Family::OF_QUEUES.into_iter().chain(others).collect(),
            unknown_families: BTreeSet::new(),
            vhosts: BTreeSet::new(),
            queue_pattern: None,
        }
    }

    pub(super) fn detailed(limit: usize, parameters: &QueryParams) -> Result<Self, Error> {
        let (mut families, mut unknown_families) = (BTreeSet::new(), BTreeSet::new());
        for name in parameters.all("family") {
            match Family::deserialize(StrDeserializer::<value::Error>::new(name)) {
                Ok(family) => families.insert(family),
                Err(_) => unknown_families.insert(name.to_owned()),
            };
        }
        let mut patterns = parameters.all("queue");
        let pattern = patterns.next();
        if patterns.next().is_some() || pattern.is_some_and(|text| text.len() > PATTERN_LEN_MAX) {
            return Err(Error::bad_request(format!(
                "queue must be one regular expression of at most {PATTERN_LEN_MAX} bytes"
            )));
        }
        if families.contains(&Family::QueueMetrics) {
            families.insert(Family::QueueConsumerCount);
        }
        Ok(Self {
            endpoint: Endpoint::Detailed,
            limit,
            families,
            unknown_families,
            vhosts: parameters.all("vhost").map(str::to_owned).collect(),
            queue_pattern: pattern.map(str::to_owned),
        })
    }

    pub(super) fn wants(&self, family: Family) -> bool {
        self.families.contains(&family)
    }

    pub(super) fn wants_any(&self, families: &[Family]) -> bool {
        families.iter().any(|family| self.wants(*family))
    }

    pub(super) fn includes_vhost(&self, vhost: &str) -> bool {
        self.vhosts.is_empty() || self.vhosts.contains(vhost)
    }

    /// Returns a metric's name on this route. The `rabbitmq_cluster_` metrics exist on no other
    /// route, so they keep their names.
    pub(super) fn metric_name(&self, name: &str) -> String {
        if self.endpoint == Endpoint::PerObject || name.starts_with("rabbitmq_cluster_") {
            return name.to_owned();
        }
        name.replacen('_', "_detailed_", 1)
    }
}
