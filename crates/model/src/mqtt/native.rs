//! The [`Native`] part of a message that an MQTT client has published. It is a stored format.
//!
//! ```text
//! origin (1) flags (1) publisher (8) [expires (8)] topic length (1) topic properties
//! ```
//!
//! The flags are the QoS in the two lowest bits, RETAIN, and whether `expires` is present. Integers
//! are little-endian.

use super::{Qos, topic};
use crate::message::{Native, Origin};

const QOS_MASK: u8 = 0b11;
const RETAIN: u8 = 1 << 2;
const EXPIRES: u8 = 1 << 3;

/// The fields of an MQTT message that AMQP 0-9-1 cannot express.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MqttPart<'a> {
    /// The QoS of the publish.
    pub qos: Qos,
    /// The RETAIN flag of the publish.
    pub retain: bool,
    /// A hash of the publisher's client id, for No Local.
    pub publisher: u64,
    /// The cluster's time in milliseconds at which the Message Expiry Interval ends.
    pub expires_ms: Option<u64>,
    /// The topic if it is [ambiguous](topic::is_ambiguous), and otherwise empty.
    pub topic: &'a [u8],
    /// The encoded MQTT 5 properties that subscribers receive unchanged.
    pub properties: &'a [u8],
}

impl<'a> MqttPart<'a> {
    /// Decodes the part, if an MQTT session has written it.
    #[inline]
    pub fn read(native: Native<'a>) -> Option<Self> {
        let (flags, rest) = native.data_of(Origin::Mqtt)?.split_first()?;
        let (publisher, mut rest) = rest.split_first_chunk()?;
        let mut expires_ms = None;
        if flags & EXPIRES != 0 {
            let time;
            (time, rest) = rest.split_first_chunk()?;
            expires_ms = Some(u64::from_le_bytes(*time));
        }
        let (length, rest) = rest.split_first()?;
        let (topic, properties) = rest.split_at_checked(usize::from(*length))?;
        Some(Self {
            qos: Qos::from_number(flags & QOS_MASK)?,
            retain: flags & RETAIN != 0,
            publisher: u64::from_le_bytes(*publisher),
            expires_ms,
            topic,
            properties,
        })
    }

    /// Appends the encoded part. The topic must have at most 255 bytes.
    #[inline]
    pub fn append(&self, out: &mut Vec<u8>) {
        let flags = self.qos as u8
            | (u8::from(self.retain) * RETAIN)
            | (u8::from(self.expires_ms.is_some()) * EXPIRES);
        out.extend_from_slice(&[Origin::Mqtt as u8, flags]);
        out.extend_from_slice(&self.publisher.to_le_bytes());
        if let Some(time) = self.expires_ms {
            out.extend_from_slice(&time.to_le_bytes());
        }
        out.push(self.topic.len() as u8);
        out.extend_from_slice(self.topic);
        out.extend_from_slice(self.properties);
    }

    /// Returns the stored topic, unless there is none or the message has since got another routing key,
    /// as a dead letter can.
    #[inline]
    pub fn topic_for(&self, routing_key: &[u8]) -> Option<&'a [u8]> {
        let is_current = || topic::to_key(self.topic).eq(routing_key.iter().copied());
        (!self.topic.is_empty() && is_current()).then_some(self.topic)
    }
}

/// Returns the topic by which a message matches subscriptions, or `None` if no MQTT client has
/// published it. The topic is empty if it is the routing key with slashes.
#[inline]
pub fn routed_topic<'a>(native: Native<'a>, routing_key: &[u8]) -> Option<&'a [u8]> {
    MqttPart::read(native).map(|part| part.topic_for(routing_key).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_format_is_fixed() {
        let part = MqttPart {
            qos: Qos::ExactlyOnce,
            retain: true,
            publisher: 7,
            expires_ms: Some(9),
            topic: b"a.b/c",
            properties: &[1, 1],
        };
        let mut encoded = Vec::new();
        part.append(&mut encoded);
        let expected = b"\x02\x0e\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x05a.b/c\x01\x01";
        assert_eq!(encoded, expected);
        assert_eq!(MqttPart::read(Native::from_bytes(&encoded)), Some(part));
        assert_eq!(part.topic_for(b"a.b.c"), Some(&b"a.b/c"[..]));
        assert_eq!(part.topic_for(b"dead"), None);
    }
}
