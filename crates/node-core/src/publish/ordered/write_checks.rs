//! Carries the verdicts of `queue_write_checks` from the publisher's node to the store's router, which does
//! not know the user.
//!
//! A queue may be bound in between, and then has no verdict. An MQTT queue gets a retained message in that
//! case, because its subscriber would otherwise keep an older value, although it may read the new one from
//! the store. Nothing else is permitted by default. A header lists the queues whose verdict differs from that.
//! Its value is a byte array, which no MQTT client can send: the sorted queue ids, big-endian.

use super::routing_query;
use crate::publish::routing::routes::Hop;
use crate::publish::{OutgoingMessage, Publisher};
use std::collections::BTreeSet;
use warren_amqp091::{Properties, TableBuilder, Value};
use warren_model::QueueId;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::queues::QueueKind;
use warren_queue::protocol::store::WRITE_CHECKS_HEADER as HEADER;
use warren_routing::{Route, Table};

#[derive(Clone, Copy)]
pub(super) struct WriteChecks<'a> {
    is_retained: bool,
    exceptions: &'a [[u8; 8]],
}

impl<'a> WriteChecks<'a> {
    fn new(message: &OutgoingMessage<'_>, exceptions: &'a [[u8; 8]]) -> Self {
        Self {
            is_retained: MqttPart::read(message.native).is_some_and(|part| part.retain),
            exceptions,
        }
    }

    pub(super) fn of(message: &OutgoingMessage<'_>, properties: &Properties<'a>) -> Option<Self> {
        let Value::Bytes(ids) = properties.headers?.get(HEADER)? else {
            return None;
        };
        Some(Self::new(message, ids.as_chunks().0))
    }

    pub(super) fn permits(self, table: &Table, queue: QueueId) -> bool {
        let is_mqtt = || {
            table
                .queue_by_id(queue)
                .and_then(|queue| QueueKind::of(queue.name))
                .is_some()
        };
        (self.is_retained && is_mqtt())
            != self
                .exceptions
                .binary_search(&queue.0.to_be_bytes())
                .is_ok()
    }
}

impl Publisher {
    /// Returns the message's properties with the [`HEADER`]. `hops` are the permitted queues.
    pub(super) fn with_write_checks(
        &self,
        vhost: &str,
        message: &OutgoingMessage<'_>,
        hops: &[Hop],
    ) -> Vec<u8> {
        let permitted = BTreeSet::from_iter(hops.iter().map(|hop| hop.queue));
        let (table, mut route) = (
            self.handles.cluster.metadata().table().read(),
            Route::of_all_candidates(),
        );
        // The router reports no error either: without a route, there is no queue.
        let _ = table.route(&routing_query(vhost, message), &mut route);
        let mut queues = BTreeSet::from_iter(route.queues.iter().map(|queue| queue.id));
        queues.extend(&permitted);
        let defaults = WriteChecks::new(message, &[]);
        queues.retain(|queue| defaults.permits(&table, *queue) != permitted.contains(queue));
        let ids = Vec::from_iter(queues.iter().flat_map(|queue| queue.0.to_be_bytes()));
        let mut properties = Properties::parse(message.properties).unwrap_or_default();
        let mut headers = TableBuilder::new();
        for (name, value) in properties.headers.unwrap_or_default() {
            if name != HEADER {
                headers.put_value(name.as_bytes(), &value);
            }
        }
        headers.put_value(HEADER.as_bytes(), &Value::Bytes(&ids));
        properties.headers = Some(headers.as_table());
        let mut encoded = Vec::new();
        properties.encode(&mut encoded);
        encoded
    }
}
