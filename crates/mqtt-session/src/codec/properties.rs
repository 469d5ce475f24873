//! The properties of MQTT 5.0 packets.

use super::reader::Reader;
use crate::failure::{Failure, reason};

pub(crate) const PAYLOAD_FORMAT: u8 = 0x01;
pub(crate) const MESSAGE_EXPIRY: u8 = 0x02;
pub(crate) const CONTENT_TYPE: u8 = 0x03;
pub(crate) const RESPONSE_TOPIC: u8 = 0x08;
pub(crate) const CORRELATION_DATA: u8 = 0x09;
pub(crate) const SUBSCRIPTION_ID: u8 = 0x0B;
pub(crate) const SESSION_EXPIRY: u8 = 0x11;
pub(crate) const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub(crate) const SERVER_KEEP_ALIVE: u8 = 0x13;
pub(crate) const AUTHENTICATION_METHOD: u8 = 0x15;
pub(crate) const AUTHENTICATION_DATA: u8 = 0x16;
pub(crate) const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
pub(crate) const WILL_DELAY: u8 = 0x18;
pub(crate) const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
pub(crate) const SERVER_REFERENCE: u8 = 0x1C;
pub(crate) const REASON_STRING: u8 = 0x1F;
pub(crate) const RECEIVE_MAXIMUM: u8 = 0x21;
pub(crate) const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
pub(crate) const TOPIC_ALIAS: u8 = 0x23;
pub(crate) const USER_PROPERTY: u8 = 0x26;
pub(crate) const MAXIMUM_PACKET_SIZE: u8 = 0x27;

/// The size of a packet's largest list of properties. As headers, they still fit in a frame of AMQP's
/// default size.
const PROPERTIES_BYTES_MAX: usize = 96 << 10;

/// A list of properties that is known to be valid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Properties<'a>(&'a [u8]);

/// One property.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Property<'a> {
    pub(crate) id: u8,
    pub(crate) value: PropertyValue<'a>,
    /// The id and the value as they were sent.
    pub(crate) encoded: &'a [u8],
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PropertyValue<'a> {
    Number(u32),
    Bytes(&'a [u8]),
    Pair(&'a str, &'a str),
}

impl<'a> Properties<'a> {
    /// Reads a list that may have user properties, and each of the `allowed` ones once.
    #[inline]
    pub(super) fn read(reader: &mut Reader<'a>, allowed: &[u8]) -> Result<Self, Failure> {
        let len = reader.variable()? as usize;
        let all = reader.take(len)?;
        if len > PROPERTIES_BYTES_MAX {
            let text =
                format!("the properties have {len} bytes; the limit is {PROPERTIES_BYTES_MAX}");
            return Err(Failure::new(reason::PACKET_TOO_LARGE, text));
        }
        let (mut rest, mut seen) = (Reader(all), 0u64);
        while !rest.0.is_empty() {
            let Property { id, value, .. } = read_property(&mut rest)?;
            if id == USER_PROPERTY {
                continue;
            }
            if !allowed.contains(&id) {
                return Err(Failure::protocol_error(
                    "a property does not belong in its packet",
                ));
            }
            if seen & (1 << id) != 0 {
                return Err(Failure::protocol_error("a property is repeated"));
            }
            seen |= 1 << id;
            check_value(id, value)?;
        }
        Ok(Self(all))
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Property<'a>> {
        let mut rest = Reader(self.0);
        std::iter::from_fn(move || match rest.0 {
            [] => None,
            _ => read_property(&mut rest).ok(),
        })
    }

    pub(crate) fn number(self, id: u8) -> Option<u32> {
        match self.iter().find(|property| property.id == id)?.value {
            PropertyValue::Number(number) => Some(number),
            PropertyValue::Bytes(_) | PropertyValue::Pair(..) => None,
        }
    }

    pub(crate) fn bytes(self, id: u8) -> Option<&'a [u8]> {
        match self.iter().find(|property| property.id == id)?.value {
            PropertyValue::Bytes(bytes) => Some(bytes),
            PropertyValue::Number(_) | PropertyValue::Pair(..) => None,
        }
    }

    pub(crate) fn user_properties(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.iter().filter_map(|property| match property.value {
            PropertyValue::Pair(name, value) => Some((name, value)),
            PropertyValue::Number(_) | PropertyValue::Bytes(_) => None,
        })
    }
}

/// Reads one of the properties that a client may send.
fn read_property<'a>(reader: &mut Reader<'a>) -> Result<Property<'a>, Failure> {
    let start = reader.0;
    let id = reader.u8()?;
    let value = match id {
        PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => {
            PropertyValue::Number(reader.u8()?.into())
        }
        RECEIVE_MAXIMUM | TOPIC_ALIAS_MAXIMUM | TOPIC_ALIAS => {
            PropertyValue::Number(reader.u16()?.into())
        }
        MESSAGE_EXPIRY | SESSION_EXPIRY | WILL_DELAY | MAXIMUM_PACKET_SIZE => {
            PropertyValue::Number(reader.u32()?)
        }
        SUBSCRIPTION_ID => PropertyValue::Number(reader.variable()?),
        CONTENT_TYPE
        | RESPONSE_TOPIC
        | AUTHENTICATION_METHOD
        | SERVER_REFERENCE
        | REASON_STRING => PropertyValue::Bytes(reader.text()?.as_bytes()),
        CORRELATION_DATA | AUTHENTICATION_DATA => PropertyValue::Bytes(reader.binary()?),
        USER_PROPERTY => PropertyValue::Pair(reader.text()?, reader.text()?),
        _ => return Err(Failure::malformed("a property is unknown")),
    };
    let encoded = &start[..start.len() - reader.0.len()];
    Ok(Property { id, value, encoded })
}

fn check_value(id: u8, value: PropertyValue<'_>) -> Result<(), Failure> {
    let is_valid = match (id, value) {
        (
            PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION,
            PropertyValue::Number(flag),
        ) => flag <= 1,
        (
            RECEIVE_MAXIMUM | MAXIMUM_PACKET_SIZE | SUBSCRIPTION_ID,
            PropertyValue::Number(number),
        ) => number > 0,
        (RESPONSE_TOPIC, PropertyValue::Bytes(topic)) => {
            !topic.is_empty() && !topic.iter().any(|byte| matches!(byte, b'+' | b'#'))
        }
        _ => true,
    };
    is_valid
        .then_some(())
        .ok_or_else(|| Failure::protocol_error("a property has an invalid value"))
}
