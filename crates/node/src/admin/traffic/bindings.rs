//! Collects the counts of bindings. Nodes list only the bindings that have matched, by fingerprint.
//!
//! Cost: each node scans the bindings in the scope, a chunk at a time.

use super::{Matches, Observation, Page, TrafficRequest, TrafficResponse};
use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_model::command::Destination;
use warren_node_core::streams::super_streams;
use warren_routing::{BindingCopy, BindingFilter, Table};

/// The number of slots that are read under one lock of the routing table.
const CHUNK_SLOTS: u32 = 512;
/// A response ends with the chunk in which it reaches this number of rows.
const PAGE_ROWS: usize = 10_000;
/// The number of bindings that are searched for a stream behind a binding to an exchange.
const ONWARD_BINDINGS_MAX: usize = 64;

/// The bindings whose counts are collected. The first field is the virtual host.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BindingScope {
    /// All of the cluster.
    All,
    /// All of a virtual host.
    Vhost(String),
    /// Those from an exchange.
    From(String, String),
    /// Those to a queue.
    ToQueue(String, String),
    /// Those to an exchange.
    ToExchange(String, String),
}

impl BindingScope {
    /// Returns the scope of the bindings to `destination`.
    pub fn to(vhost: &str, destination: &Destination) -> Self {
        match destination {
            Destination::Queue(name) => Self::ToQueue(vhost.to_owned(), name.clone()),
            Destination::Exchange(name) => Self::ToExchange(vhost.to_owned(), name.clone()),
        }
    }

    fn with_filter<R>(&self, call: impl FnOnce(Option<(&str, BindingFilter<'_>)>) -> R) -> R {
        match self {
            Self::All => call(None),
            Self::Vhost(vhost) => call(Some((vhost, BindingFilter::All))),
            Self::From(vhost, name) => call(Some((vhost, BindingFilter::From(name)))),
            Self::ToQueue(vhost, name) => call(Some((
                vhost,
                BindingFilter::To(&Destination::Queue(name.clone())),
            ))),
            Self::ToExchange(vhost, name) => call(Some((
                vhost,
                BindingFilter::To(&Destination::Exchange(name.clone())),
            ))),
        }
    }
}

/// The counts of the bindings in a scope, summed over the observed nodes.
#[derive(Clone, Debug)]
pub struct BindingTraffic {
    /// The periods that the counts cover.
    pub observation: Observation,
    by_fingerprint: BTreeMap<u64, Matches>,
    /// When the nodes were asked.
    asked: Instant,
}

/// The measured use of one binding.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BindingUsage {
    /// Its traffic on the observed nodes, or `None` if it has matched nothing there.
    pub matches: Option<Matches>,
    /// The period, up to now, in which the binding has existed and all nodes have counted. It is `None`
    /// if a node is not observed.
    pub observed: Option<Duration>,
    /// The use that `matches` omits.
    pub uncounted: Option<UncountedUse>,
}

/// A way to use a binding without routing a message through it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UncountedUse {
    /// Stream clients look the binding up, and then publish to its stream directly.
    Partition,
    /// Its exchange replays remembered messages to it.
    Replay,
}

impl UncountedUse {
    /// Returns the uncounted use that a binding may have.
    pub fn of(table: &Table, binding: &BindingCopy) -> Option<Self> {
        let BindingCopy {
            vhost,
            source,
            destination,
            ..
        } = binding;
        let leads_to_stream = match binding.to_exchange {
            true => table.leads_to_stream(vhost, destination, ONWARD_BINDINGS_MAX),
            false => super_streams::partition(table, vhost, destination).is_some(),
        };
        if leads_to_stream {
            return Some(Self::Partition);
        }
        table.has_history(vhost, source).then_some(Self::Replay)
    }
}

impl BindingUsage {
    /// Returns the number of counted messages, or `None` if zero would be misleading.
    pub fn count(&self) -> Option<u64> {
        let count = self.matches.map(|matches| matches.count);
        count.or(self.uncounted.is_none().then_some(0))
    }

    /// Returns the period, up to now, in which the binding has certainly not been used.
    pub fn unused(&self) -> Option<Duration> {
        let observed = self.observed.filter(|_| self.uncounted.is_none())?;
        Some(self.matches.map_or(observed, |matches| {
            observed.min(Duration::from_secs(matches.idle_s))
        }))
    }
}

impl BindingTraffic {
    /// Returns a binding's traffic, or `None` if it has matched nothing.
    pub fn matches(&self, binding: &BindingCopy) -> Option<Matches> {
        self.by_fingerprint.get(&binding.fingerprint()).copied()
    }
}

impl Admin {
    /// Collects the counts from all nodes. Each page must arrive within `timeout`.
    pub async fn binding_traffic(&self, scope: &BindingScope, timeout: Duration) -> BindingTraffic {
        let asked = Instant::now();
        let (reports, observation) = self
            .gather(|node| self.matches_of(node, scope, timeout))
            .await;
        let mut by_fingerprint = BTreeMap::<u64, Matches>::new();
        for (fingerprint, matches) in reports.into_iter().flat_map(|(_, rows)| rows) {
            by_fingerprint
                .entry(fingerprint)
                .and_modify(|sum| sum.add(matches))
                .or_insert(matches);
            tokio::task::consume_budget().await;
        }
        BindingTraffic {
            observation,
            by_fingerprint,
            asked,
        }
    }

    /// Returns the usage of a binding in the scope of `traffic`, or `None` if it is implicit or deleted.
    pub fn binding_usage(
        &self,
        table: &Table,
        traffic: &BindingTraffic,
        binding: &BindingCopy,
    ) -> Option<BindingUsage> {
        let (id, created) = (table.binding_id(binding)?, table.bindings_created());
        let age = self
            .counters
            .routing
            .ages
            .lock()
            .of_binding(id, created, traffic.asked);
        Some(BindingUsage {
            matches: traffic.matches(binding),
            observed: traffic.observation.period().map(|period| period.min(age)),
            uncounted: UncountedUse::of(table, binding),
        })
    }

    async fn matches_of(
        &self,
        node: NodeId,
        scope: &BindingScope,
        timeout: Duration,
    ) -> Option<TrafficResponse<Vec<(u64, Matches)>>> {
        let request = |from| TrafficRequest::Bindings {
            scope: scope.clone(),
            from,
        };
        self.ask_pages(node, 0, request, timeout).await
    }

    pub(super) async fn local_matches(
        &self,
        scope: &BindingScope,
        from: u32,
    ) -> Page<(u64, Matches), u32> {
        if from == 0 {
            self.counters.routing.credit_hits().await;
        }
        let (mut rows, mut next) = (Vec::new(), Some(from));
        while let Some(first) = next.filter(|_| rows.len() < PAGE_ROWS) {
            next = scope.with_filter(|filter| {
                let (table, now) = (self.cluster.metadata().table().read(), Instant::now());
                let mut ids = Vec::new();
                let next = table.visit_binding_ids(filter, (first, CHUNK_SLOTS), |id| ids.push(id));
                // Publishers wait for this lock, so it does not cover the hashing.
                let counters = self.counters.routing.bindings.lock();
                let used = Vec::from_iter(
                    ids.into_iter()
                        .filter_map(|id| Some((id, counters.get(id, now)?))),
                );
                drop(counters);
                rows.extend(
                    used.into_iter().filter_map(|(id, matches)| {
                        Some((table.binding_fingerprint(id)?, matches))
                    }),
                );
                next
            });
            tokio::task::yield_now().await;
        }
        Page { rows, next }
    }
}
