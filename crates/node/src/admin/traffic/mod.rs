//! Adds up the measurements of all nodes: the traffic of bindings, the keys of exchanges, and the
//! messages of a watched exchange. Callers check the permissions.
//!
//! Each node counts only the messages that it routes, and only since it started. Every result therefore
//! comes with an [`Observation`]. A node that is down or does not respond is not observed.

mod bindings;
mod exchanges;
mod watch;

pub use bindings::{BindingScope, BindingTraffic, BindingUsage, UncountedUse};
pub use exchanges::ExchangeReport;
pub use warren_node_core::stats::routing::bindings::Matches;
pub use warren_node_core::stats::routing::keys::{KEY_RETENTION, SeenKey, SeenKeys};
pub use warren_node_core::stats::routing::last_minute::RATE_STEP;
pub use warren_node_core::stats::routing::sample::{MatchedBinding, Sample, Sender};
pub use watch::{WatchError, Watched};

use super::Admin;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_core::stats::routing::watch::WatchCursor;

/// A request to one node. Variant and field names are part of the wire format.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum TrafficRequest {
    /// Asks only for the observed period.
    Period,
    /// The bindings that have matched, from the slot `from` on.
    Bindings { scope: BindingScope, from: u32 },
    /// The exchange `from` if `only` is set. Otherwise also those whose names sort after it.
    Exchanges {
        vhost: String,
        from: String,
        only: bool,
    },
    /// Starts or renews a watch.
    Watch {
        vhost: String,
        exchange: String,
        cursor: Option<WatchCursor>,
    },
}

#[derive(Serialize, Deserialize)]
struct TrafficResponse<T> {
    observed_ms: u64,
    body: T,
}

/// A part of a node's rows. Field names are part of the wire format.
#[derive(Serialize, Deserialize)]
struct Page<R, P> {
    rows: Vec<R>,
    /// The position at which the next page starts.
    next: Option<P>,
}

/// The periods that a result covers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observation {
    /// Each member's name, and for how long it has been counting, or `None` if it is not observed.
    pub nodes: Vec<(String, Option<Duration>)>,
}

impl Observation {
    /// Returns the period, up to now, for which all members' counts are known.
    pub fn period(&self) -> Option<Duration> {
        self.nodes.iter().map(|(_, period)| *period).min().flatten()
    }

    /// Returns the names of the members whose counts are missing.
    pub fn unobserved(&self) -> impl Iterator<Item = &str> {
        let missing = self.nodes.iter().filter(|(_, period)| period.is_none());
        missing.map(|(name, _)| name.as_str())
    }
}

impl Admin {
    /// Returns for how long each member has been counting.
    pub async fn observation(&self, timeout: Duration) -> Observation {
        let ask = |node| self.ask::<()>(node, TrafficRequest::Period, timeout);
        self.gather(ask).await.1
    }

    async fn gather<T, F: Future<Output = Option<TrafficResponse<T>>>>(
        &self,
        ask: impl Fn(NodeId) -> F,
    ) -> (Vec<(NodeId, T)>, Observation) {
        let collected = self.cluster.request_all(ask).await;
        let table = self.cluster.metadata().table().read();
        let nodes = table.nodes().map(|node| {
            let period = collected
                .get(node.id)
                .map(|response| Duration::from_millis(response.observed_ms));
            (node.name.clone(), period)
        });
        let mut nodes = Vec::from_iter(nodes);
        nodes.sort_unstable();
        let responses = collected.responses.into_iter();
        (
            responses
                .map(|(node, response)| (node, response.body))
                .collect(),
            Observation { nodes },
        )
    }

    /// Collects a node's rows from the position `from` on.
    async fn ask_pages<R: DeserializeOwned, P: DeserializeOwned + Clone + Ord>(
        &self,
        node: NodeId,
        mut from: P,
        request: impl Fn(P) -> TrafficRequest,
        timeout: Duration,
    ) -> Option<TrafficResponse<Vec<R>>> {
        let mut body = Vec::new();
        loop {
            let TrafficResponse {
                observed_ms,
                body: page,
            } = self
                .ask::<Page<R, P>>(node, request(from.clone()), timeout)
                .await?;
            body.extend(page.rows);
            // The last response shows a restart between the pages.
            match page.next.filter(|next| *next > from) {
                Some(next) => from = next,
                None => return Some(TrafficResponse { observed_ms, body }),
            }
        }
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: TrafficRequest,
        timeout: Duration,
    ) -> Option<TrafficResponse<T>> {
        let request = AdminRequest::Traffic {
            request: serde_json::to_value(request).ok()?,
        };
        self.cluster
            .admin_request(node, &request, Instant::now() + timeout)
            .await
    }

    fn respond(&self, body: impl Serialize) -> Option<Vec<u8>> {
        let observed = self.counters.routing.ages.lock().observed(Instant::now());
        let observed_ms = observed.as_millis() as u64;
        serde_json::to_vec(&TrafficResponse { observed_ms, body }).ok()
    }
}

/// Executes a peer's request. Returns `None` for an unknown request from a later release.
pub(super) async fn serve_peer(admin: &Arc<Admin>, request: serde_json::Value) -> Option<Vec<u8>> {
    match serde_json::from_value(request).ok()? {
        TrafficRequest::Period => admin.respond(()),
        TrafficRequest::Bindings { scope, from } => {
            admin.respond(admin.local_matches(&scope, from).await)
        }
        TrafficRequest::Exchanges { vhost, from, only } => {
            admin.respond(admin.local_exchanges(&vhost, from, only).await)
        }
        TrafficRequest::Watch {
            vhost,
            exchange,
            cursor,
        } => admin.respond(admin.poll_local_watch(&vhost, &exchange, cursor)),
    }
}
