//! Finds the queues in which the dead letters of a change arrive.

use crate::limits::PEER_TIMEOUT;
use std::collections::BTreeMap;
use tokio::time::{Instant, timeout_at};
use warren_api_types::restore_preview::EnvelopeDetail;
use warren_model::message::Message;
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueId, QueueRef};
use warren_node::Node;
use warren_node::browse::{Bookmark, QueueBrowser};
use warren_queue::death::{DeadLetterPublish, Death};
use warren_queue::delivery_state::DeathReason;
use warren_queue::protocol::MessageSet;
use warren_routing::{Publish, QueueView, Route, Table};

/// Maximum messages of one source that are routed.
const SAMPLE_MAX: u64 = 100;

/// A queue that would dead-letter `count` messages.
pub(super) struct Source<'a> {
    pub(super) vhost: &'a str,
    pub(super) name: &'a str,
    pub(super) queue: QueueRef,
    pub(super) target: &'a DeadLetterTarget,
    pub(super) count: u64,
}

/// Returns the messages and body bytes that each queue would receive from the sources that could be
/// read in time. The largest ones are read first. The first messages of a source stand for all.
pub(super) async fn arrivals(
    node: &Node,
    mut sources: Vec<Source<'_>>,
) -> BTreeMap<QueueId, (u64, u64)> {
    let (mut arrivals, deadline) = (
        BTreeMap::<_, (u64, u64)>::new(),
        Instant::now() + PEER_TIMEOUT,
    );
    sources.sort_by_key(|source| source.count);
    while let Some(source) = sources.pop().filter(|_| Instant::now() < deadline) {
        let mut browser = QueueBrowser::new(
            node.admin(),
            source.queue,
            MessageSet::Ready,
            Bookmark::START,
        );
        let Ok(Ok(sample)) =
            timeout_at(deadline, browser.next(source.count.min(SAMPLE_MAX) as u32)).await
        else {
            continue;
        };
        for (number, found) in (0..).zip(&sample) {
            // The shares add up to the count.
            let share = (source.count + number) / sample.len() as u64;
            let (queues, body_bytes) =
                route_sample(node, &source, &found.record).unwrap_or_default();
            for queue in queues {
                let (messages, bytes) = arrivals.entry(queue).or_default();
                *messages += share;
                *bytes += share * body_bytes;
            }
        }
    }
    arrivals
}

/// Returns the queues that a dead letter reaches, and its body bytes.
fn route_sample(node: &Node, source: &Source<'_>, record: &[u8]) -> Option<(Vec<QueueId>, u64)> {
    let letter = build(record, source.name, DeathReason::Maxlen, source.target)?;
    let table = node.metadata().table().read();
    let queues = route(&table, source.vhost, &letter, EnvelopeDetail::Full)?;
    let body_bytes = Message::read(record, 0).ok()?.body.len() as u64;
    Some((queues.iter().map(|queue| queue.id).collect(), body_bytes))
}

/// Returns the dead letter that `queue` would publish, unless the record is malformed.
pub(super) fn build(
    record: &[u8],
    queue: &str,
    reason: DeathReason,
    target: &DeadLetterTarget,
) -> Option<DeadLetterPublish> {
    let death = Death {
        queue,
        reason,
        time_s: 0,
    };
    death.dead_letter(record, target)
}

/// Returns the queues that a dead letter may reach, or `None` if routing fails or needs more `detail`.
pub(super) fn route<'a>(
    table: &'a Table,
    vhost: &str,
    letter: &DeadLetterPublish,
    detail: EnvelopeDetail,
) -> Option<Vec<QueueView<'a>>> {
    let message = Message::read(&letter.record, 0).ok()?;
    let publish = Publish {
        vhost,
        exchange: message.exchange,
        routing_keys: &Vec::from_iter(letter.keys.iter().map(Vec::as_slice)),
        properties: message.properties,
    };
    let mut route = Route::of_all_candidates();
    table.route_internally(&publish, &mut route).ok()?;
    let is_known = match detail {
        EnvelopeDetail::Full => true,
        EnvelopeDetail::Key => route.cacheable,
        EnvelopeDetail::Empty => false,
    };
    let queues = route
        .queues
        .iter()
        .filter(|target| !route.histories().contains(&target.id))
        .filter_map(|target| table.queue_by_id(target.id))
        .filter(|queue| !excludes(letter, queue.name));
    is_known.then(|| queues.collect())
}

/// Whether cycle detection keeps a dead letter out of a queue.
pub(super) fn excludes(letter: &DeadLetterPublish, queue: &str) -> bool {
    letter
        .excluded_queues
        .iter()
        .any(|name| name == queue.as_bytes())
}
