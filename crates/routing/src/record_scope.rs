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
pub fn is_record_in_scope(key: &[u8], value: &[u8], vhost: &str, queue: Option<&str>) -> bool {
    match Record::decode(key, value) {
        Ok(Record::Exchange(exchange)) => exchange.vhost == vhost,
        Ok(Record::History { vhost: of, .. } | Record::Store { vhost: of, .. }) => of == vhost,
        Ok(Record::PreviousArguments(of, target, _) | Record::Hidden(of, Some(target))) => {
            of == vhost
                && match target {
                    Destination::Queue(name) => queue.is_none_or(|queue| queue == name),
                    Destination::Exchange(_) => true,
                }
        }
        Ok(Record::Queue {
            vhost: of, name, ..
        }) => of == vhost && queue.is_none_or(|queue| queue == name),
        Ok(Record::Binding(binding) | Record::Replay(binding, _)) => {
            binding.vhost == vhost
                && queue.is_none_or(|queue| !binding.to_exchange && binding.destination == queue)
        }
        Ok(
            Record::ConsumerGroup(_)
            | Record::MqttClient(..)
            | Record::Declarer(..)
            | Record::Exposure(_),
        ) => false,
        Ok(_) | Err(_) => true,
    }
}

/// Whether a record is that of a queue with this name in any virtual host, or cannot exist without one.
pub fn is_record_of_queue(key: &[u8], value: &[u8], queue: &str) -> bool {
    match Record::decode(key, value) {
        Ok(Record::Queue { name, .. }) => name == queue,
        Ok(
            Record::PreviousArguments(_, Destination::Queue(name), _)
            | Record::Hidden(_, Some(Destination::Queue(name))),
        ) => name == queue,
        Ok(
            Record::Binding(binding) | Record::Replay(binding, _) | Record::Declarer(binding, _),
        ) => !binding.to_exchange && binding.destination == queue,
        Ok(_) | Err(_) => false,
    }
}
