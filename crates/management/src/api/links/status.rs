//! Lists shovels, federation links and upstreams. The routing table says which links exist and
//! where they run, so each appears exactly once. The node that runs a link adds its status.

use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::{self, Listing};
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use warren_links::{
    Definition, DefinitionError, LinkId, LinkKind, Parameter, Phase, Runner, Status, Uri, plan,
};
use warren_model::link::UPSTREAM;
use warren_node::Node;

/// Which links a route lists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Selection {
    Shovels,
    Federation,
    /// The federation links that are not running.
    FederationDown,
}

/// A link with what its node reports.
pub(super) struct Observed {
    pub(super) id: LinkId,
    definition: Result<Definition, DefinitionError>,
    pub(super) is_paused: bool,
    pub(super) node: Option<String>,
    /// The default if the link has not started or its node has not responded.
    pub(super) status: Status,
}

impl Observed {
    /// Returns the end that has failed, and the reason.
    pub(super) fn failure(&self) -> Option<(&'static str, String)> {
        match (&self.definition, &self.status.phase) {
            (Err(error), _) => Some(("definition", error.to_string())),
            (Ok(_), Phase::Failed(failure)) if self.status.lacks_permission => {
                Some(("permissions", failure.reason.clone()))
            }
            (Ok(_), Phase::Failed(failure)) => Some((failure.end.name(), failure.reason.clone())),
            (Ok(_), Phase::Starting | Phase::Running) => None,
        }
    }

    fn state(&self) -> &'static str {
        match (self.failure(), self.is_paused) {
            (Some(_), _) if self.status.lacks_permission => "paused",
            (Some(_), _) => failed_state(self.id.kind),
            (None, true) => "paused",
            (None, false) => state_name(self.id.kind, &self.status.phase),
        }
    }

    fn json(&self) -> Value {
        let Status {
            since,
            forwarded,
            pending,
            is_blocked,
            is_refused,
            ..
        } = self.status;
        let mut row = match self.id.kind {
            LinkKind::Shovel => self.shovel_json(),
            LinkKind::Exchange | LinkKind::Queue => self.federation_json(),
        };
        row["vhost"] = json!(self.id.vhost);
        row["node"] = json!(self.node.as_deref().unwrap_or_default());
        row["timestamp"] = json!(if since == 0 {
            String::new()
        } else {
            timestamp(since)
        });
        row["forwarded"] = json!(forwarded);
        row["pending"] = json!(pending);
        row["dropped"] = json!(self.status.dropped);
        row["blocked_status"] = json!(match (is_blocked, is_refused) {
            (true, _) => "blocked",
            (false, true) => "flow",
            (false, false) => "running",
        });
        if let Some((end, reason)) = self.failure() {
            row["failed_end"] = json!(end);
            row["halted"] = json!(self.status.is_halted);
            row[if self.id.kind == LinkKind::Shovel {
                "reason"
            } else {
                "error"
            }] = json!(reason);
        }
        row
    }

    fn shovel_json(&self) -> Value {
        let mut row = json!({"name": self.id.name, "type": "dynamic", "state": self.state()});
        let Ok(Definition::Shovel(shovel)) = &self.definition else {
            return row;
        };
        let uris = (self.status).uris(&shovel.source_uris, &shovel.destination_uris);
        for (end, uri) in ["src", "dest"].into_iter().zip(uris) {
            row[format!("{end}_uri")] = json!(uri.to_string());
            row[format!("{end}_protocol")] = json!("amqp091");
        }
        for (key, value) in shovel.endpoints() {
            row[key.replace('-', "_")] = json!(value);
        }
        row["unroutable"] = json!(self.status.unroutable);
        let unconsumed = self
            .status
            .remaining
            .map(|left| left.saturating_sub(self.status.pending));
        for (key, count) in [
            ("remaining", unconsumed),
            ("remaining_unacked", self.status.remaining),
        ] {
            match count {
                Some(count) => row[key] = json!(count),
                None if shovel.has_limit() => {}
                None => row[key] = json!("unlimited"),
            }
        }
        row
    }

    fn federation_json(&self) -> Value {
        let LinkId {
            kind,
            name,
            upstream,
            upstream_name,
            ..
        } = &self.id;
        let mut row = json!({
            "id": format!("{:08x}", self.id.short()),
            "type": kind.name(),
            "upstream": upstream,
            "status": self.state(),
            "uri": "",
        });
        row[kind.name()] = json!(name);
        row[format!("upstream_{}", kind.name())] = json!(upstream_name);
        if let Ok(Definition::Federated(link)) = &self.definition {
            let uris = &link.upstream.uris;
            row["uri"] = json!(self.status.uris(uris, uris)[0].to_string());
            row["policy"] = json!(link.policy);
            row["consumer_tag"] = json!(link.upstream.consumer_tag(upstream));
        }
        row
    }
}

fn failed_state(kind: LinkKind) -> &'static str {
    if kind == LinkKind::Shovel {
        "terminated"
    } else {
        "error"
    }
}

/// Returns RabbitMQ's name for the state of a link that is not paused.
pub(crate) fn state_name(kind: LinkKind, phase: &Phase) -> &'static str {
    match phase {
        Phase::Starting => "starting",
        Phase::Running => "running",
        Phase::Failed(_) => failed_state(kind),
    }
}

/// Formats a Unix time in UTC, as RabbitMQ does for links.
fn timestamp(seconds: u64) -> String {
    let at = time::OffsetDateTime::UNIX_EPOCH
        .saturating_add(time::Duration::seconds(seconds.cast_signed()));
    let (hour, minute, second) = at.to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02}", at.date())
}

pub(super) async fn observe(node: &Node, vhost: Option<&str>) -> Vec<Observed> {
    let host = node.admin().forwarding().host();
    let mut reports = node.admin().link_reports(PEER_TIMEOUT).await;
    let links = plan(host, vhost).await.into_iter();
    let observed = links.map(|(id, link)| {
        let runner = link.runner.node(host);
        let report = runner.and_then(|runner| reports.remove(&(runner, id.clone())));
        let report = report.filter(|report| report.revision == link.revision);
        let table = host.table();
        let stored = || Status {
            remaining: table
                .link_state(&id.parameter())
                .and_then(|state| state.remaining),
            ..Status::default()
        };
        Observed {
            definition: link.definition,
            is_paused: link.runner == Runner::Paused,
            node: runner.and_then(|runner| Some(table.node(runner)?.name.clone())),
            status: report.map_or_else(stored, |report| report.status),
            id,
        }
    });
    observed.collect()
}

async fn list_links(
    node: &Node,
    selection: Selection,
    vhost: Option<&str>,
    parameters: &QueryParams,
) -> Result<Json<Value>, Error> {
    let listing = Listing::new(parameters)?;
    let is_selected = |link: &&Observed| match selection {
        Selection::Shovels => link.id.kind == LinkKind::Shovel,
        Selection::Federation => link.id.kind != LinkKind::Shovel,
        Selection::FederationDown => link.id.kind != LinkKind::Shovel && link.state() != "running",
    };
    let links = observe(node, vhost).await;
    listing
        .apply(
            links
                .iter()
                .filter(is_selected)
                .map(Observed::json)
                .collect(),
        )
        .map(Json)
}

pub(crate) async fn list_all(
    State(node): NodeState,
    Extension(selection): Extension<Selection>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    list_links(&node, selection, None, &parameters).await
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(selection): Extension<Selection>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    if !node.metadata().table().read().vhost_exists(&vhost) {
        return Err(Error::no_vhost(&vhost));
    }
    list_links(&node, selection, Some(&vhost), &parameters).await
}

/// Lists the upstreams, including those that no policy uses.
pub(crate) async fn list_upstreams(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    listing::list_from_table(&node, &parameters, |table| {
        let vhosts = access.visible_vhosts(table);
        let all = vhosts.iter().flat_map(|vhost| table.parameters(vhost));
        let rows = all
            .filter(|(key, _)| key.component == UPSTREAM)
            .map(|(key, value)| {
                let mut row = json!({"vhost": key.vhost, "name": key.name, "uris": []});
                let is_started = table.link_state(key).is_some_and(|state| !state.paused);
                row["state"] = json!(if is_started { "active" } else { "paused" });
                match Parameter::parse(UPSTREAM, &serde_json::from_str(value).unwrap_or_default()) {
                    Some(Ok(Parameter::Upstream(upstream))) => {
                        row["uris"] = upstream.uris.iter().map(Uri::to_string).collect();
                    }
                    Some(Err(error)) => {
                        (row["state"], row["error"]) = (json!("error"), json!(error.to_string()))
                    }
                    Some(Ok(_)) | None => {}
                }
                row
            });
        Ok(rows.collect())
    })
}
