//! One response's worth of browsed messages, within the limits on their number and memory.

use super::amqp::FetchedMessage;
use super::{FETCH_BYTES_MAX, decoded_size, message_json};
use crate::error::Error;
use crate::server::bounds::reserve_message;
use crate::server::extract::QueryParams;
use bytes::Bytes;
use serde_json::Value;
use warren_memory::{Charge, Pool};
use warren_model::message::Message;
use warren_node::Node;
use warren_queue::headers::rewrite_for_delivery;

/// Maximum number of messages in one response.
pub(super) const COUNT_MAX: u32 = 1000;

/// The messages of a response, as the query parameters `count` and `truncate` select them.
pub(super) struct MessagePage {
    pub(super) count: u32,
    pub(super) rows: Vec<Value>,
    truncate: Option<usize>,
    bytes: usize,
    memory: Charge,
}

impl MessagePage {
    pub(super) fn new(parameters: &QueryParams, node: &Node) -> Result<Self, Error> {
        let bounded = |name, max: u32| {
            let invalid =
                || Error::bad_request(format!("{name} must be an integer from 0 to {max}"));
            let parse = |text: &str| text.parse::<u32>().ok().filter(|n| *n <= max);
            parameters
                .get(name)
                .map(|text| parse(text).ok_or_else(invalid))
                .transpose()
        };
        Ok(Self {
            count: bounded("count", COUNT_MAX)?.unwrap_or(10),
            rows: Vec::new(),
            truncate: bounded("truncate", u32::MAX)?.map(|bytes| bytes as usize),
            bytes: 0,
            memory: node.alarms().memory.charge(Pool::HttpBodies),
        })
    }

    pub(super) fn has_room(&self) -> bool {
        self.rows.len() < self.count as usize && self.bytes < FETCH_BYTES_MAX
    }

    /// Adds a message in the form that a consumer would receive, with further `fields`. A full page
    /// ignores it.
    pub(super) fn push(
        &mut self,
        record: &[u8],
        fields: impl IntoIterator<Item = (&'static str, Value)>,
    ) -> Result<(), Error> {
        if !self.has_room() {
            return Ok(());
        }
        self.charge(record.len())?;
        let row = record_json(record, self.truncate).unwrap_or_default();
        self.charge(decoded_size(&row))?;
        if let Value::Object(mut row) = row {
            row.remove("message_count");
            row.extend(fields.into_iter().map(|(name, value)| (name.into(), value)));
            self.rows.push(row.into());
        }
        Ok(())
    }

    fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        reserve_message(&mut self.memory, bytes)?;
        self.bytes += bytes;
        Ok(())
    }
}

fn record_json(record: &[u8], truncate: Option<usize>) -> Option<Value> {
    let as_delivered = rewrite_for_delivery(record, None);
    let message = Message::read(as_delivered.as_deref().unwrap_or(record), 0).ok()?;
    let fetched = FetchedMessage {
        redelivered: false,
        exchange: message.exchange.to_vec(),
        routing_key: message.routing_key.to_vec(),
        message_count: 0,
        properties: Bytes::copy_from_slice(message.properties),
        body: message.body.to_vec(),
        native: message.native.as_bytes().to_vec(),
    };
    // Truncate at a character boundary; otherwise the text would be shown as base64.
    let text = std::str::from_utf8(message.body).ok();
    let truncate = truncate.map(|bytes| text.map_or(bytes, |text| text.floor_char_boundary(bytes)));
    Some(message_json(fetched, false, truncate))
}
