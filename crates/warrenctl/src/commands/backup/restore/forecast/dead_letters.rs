//! Finds the queues whose restored messages would be dead-lettered at once into a live, bounded queue,
//! and push its messages out. Dead letters are routed by their key, over the cluster's present bindings.

use std::collections::{BTreeMap, BTreeSet};

use warren_api_types::restore::RestoreState;
use warren_api_types::routing::Explanation;
use warren_backup::{QueueInfo, QueueKind, QueueNumber, StoredQueue};

use super::tally::{Size, Tally};
use crate::client::{Method, Request, Typed};
use crate::commands::backup::restore::api::{PAGE_QUEUES, RestoreApi, Step};
use crate::commands::backup::restore::definitions::Document;
use crate::commands::backup::restore::source::{Skip, describe_queue};
use crate::failure::Failure;

const EXPLAIN: &str = "/api/routing/explain";

/// The dead letters for one queue, and the indexes of the tallies that they come from.
type Arrivals = (Size, BTreeSet<usize>);

/// `api` must append, so that its checks report the ready messages.
pub(super) fn conflicts(tallies: &[&Tally], api: &RestoreApi<'_>) -> Result<Vec<Skip>, Failure> {
    let (queues, arrivals): (Vec<_>, Vec<_>) = (route_all(tallies, api)?.into_iter().zip(0..))
        .map(|((names, arrivals), number)| (live_queue(names, number), arrivals))
        .unzip();
    let mut targets = Vec::new();
    for page in queues.chunks(PAGE_QUEUES) {
        targets.extend(
            api.targets(Step::Check, page, Some(&Document::default().to_json()))?
                .queues,
        );
    }
    // The messages that an earlier attempt has loaded are not live.
    let loaded = tallies
        .iter()
        .map(|tally| (describe_queue(&tally.queue.info), tally.target.messages));
    let (loaded, mut conflicts) = (BTreeMap::from_iter(loaded), Vec::new());
    for ((queue, target), (size, senders)) in queues.iter().zip(targets).zip(arrivals) {
        let queue = describe_queue(&queue.info);
        if target.ready > loaded.get(&queue).copied().unwrap_or(0)
            && target.rules.segment_bytes.is_none()
            && (Size::ready_in(&target) + size).exceeds(&target.rules)
        {
            let reason = format!(
                "its dead letters would exceed the length limit of {queue}, and displace some of the {} there",
                target.ready
            );
            conflicts.extend(
                senders
                    .iter()
                    .map(|index| Skip::of_queue(&tallies[*index].queue.info, &reason)),
            );
        }
    }
    Ok(conflicts)
}

/// Returns the arrivals by virtual host and queue.
fn route_all(
    tallies: &[&Tally],
    api: &RestoreApi<'_>,
) -> Result<BTreeMap<(String, String), Arrivals>, Failure> {
    let mut by_route: BTreeMap<_, Arrivals> = BTreeMap::new();
    for (index, tally) in tallies.iter().enumerate() {
        if let Some(exchange) = &tally.target.rules.dead_letter_exchange
            && tally.target.state != RestoreState::Loaded
        {
            for (key, size) in &tally.dead_letters {
                let (total, senders) = by_route
                    .entry([&tally.queue.info.vhost, exchange, key])
                    .or_default();
                *total += *size;
                senders.insert(index);
            }
        }
    }
    let mut by_queue: BTreeMap<_, Arrivals> = BTreeMap::new();
    for ([vhost, exchange, key], (size, from)) in by_route {
        let request = Request {
            query: &[
                ("vhost", vhost),
                ("exchange", exchange),
                ("routing_key", key),
            ],
            ..Request::new(Method::Get, EXPLAIN)
        };
        let response = match api.send(request, None) {
            // The virtual host does not exist yet.
            Err(Failure::Data(_)) => continue,
            response => response?,
        };
        for queue in Typed::<Explanation>::parse(response, EXPLAIN)?.body.queues {
            let (total, senders) = by_queue.entry((vhost.clone(), queue.name)).or_default();
            *total += size;
            senders.extend(&from);
        }
    }
    Ok(by_queue)
}

fn live_queue((vhost, name): (String, String), number: u64) -> StoredQueue {
    StoredQueue::new(QueueInfo::new(
        QueueNumber(number),
        vhost,
        name,
        QueueKind::Queue,
    ))
}
