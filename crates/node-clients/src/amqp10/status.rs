//! Describes the sessions and links of an AMQP 1.0 connection for the admin API.

use serde_json::{Value as Json, json};
use warren_amqp10::Value;
use warren_amqp10_session::{Connection, IncomingLinkStatus, OutgoingLinkStatus};
use warren_node_core::stats::sessions::{
    FilterInfo, IncomingLinkInfo, OutgoingLinkInfo, SessionInfo,
};

/// The most elements of a filter's list or map that are shown.
const FILTER_ELEMENTS_MAX: usize = 16;
/// The bytes of link names and filters that are shown in full for one connection. It may have 16 MiB
/// of them, which JSON can expand sixfold.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The length to which further names are cut.
const SHORT_NAME_BYTES: usize = 64;
/// Marks omitted text.
const ELLIPSIS: &str = "…";

/// The remainder of [`TEXT_BYTES_MAX`].
struct TextBudget(usize);

impl TextBudget {
    fn name(&mut self, name: String) -> String {
        if name.len() <= SHORT_NAME_BYTES || self.take(name.len()) {
            return name;
        }
        [
            &name[..name.floor_char_boundary(SHORT_NAME_BYTES)],
            ELLIPSIS,
        ]
        .concat()
    }

    fn filters(&mut self, encoded: &[u8]) -> Vec<FilterInfo> {
        if self.take(encoded.len()) {
            return filters(encoded);
        }
        vec![FilterInfo {
            name: ELLIPSIS.into(),
            ..FilterInfo::default()
        }]
    }

    fn take(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.0;
        if fits {
            self.0 -= bytes;
        }
        fits
    }
}

pub(super) fn sessions(connection: &Connection) -> Vec<SessionInfo> {
    let mut budget = TextBudget(TEXT_BYTES_MAX);
    let sessions = connection.sessions().into_iter();
    sessions
        .map(|session| SessionInfo {
            channel_number: session.channel_number,
            handle_max: session.handle_max,
            next_incoming_id: session.next_incoming_id,
            incoming_window: session.incoming_window,
            next_outgoing_id: session.next_outgoing_id,
            remote_incoming_window: session.remote_incoming_window,
            remote_outgoing_window: session.remote_outgoing_window,
            outgoing_unsettled_deliveries: session.outgoing_unsettled_deliveries,
            incoming_links: session
                .incoming_links
                .into_iter()
                .map(|link| incoming(link, &mut budget))
                .collect(),
            outgoing_links: session
                .outgoing_links
                .into_iter()
                .map(|link| outgoing(link, &mut budget))
                .collect(),
        })
        .collect()
}

fn incoming(link: IncomingLinkStatus, budget: &mut TextBudget) -> IncomingLinkInfo {
    IncomingLinkInfo {
        handle: link.handle,
        link_name: budget.name(link.link_name),
        max_message_size: link.max_message_size,
        delivery_count: link.delivery_count,
        credit: link.credit,
        snd_settle_mode: link.snd_settle_mode.to_owned(),
        target_address: link.target_address,
        unconfirmed_messages: link.unconfirmed_messages,
    }
}

fn outgoing(link: OutgoingLinkStatus, budget: &mut TextBudget) -> OutgoingLinkInfo {
    OutgoingLinkInfo {
        handle: link.handle,
        link_name: budget.name(link.link_name),
        max_message_size: link.max_message_size,
        delivery_count: link.delivery_count,
        credit: link.credit,
        source_address: link.source_address,
        queue_name: link.queue_name,
        send_settled: link.send_settled,
        filter: budget.filters(&link.filter),
    }
}

fn filters(encoded: &[u8]) -> Vec<FilterInfo> {
    let Ok((Value::Map(filters), _)) = Value::decode(encoded) else {
        return Vec::new();
    };
    let describe = |(name, filter)| {
        let Value::Described(filter) = filter else {
            return None;
        };
        Some(FilterInfo {
            name: scalar(name),
            descriptor: scalar(filter.descriptor()),
            value: filter_value(filter.value()),
        })
    };
    filters.pairs().filter_map(describe).collect()
}

/// Shows a map as a list of keys and values, like RabbitMQ. No valid filter is nested deeper.
fn filter_value(value: Value<'_>) -> Json {
    if let Value::Map(map) = value {
        let entry = |(key, value)| json!({"key": scalar(key), "value": scalar(value)});
        map.pairs().take(FILTER_ELEMENTS_MAX).map(entry).collect()
    } else if let Value::List(list) | Value::Array(list) = value {
        list.iter().take(FILTER_ELEMENTS_MAX).map(scalar).collect()
    } else {
        scalar(value)
    }
}

fn scalar(value: Value<'_>) -> Json {
    match value {
        Value::Bool(flag) => flag.into(),
        Value::Ubyte(number) => number.into(),
        Value::Ushort(number) => number.into(),
        Value::Uint(number) | Value::Char(number) => number.into(),
        Value::Ulong(number) => number.into(),
        Value::Byte(number) => number.into(),
        Value::Short(number) => number.into(),
        Value::Int(number) => number.into(),
        Value::Long(number) | Value::Timestamp(number) => number.into(),
        Value::Float(number) => number.into(),
        Value::Double(number) => number.into(),
        Value::Uuid(bytes) => format!("{:032x}", u128::from_be_bytes(bytes)).into(),
        Value::Binary(bytes) | Value::Decimal(bytes) => bytes.escape_ascii().to_string().into(),
        Value::String(text) | Value::Symbol(text) => String::from_utf8_lossy(text).into(),
        Value::Null | Value::List(_) | Value::Map(_) | Value::Array(_) | Value::Described(_) => {
            Json::Null
        }
    }
}
