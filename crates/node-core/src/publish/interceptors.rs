//! Stamps incoming messages with their arrival time and the name of the node that routes them, and
//! converts the delivery time of an AMQP 1.0 message to a delay.
//!
//! A message is stamped once, before it is routed, so headers exchanges see the stamps and a resent
//! batch is identical.

use super::OutgoingMessage;
use crate::cluster::Cluster;
use crate::config::Stamping;
use warren_amqp091::{Properties, TableBuilder, Value, header_frame_len};
use warren_model::metadata::DELIVERY_DELAY;

/// Returns the message's new properties, or `None` if they are unchanged.
#[inline]
pub(super) fn apply(cluster: &Cluster, message: &OutgoingMessage<'_>) -> Option<Vec<u8>> {
    if !message.native.is_empty()
        && let Some(delayed) = add_delay(cluster, message)
    {
        return stamp(cluster, &delayed).or(Some(delayed));
    }
    stamp(cluster, message.properties)
}

/// Sets the delay header if the message has an `x-opt-delivery-time` in the future.
fn add_delay(cluster: &Cluster, message: &OutgoingMessage<'_>) -> Option<Vec<u8>> {
    let due_ms = warren_amqp10::delivery_time_ms(message.native)?;
    let delay_ms = due_ms.checked_sub(cluster.clock.now_ms())?;
    let mut properties = Properties::parse(message.properties).ok()?;
    let mut headers = TableBuilder::new();
    for (name, value) in properties.headers.unwrap_or_default() {
        if name != DELIVERY_DELAY {
            headers.put_value(name.as_bytes(), &value);
        }
    }
    headers.put(DELIVERY_DELAY, &delay_ms.cast_signed().into());
    properties.headers = Some(headers.as_table());
    let mut delayed = Vec::new();
    properties.encode(&mut delayed);
    Some(delayed)
}

/// Returns the message's properties with the stamps that the settings enable. Returns `None` if there
/// are none, or if the properties are malformed or would then exceed a frame.
#[inline]
fn stamp(cluster: &Cluster, encoded: &[u8]) -> Option<Vec<u8>> {
    let settings = cluster.settings();
    match (settings.stamp_timestamp, settings.stamp_routing_node) {
        (Stamping::Off, Stamping::Off) => None,
        _ => add_stamps(cluster, encoded),
    }
}

fn add_stamps(cluster: &Cluster, encoded: &[u8]) -> Option<Vec<u8>> {
    let config = &cluster.local.config;
    let settings = &config.settings;
    let (time, node) = (settings.stamp_timestamp, settings.stamp_routing_node);
    let mut properties = Properties::parse(encoded).ok()?;
    let (original, now_ms) = (
        properties.headers.unwrap_or_default(),
        cluster.clock.now_ms(),
    );
    if time.writes(properties.timestamp.is_some()) {
        properties.timestamp = Some(now_ms / 1000);
    }
    let stamps = [
        (time, "timestamp_in_ms", Value::I64(now_ms.cast_signed())),
        (node, "x-routed-by", Value::LongStr(config.name.as_bytes())),
    ]
    .map(|(mode, name, value)| {
        mode.writes(original.get(name).is_some())
            .then_some((name, value))
    });
    let mut headers = TableBuilder::new();
    for (name, value) in original.iter() {
        if !stamps.iter().flatten().any(|(stamp, _)| name == *stamp) {
            headers.put_value(name.as_bytes(), &value);
        }
    }
    for (name, value) in stamps.iter().flatten() {
        headers.put_value(name.as_bytes(), value);
    }
    properties.headers = Some(headers.as_table());
    let mut stamped = Vec::new();
    properties.encode(&mut stamped);
    let frame_max = settings.limits.frame_max as usize;
    (frame_max == 0 || header_frame_len(stamped.len()) <= frame_max).then_some(stamped)
}

impl Stamping {
    fn writes(self, is_present: bool) -> bool {
        match self {
            Self::Off => false,
            Self::IfMissing => !is_present,
            Self::Always => true,
        }
    }
}
