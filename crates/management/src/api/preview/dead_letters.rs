//! Builds and routes the dead letters that a previewed change or restore would cause.

use warren_api_types::restore_preview::EnvelopeDetail;
use warren_model::message::Message;
use warren_model::queue_settings::DeadLetterTarget;
use warren_queue::death::{DeadLetterPublish, Death};
use warren_queue::delivery_state::DeathReason;
use warren_routing::{Publish, QueueView, Route, Table};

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
        mqtt_topic: None,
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
