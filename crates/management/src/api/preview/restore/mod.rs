//! Previews the messages of a restore: those that would leave their queues at once, and the live ones
//! that they would displace. The definitions of a restore are previewed as an import.

mod backlog;
mod cascade;

use super::losses::{self, Candidate};
use crate::api::definitions::proposed::ProposedTopology;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState};
use axum::Json;
use axum::extract::State;
use cascade::Cascade;
use std::collections::{BTreeMap, BTreeSet};
use warren_api_types::preview::Accuracy;
use warren_api_types::restore_preview::{RestorePreview, RestorePreviewRequest, SavedQueue};
use warren_memory::Pool;
use warren_model::QueueRef;
use warren_model::command::Destination;
use warren_model::queue_settings::Overflow;
use warren_node::Node;
use warren_queue::preview::Restriction;

/// Maximum sum of a request's messages and bytes, so that no total overflows.
const TOTAL_MAX: u64 = 1 << 60;

pub(super) async fn post(
    State(node): NodeState,
    body: JsonBody,
) -> Result<Json<RestorePreview>, Error> {
    let RestorePreviewRequest {
        vhost,
        definitions,
        queues,
        follows_dead_letters,
    } = parse(body)?;
    let topology = ProposedTopology::new(&node, &vhost, JsonBody(definitions)).await;
    let mut cascade = Cascade::new(topology, &vhost);
    for saved in &queues {
        cascade.load(saved)?;
        tokio::task::consume_budget().await;
    }
    let mut charge = node.alarms().memory.charge(Pool::HttpWork);
    if follows_dead_letters {
        cascade.follow_dead_letters(&mut charge).await?;
    }
    add_displaced(&node, &vhost, &queues, &mut cascade).await?;
    let mut preview = RestorePreview {
        queues: cascade.rows,
        ..RestorePreview::default()
    };
    for object in cascade.topology.reached {
        match object {
            Destination::Queue(name) => preview.reached_queues.insert(name),
            Destination::Exchange(name) => preview.reached_exchanges.insert(name),
        };
    }
    Ok(Json(preview))
}

fn parse(body: JsonBody) -> Result<RestorePreviewRequest, Error> {
    let request: RestorePreviewRequest = serde_json::from_value(body.0.into())
        .map_err(|error| Error::bad_request(error.to_string()))?;
    let mut total = 0_u64;
    for run in request.queues.iter().flat_map(|queue| &queue.runs) {
        total = total.saturating_add(run.messages).saturating_add(run.bytes);
        if run.messages == 0 || total > TOTAL_MAX {
            return Err(Error::bad_request(
                "a run of messages is empty or too large",
            ));
        }
    }
    let names = request
        .queues
        .iter()
        .map(|queue| (&queue.name, queue.is_history));
    if BTreeSet::from_iter(names).len() < request.queues.len() {
        return Err(Error::bad_request("a queue is listed twice"));
    }
    Ok(request)
}

/// Asks the leaders of the live queues whether their messages survive the arrivals.
async fn add_displaced(
    node: &Node,
    vhost: &str,
    saved: &[SavedQueue],
    cascade: &mut Cascade<'_>,
) -> Result<(), Error> {
    let (mut candidates, mut models) = (Vec::new(), BTreeMap::new());
    for (key, model) in &cascade.queues {
        let ((messages, bytes), table) = (model.arrivals, node.metadata().table().read());
        // Arrivals must also fit into a queue that refuses publishes, or they lock its clients out.
        let mut limits = model.settings.clone();
        limits.overflow = Overflow::DropHead;
        if messages > 0
            && let Some(restriction) =
                Restriction::default().with_arrivals(&limits, messages, bytes)
            && let Some(live) = cascade::find(&table, vhost, key)
        {
            models.insert(live.id, model);
            candidates.push(Candidate {
                vhost: vhost.to_owned(),
                name: key.0.clone(),
                queue: QueueRef {
                    id: live.id,
                    location: live.place,
                },
                restriction,
                dead_letters: model.settings.dead_letters.clone(),
                may_cycle: false,
            });
        }
    }
    for (id, forecast) in losses::ask_leaders(node, candidates).await {
        let (Some(mut loss), Some(model)) = (losses::to_row(forecast), models.get(&id)) else {
            continue;
        };
        if loss.accuracy == Accuracy::Unknown {
            return Err(Error::unavailable(loss.to_string()));
        }
        if model.settings.rejects_publishes() {
            (loss.overflowed, loss.at_risk, loss.refuses_publishes) = (0, 0, true);
        }
        if model.is_uncertain {
            loss.accuracy = Accuracy::Estimated;
        }
        // The messages that an earlier attempt has loaded are not live.
        let loaded = model.row.map_or(0, |row| saved[row].loaded);
        if loss.messages > loaded || loss.refuses_publishes {
            let own = model.row.filter(|_| model.senders.is_empty());
            for row in model.senders.iter().copied().chain(own) {
                cascade.rows[row].displaces = Some(loss.clone());
            }
        }
    }
    Ok(())
}
