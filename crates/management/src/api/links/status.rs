//! Lists shovels, federation links and upstreams. The routing table says which links exist and
//! where they run, so each appears exactly once. The node that runs a link adds its status.

use crate::api::doctor::text::{count, duration};
use crate::api::users::permissions::check_vhost_and_user_exist;
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams, QueryParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use warren_api_types::links::{FederationLink, LinkStatus, Remaining, Shovel, Upstream};
use warren_links::{
    Definition, DefinitionError, LinkId, LinkKind, Parameter, Phase, Report, Runner, Status, Uri,
    plan,
};
use warren_model::NodeId;
use warren_model::command::ParameterKey;
use warren_model::link::UPSTREAM;
use warren_node::Node;
use warren_routing::Table;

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
    pub(super) definition: Result<Definition, DefinitionError>,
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

    /// Describes the stall of a link that is connected, but cannot forward.
    pub(super) fn stuck(&self) -> Option<String> {
        let status = &self.status;
        let seconds = status.stuck_s.filter(|_| self.state() == "running")?;
        let verb = if status.is_blocked {
            "blocked"
        } else {
            "refused"
        };
        Some(format!(
            "the destination has {verb} {} for {}",
            count(status.pending, "pending message"),
            duration(seconds)
        ))
    }

    /// Whether the user may read the link's status, given the tags that its routes require.
    fn is_visible(&self, node: &Node, access: &Access) -> bool {
        let table = node.metadata().table().read();
        access.is_monitor() || access.can_access_vhost(&table, &self.id.vhost)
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
        match self.id.kind {
            LinkKind::Shovel => json!(self.as_shovel()),
            LinkKind::Exchange | LinkKind::Queue => json!(self.as_federation_link()),
        }
    }

    fn link_status(&self) -> LinkStatus {
        let (status, failed_end) = (&self.status, self.failure().map(|(end, _)| end));
        let blocked_status = match (status.is_blocked, status.is_refused) {
            (true, _) => "blocked",
            (false, true) => "flow",
            (false, false) => "running",
        };
        LinkStatus {
            vhost: self.id.vhost.clone(),
            node: self.node.clone().unwrap_or_default(),
            timestamp: match status.since {
                0 => String::new(),
                since => timestamp(since),
            },
            forwarded: status.forwarded,
            pending: status.pending,
            dropped: status.dropped,
            blocked_status: blocked_status.to_owned(),
            stuck: self.stuck(),
            failed_end: failed_end.map(str::to_owned),
            halted: failed_end.map(|_| status.is_halted),
        }
    }

    fn as_shovel(&self) -> Shovel {
        let row = Shovel {
            name: self.id.name.clone(),
            kind: "dynamic".to_owned(),
            state: self.state().to_owned(),
            status: self.link_status(),
            reason: self.failure().map(|(_, reason)| reason),
            ..Shovel::default()
        };
        let Ok(Definition::Shovel(shovel)) = &self.definition else {
            return row;
        };
        let (status, endpoints) = (&self.status, shovel.endpoints());
        let [source, destination] = status.uris(&shovel.source_uris, &shovel.destination_uris);
        let endpoint = |wanted: &str| {
            let found = endpoints.iter().find(|(key, _)| *key == wanted);
            found.map(|(_, name)| (*name).to_owned())
        };
        let unlimited = (!shovel.has_limit()).then_some(Remaining::Unlimited);
        let unconsumed = status
            .remaining
            .map(|left| left.saturating_sub(status.pending));
        Shovel {
            src_uri: Some(source.to_string()),
            src_vhost: Some(source.vhost_or("/").to_owned()),
            src_protocol: Some(shovel.source_uris.protocol_name().to_owned()),
            dest_uri: Some(destination.to_string()),
            dest_vhost: Some(destination.vhost_or("/").to_owned()),
            dest_protocol: Some(shovel.destination_uris.protocol_name().to_owned()),
            src_address: endpoint("src-address"),
            dest_address: endpoint("dest-address"),
            src_queue: endpoint("src-queue"),
            src_exchange: endpoint("src-exchange"),
            src_exchange_key: endpoint("src-exchange-key"),
            dest_queue: endpoint("dest-queue"),
            dest_exchange: endpoint("dest-exchange"),
            dest_exchange_key: endpoint("dest-exchange-key"),
            unroutable: Some(status.unroutable),
            remaining: unconsumed.map(Remaining::Count).or(unlimited),
            remaining_unacked: status.remaining.map(Remaining::Count).or(unlimited),
            ..row
        }
    }

    fn as_federation_link(&self) -> FederationLink {
        let id = &self.id;
        let if_kind = |kind, name: &String| (id.kind == kind).then(|| name.clone());
        let mut row = FederationLink {
            id: format!("{:08x}", id.short()),
            kind: id.kind.name().to_owned(),
            upstream: id.upstream.clone(),
            state: self.state().to_owned(),
            exchange: if_kind(LinkKind::Exchange, &id.name),
            upstream_exchange: if_kind(LinkKind::Exchange, &id.upstream_name),
            queue: if_kind(LinkKind::Queue, &id.name),
            upstream_queue: if_kind(LinkKind::Queue, &id.upstream_name),
            status: self.link_status(),
            error: self.failure().map(|(_, reason)| reason),
            ..FederationLink::default()
        };
        if let Ok(Definition::Federated(link)) = &self.definition {
            let uris = &link.upstream.uris;
            row.uri = self.status.uris(uris, uris)[0].to_string();
            row.policy = Some(link.policy.clone());
            row.consumer_tag = Some(link.upstream.consumer_tag(&id.upstream));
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
    let mut reports: BTreeMap<LinkId, Vec<(NodeId, Report)>> = BTreeMap::new();
    for ((reporter, id), report) in node.admin().link_reports(PEER_TIMEOUT).await {
        reports.entry(id).or_default().push((reporter, report));
    }
    let links = plan(host, vhost).await.into_iter();
    let observed = links.map(|(id, link)| {
        let runner = link.runner.node(host);
        let is_paused = link.runner == Runner::Paused;
        let reported = reports.remove(&id).into_iter().flatten();
        let mut current = reported.filter(|(_, report)| report.revision == link.revision);
        let report = current.find(|(node, _)| is_paused || Some(*node) == runner);
        let status = report.map(|(_, report)| report.status);
        let table = host.table();
        // A paused link keeps only the counters of its last run.
        let stored = |counters: Status| Status {
            remaining: table
                .link_state(&id.parameter())
                .and_then(|state| state.remaining),
            ..counters
        };
        Observed {
            definition: link.definition,
            is_paused,
            node: runner.and_then(|runner| Some(table.node(runner)?.name.clone())),
            status: match status {
                Some(status) if is_paused => stored(status.counters()),
                Some(status) => status,
                None => stored(Status::default()),
            },
            id,
        }
    });
    observed.collect()
}

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    Extension(selection): Extension<Selection>,
    PathParams(scope): PathParams<Scope>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let vhost = scope.vhost.as_deref();
    check_vhost_and_user_exist(&node.metadata().table().read(), vhost, None)?;
    let listing = Listing::new(&parameters)?;
    let is_selected = |link: &&Observed| match selection {
        Selection::Shovels => link.id.kind == LinkKind::Shovel,
        Selection::Federation => link.id.kind != LinkKind::Shovel,
        Selection::FederationDown => link.id.kind != LinkKind::Shovel && link.state() != "running",
    };
    let links = observe(&node, vhost).await;
    listing
        .apply(
            links
                .iter()
                .filter(is_selected)
                .filter(|link| link.is_visible(&node, &access))
                .map(Observed::json)
                .collect(),
        )
        .map(Json)
}

/// Lists the upstreams, including those that no policy uses.
pub(crate) async fn list_upstreams(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    listing.read_table(&node, |table| {
        let vhosts = access.visible_vhosts(table);
        let all = vhosts.iter().flat_map(|vhost| table.parameters(vhost));
        let rows = all
            .filter(|(key, _)| key.component == UPSTREAM)
            .map(|(key, value)| json!(describe_upstream(table, key, value)));
        Ok(rows.collect())
    })
}

fn describe_upstream(table: &Table, key: &ParameterKey, value: &str) -> Upstream {
    let parsed = Parameter::parse(UPSTREAM, &serde_json::from_str(value).unwrap_or_default());
    let (uris, error) = match parsed {
        Some(Ok(Parameter::Upstream(upstream))) => {
            (upstream.uris.iter().map(Uri::to_string).collect(), None)
        }
        Some(Err(error)) => (Vec::new(), Some(error.to_string())),
        Some(Ok(_)) | None => (Vec::new(), None),
    };
    let state = match table.link_state(key) {
        _ if error.is_some() => "error",
        Some(state) if !state.paused => "active",
        Some(_) | None => "paused",
    };
    Upstream {
        vhost: key.vhost.clone(),
        name: key.name.clone(),
        uris,
        state: state.to_owned(),
        error,
    }
}
