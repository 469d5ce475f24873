//! Selects the stored records from which a table of one virtual host or queue can be rebuilt.

use crate::record::{Record, kind};
use warren_model::command::Destination;

/// Whether a record is a binding.
pub fn is_binding_record(key: &[u8]) -> bool {
    key.first() == Some(&kind::BINDING)
}

/// Whether a record belongs to a table that has only the exchanges, queues and bindings of `vhost`. With
/// `queue`, it has only that queue and its bindings. Consumer groups, MQTT clients and the
/// declarers and exposures of bindings are omitted.
///
/// A corrupt record is selected, so that [`Table::restore`](crate::Table::restore) reports it.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "a table needs all other records"
)]
pub fn is_record_in_scope(key: &[u8], value: &[u8], vhost: &str, queue: Option<&str>) -> bool {
    let Ok(record) = Record::decode(key, value) else {
        return true;
    };
    let is_of_queue = || queue.is_none_or(|queue| queue_of(&record) == Some(queue));
    match &record {
        Record::Exchange(exchange) => exchange.vhost == vhost,
        Record::History { vhost: of, .. } | Record::Store { vhost: of, .. } => of == vhost,
        Record::PreviousArguments(of, target, _) | Record::Hidden(of, Some(target)) => {
            of == vhost && (matches!(target, Destination::Exchange(_)) || is_of_queue())
        }
        Record::Queue { vhost: of, .. } => of == vhost && is_of_queue(),
        Record::Binding(binding) | Record::Replay(binding, _) => {
            binding.vhost == vhost && is_of_queue()
        }
        Record::ConsumerGroup(_)
        | Record::MqttClient(..)
        | Record::Declarer(..)
        | Record::Exposure(_) => false,
        _ => true,
    }
}

/// Whether a record is that of a queue with this name in any virtual host, or cannot exist without one.
pub fn is_record_of_queue(key: &[u8], value: &[u8], queue: &str) -> bool {
    Record::decode(key, value).is_ok_and(|record| queue_of(&record) == Some(queue))
}

/// Returns the name of the queue that a record describes or depends on.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "no other record needs a queue"
)]
fn queue_of<'a>(record: &'a Record<'_>) -> Option<&'a str> {
    match record {
        Record::Queue { name, .. }
        | Record::PreviousArguments(_, Destination::Queue(name), _)
        | Record::Hidden(_, Some(Destination::Queue(name))) => Some(name),
        Record::Binding(binding) | Record::Replay(binding, _) | Record::Declarer(binding, _) => {
            (!binding.to_exchange).then_some(&binding.destination)
        }
        _ => None,
    }
}
