//! Estimates where the dead letters of a change arrive. It routes the first messages of each source
//! queue over the present bindings, and assumes that the others are like them.

use crate::limits::PEER_TIMEOUT;
use std::collections::BTreeMap;
use tokio::time::{Instant, timeout_at};
use warren_model::message::Message;
use warren_model::queue_settings::DeadLetterTarget;
use warren_model::{QueueId, QueueRef};
use warren_node::Node;
use warren_node::browse::{Bookmark, QueueBrowser};
use warren_queue::protocol::MessageSet;
use warren_routing::{Publish, Route};

/// Maximum messages of one source that are routed.
const SAMPLE_MAX: u64 = 100;

/// A queue that would dead-letter `count` messages.
pub(super) struct Source<'a> {
    pub(super) vhost: &'a str,
    pub(super) queue: QueueRef,
    pub(super) target: &'a DeadLetterTarget,
    pub(super) count: u64,
}

/// Returns the messages and body bytes that each queue would receive from the sources that could be
/// read in time. The largest ones are read first.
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
            let (queues, body_bytes) = route(node, &source, &found.record).unwrap_or_default();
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
fn route(node: &Node, source: &Source<'_>, record: &[u8]) -> Option<(Vec<QueueId>, u64)> {
    let message = Message::read(record, 0).ok()?;
    let publish = Publish {
        vhost: source.vhost,
        exchange: &source.target.exchange,
        routing_keys: &[source
            .target
            .routing_key
            .as_deref()
            .unwrap_or(message.routing_key)],
        properties: message.properties,
    };
    let mut route = Route::of_all_candidates();
    node.metadata()
        .table()
        .read()
        .route_internally(&publish, &mut route)
        .ok()?;
    let queues = route.queues.iter().map(|queue| queue.id);
    let others = queues.filter(|id| *id != source.queue.id && !route.histories().contains(id));
    Some((others.collect(), message.body.len() as u64))
}
