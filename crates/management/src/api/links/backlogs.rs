//! Reports the messages that pausing, editing or deleting a link would discard. Unlike the status of
//! links, this is open to everyone who may make those changes.

use super::status::{Observed, observe};
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams};
use crate::server::listing::Listing;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use warren_api_types::links::LinkBacklog;
use warren_api_types::preview::{Accuracy, Preview, QueueLoss};
use warren_links::{Backlog, Definition, Fate, Forecast, LinkKind, Phase, Source, own_queue_here};
use warren_model::command::ParameterKey;
use warren_model::link::is_startable;
use warren_node::Node;

pub(crate) async fn list(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    // Deletions ask first, and should not wait for other nodes if no link has ever run.
    let has_links = node.metadata().table().read().has_link_states();
    let links = match has_links {
        true => observe_backlogs(&node, Some(&vhost)).await,
        false => Vec::new(),
    };
    listing
        .apply(links.iter().map(|link| json!(describe(link))).collect())
        .map(Json)
}

/// Fails if a new value would take a shovel or upstream away from a queue that it has not emptied.
pub(crate) async fn check_edit_keeps_backlog(
    node: &Node,
    key: &ParameterKey,
    value: &Value,
) -> Result<(), Error> {
    let (host, value) = (node.admin().forwarding().host(), value.to_string());
    let is_edit = host.table().parameter(key).is_some_and(|old| old != value);
    if !is_edit || !is_startable(&key.component) {
        return Ok(());
    }
    let parameter = key.clone();
    let put = [warren_model::Definition::Parameter { parameter, value }];
    let forecast = Forecast::new(host, &key.vhost, &put, &[]);
    let mut messages = 0;
    for link in observe_backlogs(node, Some(&key.vhost)).await {
        let backlog = link.status.backlog.lost_on_delete;
        if backlog > 0
            && matches!(
                forecast.fate(host, &link.id),
                Fate::Redirected { .. } | Fate::Removed
            )
        {
            messages += backlog;
        }
        tokio::task::consume_budget().await;
    }
    if messages == 0 {
        return Ok(());
    }
    Err(Error::new(
        StatusCode::CONFLICT,
        "conflict",
        format!(
            "nothing was changed, because {} '{}' has a backlog of {messages} from its present source; let it forward those messages, or delete it to discard them",
            key.component, key.name
        ),
    ))
}

/// Adds the messages that links would discard or leave behind if these objects were set and removed.
/// A link that discards some appears as a queue.
pub(in crate::api) async fn forecast(
    node: &Node,
    put: &[warren_model::Definition],
    remove: &[warren_model::Definition],
    preview: &mut Preview,
) {
    let host = node.admin().forwarding().host();
    if !host.table().has_link_states() {
        return;
    }
    let mut forecasts = BTreeMap::new();
    for link in observe_backlogs(node, None).await {
        let (id, backlog) = (&link.id, backlog_of(&link));
        if backlog == Backlog::default() {
            continue;
        }
        tokio::task::yield_now().await;
        let forecast = forecasts
            .entry(id.vhost.clone())
            .or_insert_with(|| Forecast::new(host, &id.vhost, put, remove));
        // A link's durable queue at its source outlasts a restart.
        let outlasts_stop =
            id.kind == LinkKind::Exchange || link.is_paused || backlog.lost_on_delete > 0;
        let fate = forecast.fate(host, id);
        // A temporary queue does not stay.
        if fate
            == (Fate::Redirected {
                inherits_queue: false,
            })
            && backlog.lost_on_stop == 0
        {
            preview.warnings.push(format!(
                "shovel '{}' in vhost '{}' gets another source, and leaves its backlog in its old queue",
                id.name, id.vhost
            ));
        }
        let deleted = match fate {
            Fate::Unchanged => continue,
            Fate::Stopped | Fate::Redirected { .. }
                if backlog.lost_on_stop == 0 && outlasts_stop =>
            {
                continue;
            }
            Fate::Stopped | Fate::Redirected { .. } => backlog.lost_on_stop,
            Fate::Removed => backlog.lost_on_delete,
        };
        preview.queues.push(as_queue_loss(&link, deleted));
    }
}

/// Like [`observe`], but also counts the queues of shovels that are in this cluster. A shovel that is
/// not running cannot report its queue.
async fn observe_backlogs(node: &Node, vhost: Option<&str>) -> Vec<Observed> {
    let (host, mut links) = (node.admin().forwarding().host(), observe(node, vhost).await);
    let queues = Vec::from_iter(links.iter().map(|link| match &link.definition {
        Ok(Definition::Shovel(shovel)) => own_queue_here(host, &link.id, shovel),
        Ok(Definition::Federated(_)) | Err(_) => None,
    }));
    let ids = Vec::from_iter(queues.iter().flatten().copied());
    if ids.is_empty() {
        return links;
    }
    let counts = node.admin().queue_counts(Some(ids), PEER_TIMEOUT).await;
    for (link, queue) in links.iter_mut().zip(queues) {
        if let Some((counts, _)) = queue.and_then(|queue| counts.queues.get(&queue)) {
            let reported = &mut link.status.backlog.lost_on_delete;
            *reported = (*reported).max(counts.ready + counts.unacked);
        }
    }
    links
}

fn as_queue_loss(Observed { id, status, .. }: &Observed, deleted: u64) -> QueueLoss {
    QueueLoss {
        vhost: id.vhost.clone(),
        name: match id.kind {
            LinkKind::Shovel => format!("shovel: {}", id.name),
            LinkKind::Exchange | LinkKind::Queue => {
                format!("federation: {} <- {}", id.name, id.upstream)
            }
        },
        messages: status.backlog.lost_on_delete,
        deleted,
        accuracy: match (deleted, status.backlog.is_lower_bound) {
            (0, _) => Accuracy::Unknown,
            (_, true) => Accuracy::Estimated,
            (_, false) => Accuracy::Exact,
        },
        ..QueueLoss::default()
    }
}

/// A link with a queue of its own may have any number of messages if its node has not reported.
fn backlog_of(link: &Observed) -> Backlog {
    let has_own_queue = match &link.definition {
        Ok(Definition::Shovel(shovel)) => matches!(shovel.source, Source::Exchange { .. }),
        Ok(Definition::Federated(_)) => link.id.kind == LinkKind::Exchange,
        Err(_) => false,
    };
    let mut backlog = link.status.backlog;
    // The queue also fills while its link is not running. Deleting a paused upstream leaves its queues.
    backlog.is_lower_bound |= has_own_queue
        && match link.is_paused {
            true => link.id.kind == LinkKind::Shovel,
            false => link.status.phase != Phase::Running,
        };
    backlog
}

fn describe(link: &Observed) -> LinkBacklog {
    let (parameter, backlog) = (link.id.parameter(), backlog_of(link));
    let name_if = |kind| (link.id.kind == kind).then(|| link.id.name.clone());
    LinkBacklog {
        component: parameter.component,
        name: parameter.name,
        id: (link.id.kind != LinkKind::Shovel).then(|| format!("{:08x}", link.id.short())),
        exchange: name_if(LinkKind::Exchange),
        queue: name_if(LinkKind::Queue),
        lost_on_stop: backlog.lost_on_stop,
        lost_on_delete: backlog.lost_on_delete,
        is_lower_bound: backlog.is_lower_bound,
    }
}
