//! `GET /api/history`: message rates and queue lengths of up to 24 hours, restricted to the queues
//! that the user may see.

use crate::api::cluster::nodes;
use crate::api::topology::queues;
use crate::auth::access::Access;
use crate::error::Error;
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use std::collections::BTreeMap;
use std::time::Duration;
use warren_api_types::history::{BusyQueue, History, Load, Metrics, Sample};
use warren_model::{NodeId, QueueId};
use warren_node::{HistorySample, NodeMetrics, QueueMetrics};
use warren_routing::Table;

/// Maximum number of queues listed as the busiest.
const BUSIEST_QUEUES_MAX: usize = 8;
const DEFAULT_SPAN_SECONDS: &str = "600";

/// The set of queues that the history sums over.
pub(crate) enum HistoryScope {
    Cluster,
    Node(NodeId),
    Vhosts(Vec<String>),
    Queue(QueueId),
}

impl HistoryScope {
    fn from_query(table: &Table, access: &Access, parameters: &QueryParams) -> Result<Self, Error> {
        let vhost = parameters.get("vhost");
        if let Some(name) = parameters.get("node") {
            access.require_monitor()?;
            if vhost.or(parameters.get("queue")).is_some() {
                return Err(Error::bad_request(
                    "the node parameter cannot be combined with vhost or queue",
                ));
            }
            return Ok(Self::Node(nodes::find_node(table, name)?.id));
        }
        if let Some(vhost) = vhost {
            access.require_vhost_access(table, vhost)?;
        }
        match (vhost, parameters.get("queue")) {
            (Some(vhost), Some(name)) => Ok(Self::Queue(queues::find(table, vhost, name)?.id)),
            (None, Some(_)) => Err(Error::bad_request(
                "the queue parameter requires the vhost parameter",
            )),
            (None, None) if access.is_monitor() => Ok(Self::Cluster),
            (_, None) => Ok(Self::Vhosts(access.listed_vhosts(table, vhost))),
        }
    }

    /// Returns the scope's metrics in `sample`, or `None` unless they are known completely.
    pub(crate) fn figures(&self, sample: &HistorySample) -> Option<QueueMetrics> {
        self.known_figures(sample)
            .filter(|_| !self.is_partial(sample))
    }

    /// Returns whether the scope's metrics may lack the share of a node or shard. A single queue or
    /// node is either reported or missing.
    fn is_partial(&self, sample: &HistorySample) -> bool {
        sample.partial && matches!(self, Self::Cluster | Self::Vhosts(_))
    }

    /// Returns the metrics of the node, if that is the scope.
    fn node_metrics<'a>(&self, sample: &'a HistorySample) -> Option<&'a NodeMetrics> {
        match self {
            Self::Node(id) => sample.node_metrics.get(id),
            Self::Cluster | Self::Vhosts(_) | Self::Queue(_) => None,
        }
    }

    /// Returns [`Sample::rates`], given the scope's `figures`.
    fn rates(&self, sample: &HistorySample, figures: QueueMetrics) -> BTreeMap<String, f64> {
        let nodes: Vec<&NodeMetrics> = match self {
            Self::Cluster => sample.node_metrics.values().collect(),
            Self::Node(_) | Self::Vhosts(_) | Self::Queue(_) => {
                self.node_metrics(sample).into_iter().collect()
            }
        };
        let mut rates = vec![("ack", figures.ack), ("redeliver", figures.redeliver)];
        if matches!(self, Self::Vhosts(_)) {
            rates.extend(QueueMetrics::OUTCOMES.into_iter().zip(figures.outcomes));
        } else if !nodes.is_empty() {
            let sum = |name: &str| nodes.iter().map(|node| node.rate(name)).sum::<f32>();
            rates.extend(NodeMetrics::RATES.map(|name| (name, sum(name))));
        }
        rates
            .into_iter()
            .map(|(name, rate)| (name.to_owned(), f64::from(rate)))
            .collect()
    }

    /// Returns what the nodes that responded reported about the scope.
    fn known_figures(&self, sample: &HistorySample) -> Option<QueueMetrics> {
        match self {
            Self::Node(id) => sample.nodes.get(id).copied(),
            Self::Cluster => Some(sample.all),
            Self::Queue(id) => sample.queues.get(&id.0),
            Self::Vhosts(names) => {
                names
                    .iter()
                    .try_fold(QueueMetrics::default(), |mut sum, name| {
                        sum += sample.vhosts.get(name)?;
                        Some(sum)
                    })
            }
        }
    }
}

pub(crate) async fn get(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> Result<Json<History>, Error> {
    let scope = HistoryScope::from_query(&node.metadata().table().read(), &access, &parameters)?;
    let seconds = parameters.get("seconds").unwrap_or(DEFAULT_SPAN_SECONDS);
    let span = seconds.parse().ok().filter(|seconds| *seconds > 0);
    let series = span.and_then(|span| node.admin().history_over(Duration::from_secs(span)));
    let series = series.ok_or_else(|| {
        Error::bad_request(format!(
            "seconds must be between 1 and 86400, not '{seconds}'"
        ))
    })?;
    let samples = series.samples.iter().filter_map(|sample| {
        // A partial sample would show a false dip to a client that does not expect it.
        let figures = match parameters.is_true("partial") {
            true => scope.known_figures(sample)?,
            false => scope.figures(sample)?,
        };
        let of_node = scope.node_metrics(sample);
        Some(Sample {
            age_ms: sample.at.elapsed().as_millis() as u64,
            publish: figures.publish.into(),
            deliver: figures.deliver.into(),
            ready: figures.ready,
            unacked: figures.unacked,
            partial: scope.is_partial(sample),
            rates: scope.rates(sample, figures),
            mem_used: of_node.map(|metrics| metrics.memory_used),
            fd_used: of_node.map(|metrics| metrics.fd_used),
            disk_free: of_node.and_then(|metrics| metrics.disk_free),
        })
    });
    let mut response = History {
        step_ms: series.step.as_millis() as u64,
        samples: samples.collect(),
        busiest: Vec::new(),
        loads: BTreeMap::new(),
        latest: None,
    };
    if let Some(last) = node.admin().history().last() {
        let table = node.metadata().table().read();
        let vhost_filter = parameters.get("vhost");
        let is_visible = |vhost: &str| {
            access.can_access_vhost(&table, vhost) && vhost_filter.is_none_or(|o| o == vhost)
        };
        response.latest = Some(scope.known_figures(last).map(metrics));
        response.busiest = busiest(&table, last, is_visible);
        if access.is_monitor() {
            response.loads = loads(&table, last);
        }
    }
    Ok(Json(response))
}

fn busiest(
    table: &Table,
    sample: &HistorySample,
    is_visible: impl Fn(&str) -> bool,
) -> Vec<BusyQueue> {
    let mut all: Vec<_> = sample.queues.busiest.iter().collect();
    all.sort_by(|a, b| b.1.weight().total_cmp(&a.1.weight()));
    let rows = all.into_iter().filter_map(|(id, figures)| {
        let queue = table
            .queue_by_id(QueueId(*id))
            .filter(|q| is_visible(q.vhost))?;
        Some(BusyQueue {
            metrics: metrics(*figures),
            vhost: queue.vhost.to_owned(),
            name: queue.name.to_owned(),
        })
    });
    rows.take(BUSIEST_QUEUES_MAX).collect()
}

fn metrics(figures: QueueMetrics) -> Metrics {
    Metrics {
        publish: figures.publish.into(),
        deliver: figures.deliver.into(),
        ready: figures.ready,
        unacked: figures.unacked,
        consumers: figures.consumers,
    }
}

fn loads(table: &Table, sample: &HistorySample) -> BTreeMap<String, Load> {
    let named = sample.loads.iter().filter_map(|(id, load)| {
        let round_trips = load.round_trips_ms.iter();
        let load = Load {
            processors_used: load.cpu_usage.into(),
            round_trips_ms: round_trips
                .map(|(peer, ms)| (peer.clone(), f64::from(*ms)))
                .collect(),
        };
        Some((table.node(*id)?.name.clone(), load))
    });
    named.collect()
}
