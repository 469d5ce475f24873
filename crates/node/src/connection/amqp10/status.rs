//! Describes the sessions and links of an AMQP 1.0 connection for the admin API.

use crate::stats::sessions::{FilterInfo, IncomingLinkInfo, OutgoingLinkInfo, SessionInfo};
use serde_json::{Value as Json, json};
use warren_amqp10::Value;
use warren_amqp10_session::{Connection, IncomingLinkStatus, OutgoingLinkStatus};

/// The most elements of a filter's list or map that are shown.
const FILTER_ELEMENTS_MAX: usize = 16;

pub(super) fn sessions(connection: &Connection) -> Vec<SessionInfo> {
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
            incoming_links: session.incoming_links.into_iter().map(incoming).collect(),
            outgoing_links: session.outgoing_links.into_iter().map(outgoing).collect(),
        })
        .collect()
}

fn incoming(link: IncomingLinkStatus) -> IncomingLinkInfo {
    IncomingLinkInfo {
        handle: link.handle,
        link_name: link.link_name,
        max_message_size: link.max_message_size,
        delivery_count: link.delivery_count,
        credit: link.credit,
        snd_settle_mode: link.snd_settle_mode.to_owned(),
        target_address: link.target_address,
        unconfirmed_messages: link.unconfirmed_messages,
    }
}

fn outgoing(link: OutgoingLinkStatus) -> OutgoingLinkInfo {
    OutgoingLinkInfo {
        handle: link.handle,
        link_name: link.link_name,
        max_message_size: link.max_message_size,
        delivery_count: link.delivery_count,
        credit: link.credit,
        source_address: link.source_address,
        queue_name: link.queue_name,
        send_settled: link.send_settled,
        filter: filters(&link.filter),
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
